"""A scheduled call that rested after crashes under a release keeps its history, and runs once its rest is over."""

import asyncio
import time

import pytest

from orbit_lite import OrbitNode
from orbit_lite.actors.scheduled.crashes import Crashes
from releases import RELEASES
from releases.fuse import Fuse

#: What the clock showed when the recording began.
RECORDED_AT = 1_583_020_800


@pytest.fixture(params=RELEASES[8:])
def data_dir(request, files_of):
    return files_of(request.param, "rests") / "rests"


async def test_the_history_of_a_resting_call_is_read(data_dir, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: float(RECORDED_AT))
    monkeypatch.setattr(time, "time_ns", lambda: RECORDED_AT * 10**9)
    async with OrbitNode(node_id="one", port=0, data_dir=data_dir, actors=[Fuse]) as node:
        [problem] = await node.actor(Fuse, "a").problems()
    assert Crashes.read(problem) == Crashes(rests=1, is_resting=True, is_suspect=True)


async def test_the_call_runs_once_after_its_rest(data_dir):
    async with OrbitNode(node_id="one", port=0, data_dir=data_dir, actors=[Fuse]) as node:
        fuse = node.actor(Fuse, "a")
        while await fuse.problems():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        assert await fuse.burns() == 1
