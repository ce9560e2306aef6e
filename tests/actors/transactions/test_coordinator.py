from __future__ import annotations

from collections import Counter
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.transactions.coordinator import Coordinator, State, is_abandoned
from orbit_lite.errors import Executed, InternalError, Status, TransactionAborted
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.participation import Held, TransactionContext
from orbit_lite.model.records import Change
from orbit_lite.rpc import DeadlineExceeded, rpc_error

pytestmark = pytest.mark.quick

HERE, THERE = NodeId("node-1"), NodeId("node-2")


def coordinator() -> Coordinator:
    return Coordinator(TransactionContext(7, "order-77", 3, HERE, 0), Counter())


def held(key: str, version: int = 1, *, home: NodeId = HERE, lock: int = 1, epoch: int = 1, turn: int = 1) -> Held:
    actor = AddressableReference.of("Account", key)
    return Held(home, lock, Change(actor, epoch, 0, version, f"{key} {turn}".encode()), turn)


def test_all_changes_are_proposed_together() -> None:
    attempt = coordinator()
    for lock in (held("alice"), held("bob", 0, home=THERE)):
        attempt.begin_call()
        assert not attempt.end_call(lock)
    changes = attempt.propose('"done"')
    assert [str(change.actor) for change in changes.changes] == ["Account:alice", "Account:bob"]
    assert (changes.transaction, changes.result, changes.begun) == ("order-77", '"done"', 3)
    assert attempt.homes.keys() == {HERE, THERE}


def test_the_last_turn_of_an_actor_counts_however_the_replies_arrive() -> None:
    attempt = coordinator()
    for turn in (2, 3, 1, 0):
        attempt.hold(held("alice", turn=turn))
    assert [change.state for change in attempt.propose("null").changes] == [b"alice 3"]


def test_an_actor_that_began_a_new_life_spoils_the_attempt() -> None:
    attempt = coordinator()
    attempt.hold(held("alice", epoch=1))
    attempt.hold(held("alice", epoch=2, turn=2))
    with pytest.raises(TransactionAborted, match="Account:alice began a new life meanwhile") as raised:
        attempt.propose("null")
    assert raised.value.retryable


def test_a_node_that_lost_its_locks_in_between_spoils_the_attempt() -> None:
    attempt = coordinator()
    attempt.hold(held("alice", lock=1))
    attempt.hold(held("bob", lock=2))
    with pytest.raises(TransactionAborted, match="lost its locks"):
        attempt.propose("null")


def test_a_call_with_an_unknown_end_spoils_the_attempt() -> None:
    attempt = coordinator()
    attempt.begin_call()
    attempt.end_call(None, "the connection was lost")
    with pytest.raises(TransactionAborted, match="the connection was lost"):
        attempt.begin_call()


def test_a_function_that_leaves_calls_behind_does_not_commit_and_need_not_run_again() -> None:
    attempt = coordinator()
    attempt.begin_call()
    with pytest.raises(TransactionAborted, match="await all of them") as raised:
        attempt.propose("null")
    assert not raised.value.retryable


def test_a_wounded_attempt_refuses_calls_and_its_late_locks_are_rolled_back() -> None:
    attempt = coordinator()
    attempt.begin_call()
    assert attempt.wound()
    assert not attempt.wound()
    with pytest.raises(TransactionAborted, match="an older transaction needed one of its actors"):
        attempt.begin_call()
    assert attempt.end_call(held("alice", home=THERE))
    assert not attempt.give_up()
    assert attempt.state is State.ABORTED


def test_a_proposed_commit_cannot_be_wounded() -> None:
    attempt = coordinator()
    attempt.propose("null")
    assert not attempt.wound()
    attempt.decide(is_committed=True)
    assert attempt.state is State.COMMITTED


@given(st.lists(st.sampled_from(["begin", "end", "wound", "propose", "give up", "commit", "refuse"])))
def test_any_order_of_events_ends_in_one_way_only(events: list[str]) -> None:
    attempt = coordinator()
    ends: set[State] = set()
    open_calls = 0
    for event in events:
        with suppress(TransactionAborted, InternalError):
            match event:
                case "begin":
                    attempt.begin_call()
                    open_calls += 1
                case "end" if open_calls:
                    open_calls -= 1
                    attempt.end_call(held("alice"))
                case "wound":
                    attempt.wound()
                case "propose":
                    attempt.propose("null")
                    assert not open_calls
                case "give up":
                    attempt.give_up()
                case "commit" | "refuse":
                    attempt.decide(is_committed=event == "commit")
        ends |= {attempt.state} & {State.COMMITTED, State.ABORTED}
    assert len(ends) <= 1


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (DeadlineExceeded("the call's deadline passed"), True),
        (DeadlineExceeded("no connection in time", executed=Executed.NO), False),
        (rpc_error(Status.DEADLINE_EXCEEDED, "the method is late", metadata={"orbit-code": "ORB-2004"}), False),
        (TransactionAborted("it was wounded"), False),
    ],
)
def test_a_call_is_abandoned_if_it_may_have_run_and_its_caller_has_no_answer(error, expected) -> None:
    assert is_abandoned(error) is expected
