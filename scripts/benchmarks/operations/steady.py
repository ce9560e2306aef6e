"""Whether a node's memory and disk stay flat during an hour of steady writes to a fixed set of actors.

Both rise and fall with the log, which is cut now and then. So we compare the peaks of the two halves of the hour. The
load is light, and other work may use the machine meanwhile. It runs only when it is named.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from benchmarks.run import OURS, Run, Step
from benchmarks.served import NODES, Served, serving

STEADY = "steady"
SECONDS, QUICK_SECONDS = 3600.0, 2.0
ACTORS = 200
#: So many calls begin together, this often in seconds.
CALLS, TICK = 8, 0.1
#: Ticks between two looks at the nodes.
LOOK = 10


def steady(run: Run) -> Iterator[Step]:
    seconds = QUICK_SECONDS if run.quick else SECONDS
    run.results.note(STEADY, OURS, f"up to {CALLS / TICK:.0f} calls a second of {ACTORS} actors for {seconds:,.0f} s")
    yield f"steady: {seconds:,.0f} s of writes", lambda: asyncio.run(measure(run, seconds))


async def measure(run: Run, seconds: float) -> None:
    async with serving() as cluster, await cluster.client() as client:
        await cluster.leader()
        actors = itertools.cycle([client.actor("Counter", key) for key in range(ACTORS)])
        halves = []
        for _ in range(2):
            end, looks = time.monotonic() + seconds / 2, []
            while time.monotonic() < end:
                for _ in range(LOOK):
                    await asyncio.gather(asyncio.sleep(TICK), *(next(actors).invoke("count") for _ in range(CALLS)))
                looks.append([sizes(cluster, node) for node in NODES])
            halves.append([[max(look[node][kind] for look in looks) for kind in (0, 1)] for node in NODES])
    for node, ((memory, disk), (later_memory, later_disk)) in enumerate(zip(*halves, strict=True)):
        figures = {"mib": later_memory, "mib_more": later_memory - memory, "disk": later_disk}
        run.results.add(STEADY, f"n{node}", OURS, figures | {"disk_more": later_disk - disk})


def sizes(cluster: Served, node: int) -> tuple[float, float]:
    """Return the MiB of a node's resident memory, and of its files."""
    status = Path(f"/proc/{cluster.processes[node].pid}/status").read_text(encoding="ascii")
    size = 0
    for path in cluster.data_dir(node).rglob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return int(status.partition("VmRSS:")[2].split()[0]) / 1024, size / 2**20
