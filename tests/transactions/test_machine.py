"""The replicated state of two-phase commit: the first decision counts, and nothing is forgotten that somebody needs."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ParseError
from orbit_lite.model import (
    AddressableReference,
    Int64Key,
    NodeId,
    NoKey,
    Resolution,
    StateType,
    TransactionId,
    TransactionOperation,
)
from orbit_lite.testing import strategies as orbit
from orbit_lite.transactions.entries import Begin, Close, Decide, End, Entry, Hold, Refused, decode, encode
from orbit_lite.transactions.machine import DecisionMachine
from orbit_lite.transactions.participant import BranchState

pytestmark = pytest.mark.quick

HERE, THERE = NodeId("n1"), NodeId("far")
A, B = AddressableReference("Account", Int64Key(1)), AddressableReference("Ledger", NoKey())
START = datetime(2026, 1, 1, tzinfo=UTC)


def transaction(id: str, coordinator: NodeId = HERE, *, second: int = 0) -> TransactionId:
    return TransactionId(id, coordinator, START + timedelta(seconds=second))


def hold(id: str, participant: AddressableReference = A, *, attempt: str = "1", second: int = 0) -> Hold:
    operation = TransactionOperation("1", participant, "add", {"cents": 5}, {"cents": -5})
    return Hold(transaction(id, THERE, second=second), participant, (operation,), attempt, 1000)


def tell(machine: DecisionMachine, *entries: Entry) -> Entry:
    """Apply the entries, and return the reply to the last one."""
    return [decode(machine.apply(0, encode(entry))) for entry in entries][-1]


# ------------------------------------------------------------ coordinated here


def test_the_first_decision_counts() -> None:
    machine = DecisionMachine()
    abort, commit = Decide("t", is_commit=False, reason="silence"), Decide("t", is_commit=True)
    assert tell(machine, Begin(transaction("t"), (A, B)), abort, commit) == abort
    assert machine.state("t") == (StateType.ABORTING, (A, B))
    assert tell(machine, End("t"), commit) == abort
    assert machine.state("t") == (StateType.ABORTED, ())


def test_the_first_decision_of_an_operator_counts_and_any_node_can_follow_it() -> None:
    machine = DecisionMachine()
    abort, commit = (Resolution("t", is_commit, "ann", "lost", 5) for is_commit in (False, True))
    assert tell(machine, hold("t"), abort, commit) == abort
    assert machine.state("t") == (StateType.ABORTING, (A,))
    later = Resolution("t", False, "bob", "lost, too", 6)
    assert tell(machine, later) == later
    assert dict(machine.resolved) == {"t": later}


def test_a_transaction_that_never_began_cannot_commit() -> None:
    assert isinstance(tell(DecisionMachine(), Decide("t", is_commit=True)), Refused)


def test_what_is_not_known_has_aborted_if_it_was_coordinated_here() -> None:
    machine = DecisionMachine()
    tell(machine, Begin(transaction("t"), (A,)))
    assert machine.answer(transaction("t"), HERE) is StateType.PREPARING
    assert machine.answer(transaction("other"), HERE) is StateType.ABORTED
    assert machine.answer(transaction("other", THERE), HERE) is None


def test_a_transaction_is_kept_until_it_ends_however_many_follow() -> None:
    machine = DecisionMachine(max_finished=2)
    tell(machine, Begin(transaction("first"), (A,)), Decide("first", is_commit=True))
    for number in range(10):
        id = str(number)
        tell(machine, Begin(transaction(id), (A,)), Decide(id, is_commit=True), End(id))
    assert machine.state("first") == (StateType.COMMITTING, (A,))
    assert [machine.state(str(number)) is None for number in range(10)] == [True] * 8 + [False] * 2


def test_there_is_a_limit_for_what_is_open() -> None:
    machine = DecisionMachine(max_open=1, max_bytes=10_000)
    first = Begin(transaction("1"), (A,))
    assert tell(machine, first, first) == first
    assert isinstance(tell(machine, Begin(transaction("2"), (A,))), Refused)
    assert isinstance(tell(machine, hold("1"), hold("2")), Refused)
    large = DecisionMachine(max_bytes=len(encode(hold("1"))))
    assert isinstance(tell(large, hold("1"), hold("2")), Refused)
    assert isinstance(tell(large, Close(hold("1").transaction, A, is_commit=True), hold("2")), Hold)


# ------------------------------------------------------------ participants


def test_a_participant_is_held_until_it_closes_and_keeps_its_operations() -> None:
    machine = DecisionMachine()
    reply = tell(machine, hold("t"), hold("t", attempt="2"))
    assert isinstance(reply, Hold)
    assert (reply.attempt, reply.operations) == ("1", ())
    assert machine.branch(transaction("t", THERE), A) is BranchState.HELD
    assert machine.held["t", A].operations[0].compensation_data == {"cents": -5}
    assert machine.state("t") == (StateType.PREPARED, (A,))
    closed = Close(transaction("t", THERE), A, is_commit=True)
    assert tell(machine, closed, hold("t")) == closed
    assert machine.branch(transaction("t", THERE), A) is BranchState.COMMITTED
    assert not machine.held


def test_one_participants_end_tells_the_outcome_to_the_others() -> None:
    machine = DecisionMachine()
    tell(machine, hold("t", A), hold("t", B), Close(transaction("t", THERE), B, is_commit=True))
    assert machine.answer(transaction("t", THERE), HERE) is StateType.COMMITTED
    assert [held.participant for held in machine.held_in("t")] == [A]


def test_a_forgotten_participant_takes_no_part_again() -> None:
    machine = DecisionMachine(max_finished=1)
    for second, id in enumerate(("old", "new")):
        tell(machine, hold(id, second=second), Close(hold(id, second=second).transaction, A, is_commit=True))
    old = hold("old")
    assert machine.branch(old.transaction, A) is BranchState.FORGOTTEN
    assert tell(machine, old) == Close(old.transaction, A, is_commit=False)
    assert machine.branch(transaction("late", THERE, second=2), A) is BranchState.UNKNOWN
    assert machine.branch(transaction("old", NodeId("else")), A) is BranchState.UNKNOWN


# ------------------------------------------------------------ bytes


ids = st.sampled_from(["t1", "t2", "t3"])
participants = st.sampled_from([A, B])
entries: st.SearchStrategy[Entry] = st.one_of(
    st.builds(lambda id: Begin(transaction(id), (A, B)), ids),
    st.builds(Decide, ids, st.booleans()),
    st.builds(End, ids),
    st.builds(lambda id, who, second: hold(id, who, second=second), ids, participants, st.integers(0, 3)),
    st.builds(lambda id, who, done: Close(transaction(id, THERE), who, done), ids, participants, st.booleans()),
)


@given(st.lists(entries), st.lists(entries))
def test_a_restored_replica_goes_on_as_the_original(before: list[Entry], after: list[Entry]) -> None:
    original, restored = DecisionMachine(max_finished=1), DecisionMachine(max_finished=1)
    for entry in before:
        tell(original, entry)
    restored.restore(b"".join(original.snapshot()))
    assert [tell(original, entry) for entry in after] == [tell(restored, entry) for entry in after]
    assert [*original.snapshot()] == [*restored.snapshot()]
    assert original._bytes == sum(len(encode(entry)) for entry in original.held.values())


@given(orbit.transaction_ids(), orbit.transaction_operations())
def test_entries_come_back_as_they_were_written(transaction: TransactionId, operation: TransactionOperation) -> None:
    participant = operation.target_actor
    for entry in (Hold(transaction, participant, (operation,), "a", 1), Begin(transaction, (participant,))):
        assert decode(encode(entry)) == entry


@given(st.one_of(st.binary(), st.builds(lambda cut: encode(hold("t"))[:cut], st.integers(0, 100))))
def test_a_torn_entry_changes_nothing(data: bytes) -> None:
    machine = DecisionMachine()
    assert isinstance(decode(machine.apply(0, data)), Refused)
    assert [*machine.snapshot()] == [*DecisionMachine().snapshot()]


@pytest.mark.parametrize(
    "document",
    [["Decide", 7, True, ""], ["Decide", "t", "yes", ""], ["Decide", "t", True], ["Nonsense"], {}, ["Begin", [], []]],
)
def test_a_malformed_entry_is_refused(document: Any) -> None:
    with pytest.raises(ParseError):
        decode(json.dumps(document).encode())


@pytest.mark.parametrize("data", [b"", b"{}", b'{"format":2}', b"".join(DecisionMachine().snapshot())[:-9]])
def test_a_malformed_snapshot_changes_nothing(data: bytes) -> None:
    machine = DecisionMachine()
    tell(machine, hold("t"))
    with pytest.raises(ParseError):
        machine.restore(data)
    assert machine.held


def test_a_snapshot_is_written_later_as_of_its_time() -> None:
    machine = DecisionMachine()
    before = b"".join(machine.snapshot())
    pieces = machine.snapshot()
    tell(machine, Begin(transaction("t"), (A, B)))
    assert b"".join(pieces) == before != b"".join(machine.snapshot())


def test_a_coordinator_that_never_began_a_transaction_says_so_even_if_participants_wait_here() -> None:
    machine = DecisionMachine()
    tell(machine, replace(hold("t"), transaction=transaction("t", HERE)))
    assert machine.answer(transaction("t", HERE), HERE) is StateType.ABORTED
    assert machine.answer(transaction("t", HERE), NodeId("n2")) is StateType.PREPARED
