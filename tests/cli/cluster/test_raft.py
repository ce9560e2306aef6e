"""raft …: operators inspect and change a cluster of three node processes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.program import Orbit
from tests.helpers.waiting import block_until

Nodes = list[Any]


@pytest.fixture(scope="module")
def cluster(
    start_raft: Callable[..., Any], make_nodes: Callable[..., Nodes], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Nodes]:
    """n1, n2 and n3 are running, n4 is not. Tests must keep it that way; the leader may change."""
    nodes = make_nodes(tmp_path_factory.mktemp("raft"), "n1", "n2", "n3", "n4")
    processes = [start_raft(node, nodes[:3]) for node in nodes[:3]]
    yield nodes
    for process in processes:
        process.terminate()
    for process in processes:
        process.communicate(timeout=20)


@pytest.fixture
def leader(orbit: Orbit, cluster: Nodes, leader_of: Callable[..., Any]) -> Any:
    """The leader that all three know: the test before may just have changed it."""
    while True:
        found = leader_of(*cluster[:3])
        known = {orbit("raft", "status", "-e", node.url, "--json").document["leader"] for node in cluster[:3]}
        if known == {identity(found)}:
            return found


@pytest.fixture
def follower(cluster: Nodes, leader: Any) -> Any:
    return next(node for node in cluster[:3] if node is not leader)


def identity(node: Any) -> str:
    return f"(default:{node.name})"


def members(orbit: Orbit, node: Any) -> dict[str, bool]:
    """Return the members that the node knows, and whether they vote."""
    document = orbit("raft", "status", "-e", node.url, "--json").document
    return {member["node"]: member["voter"] for member in document["members"]}


# ---------------------------------------------------------------- status


@pytest.mark.slow
def test_the_leader_shows_its_log_and_what_it_knows_of_its_followers(orbit: Orbit, leader: Any, follower: Any) -> None:
    told = orbit("raft", "status", "-e", leader.url)
    assert told.status == 0
    for expected in (
        rf"^leader +{re.escape(identity(leader))}$",
        r"^role +leader in term [0-9]+$",
        r"^log +1\.\.[0-9]+, committed [0-9]+, applied [0-9]+$",
        rf"^{re.escape(identity(leader))} +(-|{leader.url}) +yes +leader +- +-$",
        rf"^{re.escape(identity(follower))} +{follower.url} +yes +(replicate|probe) +[0-9]+ +[0-9.]+$",
    ):
        assert re.search(expected, told.out, re.MULTILINE), expected


@pytest.mark.slow
def test_the_json_has_the_same_and_the_metrics(orbit: Orbit, leader: Any, follower: Any) -> None:
    mine = orbit("raft", "status", "-e", leader.url, "--json").document
    theirs = orbit("raft", "status", "-e", follower.url, "--json").document
    assert (mine["role"], theirs["role"]) == ("leader", "follower")
    assert mine["leader"] == theirs["leader"] == identity(leader)
    assert (mine["cluster_id"], mine["failure"]) == ("default", None)
    assert 0 < mine["applied"] <= mine["commit"] <= mine["last_index"]
    assert mine["metrics"]["orbit_raft_is_leader"] == 1
    assert theirs["metrics"]["orbit_raft_is_leader"] == 0
    for document in (mine, theirs):
        assert document["metrics"]["orbit_raft_wal_fsync_duration_seconds_count"] > 0
        assert document["metrics"]["orbit_raft_leader_changes_seen_total"] > 0


# ---------------------------------------------------------------- who leads


@pytest.mark.slow
def test_the_leadership_goes_to_the_target_or_by_default_to_any_other_voter(
    orbit: Orbit, leader: Any, follower: Any
) -> None:
    told = orbit("raft", "transfer", follower.name, "-e", leader.url)
    assert (told.status, told.out) == (0, f"{identity(follower)} leads\n"), told.err
    told = orbit("raft", "transfer", "-e", follower.url, "--json")
    assert told.status == 0
    assert told.document["leader"] != identity(follower)


@pytest.mark.slow
def test_any_member_leads_to_the_leader(orbit: Orbit, leader: Any, follower: Any) -> None:
    told = orbit("raft", "transfer", follower.name, "-e", follower.url)
    assert (told.status, told.out) == (0, f"{identity(follower)} leads\n"), told.err
    told = orbit("raft", "remove", "n9", "-e", leader.url, "--json")
    assert json.loads(told.err)["error"]["orb_code"] == "ORB-3004"  # as the leader says; another node says ORB-3001


# ---------------------------------------------------------------- who is in it


@pytest.mark.slow
def test_a_node_joins_and_is_removed_and_one_that_does_not_exist_is_never_added(
    orbit: Orbit, cluster: Nodes, leader: Any, start_raft: Callable[..., Any]
) -> None:
    newcomer = cluster[3]
    process = start_raft(newcomer, cluster[:3], join=True)
    told = orbit("raft", "add", newcomer.name, newcomer.url, "-e", leader.url)  # as it asked for itself
    assert (told.status, told.out) == (0, f"{identity(newcomer)} is a voter\n")
    assert members(orbit, newcomer)[identity(newcomer)] is True
    block_until(lambda: json.loads((newcomer.folder / "identity.json").read_text(encoding="utf-8"))["is_member"])

    told = orbit("raft", "add", "phantom", newcomer.url, "-e", leader.url)
    assert told.status == 1
    assert f"{identity(newcomer)} answers at {newcomer.url}, not (default:phantom)" in told.err
    told = orbit("raft", "add", "phantom", "http://127.0.0.1:1", "-e", leader.url)
    assert told.status == 1
    assert "(default:phantom) does not answer at http://127.0.0.1:1, nothing was changed" in told.err
    assert "(default:phantom)" not in members(orbit, leader)

    told = orbit("raft", "promote", newcomer.name, "-e", leader.url)
    assert told.status == 1
    assert "is a voter already" in told.err

    told = orbit("raft", "remove", newcomer.name, "-e", leader.url, "--json")
    assert (told.status, told.document) == (0, {"removed": identity(newcomer)})
    assert identity(newcomer) not in members(orbit, leader)
    process.terminate()
    process.communicate(timeout=20)


@pytest.mark.slow
def test_only_members_are_promoted_or_removed(orbit: Orbit, leader: Any) -> None:
    for verb in ("promote", "remove"):
        told = orbit("raft", verb, "stranger", "-e", leader.url)
        assert (told.status, told.out) == (1, "")
        assert "(default:stranger) is no member" in told.err


# ---------------------------------------------------------------- snapshots and backups


@pytest.mark.slow
def test_any_node_writes_a_snapshot_when_asked(orbit: Orbit, follower: Any) -> None:
    told = orbit("raft", "snapshot", "-e", follower.url, "--json").document
    assert told["not_erased"] == {}
    assert told["index"] > 0
    assert told["bytes"] > 0
    assert orbit("raft", "status", "-e", follower.url, "--json").document["snapshot_index"] == told["index"]
    assert re.fullmatch(r"snapshot up to [0-9]+, [0-9]+ bytes\n", orbit("raft", "snapshot", "-e", follower.url).out)


@pytest.mark.slow
def test_a_running_node_gives_a_backup_of_all_that_it_has_applied(orbit: Orbit, leader: Any, tmp_path: Path) -> None:
    applied = orbit("raft", "status", "-e", leader.url, "--json").document["applied"]
    told = orbit("raft", "snapshot", "-e", leader.url, "--out", tmp_path / "backup", "--json").document
    assert told["through"] >= applied
    assert [member["node"] for member in told["members"]] == ["(default:n1)", "(default:n2)", "(default:n3)"]
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]
    assert orbit("raft", "inspect", "--backup", tmp_path / "backup", "--json").document == told


@pytest.mark.slow
def test_a_backup_that_cannot_be_written_is_told_and_leaves_nothing(orbit: Orbit, leader: Any, tmp_path: Path) -> None:
    told = orbit("raft", "snapshot", "-e", leader.url, "--out", tmp_path / "missing" / "backup")
    assert (told.status, told.out) == (1, "")
    assert str(tmp_path / "missing") in told.err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "verb",
    [
        ["inspect"],
        ["snapshot", "--out", "backup"],
        ["recover", "--unsafe", "--yes", "--node-id", "n1"],
    ],
    ids=lambda verb: verb[0],
)
def test_the_store_of_a_running_node_is_not_touched(orbit: Orbit, cluster: Nodes, verb: list[str]) -> None:
    told = orbit("raft", *verb, "--data-dir", cluster[0].folder)
    assert (told.status, told.out) == (1, "")
    error, hint = told.err.splitlines()
    assert error.endswith("(ORB-3010)")
    assert hint.startswith("hint: stop that process first")


# ---------------------------------------------------------------- what goes wrong before anybody is asked


@pytest.mark.parametrize(
    "verb",
    [["status"], ["transfer"], ["add", "n4", "http://x:1"], ["promote", "n4"], ["remove", "n4"], ["snapshot"]],
    ids=lambda verb: verb[0],
)
def test_an_endpoint_where_nobody_listens_is_told(orbit: Orbit, verb: list[str]) -> None:
    told = orbit("raft", *verb, "-e", "http://127.0.0.1:1", "--timeout", "5s")
    assert (told.status, told.out) == (1, "")
    assert "(peer http://127.0.0.1:1) (ORB-1101)" in told.err


def test_a_node_without_consensus_has_none_to_show(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("raft", "status", "-e", node["url"])
    assert told.status == 1
    assert "a node needs raft.enabled" in told.err


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (["add", "n4"], 2, "Missing argument 'ADDRESS'"),
        (["add", "n4", "http://"], 1, "http://"),
        (["add", "", "http://x:1"], 1, "node id"),
        (["promote"], 2, "Missing argument 'NODE'"),
        (["remove"], 2, "Missing argument 'NODE'"),
        (["transfer", "a", "b"], 2, "unexpected extra argument"),
        (["status", "--timeout", "soon"], 2, "'soon' is no duration"),
        (["snapshot", "--all"], 2, "--out"),
        (["snapshot", "--data-dir", "x"], 2, "--out"),
        (["snapshot", "--replace"], 2, "--out"),
        (["snapshot", "--out", "x", "--all"], 2, "--data-dir"),
        (["inspect"], 2, "either --data-dir or --backup"),
        (["inspect", "--data-dir", "x", "--backup", "x"], 2, "either --data-dir or --backup"),
        (["restore", "x", "--data-dir", "x", "--cluster-id", "new"], 2, "--node-id"),
        (["restore", "x", "--data-dir", "x", "--node-id", "n1"], 2, "--cluster-id"),
        (["recover", "--data-dir", "x", "--node-id", "n1"], 2, "needs --unsafe"),
        (["recover", "--unsafe", "--yes", "--node-id", "n1"], 2, "--data-dir"),
        (["recover", "--unsafe", "--yes", "--data-dir", "x"], 2, "--node-id"),
    ],
)
def test_wrong_use_is_told_with_its_own_status(
    orbit: Orbit, arguments: list[str], *, status: int, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    told = orbit("raft", *arguments)
    assert (told.status, told.out) == (status, "")
    assert told.err.startswith("error: ")
    assert message in told.err.splitlines()[0]
    assert list(tmp_path.iterdir()) == []
