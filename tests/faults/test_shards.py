"""The demo's bank on nodes with shards, while shards and their parents are killed and frozen."""

from __future__ import annotations

import asyncio
import os
import random
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from orbit_lite.cli.demo.cluster import Cluster
from orbit_lite.cli.demo.play import Limits, play
from orbit_lite.cli.demo.progress import Progress
from orbit_lite.cli.demo.report import Report
from orbit_lite.cli.demo.rows import read_sheet
from orbit_lite.cli.demo.sample import make_sample
from tests import needs

pytestmark = [pytest.mark.crash, needs.linux]


def children(parent: int) -> list[int]:
    found = []
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(file.read_text(encoding="utf-8").rpartition(")")[2].split()[1]) == parent:
                found.append(int(file.parent.name))
    return found


async def freeze(pid: int, seconds: float) -> None:
    os.kill(pid, signal.SIGSTOP)
    try:
        await asyncio.sleep(seconds)
    finally:
        os.kill(pid, signal.SIGCONT)


async def disturb(cluster: Cluster) -> None:
    """A lease has 3 s here, and a shard that hangs is replaced after 5 s."""
    for fault in ("kill shard", "freeze parent", "kill shard", "freeze shard", "kill parent") * 2:
        await asyncio.sleep(random.uniform(2.0, 5.0))
        node = random.choice(cluster.nodes)
        with suppress(ProcessLookupError):
            if fault == "kill parent":
                await node.kill()
                await node.start()
            elif fault == "freeze parent":
                await freeze(node.pid, 5.0)
            for shard in children(node.pid):
                if fault == "kill shard":
                    os.kill(shard, signal.SIGKILL)
                elif fault == "freeze shard":
                    await freeze(shard, random.choice((3.5, 7.0)))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["raft", "postgresql"])
async def test_every_transfer_counts_once(tmp_path: Path, request: pytest.FixtureRequest, store: str) -> None:
    sheet, settings = read_sheet(make_sample()), {"ORBIT_SHARDS": "2"}
    if store == "postgresql":
        settings["ORBIT_STATE"] = request.getfixturevalue("database_url")
    async with Cluster(3, "orbit_lite.cli.demo.bank", tmp_path, log_level="warning", settings=settings) as cluster:
        faults = asyncio.create_task(disturb(cluster))
        try:
            result = await cluster.guard(
                play(sheet, cluster, Progress(quiet=True), opening=100_000, kill=False, limits=Limits())
            )
        finally:
            faults.cancel()
            with suppress(asyncio.CancelledError):
                await faults
    assert not result.failed
    assert Report("sample", sheet, 100_000, result).is_success
