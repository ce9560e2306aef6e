"""The participant's table has a row for each order in each state, and keeps its promises in every row."""

from __future__ import annotations

import itertools

from orbit_lite.transactions.participant import DUTIES, BranchState, Duty, Order


def test_every_order_has_duties_in_every_state_that_can_meet_it() -> None:
    told = itertools.product(BranchState, (Order.PREPARE, Order.COMMIT, Order.ABORT))
    refused = {(BranchState.UNKNOWN, Order.REFUSE), (BranchState.HELD, Order.REFUSE)}
    assert DUTIES.keys() == {*told, *refused}


def test_a_yes_leaves_only_after_the_resource_is_ready_and_is_known_to_the_log() -> None:
    voting = [duties for duties in DUTIES.values() if Duty.VOTE_YES in duties]
    assert (Duty.HOLD, Duty.PREPARE, Duty.VOTE_YES) in voting
    assert all(duties == (Duty.VOTE_YES,) for duties in voting if Duty.PREPARE not in duties)


def test_the_resource_acts_before_the_log_says_so_and_the_log_before_the_coordinator_hears_it() -> None:
    assert DUTIES[BranchState.HELD, Order.COMMIT] == (Duty.COMMIT, Duty.CLOSE_COMMITTED, Duty.ACKNOWLEDGE)
    assert DUTIES[BranchState.HELD, Order.ABORT] == (Duty.ABORT, Duty.CLOSE_ABORTED, Duty.ACKNOWLEDGE)


def test_what_has_ended_never_touches_the_resource_again() -> None:
    work = {Duty.PREPARE, Duty.COMMIT, Duty.ABORT, Duty.HOLD}
    for (state, _), duties in DUTIES.items():
        if state not in (BranchState.UNKNOWN, BranchState.HELD):
            assert not work & set(duties)
