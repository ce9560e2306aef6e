"""The actors of benchmarks/actors/queued_jobs.py, and the client of a cluster that it starts.

The actors use only what every release with queues has.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass

from benchmarks import load, works
from benchmarks.actors.job import add_one
from benchmarks.actors.queued_jobs import CONCURRENCY
from benchmarks.served import NODES, serving
from benchmarks.side import Command, serve
from orbit_lite import ActorContext, Queue, actor, read_only, workflow
from orbit_lite._runtime.pauses import limit_pauses
from orbit_lite.rpc import Channel
from orbit_proto.orbit import lite

#: The key of the actor that all jobs share.
SHARED = "shared"
_INVOKE = "orbit.lite.Actors/Invoke"
#: The service that this client asks for the metrics.
_ADMIN = "orbit.lite.NodeAdmin/"
_SERVED_MESSAGES = ("rpc_server_request_size_bytes_count", "rpc_server_response_size_bytes_count")


@dataclass
class Counts:
    reserved: int = 0
    shipped: int = 0


@actor("Stock")
class Stock:
    state: Counts

    async def reserve(self) -> None:
        self.state.reserved += 1

    async def ship(self) -> None:
        self.state.shipped += 1

    @read_only
    async def counts(self) -> Counts:
        return self.state


@actor("Order")
class Order:
    context: ActorContext

    @workflow(queue=Queue("orders", concurrency=CONCURRENCY))
    async def fulfil(self, number: int) -> int:
        stock = self.context.actor(Stock, SHARED)
        await self.context.step("reserve", stock.reserve)
        receipt = await self.context.step("charge", add_one, number)
        await self.context.step("ship", stock.ship)
        return receipt


def messages_between_nodes(samples: Iterable[lite.Sample]) -> float:
    """Return the requests and answers between nodes, from the metrics of all nodes. Raft's streams count by message."""
    messages = 0.0
    for sample in samples:
        method = sample.labels.get("rpc_method", "")
        if method == _INVOKE:  # clients call this too, so it is counted where nodes call it
            if sample.name == "rpc_client_call_duration_seconds_count":
                messages += 2 * sample.value
        elif sample.name in _SERVED_MESSAGES and not method.startswith(_ADMIN):
            messages += sample.value
    return messages


def log_entries(samples: Iterable[lite.Sample]) -> float:
    """Return how many entries the log has had, from the metrics of all nodes."""
    return max(sample.value for sample in samples if sample.name == "orbit_raft_proposals_committed_total")


class Side:
    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._keys = itertools.count()
        self._finished = 0

    def commands(self) -> dict[str, Command]:
        return {"start": self.start, "run": self.run}

    async def start(self, python: str | None) -> None:
        """Start the nodes. python: that of another installation."""
        enter = self._stack.enter_async_context
        self._cluster = await enter(serving(python=python, actors="benchmarks.actors.queued_jobs_side"))
        await self._cluster.leader()
        self._client = await enter(await self._cluster.client())
        self._admins = [lite.NodeAdminStub(await enter(Channel.from_url(self._cluster.url(node)))) for node in NODES]

    async def run(self, in_flight: int, seconds: float) -> dict[str, float]:
        """Run jobs, and check that each step on the shared actor has happened once."""
        before = await self._samples()
        cpu_before = self._cluster.cpu()
        figures = await load.closed_loop([self._run_job], in_flight, seconds)
        cpu = self._cluster.cpu() - cpu_before
        after = await self._samples()
        works.check(await self._client.actor(Stock, SHARED).counts() == Counts(self._finished, self._finished))
        jobs = figures["calls"]
        figures["cpu_ms"] = cpu / jobs * 1e3
        figures["entries"] = (log_entries(after) - log_entries(before)) / jobs
        figures["messages"] = (messages_between_nodes(after) - messages_between_nodes(before)) / jobs
        return figures

    async def _run_job(self) -> None:
        key = next(self._keys)
        job = await self._client.launch(self._client.actor(Order, key).fulfil, key)
        works.check(await job.result() == key + 1)
        self._finished += 1

    async def _samples(self) -> list[lite.Sample]:
        samples: list[lite.Sample] = []
        for admin in self._admins:
            samples += (await admin.get_status(lite.GetStatusRequest())).samples
        return samples


async def main() -> None:
    async with AsyncExitStack() as stack:
        await serve(Side(stack).commands())


if __name__ == "__main__":
    limit_pauses()  # as `orbit-lite serve` does
    asyncio.run(main())
