"""The tables of a run's and a step's transitions."""

import pytest

from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import (
    ENDED,
    OUTCOMES,
    RUN_TRANSITIONS,
    STEP_TRANSITIONS,
    RunEvent,
    RunState,
    StepEvent,
    StepState,
)

pytestmark = pytest.mark.quick


def reachable(table, start):
    states = [start]
    for state in states:
        states += [following for following in dict.fromkeys(table[state].values()) if following not in states]
    return set(states)


def test_a_new_run_can_reach_every_state_and_every_run_can_end():
    assert reachable(RUN_TRANSITIONS, RunState.RUNNING) == set(RunState)
    assert all(RunState.COMPLETED in reachable(RUN_TRANSITIONS, state) for state in RunState)


def test_every_open_run_can_be_cancelled_at_once():
    for state in set(RunState) - set(ENDED):
        assert RUN_TRANSITIONS[state][RunEvent.CANCEL] is RunState.CANCELLED


def test_only_a_retry_opens_an_ended_run():
    opening = {event for state in ENDED for event, to in RUN_TRANSITIONS[state].items() if to not in ENDED}
    assert opening == {RunEvent.RETRY}


def test_a_new_step_can_reach_every_state_and_only_an_operator_undoes_an_outcome():
    assert reachable(STEP_TRANSITIONS, None) == {None, *StepState}
    assert {event for state in OUTCOMES for event in STEP_TRANSITIONS[state]} == {StepEvent.REOPEN}


def test_an_event_that_cannot_happen_changes_nothing():
    run = RunRow("r", "ship", "0" * 16, "[]", RunState.COMPLETED)
    with pytest.raises(KeyError):
        run.advance(RunEvent.WAKE)
    assert run.status is RunState.COMPLETED
