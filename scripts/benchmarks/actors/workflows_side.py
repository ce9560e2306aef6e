"""orbit-lite's side of benchmarks/actors/workflows.py: the client of a cluster that it starts."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import AsyncExitStack

from benchmarks import load, works
from benchmarks.actors import STEPS
from benchmarks.actors.job import Job
from benchmarks.served import serving
from benchmarks.side import Command, serve
from orbit_lite._base.runtime.pauses import limit_pauses


class Side:
    """Each run has a new actor, as each of Restate's has a new key."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "run": self.run}

    async def start(self, nodes: int) -> None:
        cluster = await self._stack.enter_async_context(serving(count=nodes, actors="benchmarks.actors.job"))
        await cluster.leader()
        self._client = await self._stack.enter_async_context(await cluster.client())

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        async def once() -> None:
            works.check(await self._client.actor(Job, next(self._keys)).count() == STEPS)

        return await load.closed_loop([once], in_flight, seconds)


async def main() -> None:
    async with AsyncExitStack() as stack:
        await serve(Side(stack).commands())


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
