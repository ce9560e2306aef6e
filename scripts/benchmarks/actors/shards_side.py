"""Processes of the scenario `shards`. They take commands as benchmarks.side does.

python -m benchmarks.actors.shards_side node|caller
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from collections import defaultdict
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from benchmarks import load
from benchmarks.side import Command, serve
from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite._base.runtime.pauses import limit_pauses
from orbit_lite.cli.demo.bank import Account
from orbit_lite.model import AddressableReference
from orbit_lite.model.shards import shard_of

#: The type of the actors, the method, and its argument.
WORKS = {"short": ("Adder", "add", 1), "long": ("Adder", "add", 50_000), "durable": ("Account", "credit", 1)}
ACTORS = 1_000


@actor("Adder")
class Adder:
    async def add(self, numbers: int) -> int:
        return sum(range(numbers))


class Node:
    """A node that is a cluster of its own, with its log on disk."""

    def __init__(self, owned: AsyncExitStack) -> None:
        self._owned = owned

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "usage": self.usage, "threads": self.threads}

    async def start(self, shards: int) -> str:
        folder = self._owned.enter_context(tempfile.TemporaryDirectory())
        carrier = os.environ.get("ORBIT_SHARD_CARRIER", "process")
        self.node = OrbitNode(
            node_id="home", port=0, data_dir=folder, actors=[Adder, Account], shards=shards, shard_carrier=carrier
        )
        await self._owned.enter_async_context(self.node)
        return self.node.url

    async def threads(self) -> list[int]:
        """Return the ids of all threads of all shards, on Linux."""
        slots = () if self.node.supervisor is None else self.node.supervisor.slots
        pids = {os.getpid(), *(slot.carrier.pid for slot in slots if slot.carrier is not None)}
        return [int(thread) for pid in pids for thread in os.listdir(f"/proc/{pid}/task")]

    async def usage(self) -> dict[str, Any]:
        if self.node.supervisor is not None:
            await self.node.supervisor.query("report")
        values = defaultdict[str, list[Any]](list)
        for sample in self.node.samples():
            values[sample.name].append(sample.value)
        return {
            "cpu": sum(values["process_cpu_seconds_total"]),
            "rss": sum(values["process_resident_memory_bytes"]),
            "other_shards": values["orbit_shard_cpu_seconds_total"][1:],
            "crossed": sum(values["orbit_shard_crossed_calls_total"]),
        }


class Caller:
    """Calls ACTORS actors in turn, as a client or as a node without actors."""

    def __init__(self, owned: AsyncExitStack) -> None:
        self._owned = owned
        self._calls: dict[tuple[str, str, str], dict[AddressableReference, load.Call]] = {}

    def commands(self) -> dict[str, Command]:
        return {"run": self.run}

    async def run(
        self, *, turns: int, urls: list[str], work: str, caller: str, in_flight: int, seconds: float
    ) -> dict[str, float]:
        """Measure calls. Several nodes share the actors as shards do.

        turns: call the actors of each of so many shards for an equal part of the time.
        """
        if (calls := self._calls.get((urls[0], work, caller))) is None:
            ways = [
                OrbitClient(url) if caller == "client" else OrbitNode(port=0, seed_nodes=f"home@{url}") for url in urls
            ]
            for way in ways:
                await self._owned.enter_async_context(way)
            kind, method, argument = WORKS[work]
            references = [AddressableReference.of(kind, f"key-{number}") for number in range(ACTORS)]
            actors = [ways[shard_of(one, len(ways))].actor(kind, one.key) for one in references]
            for start in range(0, ACTORS, 200):
                await asyncio.gather(*(one.invoke(method, 0) for one in actors[start : start + 200]))
            calls = self._calls[urls[0], work, caller] = {
                one.reference: partial(one.invoke, method, argument) for one in actors
            }
        groups = [[call for one, call in calls.items() if shard_of(one, turns) == turn] for turn in range(turns)]
        parts = [await load.closed_loop(group, in_flight, seconds / turns) for group in groups]
        return {name: sum(part[name] for part in parts) / (1 if name == "calls" else turns) for name in parts[0]}


async def main() -> None:
    async with AsyncExitStack() as owned:
        await serve((Node if sys.argv[1] == "node" else Caller)(owned).commands())


if __name__ == "__main__":
    limit_pauses()
    asyncio.run(main())
