"""Steps that keep the GIL get few threads. test_waiting_for_threads.py shows that steps which wait get all."""

import asyncio
import sys
import time

import pytest

from orbit_lite import OrbitNode, actor, background, workflow

running = set()


def compute(number: int, size: int) -> int:
    running.add(number)
    most = 0
    for _ in range(2):
        sum(range(size))  # one call of C
        time.sleep(0)
        most = max(most, len(running))
    running.remove(number)
    return most


@actor("Import")
class Import:
    @workflow
    async def load(self, size: int) -> list[int]:
        return await asyncio.gather(*(self.context.step("parse", compute, number, size) for number in range(8)))


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only in CPython does `sum` keep the GIL")
async def test_steps_that_delay_the_loop_run_in_turn_and_are_named(caplog, monkeypatch):
    monkeypatch.setattr(background, "_gil_holder", [])
    began = time.thread_time()
    sum(range(5_000_000))
    size = int(5_000_000 * 0.2 / (time.thread_time() - began))
    async with OrbitNode(port=0, actors=[Import]) as node:
        run = await node.launch(node.actor(Import, "a").load, size)
        assert max(await run.result(150)) <= 4
    [warning] = [message for message in caplog.messages if "computes on a thread" in message]
    assert warning.startswith("the step 'parse' of ")
    assert background.gil_problem().startswith("the step 'parse' of ")
