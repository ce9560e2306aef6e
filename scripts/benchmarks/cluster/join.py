"""A fourth node joins a large cluster under load: the calls that fail, and the disk that its copy takes. Needs Linux.

The load rewrites rows all over the store, so the sender must keep old pages. Every fourth call goes to a new actor,
which the new node may get. A node's disk is its data folder, and the deleted files that it has open anywhere. The store
is the largest data folder before the join. The sender's figure includes what the load adds to its log meanwhile.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from benchmarks.cluster.join_side import ROW_BYTES
from benchmarks.processes import SideFailed
from benchmarks.run import OURS, Run, Step
from benchmarks.served import NODES, Served, serving
from orbit_lite import OrbitClient, OrbitError

SCENARIO = "join"
CASE = "a fourth node joins under load"
#: The size of the store with --quick.
QUICK_MEGABYTES = 2
#: From this size on, the nodes have dropped the start of their logs by themselves.
MIN_COMPACTED_MEGABYTES = 100
#: The number of the node that joins.
NEW = len(NODES)
#: Rows of an actor.
ROWS = 250
#: Calls in flight while the store is filled.
FILLERS = 4
#: Calls in flight during the join.
IN_FLIGHT = 16
#: Seconds of load before the join, and after the new node has served its first call.
SETTLES = 3.0
#: Seconds between two looks at the disks.
GLANCE = 0.05
#: Seconds in which the new node must serve a call.
PATIENCE = 900.0


def join(run: Run) -> Iterator[Step]:
    if sys.platform != "linux":
        run.results.note(SCENARIO, OURS, "needs Linux")
        return
    megabytes = QUICK_MEGABYTES if run.quick else run.megabytes  # type: ignore[unreachable, unused-ignore]
    run.results.note(SCENARIO, OURS, f"one trial; {megabytes:,} MB of rows on three nodes; {IN_FLIGHT} calls in flight")
    yield f"join: {megabytes:,} MB", lambda: asyncio.run(trial(run, megabytes))


class Load:
    """Calls that change rows. pids: the processes that have answered."""

    def __init__(self, client: OrbitClient, shelves: int) -> None:
        self.calls = 0
        self.failed = 0
        self.longest = 0.0
        self.pids: set[object] = set()
        self.is_over = False
        self._client = client
        self._shelves = shelves
        self._new_keys = itertools.count(shelves)
        self._draw = random.Random(0)

    async def fill(self) -> None:
        keys = iter(range(self._shelves))

        async def fill_some() -> None:
            for key in keys:
                await self._client.actor("Shelf", str(key)).invoke("write", 0, ROWS)

        await asyncio.gather(*(fill_some() for _ in range(FILLERS)))

    async def keep_calling(self) -> None:
        while not self.is_over:
            self.calls += 1
            key = self._draw.randrange(self._shelves) if self.calls % 4 else next(self._new_keys)
            began = time.perf_counter()
            try:
                self.pids.add(
                    await self._client.actor("Shelf", str(key)).invoke("write", self._draw.randrange(ROWS), 1)
                )
            except OrbitError as error:
                print(f"join: a call failed: {error!r}", file=sys.stderr)
                self.failed += 1
            self.longest = max(self.longest, time.perf_counter() - began)


def disk_bytes(cluster: Served, node: int) -> int:
    """Return what a node's files take now."""
    files = list(cluster.data_dir(node).rglob("*"))
    if node in cluster.processes:
        for descriptor in Path(f"/proc/{cluster.processes[node].pid}/fd").iterdir():
            with suppress(OSError):  # it was closed meanwhile
                if str(descriptor.readlink()).endswith(" (deleted)"):
                    files.append(descriptor)
    sizes = {}
    for file in files:
        with suppress(OSError):
            about = file.stat()
            sizes[about.st_dev, about.st_ino] = 512 * about.st_blocks  # type: ignore[attr-defined, unused-ignore]
    return sum(sizes.values())


async def trial(run: Run, megabytes: int) -> None:
    settles = 0.2 if run.quick else SETTLES
    async with serving(spares=1, actors="benchmarks.cluster.join_side") as cluster:
        await cluster.leader()
        async with OrbitClient([cluster.url(node) for node in NODES]) as client:
            load = Load(client, max(1, megabytes * 1_000_000 // (ROWS * ROW_BYTES)))
            await load.fill()
            if megabytes < MIN_COMPACTED_MEGABYTES:
                await cluster.cut_logs()
            calling = asyncio.gather(*(load.keep_calling() for _ in range(IN_FLIGHT)))
            try:
                await asyncio.sleep(settles)
                figures = await watch_join(cluster, load)
                await asyncio.sleep(settles)
            finally:
                load.is_over = True
                await calling
    run.results.add(SCENARIO, CASE, OURS, {"failed": load.failed, "longest_s": load.longest, **figures})


async def watch_join(cluster: Served, load: Load) -> dict[str, float]:
    """Start the new node, and return the figures of the time until it has served a call."""
    before = {node: disk_bytes(cluster, node) for node in NODES}
    peaks = {**before, NEW: 0}
    began = time.perf_counter()
    calls = load.calls
    starting = asyncio.create_task(cluster.start(NEW, patience=PATIENCE))
    while NEW not in cluster.processes or cluster.processes[NEW].pid not in load.pids:
        if time.perf_counter() - began > PATIENCE:
            raise SideFailed("join: the new node serves no call")
        if starting.done():
            starting.result()
        for node, peak in peaks.items():
            peaks[node] = max(peak, disk_bytes(cluster, node))
        await asyncio.sleep(GLANCE)
    await starting
    seconds = time.perf_counter() - began
    store = max(before.values())
    return {
        "sender": max(peaks[node] - before[node] for node in NODES) / store,
        "receiver": peaks[NEW] / store,
        "store_mb": store / 1e6,
        "s": seconds,
        "calls_per_s": (load.calls - calls) / seconds,
    }
