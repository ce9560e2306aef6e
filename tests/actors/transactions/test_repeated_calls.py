"""Calls whose methods run transactions and which come more than once, and actors whose lives end meanwhile."""

from __future__ import annotations

import pytest

from orbit_lite.actors import actor
from orbit_lite.errors import InvocationFailed
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.bank import Funds


@actor("Payer")
class Payer(Funds):
    async def pay(self, target: str, cents: int, fails: bool = False) -> str:
        async def both() -> int:
            await self.credit(-cents)
            return await self.context.actor(Payer, target).credit(cents)

        theirs = await self.context.transact(both)
        if fails:
            raise InvocationFailed.because("out of paper")
        return f"{target} has {theirs}"


def repeat(attempt: Attempt, arguments: str = '["bob", 5]') -> InvocationRequest:
    alice = AddressableReference.of("Payer", "alice")
    return InvocationRequest(alice, "pay", arguments, call_id="some-program-1", attempt=attempt)


@virtual_time
async def test_a_repeated_call_gets_its_first_answer() -> None:
    async with MemoryNode(actors=[Payer]) as node:
        for attempt in (Attempt.FIRST, Attempt.IF_DURABLE, Attempt.IF_DURABLE):
            assert await node.system.handle(repeat(attempt), source=None) == '"bob has 5"'
        assert await node.actor(Payer, "alice").credit(0) == -5


@virtual_time
async def test_a_call_counts_once_its_transaction_has_committed_even_if_its_answer_is_lost() -> None:
    async with MemoryNode(actors=[Payer]) as node:
        arguments = '["bob", 5, true]'
        with pytest.raises(InvocationFailed, match="out of paper"):
            await node.system.handle(repeat(Attempt.FIRST, arguments), source=None)
        with pytest.raises(InvocationFailed, match="pay on Payer - its answer was lost after a transaction of it"):
            await node.system.handle(repeat(Attempt.IF_DURABLE, arguments), source=None)
        assert await node.actor(Payer, "alice").credit(0) == -5


@virtual_time
async def test_an_actor_whose_life_is_over_does_not_stop_all_transactions() -> None:
    async with MemoryNode(actors=[Payer]) as node:
        alice = node.actor(Payer, "alice")
        await alice.credit(5)
        await node.records.claim(AddressableReference.of("Payer", "alice"))  # as a late message does

        async def move() -> int:
            return await alice.credit(-5)

        assert await node.transact(move) == 0
