"""Calls that wait on one node for the placement of their actor keep their order."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from orbit_lite import OrbitNode, actor, read_only
from orbit_lite.model import AddressableReference
from tests.helpers.counter import Count
from tests.helpers.nodes import database_settings
from tests.helpers.waiting import until

pytestmark = pytest.mark.slow


@actor("Durable")
class Durable:
    state: Count

    async def draw(self) -> int:
        self.state.value += 1
        return self.state.value


@actor("Stateless")
class Stateless:
    last = 0

    async def draw(self) -> int:
        self.last += 1
        return self.last


@pytest.fixture(params=["raft", "raft and postgres", "postgres", "etcd"])
def settings(request, tmp_path):
    raft = {"data_dir": tmp_path / "node", "new_cluster": True}
    if request.param == "raft and postgres":
        return {**raft, "state": request.getfixturevalue("database_url")}
    return database_settings(request, request.param) or raft


@pytest.fixture
async def node(settings):
    async with OrbitNode(port=0, actors=[Durable, Stateless], **settings) as node:
        yield node


async def draw_until_active(node, cls, key, *, cancels=False):
    """Begin one call in each turn of the loop, until the actor is active. Return the numbers that they have drawn."""
    reference, proxy = AddressableReference.of(cls.__name__, key), node.actor(cls, key)
    tasks = []

    async def draw():
        return None if node.actors.view(reference) else await proxy.draw()

    while not node.actors.view(reference):
        if cancels and len(tasks) % 3 == 2:
            tasks[-2].cancel()
        tasks.append(asyncio.create_task(draw()))
        await asyncio.sleep(0 if len(tasks) < 500 else 0.1)  # else a slow placement would fill the mailbox
    await asyncio.wait(tasks)
    return [task.result() for task in tasks if not task.cancelled() and task.result() is not None]


@pytest.mark.parametrize("cancels", [False, True])
@pytest.mark.parametrize("cls", [Durable, Stateless])
async def test_calls_that_wait_for_a_placement_run_in_their_order(node, cls, cancels):
    for key in range(5):
        drawn = await draw_until_active(node, cls, key, cancels=cancels)
        assert drawn
        assert drawn == sorted(drawn)


async def test_a_call_that_waits_for_its_actor_to_leave_delays_no_later_call():
    begun, may_end = [], asyncio.Event()

    @actor("Ticker")
    class Ticker:
        @read_only
        async def hold(self) -> None:
            begun.append(self)
            await may_end.wait()

        @read_only
        async def ticks(self) -> AsyncIterator[int]:
            yield 1

    async def hold(key):
        await node.actor(Ticker, key, timeout=600).hold()  # longer than the later call may wait

    async with OrbitNode(port=0, node_id="a", actors=[Ticker]) as node:

        def has_moved(key):
            return node.directory.known_home(AddressableReference.of("Ticker", key)) != node.node_id

        held = asyncio.gather(*map(hold, range(20)), return_exceptions=True)
        await until(lambda: len(begun) == 20)
        async with OrbitNode(port=0, node_id="b", actors=[Ticker], seed_nodes=[f"a@{node.url}"]):
            await until(lambda: any(map(has_moved, range(20))))
            key = next(filter(has_moved, range(20)))
            early = asyncio.create_task(hold(key))
        await until(lambda: not has_moved(key))
        try:
            assert [tick async for tick in node.actor(Ticker, key).ticks()] == [1]
            assert not early.done()
        finally:
            may_end.set()
            await asyncio.gather(held, early, return_exceptions=True)
