from __future__ import annotations

import pytest

from orbit_lite.actors import ActorContext, ActorRef
from orbit_lite.model import AddressableReference, Int64Key, NodeId, NoKey, Outcome
from tests.actors.recorders import RecordingCaller

pytestmark = pytest.mark.pypy


ALICE = AddressableReference.of("Account", "alice")


async def test_a_reference_hands_its_calls_to_its_caller() -> None:
    caller = RecordingCaller()
    assert await ActorRef(caller, ALICE).invoke("debit", 5, "note", timeout=1.5) == "result"
    assert [value async for value in ActorRef(caller, ALICE).stream("history", 2)] == ["result"]
    assert caller.calls == [(ALICE, "debit", (5, "note"), 1.5), (ALICE, "history", (2,), None)]


def test_references_are_equal_when_they_lead_to_the_same_actor_the_same_way() -> None:
    here, there = RecordingCaller(), RecordingCaller()
    assert ActorRef(here, ALICE) == ActorRef(here, ALICE)
    assert len({ActorRef(here, ALICE), ActorRef(here, ALICE)}) == 1
    assert ActorRef(here, ALICE) != ActorRef(there, ALICE)
    assert ActorRef(here, ALICE) != ActorRef(here, AddressableReference.of("Account", "bob"))
    assert ActorRef(here, ALICE) != ALICE


def test_a_reference_shows_its_actor_on_one_line() -> None:
    assert repr(ActorRef(RecordingCaller(), AddressableReference.of("Account", "a\nb"))) == r"<ActorRef Account:a\nb>"


async def test_a_context_knows_its_actor_and_reaches_others() -> None:
    caller = RecordingCaller()
    retired: list[bool] = []
    context = ActorContext(ALICE, NodeId("node-1"), caller, lambda: retired.append(True))
    assert context.key.value == "alice"
    assert context.node_id == NodeId("node-1")
    assert context.actor("Counter", 7).reference == AddressableReference("Counter", Int64Key(7))
    assert context.actor("Clock").reference.key == NoKey()
    context.deactivate()
    assert retired == [True]
    assert repr(context) == "<ActorContext Account:alice on (default:node-1)>"


async def test_a_context_hands_transactions_to_its_caller() -> None:
    context = ActorContext(ALICE, NodeId("node-1"), RecordingCaller(), lambda: None)

    async def double(number: int) -> int:
        return 2 * number

    assert await context.transact(double, 21, id="order-77") == 42
    assert await context.outcome("order-77") == Outcome(is_committed=True)
    assert await context.outcome("order-78") == Outcome(is_committed=False)
