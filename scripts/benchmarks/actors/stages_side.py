"""Counts the work of lone durable calls, stage by stage, and prints it as JSON.

    python -m benchmarks.actors.stages_side

Three nodes and a client share this process. The loop's clock stands still while they are counted. So no heartbeat or
other timer adds to the counts, which do not depend on the machine's speed. A call that waits for a timer never ends.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from functools import cache
from types import FrameType
from typing import Any

from benchmarks.actors import commit_side
from benchmarks.contender import HOST
from orbit_lite import NodeId, OrbitNode
from orbit_lite.raft import RaftConfig, replica, store_thread

#: The calls that are counted. Each goes to another actor, and a third of these live on the leader.
CALLS = 24
ALL, TRANSFER, FIRST = "all", "all, for a transfer", "all, for a first call"
PATIENCE = 120.0  # seconds
_MAIN = threading.main_thread()
#: A function belongs to the first stage that has a part of its file's path, or else to its caller's.
STAGES = {
    "log": ("orbit_lite/storage/", "raft/store_thread"),
    "messages of members": ("services/raft/", "converters/raft", "raft/exchange"),
    "Raft": ("orbit_lite/raft/",),
    "journal and records": ("actors/store/",),
    "actors and client": tuple(
        f"orbit_lite/{name}/" for name in ("actors", "node/client", "node/services", "services")
    ),
    "gRPC and HTTP/2": ("orbit_lite/rpc/", "orbit_lite/http2/", "hpack"),
    "event loop and threads": ("asyncio/", "selectors", "threading", "concurrent/", "queue"),
}
_OF_FUNCTIONS = {
    "BaseEventLoop.create_task": "tasks",
    "BaseEventLoop.call_soon_threadsafe": "hand_overs",
    "StoreThread._put": "hand_overs",
    "Tail.restart": "syncs",  # that of SQLite's commit, which no profile function sees
}
_OF_BUILTINS = {"send": "messages", "sendmsg": "messages", "fsync": "syncs", "fdatasync": "syncs"}


@cache
def _stage_of_file(path: str) -> str | None:
    return next((stage for stage, parts in STAGES.items() if any(part in path for part in parts)), None)


def _stage_of(frame: FrameType | None, *, skip: int = 0) -> str:
    """Return the innermost stage on the stack, leaving out the last `skip` of STAGES."""
    skipped = list(STAGES)[len(STAGES) - skip :]
    while frame is not None:
        if (stage := _stage_of_file(frame.f_code.co_filename)) is not None and stage not in skipped:
            return stage
        frame = frame.f_back
    return skipped[0] if skipped else list(STAGES)[-1]


class Clock:
    """A clock for an event loop, which can be stopped for good."""

    stopped_at: float | None = None

    def time(self) -> float:
        return self.stopped_at or time.monotonic()


class Tally:
    """A profile function for all threads but the watchdog's, which works by the real clock."""

    def __init__(self) -> None:
        self.is_on = False
        self.counts = defaultdict[str, Counter[str]](Counter)

    def __call__(self, frame: FrameType, event: str, argument: Any) -> None:
        if frame.f_code.co_filename.endswith("_watchdog.py") and threading.current_thread() is not _MAIN:
            sys.setprofile(None)
        if not self.is_on:
            return
        if event == "call" and frame.f_code is not Clock.time.__code__:
            self.counts[_stage_of(frame)]["python_calls"] += 1
            if (what := _OF_FUNCTIONS.get(frame.f_code.co_qualname)) is not None:
                self.counts[_stage_of(frame, skip=1)][what] += 1
        elif event == "c_call" and (what := _OF_BUILTINS.get(argument.__name__)) is not None:
            is_socket = getattr(argument, "__qualname__", "").startswith("socket.")
            if what == "syncs" or (is_socket and frame.f_code.co_name != "_write_to_self"):
                self.counts[_stage_of(frame, skip=2)][what] += 1


async def start(folder: str) -> list[OrbitNode]:
    """Return three nodes that all vote. The first one leads."""
    nodes: list[OrbitNode] = []
    settings: dict[str, Any] = {
        "bind": HOST,
        "port": 0,
        "actors": [commit_side.Counter],
        # Without a clock, nothing would replace a lease or a leader that a slow machine has cost.
        "failover_timeout": PATIENCE,
        "lease_duration": PATIENCE,
        "consensus": RaftConfig(election_timeout_min=PATIENCE, election_timeout_max=PATIENCE),
    }
    for name in "abc":
        way: dict[str, Any] = {"join": [f"{HOST}:{nodes[0].port}"]} if nodes else {"new_cluster": True}
        nodes.append(OrbitNode(node_id=NodeId(name), data_dir=f"{folder}/{name}", **settings, **way))
        await nodes[-1].start()
    for node in nodes:
        await node.wait_for_members(len(nodes))
    while len(nodes[0].consensus.status().configuration.voters) < len(nodes):  # noqa: ASYNC110  # nobody tells it
        await asyncio.sleep(0.02)
    return nodes


async def count(nodes: list[OrbitNode], call: Callable[[], Awaitable[object]], tally: Tally) -> dict[str, Any]:
    """Return the counts for one call, by stage."""
    for _ in range(CALLS):  # the client learns the homes, and the members open their streams
        await call()
    first = nodes[0].consensus.status().last_index
    sys.setprofile(tally)
    tally.is_on = True
    for _ in range(CALLS):
        await call()
    tally.is_on = False
    sys.setprofile(None)
    found = {stage: tally.counts[stage] for stage in STAGES}
    found["Raft"]["entries"] = nodes[0].consensus.status().last_index - first
    found[ALL] = sum(found.values(), Counter[str]())
    names = "python_calls", "messages", "entries", "syncs", "hand_overs", "tasks"
    return {stage: {name: counts[name] / CALLS for name in names} for stage, counts in found.items()}


async def main(folder: str, clock: Clock) -> None:
    store_thread._PATIENCE = PATIENCE  # count as on a fast disk, for which the loop waits
    replica._SLICE = 1000 * PATIENCE  # a member that has used up its slice would rest until a timer fires
    tally = Tally()
    threading.setprofile(tally)
    nodes = await start(folder)
    client = commit_side.Client()
    await client.connect([f"http://{HOST}:{node.port}" for node in nodes], CALLS)
    for _ in range(CALLS):  # after the many calls of `connect`, a journal waits a moment for as many
        await client.call()
    clock.stopped_at = clock.time()
    found = await count(nodes, client.call, tally)
    for name, work in {TRANSFER: client.transfer, FIRST: client.first}.items():
        tally.counts.clear()
        found[name] = (await count(nodes, work, tally))[ALL]
    print(json.dumps(found), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="bench-stages-") as temporary:
        loop, stoppable = asyncio.SelectorEventLoop(), Clock()
        loop.time = stoppable.time  # type: ignore[method-assign]  # on a subclass, calls would take the plain path
        loop.run_until_complete(main(temporary, stoppable))
    os._exit(0)  # without a clock the nodes could not stop
