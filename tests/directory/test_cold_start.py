"""How long the first placements wait for other nodes."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from orbit_lite.directory.cold_start import ColdStart
from orbit_lite.model import NodeId, NodeInfo, NodeView
from orbit_lite.testing import virtual_time


class Joining:
    """Known members, each active from its time on."""

    def __init__(self, times: list[float]) -> None:
        self._clock = asyncio.get_running_loop().time
        self._times = [self._clock() + time for time in times]

    def members(self) -> list[NodeView]:
        return [NodeView(node=NodeInfo(NodeId("n"), "", 0), reachable=time <= self._clock()) for time in self._times]

    async def next_change(self) -> None:
        await asyncio.sleep(0.5)


@pytest.mark.parametrize(
    ("joins", "expected_nodes", "first_call", "placed"),
    [
        pytest.param([0], 1, 0, 0, id="a lone node does not wait"),
        pytest.param([0, 0, 1], 1, 0, 1, id="known members are awaited"),
        pytest.param([0, 0, 99], 1, 0, 2, id="a dead member is given up"),
        pytest.param([0, 0, 99], 1, 5, 5, id="a late call does not wait"),
        pytest.param([0, 4, 7], 3, 0, 7, id="expected nodes are awaited longer"),
        pytest.param([0], 3, 4, 10, id="missing nodes are given up"),
    ],
)
@virtual_time
async def test_the_pause(joins: list[float], expected_nodes: int, first_call: float, placed: float) -> None:
    clock, has_joined = asyncio.get_running_loop().time, asyncio.Event()
    began, start = clock(), ColdStart(cast(Any, Joining(joins)), expected_nodes)
    has_joined.set()
    await start.begin_at(has_joined)
    await asyncio.sleep(first_call)
    await start.wait()
    assert clock() - began == pytest.approx(placed)
