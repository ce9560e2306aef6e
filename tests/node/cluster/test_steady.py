"""A node's memory and disk stay flat under steady writes. An hour of the cluster's clock passes in 240 entries."""

from __future__ import annotations

import asyncio
import gc
import sys
from pathlib import Path
from types import FunctionType, MethodType, ModuleType

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.raft import RaftConfig, proposals
from orbit_lite.storage import database
from orbit_lite.telemetry.metrics import Histogram
from tests.helpers.counter import Counter

ACTORS = 10


def references(*roots: object) -> int:
    """Count the references among the data that these objects keep alive."""
    seen, waiting, count = set(), list(roots), 0
    while waiting:
        found = waiting.pop()
        count += 1
        is_shared = isinstance(found, type | FunctionType | MethodType | ModuleType | asyncio.AbstractEventLoop)
        is_batch = isinstance(found, Histogram)  # it keeps some hundred values before it counts them
        if id(found) not in seen and not (is_shared or is_batch or asyncio.isfuture(found)):
            seen.add(id(found))
            waiting += gc.get_referents(found)
    return count


def database_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*.db"))


@pytest.mark.slow
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="other collectors show their own objects, too")
async def test_the_second_half_of_an_hour_adds_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms = 0
    monkeypatch.setattr(RecordsMachine, "advance_clock", lambda _: now_ms)
    monkeypatch.setattr(proposals, "_RECENT", 16)
    monkeypatch.setattr(database, "_CHECKPOINT_BYTES", 1)
    raft = RaftConfig(snapshot_entries=1_000, snapshot_trailing_entries=5)
    async with (
        OrbitNode(port=0, data_dir=tmp_path, actors=[Counter], consensus=raft) as node,
        OrbitClient([f"http://127.0.0.1:{node.port}"]) as client,
    ):
        consensus, halves = node.consensus, []
        for _ in range(2):
            for _ in range(12):
                for _ in range(10):
                    now_ms += 15_000
                    await asyncio.gather(*(client.actor(Counter, key).add() for key in range(ACTORS)))
                await consensus.take_snapshot()
            memory = references(consensus._machines, consensus.core, consensus._driver.proposals)
            halves.append((memory, database_bytes(tmp_path)))
    (memory, disk), (later_memory, later_disk) = halves
    assert later_memory - memory < 120  # one for each entry
    assert later_disk - disk <= 32_000  # the answers alone have 70,000 bytes
