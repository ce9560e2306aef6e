"""orbit-lite's side of benchmarks/actors/steps.py: the client of a cluster that it starts."""

from __future__ import annotations

import asyncio
import functools
import itertools
import json
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from benchmarks.served import serving
from benchmarks.side import serve
from orbit_lite import ActorContext, Queue, actor, in_subprocess, workflow

#: Documents in a step whose speed is measured, and seconds of CPU in a step of a burst.
DOCUMENTS = 10
SECONDS = 0.4


@functools.cache
def document() -> str:
    return json.dumps([{"id": number, "name": f"n{number}", "tags": [1, 2.5]} for number in range(30_000)])


def nothing() -> None:
    pass


def parse_documents() -> None:
    for _ in range(DOCUMENTS):
        json.loads(document())


def parse_for_a_while(tally: str) -> None:
    with Path(tally).open("ab") as file:
        file.write(b".")
    end = time.thread_time() + SECONDS
    while time.thread_time() < end:
        json.loads(document())


def placed(function: Callable[..., None], in_worker: bool) -> Callable[..., Any]:
    return in_subprocess(function) if in_worker else function


@actor("Import")
class Import:
    context: ActorContext

    @workflow
    async def empty(self, in_worker: bool, count: int) -> float:
        """Return the seconds of CPU that the worker has used. Steps in a row get the same worker."""
        before = await self.context.step("before", in_subprocess(time.process_time))
        for _ in range(count):
            await self.context.step("empty", placed(nothing, in_worker))
        after = await self.context.step("after", in_subprocess(time.process_time))
        return float(after - before)

    @workflow(queue=Queue("pairs", concurrency=2))
    async def pairs(self, in_worker: bool) -> None:
        await self.context.step("parse", placed(parse_documents, in_worker))

    @workflow
    async def burst(self, in_worker: bool, tally: str) -> None:
        await self.context.sleep(3)  # so all are launched first
        await self.context.step("parse", placed(parse_for_a_while, in_worker), tally)


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()

    async def start(self, nodes: int) -> None:
        self._cluster = await self._stack.enter_async_context(serving(count=nodes, actors=__spec__.name))
        await self._cluster.leader()
        self._client = await self._stack.enter_async_context(await self._cluster.client())

    async def _results(self, count: int, method: str, *args: object) -> list[Any]:
        imports = [self._client.actor(Import, key) for key in itertools.islice(self._keys, count)]
        runs = await asyncio.gather(*(self._client.launch(getattr(each, method), *args) for each in imports))
        return [await run.result() for run in runs]

    async def empty(self, in_worker: bool, count: int) -> float:
        """Return the microseconds of CPU for a step."""
        before = self._cluster.cpu()
        [of_worker] = await self._results(1, "empty", in_worker, count)
        return float(self._cluster.cpu() - before + of_worker) / count * 1e6

    async def pairs(self, in_worker: bool, count: int) -> float:
        """Return the steps a minute."""
        began = time.perf_counter()
        await self._results(count, "pairs", in_worker)
        return 60 * count / (time.perf_counter() - began)

    async def burst(self, in_worker: bool, count: int) -> tuple[int, int]:
        """Return how many steps were repeated, and how many leases and terms have ended."""
        tally = self._cluster.data_dir(0).with_name(f"tally-{in_worker}")
        before = await self._upsets()
        await self._results(count, "burst", in_worker, str(tally))
        return tally.stat().st_size - count, await self._upsets() - before

    async def _upsets(self) -> int:
        return await self._cluster.term() + sum(map(self._cluster.leases_lost, self._cluster.processes))


async def main() -> None:
    async with AsyncExitStack() as stack:
        side = Side(stack)
        await serve({"start": side.start, "empty": side.empty, "pairs": side.pairs, "burst": side.burst})


if __name__ == "__main__":
    asyncio.run(main())
