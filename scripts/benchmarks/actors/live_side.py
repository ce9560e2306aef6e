"""The node or the client of the scenario `live`, which takes commands as benchmarks.side does.

python -m benchmarks.actors.live_side
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from operator import itemgetter
from statistics import median
from time import perf_counter
from typing import Any, cast

from benchmarks import load, works
from benchmarks.contender import HOST
from benchmarks.side import serve
from orbit_lite import ActorContext, AddressableReference, ConnectionPool, OrbitClient, OrbitNode, actor
from orbit_lite._base.runtime.pauses import limit_pauses
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.model.updates import Topic
from orbit_lite.node.services.subscribing import subscribe_at

PLAIN_IN_FLIGHT = 64


@dataclass
class Count:
    events: int = 0


@actor("Ticker")
class Ticker:
    state: Count
    context: ActorContext

    async def tick(self) -> int:
        self.state.events += 1
        self.context.publish(self.state.events)
        return self.state.events


@actor("Plain")
class Plain:
    async def one(self) -> int:
        return 1


class Side:
    async def start(self, folder: str) -> str:
        self.node = OrbitNode(bind=HOST, port=0, data_dir=folder, actors=[Ticker, Plain])
        await self.node.start()
        return self.node.url

    async def connect(self, url: str) -> None:
        self.url, self.client = url, OrbitClient(url)

    async def way(self, seconds: float) -> tuple[float, float]:
        """Return the median microseconds from the start of a call until its event, and until its reply."""

        async def timed(work: Any) -> tuple[float, Any]:
            result = await work
            return perf_counter(), result

        ticker, events, replies = self.client.actor(Ticker, "lone"), list[float](), list[float]()
        async with self.client.events(ticker, after="now") as subscription:
            end = perf_counter() + seconds
            while (began := perf_counter()) < end or not events:
                (heard, (_, event)), (answered, reply) = await asyncio.gather(
                    timed(anext(subscription)), timed(ticker.tick())
                )
                works.check(event == reply)
                events.append(heard - began)
                replies.append(answered - began)
        return median(events) * 1e6, median(replies) * 1e6

    async def plain(self, seconds: float) -> float:
        """Return the calls a second of an actor without a state."""
        one = self.client.actor(Plain, "one").one

        async def call() -> None:
            works.check(await one() == 1)

        return (await load.closed_loop([call], PLAIN_IN_FLIGHT, seconds))["calls_per_s"]

    async def subscribe(self, count: int) -> None:
        """Let so many subscribe to one actor through the client, and to another one with a stream each."""

        async def listen(events: AsyncIterator[Any], number: Callable[[Any], int]) -> None:
            expected = 0
            async for event in events:
                works.check(number(event) == (expected := expected + 1))
                self.delivered += 1
                if self.delivered == self.due:
                    self.is_level.set()

        async def listen_alone() -> None:
            stream = subscribe_at(pool, self.url, Topic(AddressableReference.of("Ticker", "True")))
            await anext(stream)
            begun.release()
            await listen(stream, lambda update: cast(int, parse_result(update.text)))

        self.count, self.delivered, self.due, self.is_level = count, 0, -1, asyncio.Event()
        ticker, pool, begun = self.client.actor(Ticker, "False"), ConnectionPool(), asyncio.Semaphore(0)
        self.listeners: list[asyncio.Task[None]] = []
        for _ in range(count):
            subscription = await self.client.events(ticker).__aenter__()
            self.listeners += map(asyncio.create_task, [listen(subscription, itemgetter(1)), listen_alone()])
            await begun.acquire()

    async def deliver(self, own: bool, in_flight: int, seconds: float) -> float:
        """Return the events a second that all subscribers of one kind have got together, up to the last one."""

        async def publish() -> int:
            calls = 0
            while not calls or perf_counter() < began + seconds:
                await ticker.tick()
                calls += 1
            return calls

        ticker, began, self.delivered, self.due = self.client.actor(Ticker, str(own)), perf_counter(), 0, -1
        self.due = sum(await asyncio.gather(*(publish() for _ in range(in_flight)))) * self.count
        if self.delivered < self.due:
            self.is_level.clear()
            await asyncio.wait_for(self.is_level.wait(), 60)
        return self.delivered / (perf_counter() - began)


async def main() -> None:
    side = Side()
    await serve({name: getattr(side, name) for name in ("start", "connect", "way", "plain", "subscribe", "deliver")})
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    limit_pauses()
    asyncio.run(main())
