"""orbit-lite's side of benchmarks/actors/workflows.py: the client of a cluster that it starts, or a node of its own."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import AsyncExitStack

from benchmarks import load, works
from benchmarks.actors import STEPS
from benchmarks.actors.job import Job, ticks
from benchmarks.relays import HOST
from benchmarks.served import serving
from benchmarks.side import Command, serve, usage
from orbit_lite import OrbitNode
from orbit_lite._runtime.pauses import limit_pauses

#: Runs that are launched at a time, to wait.
LAUNCHERS = 128


class Side:
    """Each run has a new actor, as each of Restate's has a new key."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()

    def commands(self) -> dict[str, Command]:
        own = self.start, self.run, self.embed, self.wait, self.time_steps, usage
        return {command.__name__: command for command in own}

    async def start(self, nodes: int) -> None:
        cluster = await self._stack.enter_async_context(serving(count=nodes, actors="benchmarks.actors.job"))
        await cluster.leader()
        self._client = await self._stack.enter_async_context(await cluster.client())

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        async def once() -> None:
            works.check(await self._client.actor(Job, next(self._keys)).count() == STEPS)

        return await load.closed_loop([once], in_flight, seconds)

    async def embed(self, folder: str) -> None:
        self._node = await self._stack.enter_async_context(OrbitNode(bind=HOST, port=0, data_dir=folder, actors=[Job]))

    async def wait(self, count: int) -> None:
        """Launch so many runs, and return when all of them wait."""
        node, left = self._node, iter(range(count))

        async def launch() -> None:
            for _ in left:
                await node.launch(node.actor(Job, next(self._keys)).await_approval, id="approval")

        await asyncio.gather(*(launch() for _ in range(LAUNCHERS)))
        while node.actors._workflows.executions:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        for key in (0, next(self._keys) - 1):  # the first and the last
            works.check(await node.get_run(node.actor(Job, key).await_approval, "approval").status() == "waiting")

    async def time_steps(self, length: int, timed: int) -> float:
        """Return the µs of CPU from one step to the next, over the last steps of such runs. timed: how many."""
        seconds, steps = 0.0, 0
        while steps < timed:
            ticks.clear()
            await (await self._node.launch(self._node.actor(Job, next(self._keys)).tick, length)).result()
            works.check(len(ticks) == length)
            last = ticks[-timed - 1 :]
            seconds, steps = seconds + last[-1] - last[0], steps + len(last) - 1
        return seconds / steps * 1e6


async def main() -> None:
    async with AsyncExitStack() as stack:
        await serve(Side(stack).commands())


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
