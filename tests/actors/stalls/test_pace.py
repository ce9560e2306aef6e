"""Steps that keep the GIL get few threads. test_waiting_for_threads.py shows that steps which wait get all."""

import asyncio
import sys
import threading
import time

import pytest

from orbit_lite import OrbitNode, actor, workflow
from orbit_lite._base.background import gil

running = set()
CROWD = 8
crowd = threading.Barrier(CROWD)


def compute(number: int, size: int) -> int:
    running.add(number)
    most = 0
    for _ in range(2):
        sum(range(size))  # one call of C
        time.sleep(0)
        most = max(most, len(running))
    running.remove(number)
    return most


def fetch(size: int) -> None:
    """Compute if there is a size, and else wait for a crowd."""
    if size:
        sum(range(size))
    else:
        crowd.wait(60)


def size_for(seconds):
    began = time.thread_time()
    sum(range(5_000_000))
    return int(5_000_000 * seconds / (time.thread_time() - began))


@actor("Import")
class Import:
    @workflow
    async def load(self, size: int) -> list[int]:
        return await asyncio.gather(*(self.context.step("parse", compute, number, size) for number in range(8)))

    @workflow
    async def fetch(self, sizes: list[int]) -> None:
        await asyncio.gather(*(self.context.step("fetch", fetch, size) for size in sizes))


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only in CPython does `sum` keep the GIL")
async def test_steps_that_delay_the_loop_run_in_turn_and_are_named(caplog, monkeypatch):
    monkeypatch.setattr(gil, "_gil_holder", [])
    size = size_for(0.2)
    async with OrbitNode(port=0, actors=[Import]) as node:
        run = await node.launch(node.actor(Import, "a").load, size)
        assert max(await run.result(150)) <= 4
    [warning] = [message for message in caplog.messages if "computes on a thread" in message]
    assert warning.startswith("the step 'parse' of ")
    assert gil.gil_problem().startswith("the step 'parse' of ")


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only in CPython does `sum` keep the GIL")
async def test_a_delay_is_forgotten_once_the_loop_is_on_time(caplog, monkeypatch):
    monkeypatch.setattr(gil, "_gil_holder", [])
    async with OrbitNode(port=0, actors=[Import]) as node:
        await node.actor(Import, "a").fetch([size_for(0.3)])
        crowded = asyncio.ensure_future(node.actor(Import, "a").fetch([0] * CROWD))
        ticks = 0  # unlike seconds, they do not pass while a busy machine runs other processes
        while not crowded.done():
            await asyncio.sleep(0.02)
            ticks += 1
        await crowded
    assert "computes on a thread" in caplog.text
    assert ticks < 100
