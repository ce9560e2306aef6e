"""PostgreSQL as a contender: a server in a temporary folder with default settings, and a client of asyncpg.

python -m benchmarks.actors.postgres [counters]     a client, which takes commands as benchmarks.side does
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from random import Random
from typing import Any

from benchmarks import load, works
from benchmarks.actors.durable_side import pairs
from benchmarks.processes import cpu_of
from benchmarks.side import Command, serve, usage
from orbit_lite.testing.postgres import LocalPostgres, find_postgres

DRIVER = "asyncpg"
UPDATE = "UPDATE accounts SET cents = cents + $2 WHERE id = $1 RETURNING cents"


def missing() -> str:
    """Return what is missing for a comparison; empty: nothing."""
    if find_postgres() is None:
        return "no program postgres on PATH or where Debian has it"
    return "" if importlib.util.find_spec(DRIVER) is not None else f"no module {DRIVER}"


def server_cpu(server: LocalPostgres) -> float:
    """Return the seconds of CPU that a server has used, with a process for each connection."""
    return sum(map(cpu_of, server.pids()))


class Client:
    """Makes the transactions of `durable_side.Client` with two updates each, over a connection for each in flight."""

    def commands(self) -> dict[str, Command]:
        return {"connect": self.connect, "run": self.run, "usage": usage}

    async def connect(self, folder: str, port: int, accounts: int, connections: int) -> None:
        driver = importlib.import_module(DRIVER)
        self.deadlock = driver.DeadlockDetectedError
        self.connections = [await driver.connect(host=folder, port=port, user="postgres") for _ in range(connections)]
        execute = self.connections[0].execute
        await execute("CREATE TABLE accounts (id int PRIMARY KEY, cents bigint NOT NULL)")
        await execute("INSERT INTO accounts SELECT id, 0 FROM generate_series(1, $1::int) AS id", accounts)
        await execute("VACUUM ANALYZE accounts")
        self.homes = [range(1 + part, accounts + 1, 3) for part in range(3)]

    async def run(self, work: str, in_flight: int, seconds: float) -> dict[str, float]:
        drawn = pairs(self.homes, 0.1 if work.startswith("hot") else 0.0, Random())
        callers = [self._transfer(connection, drawn) for connection in self.connections[:in_flight]]
        return await load.closed_loop(callers, in_flight, seconds)

    def _transfer(self, connection: Any, drawn: Iterator[tuple[int, int]]) -> Callable[[], Awaitable[object]]:
        async def transfer() -> None:
            source, target = next(drawn)
            while True:
                try:
                    async with connection.transaction():
                        works.check(await connection.fetchval(UPDATE, source, -1) is not None)
                        works.check(await connection.fetchval(UPDATE, target, 1) is not None)
                    return
                except self.deadlock:
                    continue

        return transfer


class Counters:
    """Makes the calls of `commit_side.Client` with one update each, through a pool of TCP connections."""

    def commands(self) -> dict[str, Command]:
        return {"connect": self.connect, "run": self.run, "check": self.check}

    async def connect(self, url: str, keys: int, connections: int) -> None:
        async def keep(connection: object) -> None:
            """Do nothing: the pool's own reset would add a round trip to each statement."""

        create_pool = importlib.import_module(DRIVER).create_pool
        self._pool = await create_pool(url, min_size=connections, max_size=connections, reset=keep)
        await self._pool.execute("CREATE TABLE accounts (id int PRIMARY KEY, cents bigint NOT NULL)")
        await self._pool.execute("INSERT INTO accounts SELECT id, 0 FROM generate_series(0, $1::int - 1) AS id", keys)
        self._keys, self._added = keys, 0

    async def run(self, work: str, in_flight: int, seconds: float) -> dict[str, float]:
        return await load.closed_loop([self._call], in_flight, seconds)

    async def _call(self) -> None:
        self._added += 1
        await self._pool.fetchval(UPDATE, self._added % self._keys, 1)

    async def check(self) -> None:
        works.check(await self._pool.fetchval("SELECT sum(cents) FROM accounts") == self._added)


async def main() -> None:
    await serve((Counters() if sys.argv[1:] == ["counters"] else Client()).commands())
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
