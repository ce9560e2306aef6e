"""The very same message runs once, although it claims to be a first attempt each time."""

import asyncio
import random

import pytest

from orbit_lite import ActorContext, actor
from orbit_lite.actors.call_ids import call_ids
from orbit_lite.errors import IdempotencyKeyReused, InvocationFailed
from orbit_lite.model import AddressableReference, InvocationRequest
from orbit_lite.testing import MemoryNode
from tests.helpers.bank import Account


@actor("Teller")
class Teller:
    context: ActorContext

    async def add(self, cents: int) -> int:
        return await self.context.actor(Account, "a").add(cents)


def send(node, id, arguments="[1]", to="Account", method="add"):
    request = InvocationRequest(AddressableReference.of(to, "a"), method, arguments, call_id=id)
    return node.system.handle(request, source=None)


@pytest.mark.parametrize("to", ["Account", "Teller"])
async def test_copies_in_any_order_and_across_restarts_get_the_first_answer(to, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.turns.repeats._FEW", 1)
    monkeypatch.setattr("orbit_lite.actors.turns.repeats._MANY", 3)
    draw, answers = random.Random(1), {}
    callers = [*(call_ids() for _ in range(4)), (f"payment-{number}" for number in range(999))]
    ids = [next(draw.choice(callers)) for _ in range(120)]
    async with MemoryNode(actors=[Account, Teller]) as node:
        for start in range(0, 120, 5):
            batch = draw.choices(ids[start : start + 15], k=15)
            for id, answer in zip(batch, await asyncio.gather(*(send(node, id, to=to) for id in batch)), strict=True):
                assert answers.setdefault(id, answer) == answer
            if start % 20 == 0:
                await node.restart()
        assert await node.actor(Account, "a").get() == len(answers)


async def test_a_chosen_id_keeps_a_failure_too_and_gives_no_other_method_its_answer():
    async with MemoryNode(actors=[Account]) as node:
        for _ in range(2):
            with pytest.raises(InvocationFailed, match="insufficient funds"):
                await send(node, "debit-1", "[-5]")
            assert await send(node, "credit-1", "[100]") == "100"
        with pytest.raises(IdempotencyKeyReused):
            await send(node, "credit-1", "[]", method="get")


async def test_numbered_calls_cost_one_read_for_each_caller(monkeypatch):
    async with MemoryNode(actors=[Account]) as node:
        records, reads, ids = node.system.transactions.records, [], call_ids()
        answer = records.answer
        monkeypatch.setattr(records, "answer", lambda *args: reads.append(args) or answer(*args))
        for _ in range(40):
            await send(node, next(ids))
        assert len(reads) == 1
