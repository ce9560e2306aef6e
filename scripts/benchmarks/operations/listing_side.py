"""orbit-lite's side of benchmarks/operations/listing.py: a node that is its own client."""

from __future__ import annotations

import asyncio
import logging
import statistics
import tempfile
import time
from contextlib import AsyncExitStack

from benchmarks import works
from benchmarks.actors.queues_side import for_each
from benchmarks.side import Command, serve
from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, workflow
from orbit_lite._actors.runs import listing
from orbit_lite.rpc import Channel
from orbit_proto.orbit import lite

#: The module `failure_flags`. Release 0.6.0, which a comparison may run, calls it `marks`.
FLAGS = vars(listing).get("failure_flags") or vars(listing)["marks"]

#: Listings of which the median counts.
LISTINGS = 51


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def fulfil(self, fails: bool) -> None:
        if fails:
            raise InvocationFailed.because("out of stock")


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._completed = 0

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "time_listing": self.time_listing}

    async def start(self, url: str | None, has_one_actor: bool) -> None:
        folder = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-listing-"))
        node = (
            OrbitNode(port=0, actors=[Order], state=url) if url else OrbitNode(port=0, actors=[Order], data_dir=folder)
        )
        self._node = await self._stack.enter_async_context(node)
        self._stub = lite.RunsStub(await self._stack.enter_async_context(Channel.from_url(node.url)))
        self._has_one_actor = has_one_actor
        await asyncio.gather(node.actor(Order, 0).fulfil(True), return_exceptions=True)

    async def time_listing(self, completed: int) -> float:
        """Complete runs until there are so many, and return the microseconds of a listing."""

        async def fulfil(number: int) -> None:
            await self._node.actor(Order, 0 if self._has_one_actor else number).fulfil(False)

        await for_each(iter(range(self._completed, completed)), fulfil)
        self._completed = completed
        while (await FLAGS.saved_verdict(self._node._wiring.records)).state != FLAGS.COMPLETE:  # noqa: ASYNC110
            await asyncio.sleep(0.1)  # until then a listing reads all runs, which would flatter the ratio
        return statistics.median([await self._time_one() for _ in range(LISTINGS)])

    async def _time_one(self) -> float:
        began = time.perf_counter()
        request = lite.ListRunsRequest(statuses=["failed", "paused"])
        count = 0
        while True:
            page = await self._stub.list_runs(request)
            count += len(page.runs)
            if not page.cursor:
                break
            request.after = page.cursor
        works.check(count == 1)
        return (time.perf_counter() - began) * 1e6


async def main() -> None:
    logging.getLogger("orbit_lite.actors").setLevel(logging.ERROR)  # hides the warning of the run that must fail
    async with AsyncExitStack() as stack:
        await serve(Side(stack).commands())


if __name__ == "__main__":
    asyncio.run(main())
