"""Whole clusters in virtual time: many seeds break no rule, one seed is one run, a rule taken out is missed."""

from __future__ import annotations

import json
from collections import Counter
from functools import partial

import pytest

from orbit_lite.raft import RaftConfig
from orbit_lite.raft.core import learners, quorum
from orbit_lite.testing.simulation import KINDS, Simulation, SimulationConfig, check_linearizability, run, run_seed
from orbit_lite.testing.simulation.batch import EFFECTS
from orbit_lite.testing.simulation.machine import KeyValueMachine, KeyValueWorkload


@pytest.mark.slow
def test_no_rule_is_broken_although_what_can_go_wrong_does() -> None:
    """`nox -s simulate` goes on to seed 20,000."""
    seen: Counter[str] = Counter()
    for seed in range(40):
        report = run_seed(seed)
        assert not report.problem, f"orbit-lite sim --seeds 1 --first-seed {seed}: {report.rule}: {report.problem}"
        seen.update(report.coverage)
    assert len(set(KINDS) - set(seen)) <= 2
    assert len(set(EFFECTS) - set(seen)) <= len(EFFECTS) // 4
    assert seen["snapshot installed"]
    assert seen["restart"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("faults", "effect"),
    [
        ({"add voter"}, "add voter"),
        ({"drain"}, "hand-over to a draining voter"),
        ({"isolation", "slow disk"}, "snapshot replaced while it was sent"),
    ],
)
def test_a_few_seeds_reach_what_takes_several_steps_in_a_row(faults: set[str], effect: str) -> None:
    raft = RaftConfig(snapshot_entries=5, snapshot_trailing_entries=0, snapshot_chunk_bytes=64)
    config = SimulationConfig(faults=frozenset(faults), raft=raft, adversary=0.0)
    reports = (run_seed(seed, config=config) for seed in range(100))  # about one in sixteen reaches the rarest
    report = next((one for one in reports if effect in one.coverage or not one.ok), None)
    assert report is not None, "no seed reaches it"
    assert not report.problem


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_one_seed_is_one_run(nodes: int) -> None:
    first, second, other = run_seed(7, nodes), run_seed(7, nodes), run_seed(8, nodes)
    assert (first.digest, first.steps, first.time) == (second.digest, second.steps, second.time)
    assert first.digest != other.digest


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.8, 3.0])
def test_a_cluster_whose_disks_are_all_slow_finds_a_leader_once(seconds: float) -> None:
    """An election takes several writes, one after the other, and no timeout may run against them."""
    slow = SimulationConfig(
        steps=500,
        faults=frozenset(),
        spares=0,
        raft=RaftConfig(),
        write_seconds=(seconds, seconds),
        rpc_timeout=10.0,
        recovery=40.0,
    )
    for seed in range(6):
        report = run_seed(seed, 3, config=slow)
        assert not report.problem, f"seed {seed}: {report.rule}: {report.problem}"
        assert report.coverage["election"] == 1


def test_a_history_that_the_checker_gives_up_breaks_no_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "check_linearizability", partial(check_linearizability, limit=1))
    report = run_seed(7, 3)
    assert not report.problem
    assert report.coverage["history too long to be checked"] == 1


def test_a_majority_that_is_none_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each rule is taken out once by `nox -s mutation`; this one shows that the checks bite at all."""
    monkeypatch.setattr(quorum, "reached_by_majority", max)
    assert any(run_seed(seed, 3).rule for seed in range(20))


@pytest.mark.slow
def test_a_vote_that_never_comes_under_steady_load_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    config = SimulationConfig(steps=100)
    reports = (run_seed(seed, config=config) for seed in range(40))
    loaded = next(report for report in reports if "vote under steady load" in report.coverage)
    assert loaded.ok
    monkeypatch.setattr(learners, "_needed_index", lambda raft, _: raft.commit)
    assert run_seed(loaded.seed, config=config).rule == "promotion"


def test_clients_find_a_cluster_that_has_replaced_all_its_first_nodes() -> None:
    report = run_seed(4520, 3)
    assert not report.problem
    assert report.coverage["all first nodes removed"]


@pytest.mark.parametrize("is_copied", [True, False])
def test_a_false_promise_of_a_frozen_snapshot_is_found(is_copied: bool) -> None:
    class Frozen(KeyValueMachine):
        snapshot_is_frozen = True

        def snapshot(self):
            states = [dict(self.values) if is_copied else self.values]
            return (json.dumps(state, sort_keys=True).encode() for state in states)

    config = SimulationConfig(raft=RaftConfig(snapshot_entries=5), faults=frozenset())
    report = Simulation(0, config=config, state_machine=Frozen, workload=KeyValueWorkload()).run()

    assert report.ok if is_copied else "snapshot_is_frozen" in report.problem
