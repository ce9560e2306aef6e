"""The actors of benchmarks/actors/burst.py, and the client of a cluster that it starts."""

from __future__ import annotations

import asyncio
import itertools
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

from benchmarks import load
from benchmarks.actors.burst import HOT
from benchmarks.served import serving
from benchmarks.side import serve
from orbit_lite import ActorContext, InvocationFailed, WorkflowRun, actor, workflow
from orbit_lite._base.runtime.pauses import limit_pauses

IN_FLIGHT = 64
#: Seconds between two calls of other actors.
PAUSE = 0.005


@dataclass
class Count:
    entries: int = 0


@actor("Account")
class Account:
    state: Count

    async def book(self) -> None:
        self.state.entries += 1


@actor("Customer")
class Customer:
    context: ActorContext

    @workflow
    async def buy(self) -> None:
        await self.context.step("take", self.context.actor(Account, "stock").book)

    @workflow
    async def order(self, number: int) -> None:
        await self.context.step("fee", self.context.actor(Account, number % 8).book)
        await self.context.step("move", self.context.transact, self._move, number)

    async def _move(self, number: int) -> None:
        await self.context.actor(Account, number % 5).book()
        await self.context.actor(Account, 5 + number % 3).book()


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._numbers = itertools.count()

    async def start(self, nodes: int) -> None:
        cluster = await self._stack.enter_async_context(serving(count=nodes, actors="benchmarks.actors.burst_side"))
        await cluster.leader()
        self._client = await self._stack.enter_async_context(await cluster.client())

    async def _launch(self, work: str) -> WorkflowRun[None]:
        client, number = self._client, next(self._numbers)
        if work == HOT:
            return await client.launch(client.actor(Customer, number).buy)
        return await client.launch(client.actor(Customer, number % 20).order, number)

    async def run(self, work: str, count: int, is_burst: bool) -> dict[str, float]:
        left, failed, began = iter(range(count)), 0, time.perf_counter()

        async def launch() -> None:
            nonlocal failed
            while runs := [await self._launch(work) for _ in itertools.islice(left, None if is_burst else 1)]:
                for run in runs:
                    try:
                        await run.result()
                    except InvocationFailed:
                        failed += 1

        launchers, latencies = asyncio.gather(*(launch() for _ in range(IN_FLIGHT))), list[float]()
        while not launchers.done():
            before = time.perf_counter()
            await self._client.actor(Account, f"other {len(latencies) % 6}").book()
            latencies.append(time.perf_counter() - before)
            await asyncio.sleep(PAUSE)
        await launchers
        took = time.perf_counter() - began
        return {"failed": failed, "runs_per_s": count / took, "p99_us": load.figures(latencies, took, 0)["p99_us"]}


async def main() -> None:
    async with AsyncExitStack() as stack:
        side = Side(stack)
        await serve({"start": side.start, "run": side.run})


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
