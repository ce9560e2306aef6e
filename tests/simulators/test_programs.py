"""Random programs on a cluster in virtual time: no guarantee is broken, and the oracle notices when one is."""

from __future__ import annotations

from functools import cache

import pytest

from orbit_lite.actors.call import ActorCall
from orbit_lite.testing.simulation import explain
from tests.simulators.actors.programs.oracle import Change, Unit, broken_rules
from tests.simulators.actors.programs.run import PROGRAM_EFFECTS, run_programs
from tests.simulators.actors.seeds import run_actors

SEEDS = [seed for seed in range(1, 28, 2) if seed % 5 != 4]
report_of = cache(run_actors)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_programs_break_no_rule(seed):
    problem = report_of(seed).problem
    assert not problem, f"python -m tests.simulators actors --seeds 1 --first-seed {seed}: {problem}"


@pytest.mark.slow
def test_seeds_have_every_effect_and_run_with_and_without_faults():
    assert {report_of(seed).plan.calm for seed in SEEDS} == {True, False}
    for effect in PROGRAM_EFFECTS:
        assert any(report_of(seed).coverage.get(effect) for seed in range(1, 200, 2)), effect


@pytest.mark.slow
def test_a_change_in_the_last_moment_has_time_to_be_saved():
    assert not run_programs(1061).problem


@pytest.mark.slow
def test_a_scan_of_a_list_need_not_reach_old_items_that_a_rollback_restores_meanwhile():
    assert not run_programs(3631).problem


@pytest.mark.slow
def test_a_stopped_call_may_count_again_after_an_operator_has_retried_it():
    assert not run_programs(407).problem


@pytest.mark.slow
def test_one_seed_is_one_run():
    first, second, other = run_programs(3), run_programs(3, traced=True), run_programs(5)
    assert not first.problem
    assert (first.digest, first.steps, first.time) == (second.digest, second.steps, second.time)
    assert first.digest != other.digest


@pytest.mark.slow
def test_a_broken_rule_shrinks_to_the_programs_that_break_it(monkeypatch):
    """Each rule is taken out once by `nox -s mutation`; this one shows that the checks bite at all."""

    async def let_go(*_):
        """Do not wait for the log."""

    monkeypatch.setattr(ActorCall, "wait_for", let_go)
    shortest = explain(run_programs(5), run=run_programs, attempts=40)
    assert shortest.rule == "visibility"
    assert len(shortest.actions) <= 3
    assert any(" sequence [" in line for line in shortest.trace)


@pytest.mark.parametrize(
    ("is_confirmed", "veto", "saved", "rules"),
    [
        (True, "", {3, 4}, []),
        (True, "", set(), ["completeness", "completeness"]),
        (False, "it raised", set(), []),
        (False, "it raised", {3}, ["rollback"]),
        (True, "it raised", set(), ["rollback", "rollback", "completeness", "completeness"]),
        (False, "", set(), []),
        (False, "", {3, 4}, []),
        (False, "", {4}, ["completeness"]),
    ],
)
def test_a_transaction_is_saved_whole_or_not_at_all_as_its_caller_was_told(is_confirmed, veto, saved, rules):
    function = Unit(1, "function", veto=veto, is_confirmed=is_confirmed)
    method = Unit(2, "method", function, is_confirmed=True)
    changes = [Change(3, [function], [function]), Change(4, [method], [method])]
    assert [rule for rule, _ in broken_rules([function, method], changes, saved)] == rules
