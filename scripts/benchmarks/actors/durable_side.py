"""Processes of the scenarios with durable actors: a node, and a client of the cluster.

    python -m benchmarks.actors.durable_side node|client

They take commands as benchmarks.side does.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from benchmarks import load, works
from benchmarks.contender import HOST
from benchmarks.side import Command, serve, usage
from orbit_lite import ActorContext, NodeId, OrbitClient, OrbitNode, actor
from orbit_lite._base.runtime.pauses import compile_early, limit_pauses
from orbit_lite.actors import ActorAccess
from orbit_lite.actors.store.layers import Recent
from orbit_lite.actors.store.sqlite.tables import SqliteTables, dump_head

_Account = TypeVar("_Account")

PAUSE = 0.05  # seconds
#: Characters that make a record of 200 bytes.
NOTE = "x" * 178
#: Rows that are written at a time.
ROWS = 10_000


@dataclass
class Balance:
    cents: int = 0
    note: str = ""


@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def annotate(self, note: str) -> None:
        self.state.note = note

    async def home(self) -> str:
        return self.context.node_id.key


class Node:
    """A node that keeps the state of its actors."""

    def commands(self) -> dict[str, Command]:
        return {
            "start": self.start,
            "join": self.join,
            "call": self.call,
            "stop": self.stop,
            "fill": self.fill,
            "run": self.run,
            "usage": usage,
        }

    async def start(self, folder: str, join: int | None = None, state: str | None = None) -> int:
        """Start a node that founds a cluster or joins another one. Return its port."""
        self.folder = Path(folder)
        way: dict[str, Any] = {"new_cluster": True} if join is None else {"join": [f"{HOST}:{join}"]}
        name = NodeId(self.folder.name)
        self.node = OrbitNode(
            node_id=name,
            bind=HOST,
            port=0,
            data_dir=self.folder,
            actors=[Account],
            state=state,
            **way,
        )
        await self.node.start()
        compile_early()
        return self.node.port

    async def join(self, members: int) -> None:
        """Wait until there are so many nodes, and all of them vote."""
        await self.node.wait_for_members(members)
        while len(self.node.consensus.status().configuration.voters) < members:  # noqa: ASYNC110  # nobody tells it
            await asyncio.sleep(PAUSE)

    async def call(self) -> None:
        """Change one actor."""
        await self.node.actor("Account", "0").invoke("annotate", NOTE)

    async def run(self, work: str, homes: list[list[str]], in_flight: int, seconds: float) -> dict[str, float]:
        """Run transactions as a program does that is a node itself. homes: accounts by node."""
        return await load.closed_loop([transfers(self.node, homes, work)], in_flight, seconds)

    async def stop(self) -> None:
        await self.node.stop()

    async def fill(self, count: int) -> None:
        """Copy the record of the first actor so many times, while the node is stopped."""
        [path] = (self.folder / "actors").glob("*.db")
        tables = SqliteTables(path)
        head, owner = tables.head()
        name = "Account:s:"
        record = tables.record(f"{name}0")
        for start in range(0, count, ROWS):
            recent = Recent()
            recent.records = {f"{name}{number:07}": record for number in range(start, min(count, start + ROWS))}
            head = replace(head, records=head.records + len(recent.records))
            tables.write(recent, dump_head(head, owner), forget_before=0)
        tables.close()


def pairs(homes: Sequence[Sequence[_Account]], hot: float, random: Random) -> Iterator[tuple[_Account, _Account]]:
    """Yield two accounts of different homes, in any order.

    hot: the share of pairs that have the first account of all.
    """
    while True:
        first, second = random.sample(homes, 2)
        pair = random.choice(first), random.choice(second)
        if random.random() < hot:
            pair = homes[0][0], random.choice(random.choice(homes[1:]))
        yield (pair[0], pair[1]) if random.random() < 0.5 else (pair[1], pair[0])


def transfers(access: ActorAccess, homes: Sequence[Sequence[str]], work: str) -> Callable[[], Awaitable[object]]:
    """Return a function that runs a transaction over two accounts. work: `hot`, or any other for uniform ones."""
    drawn = pairs(homes, 0.1 if work == "hot" else 0.0, Random())

    async def move(source: str, target: str) -> None:
        await access.actor("Account", source).invoke("add", -1)
        await access.actor("Account", target).invoke("add", 1)

    async def transfer() -> None:
        await access.transact(move, *next(drawn))

    return transfer


class Client:
    """Calls accounts of all nodes."""

    def commands(self) -> dict[str, Command]:
        return {"connect": self.connect, "run": self.run, "usage": usage}

    async def connect(self, ports: list[int], accounts: int) -> list[list[str]]:
        """Connect to all nodes, and begin the life of so many accounts. Return them by node."""
        self.client = OrbitClient([f"http://{HOST}:{port}" for port in ports])
        await self.client.__aenter__()
        homes = defaultdict[str, list[str]](list)
        numbers = iter(range(accounts))

        async def open_some() -> None:
            for number in numbers:
                account = self.client.actor("Account", str(number))
                await account.invoke("add", 1)
                homes[str(await account.invoke("home"))].append(str(number))

        await asyncio.gather(*(open_some() for _ in range(64)))
        self.homes = [homes[name] for name in sorted(homes)]
        return self.homes

    async def run(self, work: str, in_flight: int, seconds: float) -> dict[str, float]:
        return await load.closed_loop(self.callers(work), in_flight, seconds)

    def callers(self, work: str) -> list[Callable[[], Awaitable[object]]]:
        """Return functions that each do a piece of a work: `one`, `different` or `uniform`."""
        if work == "uniform":
            return [transfers(self.client, self.homes, work)]
        if work == "one":
            return [self._adder(self.homes[0][0])]
        in_turn = list(itertools.chain.from_iterable(zip(*self.homes, strict=False)))
        first = Random().randrange(len(in_turn))  # a short run does not reach all, so the next one calls others
        in_turn = in_turn[first:] + in_turn[:first]
        return [self._adder(account) for account in in_turn]

    def _adder(self, key: str) -> Callable[[], Awaitable[object]]:
        account = self.client.actor("Account", key)

        async def add() -> None:
            works.check(await account.invoke("add", 1) is not None)

        return add


async def main() -> None:
    sides: dict[str, type[Node | Client]] = {"node": Node, "client": Client}
    await serve(sides[sys.argv[1]]().commands())
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    if sys.argv[1] == "node":
        limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
