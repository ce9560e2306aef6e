"""How a node looks at itself once a second, and notices that its event loop is late."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from orbit_lite.node.admin.status.chronicle import Standing
from orbit_lite.node.admin.status.recent import Recent
from orbit_lite.telemetry import Sample
from orbit_lite.testing.clock import VirtualTimeLoop, virtual_time


def nothing() -> list[Sample]:
    return []


async def block(seconds: float) -> None:
    """Keep the event loop busy for so long, again and again."""
    loop = cast("VirtualTimeLoop", asyncio.get_running_loop())
    while True:
        await asyncio.sleep(0.1)
        loop.jump(seconds)


@virtual_time
async def test_a_loop_is_late_only_when_it_is_so_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    # Seconds begin with those of the loop.
    monkeypatch.setattr("orbit_lite.node.admin.status.recent.time", SimpleNamespace(time=loop.time))
    recent = Recent(nothing, Standing)
    recent.start()
    await asyncio.sleep(10)
    found = [recent.is_late]
    blocking = asyncio.create_task(block(5.0))
    for seconds in (5, 30):  # one method may take long
        await asyncio.sleep(seconds)
        found.append(recent.is_late)
    blocking.cancel()
    await asyncio.sleep(3)
    assert [*found, recent.is_late] == [False, False, True, False]
    assert [sample.name for sample in recent.samples()] == ["orbit_loop_lag_seconds"]
    await recent.close()


@virtual_time
async def test_each_second_is_noted() -> None:
    recent = Recent(nothing, lambda: Standing(leader="one", term=1))
    recent.start()
    await asyncio.sleep(3)
    await recent.close()
    assert recent.activity.seconds()
    assert [event.text for event in recent.chronicle.events] == ["one leads, in term 1"]


@virtual_time
async def test_a_timer_that_fires_early_notes_no_second_twice(monkeypatch):
    """The charts keep one entry for each second, so a second one would hide calls."""
    loop = asyncio.get_running_loop()
    slower = SimpleNamespace(time=lambda: 1000.5 + loop.time() * 0.999)
    monkeypatch.setattr("orbit_lite.node.admin.status.recent.time", slower)
    recent = Recent(nothing, Standing)
    recent.start()
    await asyncio.sleep(5)
    await recent.close()
    noted = [second.at for second in recent.activity.seconds()]
    assert noted == list(range(noted[0], noted[0] + 6))
