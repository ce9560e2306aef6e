"""orbit-lite's side of benchmarks/actors/queues.py: the client of a cluster that it starts."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from typing import Any

from benchmarks import works
from benchmarks.actors.job import add_one
from benchmarks.actors.queues import CONCURRENCY
from benchmarks.served import serving
from benchmarks.side import Command, resident, serve
from orbit_lite import ActorContext, Queue, WorkflowRun, actor, workflow
from orbit_lite._base.runtime.pauses import limit_pauses

IN_FLIGHT, TENANTS = 64, 8


@actor("Errand")
class Errand:
    context: ActorContext

    @workflow
    async def bare(self) -> int:
        return await self.context.step("add", add_one, 1)

    @workflow(queue=Queue("jobs", concurrency=CONCURRENCY))
    async def queued(self) -> int:
        return await self.context.step("add", add_one, 1)

    @workflow(queue=Queue("blocked", concurrency=1))
    async def block(self) -> None:
        await self.context.wait("never")


async def for_each(items: Iterator[Any], work: Callable[[Any], Awaitable[object]]) -> None:
    async def take() -> None:
        for item in items:
            await work(item)

    await asyncio.gather(*(take() for _ in range(IN_FLIGHT)))


class Side:
    """Each run has a new actor."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "burst": self.burst, "fill": self.fill}

    async def start(self, nodes: int) -> None:
        enter = self._stack.enter_async_context
        self._cluster = await enter(serving(count=nodes, actors="benchmarks.actors.queues_side"))
        await self._cluster.leader()
        self._client = await enter(await self._cluster.client())

    async def burst(self, method: str, jobs: int) -> dict[str, float]:
        client, runs = self._client, list[WorkflowRun[int]]()

        async def launch(key: int) -> None:
            tenant = key % TENANTS if method == "queued" else None
            runs.append(await client.launch(getattr(client.actor(Errand, key), method), queue_key=tenant))

        async def check(run: WorkflowRun[int]) -> None:
            works.check(await run.result() == 2)

        began, cpu = time.perf_counter(), self._cluster.cpu()
        await for_each(itertools.islice(self._keys, jobs), launch)
        await for_each(iter(runs), check)
        return {"rate": jobs / (time.perf_counter() - began), "cpu_us": (self._cluster.cpu() - cpu) / jobs * 1e6}

    async def fill(self, count: int) -> list[int]:
        """Queue so many more runs, and return the resident bytes of each node."""
        client = self._client

        async def launch(key: int) -> WorkflowRun[None]:
            return await client.launch(client.actor(Errand, key).block, queue_key=key % TENANTS)

        await for_each(itertools.islice(self._keys, count - 1), launch)
        last = await launch(next(self._keys))
        await asyncio.sleep(0.1)
        works.check(await last.status() == "queued")
        return [resident(process.pid) for process in self._cluster.processes.values()]


async def main() -> None:
    async with AsyncExitStack() as stack:
        await serve(Side(stack).commands())


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
