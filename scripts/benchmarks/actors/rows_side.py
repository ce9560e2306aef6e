"""A node of the scenario `rows`, which takes commands as benchmarks.side does.

python -m benchmarks.actors.rows_side
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from itertools import count as numbers
from pathlib import Path
from random import Random
from typing import Annotated

from benchmarks import works
from benchmarks.contender import HOST
from benchmarks.side import Command, serve, usage
from orbit_lite import DurableDict, DurableList, Indexed, OrbitError, OrbitNode, actor, read_only
from orbit_lite._base.runtime.pauses import limit_pauses
from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet
from orbit_proto.orbit import lite

#: With its quotes, an item has 1,000 bytes.
LINE = "x" * 998
#: Items, keys or actors in one commit while the store is filled, and calls between two looks at the clock.
BULK, ROUND = 1_000, 48
#: Actors that a query finds, and that are changed in turn.
FOUND, CHANGED = 10, 1_000
IN_FLIGHT = 16


@actor("Archive")
class Archive:
    lines: DurableList[str]
    pages: DurableDict[int, int]

    async def append(self, count: int, line: str) -> None:
        self.lines.extend([line] * count)

    async def keep(self, count: int) -> None:
        del self.lines[:-count]

    async def number(self, start: int, stop: int) -> None:
        self.pages.update({key: key for key in range(start, stop)})

    @read_only
    async def page(self, key: int) -> int:
        return await self.pages[key]

    @read_only
    async def characters(self) -> int:
        return sum([len(line) async for line in self.lines])

    @read_only
    async def length(self) -> int:
        return len(self.lines)


@dataclass
class Message:
    who: str
    text: str


@dataclass
class History:
    messages: list[Message] = field(default_factory=list)

    def last_speaker(self) -> str:
        return self.messages[-1].who


@actor("Chat")
class Chat:
    state: History

    async def fill(self, count: int) -> None:
        self.state = History([Message(str(number), "x" * 875) for number in range(count)])

    @read_only
    async def count(self) -> int:
        return len(self.state.messages)

    @read_only
    async def last(self) -> str:
        return self.state.last_speaker()

    @read_only
    async def cheat(self) -> None:
        self.state.messages[-1].who = "nobody"


@dataclass
class Sale:
    buyer: Annotated[int, Indexed] = 0
    total: Annotated[int, Indexed] = 0
    note: int = 0


@dataclass
class PlainSale:
    buyer: int = 0
    total: int = 0
    note: int = 0


@actor("Order")
class Order:
    state: Sale

    async def change(self, name: str, value: int) -> None:
        setattr(self.state, name, value)


@actor("PlainOrder")
class PlainOrder:
    state: PlainSale

    async def change(self, name: str, value: int) -> None:
        setattr(self.state, name, value)


class Node:
    """A node that is its own caller."""

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "write_list": self.write_list, "fill": self.fill, "run": self.run, "usage": usage}

    async def start(self, folder: str) -> None:
        self.folder, self.random = folder, Random(1)
        self.node = OrbitNode(bind=HOST, port=0, data_dir=folder, actors=[Archive, Chat, Order, PlainOrder])
        await self.node.start()
        self.archive = self.node.actor(Archive, "all", timeout=600)

    async def write_list(self, count: int) -> None:
        """Write so many items, and read them all."""
        for start in range(0, count, BULK):
            await self.archive.append(min(BULK, count - start), LINE)
        works.check(await self.archive.characters() == count * len(LINE))

    async def fill(self, keys: int, actors: int) -> None:
        """Write rows, actors and states. Then restart, so that small and large stores alike read their files."""
        self.keys, self.actors = keys, actors
        for start in range(0, keys, BULK):
            await self.archive.append(min(BULK, keys - start), "x")
            await self.archive.number(start, min(start + BULK, keys))
        for entry, start in zip(numbers(1), range(0, actors, BULK), strict=False):
            await self._save_orders(entry, range(start, start + BULK))
        for key, messages in (("short", 1), ("long", 1_000)):
            await self.node.actor(Chat, key).fill(messages)
        await self.node.stop()
        await asyncio.to_thread(_cache, Path(self.folder))
        await self.start(self.folder)
        [refusal] = await asyncio.gather(self.node.actor(Chat, "long").cheat(), return_exceptions=True)
        works.check(isinstance(refusal, OrbitError) and await self.node.actor(Chat, "long").last() == "999")

    async def _save_orders(self, entry: int, keys: range) -> None:
        """Save actors with two entries of the log, without activating them."""
        claims = lite.RecordsEntry("benchmark", entry, claims=[f"Order:s:{key}" for key in keys])
        epoch = lite.RecordsReply.FromString(await self.node.consensus.propose(ACTORS, bytes(claims))).epoch
        indexes, changes = self.node.registry._catalog.indexes["Order"], []
        if indexes is None:
            raise works.WrongMessage
        for key in keys:
            state = json.dumps({"buyer": key % (self.actors // FOUND), "total": key, "note": 0}).encode()
            reference = AddressableReference.of("Order", str(key))
            changes.append(Change(reference, epoch, 0, 1, state, index_keys=indexes.index_keys(state)))
        await self.node._wiring.records.commit(ChangeSet(changes))

    async def run(self, work: str, seconds: float) -> float:
        """Return the microseconds of CPU for a piece of a work."""
        call, in_flight = self._caller(work), 1 if work == "activate" else IN_FLIGHT

        async def some() -> None:
            for _ in range(ROUND // in_flight):
                await call()

        if work in ("indexed", "other", "plain"):  # activate them all
            await asyncio.gather(*(call() for _ in range(CHANGED)))
        await self._write_out()
        calls, cpu, end = 0, 0.0, time.perf_counter() + seconds
        while not calls or time.perf_counter() < end:
            before = time.process_time()
            await asyncio.gather(*(some() for _ in range(in_flight)))
            calls, cpu = calls + ROUND, cpu + time.process_time() - before
            if work == "append":
                await self.archive.keep(self.keys)
        return (cpu + await self._write_out()) / calls * 1e6

    async def _write_out(self) -> float:
        """Let the file have all changes. Return the seconds of CPU that it took."""
        before, raft = time.process_time(), self.node._wiring.raft
        if raft is not None:
            await asyncio.to_thread(raft.records.flush)
        return time.process_time() - before

    def _caller(self, work: str) -> Callable[[], Awaitable[object]]:
        node, archive, draw, turn = self.node, self.archive, self.random.randrange, numbers()
        name, _, key = work.partition(" ")

        async def activate() -> None:
            await node.actors.reactivate([AddressableReference.of("Archive", "all")])
            works.check(await archive.length() == self.keys)

        async def find() -> None:
            works.check(len(await node.find(Order, buyer=draw(self.actors // FOUND))) == FOUND)

        def change(kind: str, field_name: str) -> Callable[[], Awaitable[object]]:
            orders = [node.actor(kind, str(key)) for key in range(0, self.actors, self.actors // CHANGED)]
            return lambda: orders[next(turn) % CHANGED].invoke("change", field_name, draw(self.actors))

        chat = node.actor(Chat, key)
        callers: dict[str, Callable[[], Awaitable[object]]] = {
            "append": lambda: archive.append(1, "x"),
            "lookup": lambda: archive.page(draw(self.keys)),
            "activate": activate,
            "count": chat.count,
            "last": chat.last,
            "find": find,
            "indexed": change("Order", "total"),
            "other": change("Order", "note"),
            "plain": change("PlainOrder", "total"),
        }
        return callers[name]


def _cache(folder: Path) -> None:
    """Read all files once, so that the system has them in memory."""
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            while file.read(1 << 20):
                pass


async def main() -> None:
    await serve(Node().commands())
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
