"""An actor's method or hook that a client reaches has a task of its own."""

import asyncio

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor

pytestmark = [pytest.mark.repeated(by="variants"), pytest.mark.repeated(by="oldest")]


async def test_each_method_and_hook_has_a_task_that_ends_with_it():
    tasks, ended = [], asyncio.Queue()

    def note():
        tasks.append(asyncio.current_task())
        tasks[-1].add_done_callback(ended.put_nowait)

    @actor("Keeper")
    class Keeper:
        async def on_activate(self):
            note()

        async def on_deactivate(self):
            note()

        async def at_once(self) -> None:
            note()

        async def waiting(self) -> None:
            await asyncio.sleep(0)
            note()

    async with OrbitNode(actors=[Keeper], port=0) as node, OrbitClient(node.url) as client:
        keeper = client.actor(Keeper, "one")
        for method in [keeper.at_once] * 6 + [keeper.waiting] * 2:
            await asyncio.gather(*(method() for _ in range(4)))
        assert len(set(tasks)) == len(tasks) == 33
        assert {await ended.get() for _ in tasks} == set(tasks)
    assert len(set(tasks)) == 34
