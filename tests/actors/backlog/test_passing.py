"""Callers see and stop a run whose step waits for a hot actor."""

import asyncio

import pytest

from orbit_lite import actor, workflow
from orbit_lite.errors import RunNotFound
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.counter import Count

pytestmark = pytest.mark.quick

notes = []


async def note(text: str) -> None:
    notes.append(text)


@actor("Shop")
class Shop:
    state: Count

    async def take(self, count: int = 1, seconds: float = 0) -> int:
        await asyncio.sleep(seconds)
        self.state.value += count
        return self.state.value

    async def buy(self) -> None:
        self.state.value += 1
        await self.context.actor(Shop, "stock").take()

    @workflow
    async def order(self, way: str) -> None:
        step = self.context.step
        try:
            await (step("buy", self.context.transact, self.buy) if way == "transaction" else step("buy", self.buy))
            await step("ship", self.ship if way == "child" else note, "shipped")
        finally:
            await step("clean", note, "cleaned")

    @workflow
    async def ship(self, text: str) -> None:
        await self.context.step("note", note, text)

    @workflow
    async def parent(self) -> None:
        await self.context.step("order", self.context.actor(Shop, "below").order, "plain")

    @workflow
    async def call(self) -> None:
        await self.context.step("take", self.context.actor(Shop, "stock").take)


@pytest.fixture(params=[MemoryNode, pytest.param(MemoryCluster, marks=pytest.mark.slow)])
def orbit(request):
    return request.param(actors=[Shop])


async def block(orbit):
    notes.clear()
    await orbit.actor(Shop, "stock").take(0)
    busy = asyncio.ensure_future(orbit.actor(Shop, "stock", timeout=100).take(0, 25))
    await asyncio.sleep(0.5)
    return busy


@pytest.mark.parametrize("how", ["cancel", "terminate"])
@virtual_time
async def test_a_stop_lets_a_begun_method_finish_and_withdraws_a_transaction(orbit, how):
    busy, ways = await block(orbit), ["plain", "transaction", "child"]
    runs = [await orbit.launch(orbit.actor(Shop, way).order, way) for way in ways]
    runs.append(await orbit.launch(orbit.actor(Shop, "above").parent))
    await asyncio.sleep(7)
    earlier = asyncio.gather(*(orbit.actor(Shop, way).take(0, 1) for way in ways))
    async with asyncio.timeout(6):
        assert "stock" in (await runs[0].status()).problem
        for run in runs:
            await getattr(run, how)()
        assert "it stops" in (await runs[0].status()).problem
        with pytest.raises(RunNotFound):
            await orbit.get_run(orbit.actor(Shop, "plain").order, "other").status()
    await asyncio.gather(busy, earlier)
    await asyncio.sleep(3)
    assert [await run.status() for run in runs] == ["cancelled"] * 4
    assert [await orbit.actor(Shop, key).take(0) for key in [*ways, "below", "stock"]] == [1, 0, 1, 1, 3]
    assert notes == ["cleaned"] * (4 if how == "cancel" else 0)


@pytest.mark.parametrize("how", ["cancel", "terminate"])
@virtual_time
async def test_such_a_stop_outlasts_a_restart_and_cancel_lets_the_step_finish(how):
    async with MemoryNode(actors=[Shop]) as node:
        busy = await block(node)
        run = await node.launch(node.actor(Shop, 1).order, "plain")
        await asyncio.sleep(1)
        await asyncio.wait_for(getattr(run, how)(), 1)
        await node.restart()
        await asyncio.gather(busy, asyncio.sleep(60), return_exceptions=True)
        assert await run.status() == "cancelled"
        assert [await node.actor(Shop, key).take(0) for key in (1, "stock")] == [int(how == "cancel")] * 2
        assert notes == ["cleaned"] * (how == "cancel")


@virtual_time
async def test_a_run_in_a_backlog_names_the_busy_actor(orbit):
    busy = await block(orbit)
    runs = [await orbit.launch(orbit.actor(Shop, key).call) for key in range(8)]
    await asyncio.sleep(7)
    for run in runs:
        problem = (await run.status()).problem
        assert ("backlog" in problem, "stock" in problem) == (True, True)
    await asyncio.gather(busy, *(run.result(60) for run in runs))
    assert {(await run.status()).problem for run in runs} == {""}
