"""A node's actors without a node: every type is hosted here, and there are no others to call."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.actors import ActorSystem
from orbit_lite.testing.clock import VirtualTimeLoop
from tests.helpers.memory_records import MemoryRecords
from tests.helpers.systems import make_system


@pytest.fixture
def records() -> MemoryRecords:
    return MemoryRecords()


@pytest.fixture
async def host() -> AsyncIterator[Callable[..., ActorSystem]]:
    """`make_system`; the systems are closed after the test."""
    systems: list[ActorSystem] = []

    def make(*classes: type, **options: Any) -> ActorSystem:
        systems.append(make_system(*classes, **options))
        return systems[-1]

    yield make
    for system in systems:
        await system.close()


#: The tests in these folders use real files, threads, databases and sockets.
_ON_REAL_LOOPS = {Path(__file__).with_name(name) for name in ("store", "values")}


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Time limits pass at once, and in the right order however busy the machine is."""
    if item.get_closest_marker("real_loop") or not _ON_REAL_LOOPS.isdisjoint(item.path.parents):
        return {"real loop": asyncio.new_event_loop}
    return {"virtual time": VirtualTimeLoop}
