"""`orbit-lite doctor`: what it makes of measurements, and a healthy node."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any

import pytest

from orbit_lite import IoError, OrbitNode
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.model import AddressableReference, LaterCall, NodeId, StringKey
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.node.admin.doctor.checks import Finding, Patient, Verdict, examine
from orbit_lite.node.admin.status.diagnosis import Contact, Examination
from orbit_lite.services import RaftMemberReport, RaftReport
from orbit_proto.orbit import lite

A, B, C = "(default:a)", "(default:b)", "(default:c)"


def contact(name: str, **facts: Any) -> Contact:
    usual = {"address": f"http://{name[9]}:1", "answers": name, "round_trip": 0.001, "version": "1.0"}
    return Contact(**{"node_id": name, **usual, **facts})


def patient(name: str, *contacts: Contact, members: str = "abc", leader: str | None = "a", **facts: Any) -> Patient:
    """A member that answers; `facts` are what its examination found."""
    examination = Examination(
        **{
            "node_id": name,
            "cluster_id": "default",
            "version": "1.0",
            "now": 0.0,
            "data_dir": "/data",
            "sync": 0.001,
            "free_bytes": 1 << 40,
            "election_timeout": 1.0,
            "contacts": contacts or tuple(contact(other) for other in (A, B, C) if other != name),
            **facts,
        }
    )
    key = name[9]
    raft = RaftReport(
        node_id=NodeId(key),
        cluster_id="default",
        role="leader" if key == leader else "follower",
        term=3,
        leader=None if leader is None else NodeId(leader),
        commit=7,
        applied=7,
        first_index=1,
        last_index=7,
        snapshot_index=0,
        failure="",
        fault="",
        members=tuple(RaftMemberReport(NodeId(member), f"http://{member}:1", True) for member in members),
        pending_proposals=0,
    )
    return Patient(name=name, address=f"http://{key}:1", examination=examination, raft=raft)


def down(name: str) -> Patient:
    return Patient(name=name, address=f"http://{name[9]}:1", error="connection refused")


def gone(name: str) -> Contact:
    return contact(name, answers="", round_trip=0.0, version="", error="connection refused")


def wrong(*patients: Patient) -> dict[str, Finding]:
    """The findings that are not fine, by their check."""
    return {found.check: found for found in examine(patients) if found.verdict is not Verdict.FINE}


def test_a_healthy_cluster_has_one_line_for_each_check() -> None:
    findings = examine([patient(A), patient(B), patient(C)])
    assert {found.verdict for found in findings} == {Verdict.FINE}
    assert findings[0].evidence == "3 of 3 voters take part, and 2 are needed; (default:a) leads in term 3"
    assert len({found.check for found in findings}) == len(findings) > 5


def test_without_a_majority_nothing_can_be_saved_and_its_consequences_are_no_findings() -> None:
    alone = patient(A, gone(B), gone(C), leader=None, problems=("no node leads the cluster",))
    found = wrong(alone, down(B), down(C))
    assert found.keys() == {"quorum", "members"}
    assert "1 of 3 voters take part, and 2 are needed: nothing can be saved" in found["quorum"].evidence
    assert "(default:b) or (default:c) again" in found["quorum"].fix
    assert "remove" not in found["members"].fix, "which needs a majority"


def test_a_node_that_has_no_cluster_yet_says_what_it_waits_for() -> None:
    founder = patient(A, members="", leader=None)
    assert founder.raft is not None
    found = wrong(replace(founder, raft=replace(founder.raft, waits="the founder b does not answer")))["quorum"]
    assert found.verdict is Verdict.BAD
    assert found.evidence == f"{A} has no cluster yet: the founder b does not answer"


def test_a_member_that_is_down_is_bad_although_the_cluster_works() -> None:
    found = wrong(patient(A, contact(B), gone(C)), patient(B, contact(A), gone(C)), down(C))
    assert found["quorum"].verdict is Verdict.ADVICE
    assert "no more may fail" in found["quorum"].evidence
    assert "`orbit-lite raft remove c`" in found["members"].fix


def test_two_voters_survive_no_loss() -> None:
    found = wrong(patient(A, contact(B), members="ab"), patient(B, contact(A), members="ab"))["quorum"]
    assert (found.verdict, found.evidence) == (Verdict.ADVICE, f"only {A} and {B} vote: neither may fail")


@pytest.mark.parametrize(("missing", "verdict"), [(1, Verdict.BAD), (0, Verdict.ADVICE)])
def test_two_voters_of_three_members_are_found_with_the_leaders_reason(missing: int, verdict: Verdict) -> None:
    """No voter is missing if the third member was not invited as a voter."""
    leader = patient(A)
    assert leader.raft is not None
    *voters, third = leader.raft.members
    raft = replace(leader.raft, members=(*voters, replace(third, voter=False, why_no_vote="the reason")))
    found = wrong(patient(B), replace(leader, raft=raft, missing_voters=missing), patient(C))["quorum"]
    assert found.verdict is verdict
    assert found.evidence.endswith("; the reason")


def test_a_voter_that_takes_no_entries_is_named_and_does_not_count() -> None:
    leader = patient(A)
    assert leader.raft is not None
    *others, third = leader.raft.members
    raft = replace(leader.raft, members=(*others, replace(third, stall=7.2)))
    found = wrong(replace(leader, raft=raft), patient(B), patient(C))
    assert found["members"].verdict is Verdict.BAD
    assert found["members"].evidence == f"{C} answers heartbeats, but has taken no entries for 7 s"
    assert found["quorum"].evidence == "2 of 3 voters take part, and 2 are needed: no more may fail"
    assert found["quorum"].fix == f"get entries to {C} again"


def test_a_voter_that_has_left_consensus_does_not_count() -> None:
    """It answers, but its disk is full."""
    broken = patient(C, free_bytes=0, sync=None)
    assert broken.raft is not None
    found = wrong(patient(A), patient(B), replace(broken, raft=replace(broken.raft, failure="the disk is full")))
    assert "2 of 3 voters take part, and 2 are needed: no more may fail" in found["quorum"].evidence
    assert "(default:c) has left consensus: the disk is full" in found["members"].evidence
    assert "has 0 MiB left" in found["disks"].evidence


@pytest.mark.parametrize(
    ("error", "fix"),
    [
        ("cannot connect: Connection refused", "start it again; "),
        ("cannot connect: no answer within 3 s", "bring its machine back"),
        ("cannot connect: the port is open, but its process says nothing within 3 s", "its process hangs"),
    ],
)
def test_how_a_member_comes_back_depends_on_why_it_is_away(error: str, fix: str) -> None:
    away = replace(down(C), error=error)
    found = wrong(patient(A, contact(B), gone(C)), patient(B, contact(A), gone(C)), away)
    assert fix in found["members"].fix


def test_a_member_that_only_this_machine_cannot_reach_is_not_down() -> None:
    found = wrong(patient(A), patient(B), down(C))
    assert found.keys() == {"addresses"}
    assert "answers other nodes, but not this machine" in found["addresses"].evidence


def test_a_newcomer_whose_log_ends_before_its_admission_is_not_told_to_start_afresh() -> None:
    new = patient(C, members="ab", problems=("the node has not joined its cluster yet",))
    new = replace(new, raft=replace(new.raft, waits="it does not have the log yet"))
    found = wrong(patient(A), patient(B), new)["members"]
    assert "has not joined" in found.evidence
    assert not found.fix


def test_the_default_timeouts_suit_regions_that_are_200_ms_apart() -> None:
    assert not wrong(patient(A, contact(B, round_trip=0.24), contact(C), sync=0.01), patient(B), patient(C))


def test_a_removed_node_that_still_runs_is_told_how_to_come_back() -> None:
    removed = patient(C, members="ab")
    found = wrong(removed, patient(A, contact(B), members="ab"), patient(B, contact(A), members="ab"))
    assert "(default:c) was removed" in found["members"].evidence
    assert "empty --data-dir (now /data)" in found["members"].fix


@pytest.mark.parametrize(
    ("broken", "check", "evidence"),
    [
        (patient(A, contact(B, clock_offset=-9.0), contact(C)), "clocks", "clock of (default:b) is 9.0 s behind"),
        (patient(A, contact(B), contact(C, answers=B)), "addresses", "(default:b) answers at http://c:1"),
        (patient(A, contact(B), gone(C)), "addresses", "(default:a) cannot reach (default:c) at http://c:1"),
        (patient(A, sync=0.3), "disks", "takes 300 ms until it is on disk"),
        (patient(A, free_bytes=5 << 20), "disks", "has 5 MiB left"),
        (patient(A, free_bytes=9 << 30, store_bytes=100 << 30), "disks", "less than its store of 102,400 MiB"),
        (patient(A, sync=None), "disks", "(default:a) cannot write to /data"),
        (patient(A, loop_lag=0.7), "event loops", "up to 700 ms at a time"),
        (patient(A, contact(B, round_trip=0.4), contact(C)), "timeouts", "(default:a) needs 400 ms to (default:b)"),
        (patient(A, election_timeout=5.0), "timeouts", "raft.election_timeout_min differs"),
        (patient(A, version="0.9"), "versions", "(default:a) 0.9; (default:b), (default:c) 1.0"),
        (patient(A, certificate_expires_in=-60.0), "certificates", "expired 1 min 0 s ago"),
    ],
)
def test_each_check_finds_its_fault_and_knows_a_remedy(broken: Patient, check: str, evidence: str) -> None:
    found = wrong(broken, patient(B), patient(C))[check]
    assert evidence in found.evidence
    assert found.fix


@pytest.mark.parametrize(("free_gib", "verdict"), [(100, None), (99, Verdict.ADVICE), (9, Verdict.BAD)])
def test_free_space_is_judged_by_the_size_of_the_store(free_gib: int, verdict: Verdict | None) -> None:
    finding = wrong(patient(A, free_bytes=free_gib << 30, store_bytes=100 << 30), patient(B), patient(C)).get("disks")
    assert (finding and finding.verdict) == verdict


def test_two_nodes_with_one_vote_want_a_third() -> None:
    members = (RaftMemberReport(NodeId("a"), "http://a:1", True), RaftMemberReport(NodeId("b"), "http://b:1", False))
    leader = patient(A, contact(B))
    assert leader.raft is not None
    found = wrong(replace(leader, raft=replace(leader.raft, members=members)))
    assert found["quorum"].evidence == "only (default:a) votes: nobody takes over when it fails"
    assert found["quorum"].fix == "add a node: then three vote"


def test_a_short_lived_certificate_is_fine_until_its_renewal_is_overdue() -> None:
    """SPIFFE issues certificates for an hour."""
    node = patient(A, certificate_expires_in=3600.0, contacts=())
    assert "certificates" not in wrong(node)
    assert "expires in 1 h" in wrong(replace(node, is_overdue=True))["certificates"].evidence


def test_a_check_that_finds_nothing_shows_what_it_measured() -> None:
    findings = examine([patient(A, sync=0.002, contacts=())])
    assert "fsync up to 2.0 ms" in {found.check: found.evidence for found in findings}["disks"]


def test_an_orbit_rs_node_is_no_older_version() -> None:
    found = wrong(patient(A, contact(B, version="", answers=""), contact(C)), down(B), patient(C, contact(A)))
    assert "Orbit-RS" in found["versions"].evidence


def test_a_node_without_consensus_has_no_quorum_to_judge() -> None:
    lone = replace(patient(A, election_timeout=None, data_dir="", contacts=()), raft=None)
    assert not wrong(lone)
    assert "quorum" not in {found.check for found in examine([lone])}


def test_repeating_calls_that_keep_failing_need_repair() -> None:
    found = wrong(patient(A), replace(patient(B), failing=2), patient(C))
    assert (found["calls"].verdict, found["calls"].evidence) == (Verdict.BAD, "2 repeating calls keep failing")


def test_parked_calls_need_repair_and_those_of_paused_runs_count_once() -> None:
    found = wrong(replace(patient(A), parked=3, paused=1), patient(B), patient(C))
    assert (found["calls"].verdict, found["calls"].evidence[:30]) == (Verdict.BAD, "2 scheduled calls are parked: ")
    assert wrong(replace(patient(A), parked=1, paused=1), patient(B), patient(C)).keys() == {"workflows"}


async def test_nodes_that_lack_a_type_or_have_loaded_other_code_are_named(tmp_path, monkeypatch) -> None:
    def load(name: str, result: int, newline: str = "\n") -> type:
        source = f"import orbit_lite\n@orbit_lite.actor('Cart')\nclass Cart:\n  async def size(self): return {result}\n"
        (tmp_path / f"{name}.py").write_text(source, newline=newline)
        spec = spec_from_file_location(name, tmp_path / f"{name}.py")
        monkeypatch.setitem(sys.modules, name, module_from_spec(spec))
        spec.loader.exec_module(sys.modules[name])
        return sys.modules[name].Cart

    patients = []
    for name, actors in {"a": [load("a", 1)], "b": [load("b", 1, "\r\n")], "c": [load("c", 2)], "d": []}.items():
        async with OrbitNode(node_id=name, port=0, actors=actors) as node:
            (tmp_path / f"{name}.py").write_text("# the next deploy")
            patients += await see(node.url, 30.0)
    found = wrong(*patients)
    assert found["actor types"].evidence == "(default:d) lacks actor types that others host: Cart"
    assert found["actor code"].evidence == f"the code of Cart differs: one version on {A}, {B}; another on {C}"
    assert not wrong(*patients[:2]).keys() & {"actor types", "actor code"}


async def test_a_node_tells_how_many_calls_are_parked() -> None:
    async with OrbitNode(port=0) as node:
        records, owner = node._wiring.records, AddressableReference("Alarm", StringKey("a"))
        life, due = await records.claim(owner), records.now() + 86_400_000
        call = LaterCall("ring", owner, "ring", "[]", due)
        await records.commit(ChangeSet([Change(owner, life.epoch, 0, 0, None, later=[call])]))
        await records.update(lite.RecordedCallUpdate(number=1, due_ms=due, at_ms=0, attempts=20))
        assert "1 scheduled call is parked" in wrong(*await see(node.url, 30.0))["calls"].evidence


async def test_a_node_that_cannot_examine_itself_hides_no_other_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise IoError("the disk is gone")

    monkeypatch.setattr("orbit_lite.node.admin.status.examiner.Examiner.examine", fail)
    async with OrbitNode(port=0) as node:
        [found] = await see(node.url, 5.0)
    assert (found.name, found.error) == (str(node.node_id), "the disk is gone")


@pytest.mark.slow
def test_a_healthy_node_ends_with_0_and_its_findings_are_json_too(
    orbit: Callable[..., Any], node: dict[str, Any]
) -> None:
    told = orbit("doctor", "-e", node["url"])
    assert told.status == 0, told.out
    assert "members:      all answer and are ready" in told.out
    document = orbit("doctor", "-e", node["url"], "--json").document
    assert document["is_healthy"] is True
    assert document["findings"][0].keys() == {"check", "verdict", "evidence", "fix"}
