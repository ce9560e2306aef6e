"""The time by which calls are due: the members outvote a wrong clock."""

from __future__ import annotations

import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import OrbitNode, actor
from orbit_lite.actors.scheduled.clock import TOLERANCE_MS, Clock, Reading
from orbit_lite.node.cluster.timekeeper import Timekeeper
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

NOW, DAY = 1_800_000_000_000, 86_400_000


def time_by(own: int, *others: Reading) -> int:
    clock = Clock()
    clock.readings = dict(enumerate(others))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", lambda: own)
        patch.setattr("orbit_lite.actors.scheduled.clock.monotonic_ms", lambda: 0)
        return clock.now()


@given(size=st.integers(2, 5), wrong=st.integers(0, 4), by=st.integers(-NOW, NOW))
def test_one_wrong_clock_makes_nothing_early_and_among_three_nothing_late(size, wrong, by):
    own, *others = [NOW + by * (place == wrong % size) for place in range(size)]
    ahead = time_by(own, *map(Reading, others)) - NOW
    assert ahead <= TOLERANCE_MS
    assert ahead >= -TOLERANCE_MS or size == 2


def test_a_slow_answer_does_not_outvote_a_clock_that_may_be_right():
    assert time_by(NOW, Reading(NOW - 900, error_ms=450)) == NOW


@dataclass
class Rung:
    names: tuple[str, ...] = ()


@actor("Alarm")
class Alarm:
    state: Rung

    async def set(self, name: str, seconds: float) -> None:
        self.context.later("ring", name, after=seconds, name=name)

    async def ring(self, name: str) -> None:
        self.state.names += (name,)

    async def rung(self) -> list[str]:
        return list(self.state.names)


async def test_a_leader_whose_clock_jumps_ahead_makes_no_call_early(tmp_path, monkeypatch):
    """Only the nodes' own clocks jump: what they tell each other stays right, so the others are right for each."""
    async with AsyncExitStack() as nodes:
        settings = {"port": 0, "actors": [Alarm]}
        leader = await nodes.enter_async_context(OrbitNode(data_dir=tmp_path / "1", **settings))
        other = await nodes.enter_async_context(OrbitNode(data_dir=tmp_path / "2", join=[leader.url], **settings))
        alarm = leader.actor(Alarm, "a")
        await alarm.set("in an hour", 3600)
        await until(lambda: leader._clock.readings and other._clock.readings)
        monkeypatch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", lambda: time.time_ns() // 1_000_000 + DAY)
        await alarm.set("now", 0)
        await until(alarm.rung)
        assert await alarm.rung() == ["now"]
        assert leader._wiring.records.now() < time.time() * 1000 + DAY / 2


async def test_a_node_that_begins_to_lead_reads_the_clocks_that_the_directory_does_not_list(monkeypatch):
    async with OrbitNode(port=0) as leader, OrbitNode(port=0) as follower:
        monkeypatch.setattr("orbit_lite.node.cluster.timekeeper._PATIENCE", 30.0)
        monkeypatch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", lambda: time.time_ns() // 1_000_000 + DAY)
        clock, followers = Clock(), {follower.node_id: follower.url}
        await Timekeeper(leader.node_id, clock, leader.directory, leader.pool, lambda: followers).catch_up()
        assert clock.now() < time.time() * 1000 + DAY / 2
