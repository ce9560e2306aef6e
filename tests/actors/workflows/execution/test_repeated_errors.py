"""A step repeats a retryable error of its transaction's function, and the run's status shows the error meanwhile."""

import asyncio
from dataclasses import dataclass

import pytest

from orbit_lite import ActorContext, InvocationFailed, TransactionAborted, actor, workflow
from orbit_lite.actors.workflows.execution import attempt
from orbit_lite.rpc import Unavailable
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time


@dataclass
class Bank:
    is_open: bool = False


@actor("Card")
class Card:
    state: Bank

    async def open(self) -> None:
        self.state.is_open = True

    async def is_open(self) -> bool:
        return self.state.is_open


async def charge(card: Card) -> str:
    if not await card.is_open():
        raise Unavailable("the bank is closed")
    return "paid"


@actor("Order")
class Order:
    context: ActorContext

    async def _charge(self) -> str:
        return await charge(self.context.actor(Card, "ann"))

    @workflow
    async def pay(self) -> str:
        paid = await self.context.step("charge", self.context.transact, self._charge)
        await self.context.step("ship", asyncio.sleep, 10)
        return paid

    @workflow
    async def in_time(self) -> str:
        return await self.context.step("charge", self.context.transact, self._charge, timeout=1)


@pytest.fixture
def cluster():
    return MemoryCluster(1, actors=[Card, Order])


@pytest.mark.slow
@virtual_time
async def test_the_status_shows_the_error_until_the_step_succeeds(cluster, monkeypatch):
    monkeypatch.setattr(attempt, "LONGEST_SHARED_STEP", 2.5)  # the step pauses whenever it has used up this limit
    run = await cluster.launch(cluster.actor(Order, 1).pay)
    for _ in range(20):
        await asyncio.sleep(0.21)
        problem = (await run.status()).problem
        assert problem.startswith("the step 'charge' is tried again: ")
        assert "the bank is closed" in problem
    await cluster.actor(Card, "ann").open()
    await asyncio.sleep(5)
    assert (await run.status()).problem == ""
    assert await run.result(timeout=30) == "paid"


@virtual_time
async def test_a_transaction_repeats_the_error_until_its_timeout():
    async with MemoryNode(actors=[Card]) as node:
        with pytest.raises(TransactionAborted, match=r"did not commit in 2 s .* the bank is closed"):
            await node.transact(charge, node.actor(Card, "ann"), timeout=2)


@pytest.mark.slow
@virtual_time
async def test_a_steps_own_timeout_ends_the_repeating(cluster):
    run = await cluster.launch(cluster.actor(Order, 1).in_time)
    with pytest.raises(InvocationFailed, match="did not end in 1 s"):
        await run.result(timeout=5)
