"""A signal from a parent's step reaches the children that the parent has started before."""

import asyncio

import pytest

from orbit_lite import Queue, actor, workflow
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@actor("Shipment")
class Shipment:
    @workflow
    async def ship(self) -> bool:
        return bool(await self.context.wait("paid", timeout="10m"))

    @workflow(queue=Queue("dock", concurrency=1))
    async def ship_in_turn(self) -> bool:
        return await self.ship()

    async def release(self) -> None:
        self.context.signal("paid")

    async def stall(self) -> None:
        await asyncio.sleep(20)


@actor("Order")
class Order:
    def _shipment(self):
        return self.context.actor(Shipment, self.context.key.value)

    @workflow
    async def fulfil(self, kind: str, method: str = "ship") -> bool:
        async def release() -> None:
            await self._shipment().release()

        steps = {
            "call": [self._shipment().release],
            "method": [self.release],
            "function": [release],
            "transaction": [self.context.transact, release],
        }
        child = asyncio.create_task(self.context.step("ship", getattr(self._shipment(), method)))
        await self.context.step("release", *steps[kind])
        return await child

    @workflow
    async def give_up(self) -> int:
        child = asyncio.create_task(self.context.step("ship", self._shipment().ship))
        result = await self.context.step("other work", int, 7)
        child.cancel()
        return result

    async def release(self) -> None:
        await self._shipment().release()


@pytest.fixture
def cluster():
    return MemoryCluster(actors=[Order, Shipment])


@pytest.fixture
def node():
    return MemoryNode(actors=[Order])


@pytest.mark.parametrize("method", ["ship", "ship_in_turn"])
@pytest.mark.parametrize("kind", ["call", "method", "function", "transaction"])
@virtual_time
async def test_each_kind_of_step_reaches_a_new_child(cluster, kind, method):
    assert all(await asyncio.gather(*(cluster.actor(Order, key).fulfil(kind, method) for key in range(10))))


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, 0.005, 0.02])
@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
@virtual_time
async def test_no_crash_loses_the_signal(cluster, victim, delay):
    runs = await asyncio.gather(*(cluster.launch(cluster.actor(Order, key).fulfil, "call") for key in range(10)))
    await asyncio.sleep(delay)
    cluster.kill(victim)
    assert all([await run.result() for run in runs])


@pytest.mark.slow
@virtual_time
async def test_a_signal_waits_for_the_deploy_of_its_child_and_says_so(node):
    run = await node.launch(node.actor(Order, 1).fulfil, "call")
    await asyncio.sleep(3600)
    assert "cannot start yet: no node hosts Shipment" in (await run.status()).problem
    await node.restart(actors=[Shipment])
    assert await run.result("2m")


@virtual_time
async def test_a_child_without_a_class_holds_up_no_other_work(node):
    run = await node.launch(node.actor(Order, 1).give_up)
    assert await run.result(60) == 7


@virtual_time
async def test_a_step_names_the_child_whose_actor_is_busy_and_can_be_cancelled(cluster):
    stall = asyncio.ensure_future(cluster.actor(Shipment, 1).stall())
    await asyncio.sleep(5)
    run = await cluster.launch(cluster.actor(Order, 1).give_up)
    await asyncio.sleep(3)
    assert "waits for the start of the child run 'ship-" in (await run.status()).problem
    await run.cancel()
    assert await run.status() == "cancelled"
    assert not stall.done()
    await stall
