"""Accepted work ends on a node that has no room for all of it, in a burst of signals, and across a deploy."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.testing import MemoryNode, virtual_time

begun = Counter()


@actor("Shop")
class Shop:
    async def take(self, key: int) -> None:
        begun["take", key] += 1
        await asyncio.sleep(1)

    async def buy(self, key: int) -> None:
        begun["buy", key] += 1
        await asyncio.sleep(0.5)
        await self.context.actor(Shop, "stock").take(key)

    async def plan(self, key: int) -> None:
        self.context.later("buy", key, after=1)

    @workflow
    async def order(self, key: int, is_own: bool) -> None:
        await asyncio.sleep(2)
        await self.context.step("buy", (self if is_own else self.context.actor(Shop, f"for {key}")).buy, key)

    async def tell(self, number: int) -> None:
        self.context.signal("news", number)

    @workflow
    async def listen(self, count: int) -> list[int]:
        return [await self.context.wait("news") for _ in range(count)]


@pytest.mark.parametrize("origin", ["method", "call", "scheduled"])
@pytest.mark.parametrize(
    "limit", [{"max_addressables": 12}, {"call_memory_bytes": 65_536}], ids=lambda one: next(iter(one))
)
@virtual_time
async def test_each_piece_of_work_begins_once(monkeypatch, limit, origin):
    init = ActorConfig.__init__
    monkeypatch.setattr(ActorConfig, "__init__", lambda self, **given: init(self, **given | limit))
    begun.clear()
    async with MemoryNode(actors=[Shop]) as node:
        if origin == "scheduled":
            for key in range(18):
                await node.actor(Shop, key).plan(key)
            await asyncio.sleep(200)
        else:
            runs = [await node.launch(node.actor(Shop, key).order, key, origin == "method") for key in range(18)]
            await asyncio.gather(*(run.result(timeout=300) for run in runs))
    assert begun == {(name, key): 1 for name in ("buy", "take") for key in range(18)}


@virtual_time
async def test_a_burst_of_signals_reaches_each_run_in_order():
    async with MemoryNode(actors=[Shop]) as node:
        shop = node.actor(Shop, 0)
        runs = [await node.launch(shop.listen, 200) for _ in range(3)]
        await asyncio.gather(*map(shop.tell, range(200)))
        assert [await run.result(timeout=60) for run in runs] == [[*range(200)]] * 3


@virtual_time
async def test_a_backlog_goes_on_with_deployed_code():
    @actor("Shop")
    class Changed(Shop):
        async def take(self, key: int) -> None:
            begun["changed"] += 1

    begun.clear()
    async with MemoryNode(actors=[Shop]) as node:
        for key in range(20):
            await node.launch(node.actor(Shop, key).order, key, key < 10, id=1)
        await asyncio.sleep(5)
        await node.restart(actors=[Changed])
        for key in range(20):
            await node.get_run(node.actor(Changed, key).order, 1).result(timeout=60)
    assert begun["changed"] == 18
