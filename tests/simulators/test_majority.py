"""The law of progress holds under each hardship, and the simulator notices when it does not."""

from __future__ import annotations

import pytest

from orbit_lite.raft import exchange, replica
from orbit_lite.raft.core import pace, patience, stalls
from orbit_lite.testing.simulation import Action, Plan, explain
from tests.simulators.majority import HARDSHIPS, run_majority

LOSS, READS, APPLY, THIN, HIDDEN, NO_SUCCESSOR, UNEQUAL, REPLAY = HARDSHIPS
SEED = 29  # its transport reports moving bytes


def run(hardship, draws=(0.0, 0.9, 0.0), nodes=3):
    return run_majority(SEED, nodes, plan=Plan(1, 1, (Action(10.0, hardship, draws),)))


@pytest.mark.parametrize("hardship", HARDSHIPS)
def test_commands_commit_and_reach_the_members(hardship):
    report = run(hardship)
    assert not report.problem
    assert report.coverage[hardship] == 1


@pytest.mark.parametrize("hardship", [HIDDEN, NO_SUCCESSOR, UNEQUAL])
def test_the_laws_hold_in_a_cluster_of_two(hardship):
    report = run(hardship, (0.9, 0.0, 0.0), nodes=2)
    assert not report.problem
    assert report.coverage[hardship] == 1


@pytest.mark.parametrize(
    ("hardship", "module", "name", "without", "law"),
    [
        (LOSS, stalls, "find_successor", lambda *_: None, "progress"),
        (THIN, stalls, "note_movement", lambda *_: None, "stable leader"),
        (APPLY, replica, "_SLICE", 1000, "stable leader"),
        (HIDDEN, patience, "SLOW_LINK", 1e12, "stable leader"),
        (NO_SUCCESSOR, stalls, "can_be_replaced", lambda *_: True, "available reads"),
        (UNEQUAL, pace.Pace, "record", lambda *_: None, "bounded lag"),
    ],
)
def test_a_rule_that_is_taken_out_is_missed(monkeypatch, *, hardship, module, name, without, law):
    monkeypatch.setattr(module, name, without)
    assert run(hardship).rule == law


def test_a_command_commits_in_the_end_on_a_hidden_link_that_is_too_thin_for_the_first_wait():
    assert not run(HIDDEN, (0.9, 0.0, 0.0)).problem


def test_rounds_for_reads_leave_the_places_of_all_other_requests_free(monkeypatch):
    refused = set()
    send = exchange.Exchange.send

    def watch(self, sent, answered):
        def note(sent, outcome):
            if isinstance(outcome, exchange.OverloadedError):
                refused.add(sent._is_for_reads)
            answered(sent, outcome)

        send(self, sent, note)

    monkeypatch.setattr(exchange.Exchange, "send", watch)
    assert run(READS).ok
    assert refused == {True}


@pytest.mark.slow
def test_a_failure_is_repeated_with_its_trace(monkeypatch):
    monkeypatch.setattr(stalls, "find_successor", lambda *_: None)
    report = run(LOSS)
    traced = explain(report, run=run_majority)
    assert (traced.rule, traced.digest) == ("progress", report.digest)
    assert any(LOSS in line for line in traced.trace)


@pytest.mark.slow
@pytest.mark.seeds(1, of=8)
def test_many_seeds_fulfil_the_law(seed):
    for number in range(20 * seed, 20 * seed + 20):
        report = run_majority(number)
        assert not report.problem, f"python -m tests.simulators majority --seeds 1 --first-seed {number}"
