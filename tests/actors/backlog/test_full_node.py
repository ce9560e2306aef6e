"""Accepted work ends on a node that has no room for all of it, in a burst of signals, and across a deploy."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import OrbitError, OrbitNode, actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.wire.calls import write_call
from orbit_lite.errors import OverloadedError
from orbit_lite.model import AddressableReference, Key
from orbit_lite.rpc import Channel
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

begun = Counter()


def limit_nodes(monkeypatch, **limit):
    init = ActorConfig.__init__
    monkeypatch.setattr(ActorConfig, "__init__", lambda self, **given: init(self, **given | limit))
    begun.clear()


@actor("Resident", idle_timeout=None)
class Resident:
    async def greet(self) -> None:
        pass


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

    async def hold(self, seconds: float = 500) -> None:
        await asyncio.sleep(seconds)

    async def chain(self, left: int) -> None:
        begun["chain", left] += 1
        if left:
            await self.context.actor(Shop, f"link {left}").chain(left - 1)

    async def flood(self) -> None:
        await self.context.actor(Shop, "stock").file([[]] * 5_000)

    async def file(self, lists: list) -> None:
        pass

    async def visit(self) -> None:
        begun["visit"] += 1
        await asyncio.sleep(2)
        await self.context.actor(Resident, 0).greet()

    @workflow
    async def do(self, method: str, args: list[int], is_transaction: bool) -> None:
        way = [self.context.transact] if is_transaction else []
        await self.context.step("do", *way, getattr(self, method), *args, timeout=8)

    async def tell(self, number: int) -> None:
        self.context.signal("news", number)

    @workflow
    async def listen(self, count: int) -> list[int]:
        return [await self.context.wait("news") for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["method", "call", "scheduled"])
@pytest.mark.parametrize(
    "limit", [{"max_addressables": 12}, {"call_memory_bytes": 65_536}], ids=lambda one: next(iter(one))
)
@virtual_time
async def test_each_piece_of_work_begins_once(monkeypatch, limit, origin):
    limit_nodes(monkeypatch, **limit)
    async with MemoryNode(actors=[Shop]) as node:
        if origin == "scheduled":
            for key in range(18):
                await node.actor(Shop, key).plan(key)
            await asyncio.sleep(200)
        else:
            runs = [await node.launch(node.actor(Shop, key).order, key, origin == "method") for key in range(18)]
            await asyncio.gather(*(run.result(timeout=300) for run in runs))
    assert begun == {(name, key): 1 for name in ("buy", "take") for key in range(18)}


@pytest.mark.slow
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


@pytest.fixture(params=[MemoryNode, pytest.param(MemoryCluster, marks=pytest.mark.slow)])
def orbit(request, monkeypatch):
    limit_nodes(monkeypatch, max_addressables=2, call_memory_bytes=65_536)
    return request.param(actors=[Shop])


@virtual_time
async def test_a_call_that_can_never_fit_does_not_wait(orbit):
    for key in range(3):
        with pytest.raises(OrbitError, match="OverloadedError"):
            await orbit.actor(Shop, key, timeout=20).do("flood", [], False)


@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.parametrize("orbit", [MemoryNode], indirect=True)  # the directory in Raft gives no further homes
@virtual_time
async def test_a_step_that_has_begun_may_need_more_actors_than_there_are_places(orbit, is_transaction):
    await orbit.actor(Shop, 0, timeout=20).do("chain", [9], is_transaction)
    assert begun == {("chain", left): 1 for left in range(10)}


@pytest.mark.slow
@pytest.mark.parametrize("is_transaction", [False, True])
@virtual_time
async def test_a_call_waits_for_room_as_long_as_it_takes_and_new_ones_are_refused(monkeypatch, is_transaction):
    limit_nodes(monkeypatch, max_addressables=2)
    async with MemoryNode(actors=[Shop, Resident]) as node:
        run = await node.launch(node.actor(Shop, 0).do, "visit", [], is_transaction)
        busy = asyncio.ensure_future(node.actor(Shop, 1, timeout=600).hold())
        await asyncio.sleep(450)
        assert "Resident" in (await run.status()).problem
        with pytest.raises(OverloadedError):
            await node.actor(Shop, 2).take(0)
        await busy
        await run.result(timeout=5)
    assert begun == {"visit": 1}


@pytest.mark.slow
@pytest.mark.parametrize("orbit", [MemoryCluster], indirect=True)
@virtual_time
async def test_a_transaction_waits_for_a_home_in_a_full_cluster(orbit):
    busy = asyncio.gather(*(orbit.actor(Shop, key, timeout=60).hold(20) for key in range(1, 6)))
    await asyncio.sleep(1)
    await asyncio.gather(busy, orbit.actor(Shop, 0).do("chain", [1], True))
    assert begun == {("chain", 1): 1, ("chain", 0): 1}


@virtual_time
async def test_a_step_that_holds_the_only_place_does_not_wait_for_ever(monkeypatch):
    limit_nodes(monkeypatch, max_addressables=1)
    monkeypatch.setattr("orbit_lite.actors.dispatch.PRESUMED_DEADLOCK", 20)
    async with MemoryNode(actors=[Shop, Resident]) as node:
        with pytest.raises(OrbitError, match="OverloadedError"):
            await node.actor(Shop, 0, timeout=30).do("visit", [], False)


async def test_a_client_cannot_pose_as_a_step():
    async with OrbitNode(port=0, actors=[Resident]) as node, Channel.from_url(node.url) as channel:
        call = write_call(AddressableReference("Resident", Key.of(0)), "greet", "[]", "a" * 32 + "/1")
        await channel.unary_unary("/orbit.lite.Actors/Invoke", call, bytes, timeout=60)
        with pytest.raises(OrbitError, match="only nodes"):
            await channel.unary_unary("/orbit.lite.Actors/Invoke", call, bytes, timeout=90_000)


@virtual_time
async def test_scheduled_calls_that_found_no_room_do_not_all_come_back_at_once(monkeypatch):
    @actor("Chore")
    class Chore(Shop):
        async def plan(self) -> None:
            self.context.later("sweep", after=1)

        async def sweep(self) -> None:
            await asyncio.sleep(1)
            done.append(self.context.key)

    done = []
    limit_nodes(monkeypatch, max_addressables=4)
    async with MemoryNode(actors=[Chore]) as node:
        for key in range(20):
            await node.actor(Chore, key).plan()
        await asyncio.sleep(300)
    assert len(done) == 20
