"""The coordinator's table: what each answer leads to, in any order and number."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import InternalError
from orbit_lite.model import AddressableReference, StateType, TransactionVote, VoteType
from orbit_lite.transactions.coordinator import DUTIES, FINAL, Coordinator, Duty

A, B, C = (AddressableReference.of("Account", key) for key in "abc")
YES, NO, UNCERTAIN = (TransactionVote(kind) for kind in (VoteType.YES, VoteType.NO, VoteType.UNCERTAIN))


def test_it_commits_when_the_last_participant_has_voted_yes_and_ends_when_all_have_acknowledged() -> None:
    coordinator = Coordinator([A, B, A])
    coordinator.vote(A, YES)
    assert (coordinator.state, coordinator.unanswered) == (StateType.PREPARING, {B})
    coordinator.vote(B, YES)
    assert (coordinator.state, coordinator.unanswered) == (StateType.COMMITTING, {A, B})
    coordinator.acknowledge(B)
    coordinator.acknowledge(B)
    assert coordinator.unanswered == {A}
    coordinator.acknowledge(A)
    assert coordinator.state is StateType.COMMITTED


def test_one_no_aborts_and_its_voter_has_nothing_to_undo() -> None:
    coordinator = Coordinator([A, B])
    coordinator.vote(A, TransactionVote(VoteType.NO, "locked"))
    assert (coordinator.state, coordinator.unanswered) == (StateType.ABORTING, {B})
    assert coordinator.reason == "Account:a voted NO: locked"


def test_an_uncertain_voter_is_told_to_abort_too() -> None:
    coordinator = Coordinator([A])
    coordinator.vote(A, UNCERTAIN)
    assert (coordinator.state, coordinator.unanswered) == (StateType.ABORTING, {A})


def test_a_single_no_ends_the_transaction_at_once() -> None:
    coordinator = Coordinator([A])
    coordinator.vote(A, NO)
    assert coordinator.state is StateType.ABORTED


def test_a_vote_is_never_changed() -> None:
    coordinator = Coordinator([A, B])
    coordinator.vote(A, YES)
    coordinator.vote(A, NO)
    coordinator.vote(B, YES)
    assert coordinator.state is StateType.COMMITTING


def test_nobody_hears_of_a_state_before_it_is_written_down() -> None:
    assert DUTIES.keys() == {
        StateType.PREPARING,
        StateType.COMMITTING,
        StateType.ABORTING,
        StateType.COMMITTED,
        StateType.ABORTED,
    }
    assert all(duties[0] is not Duty.TELL for duties in DUTIES.values())


def test_a_signal_that_fits_no_state_is_a_bug() -> None:
    with pytest.raises(InternalError, match="PREPARING, and the log holds the opposite decision"):
        Coordinator([A]).overrule("")


votes = st.tuples(st.sampled_from([A, B, C]), st.sampled_from([YES, YES, YES, NO, UNCERTAIN]))


@given(st.lists(st.one_of(votes, st.sampled_from([A, B, C]), st.just("give up"))))
def test_no_order_of_answers_commits_without_all_votes_or_changes_the_outcome(inputs: list[object]) -> None:
    """A vote is a pair, an acknowledgement a participant. Only A and B take part."""
    coordinator, first, outcome = Coordinator([A, B]), dict[object, TransactionVote](), set[bool]()
    for item in inputs:
        if isinstance(item, tuple):
            first.setdefault(item[0], item[1])
            coordinator.vote(*item)
        elif isinstance(item, AddressableReference):
            coordinator.acknowledge(item)
        else:
            coordinator.give_up("silence")
        if coordinator.state in (StateType.COMMITTING, StateType.COMMITTED):
            assert first[A] == first[B] == YES
        if coordinator.state is not StateType.PREPARING:
            outcome.add(coordinator.state in (StateType.COMMITTING, StateType.COMMITTED))
        assert (coordinator.state in FINAL) is (not coordinator.unanswered)
    assert len(outcome) <= 1


@pytest.mark.parametrize("has_left", [False, True])
def test_a_transaction_that_cannot_begin_ends_also_after_its_caller_has_left(has_left: bool) -> None:
    coordinator = Coordinator([A])
    if has_left:
        coordinator.give_up("its caller has left")
    coordinator.drop("the log did not take it in time")
    assert coordinator.state is StateType.ABORTED
