"""Steps that keep the GIL get few threads. test_waiting_for_threads.py shows that steps which wait get all."""

import asyncio
import gc
import json
import sys
import threading
import time

import pytest

from orbit_lite import OrbitNode, actor, background, workflow

running = set()
CROWD = 8
downloaded = threading.Barrier(CROWD)
parsed = []


def compute(number: int, size: int) -> int:
    running.add(number)
    most = 0
    for _ in range(2):
        sum(range(size))  # one call of C
        time.sleep(0)
        most = max(most, len(running))
    running.remove(number)
    return most


def download_and_parse() -> bool:
    document = "[" + '{"tags": [1, 2.5]},' * 40_000 + "0]"
    downloaded.wait(60)
    time.sleep(1)
    for _ in range(12):
        json.loads(document)
        parsed.append(True)
    return sys.getprofile() is None


@actor("Import")
class Import:
    @workflow
    async def load(self, size: int) -> list[int]:
        return await asyncio.gather(*(self.context.step("parse", compute, number, size) for number in range(8)))

    @workflow
    async def fetch(self) -> list[bool]:
        return await asyncio.gather(*(self.context.step("fetch", download_and_parse) for _ in range(CROWD)))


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


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.usefixtures("usual_collector")
async def test_steps_that_first_wait_and_then_parse_together_make_way_for_the_loop(monkeypatch):
    monkeypatch.setattr(background, "_gil_holder", [])
    parsed.clear()
    turns = 0
    hooks = gc.callbacks[:]
    gc.callbacks.clear()  # Hypothesis leaves a hook behind
    try:
        async with OrbitNode(port=0, actors=[Import]) as node:
            run = await node.launch(node.actor(Import, "a").fetch)
            async with asyncio.timeout(150):
                while len(parsed) < 72:
                    await asyncio.sleep(0.001)
                    turns += len(parsed) >= 24
            assert all(await run.result(150))
        assert not gc.callbacks
    finally:
        gc.callbacks[:] = hooks
    assert turns > 48, "the loop has had less than one turn for each document"
