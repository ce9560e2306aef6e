"""Random workflows on a cluster in virtual time: no rule is broken, and the model notices when one is."""

from __future__ import annotations

import secrets
from functools import cache

import pytest

from orbit_lite.actors.calls import probation
from orbit_lite.actors.calls.scheduled_work import ScheduledWork
from orbit_lite.actors.patience import Patience, _try
from orbit_lite.actors.runs.spaces import RunRows
from orbit_lite.actors.turns.repeats import Repeats
from orbit_lite.actors.workflows.activation.inbox import Inbox
from orbit_lite.actors.workflows.control.starting import Starter
from orbit_lite.actors.workflows.execution.ledger import Ledger
from tests.simulators.actors.seeds import run_actors
from tests.simulators.actors.workflows.run import WORKFLOW_EFFECTS, run_workflows

SEEDS = range(4, 30, 5)
report_of = cache(run_actors)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_workflows_break_no_rule(seed):
    problem = report_of(seed).problem
    assert not problem, f"python -m tests.simulators actors --seeds 1 --first-seed {seed}: {problem}"


@pytest.mark.slow
def test_seeds_have_every_effect():
    for effect in WORKFLOW_EFFECTS:
        assert any(report_of(seed).coverage.get(effect) for seed in range(4, 200, 5)), effect


@pytest.mark.slow
def test_a_run_that_must_not_kill_and_draws_no_kind_of_fault_gets_another_fault():
    report = run_workflows(1349)
    assert not report.problem
    assert {action.kind for action in report.actions} == {"launch", "checkout", "outage in a step", "pause"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4109, 4134])
def test_a_caller_repeats_a_call_that_is_refused_after_two_lost_attempts(seed):
    assert not run_workflows(seed).problem


@pytest.mark.slow
def test_the_refusal_of_an_innocent_call_is_noticed(monkeypatch):
    monkeypatch.setattr(probation, "_MOST_OPEN", 0)
    assert any("attempts were lost with their nodes" in run_workflows(seed).problem for seed in range(24, 400, 5))


@pytest.mark.slow
def test_one_seed_is_one_run():
    first, second = report_of(4), run_workflows(4, traced=True)
    assert not first.problem
    assert (first.digest, first.steps, first.time) == (second.digest, second.steps, second.time)


def test_a_key_that_changes_is_noticed(monkeypatch):
    """Each rule is taken out once by `nox -s mutation`; this one shows that the checks bite at all."""
    usual = Ledger.name_of
    monkeypatch.setattr(
        Ledger, "name_of", lambda self, one: secrets.token_hex() if one.kind == "step" else usual(self, one)
    )
    assert any(run_workflows(seed).rule == "keys" for seed in SEEDS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "owner", "name", "careless"),
    [
        ("retries", ScheduledWork, "run", lambda self, cell, call, serve, **_: serve()),
        ("reruns", Repeats, "checked", lambda self, call, saved: saved),
        ("patience", Patience, "outlast", lambda self, request, tries: _try(request, tries)),
        ("kept signals", RunRows, "may_have_failed", False),
        ("repeats", Starter, "_has_other_arguments", lambda *_: False),
        ("repeats", Inbox, "send_or_fail", Inbox.send),
    ],
)
def test_work_that_is_repeated_or_ignored_is_noticed(monkeypatch, rule, owner, name, careless):
    monkeypatch.setattr(owner, name, careless)
    assert any(run_workflows(seed).rule == rule for seed in range(4, 200, 5))


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "nodes"), [(44, 3), (94, 1)])
def test_bursts_and_backlogs_end(seed, nodes):
    report = report_of(seed, nodes)
    assert (report.problem, report.calls) == ("", 32 * nodes)
