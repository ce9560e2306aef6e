"""Calls between simulated nodes. Each direction of a connection fails by itself."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import Any, Protocol, TypeAlias

from orbit_lite.errors import OrbitError, TimeoutError
from orbit_lite.model import NodeId
from orbit_lite.testing.simulation._kernel.world import World
from orbit_lite.testing.simulation._leases.loop import Loop

__all__ = ["LEASES", "RAFT", "Link", "Network", "Reply"]

#: The two connections between nodes.
RAFT, LEASES = "raft", "leases"
#: A connection, and the names of its sender and its receiver.
Link: TypeAlias = tuple[str, str, str]
#: Takes the result of a call, or its OrbitError.
Reply: TypeAlias = Callable[[Any], None]

_TIMEOUT = 2.0
_LATENCY = 0.002


class Station(Protocol):
    name: str
    loop: Loop


class Network:
    """stations: the latest process of each node. late: the share of messages that take up to `_TIMEOUT`."""

    def __init__(self, world: World) -> None:
        self.stations: dict[str, Any] = {}
        self.late = 0.0
        self._world = world
        self._random = world.stream("network").random
        self._delays: dict[Link, tuple[float, float]] = {}
        self._held: dict[Link, list[Callable[[], object]]] = {}

    def delay(self, links: Iterable[Link], by: float, seconds: float) -> None:
        """Delay the messages that are sent in the next seconds. by: inf loses them."""
        self._delays.update(dict.fromkeys(links, (by, self._world.now + seconds)))

    def hold(self, links: Iterable[Link]) -> None:
        """Keep the messages back until `release`."""
        for link in links:
            self._held.setdefault(link, [])

    def release(self) -> None:
        for deliver in chain(*self._held.values()):
            self._world.after(0.0, deliver)
        self._held.clear()

    def heal(self) -> None:
        self.late = 0.0
        self._delays.clear()
        self.release()

    def send(self, link: Link, deliver: Callable[..., object], *arguments: Any) -> None:
        delay = self._random() * (_TIMEOUT if self.late and self._random() < self.late else _LATENCY)
        if (fault := self._delays.get(link)) is not None and self._world.now < fault[1]:
            delay += fault[0]
        if link in self._held:
            self._held[link].append(partial(deliver, *arguments))
        elif delay < math.inf:
            self._world.after(delay, deliver, *arguments)

    def call(self, way: str, caller: Station, to: NodeId, serve: Callable[[Any, Reply], None], done: Reply) -> None:
        """Run `serve` in the other node, with that node and its reply. Then run `done` once in the caller."""
        is_open = True

        def finish(result: object) -> None:
            nonlocal is_open
            if is_open:
                is_open = False
                caller.loop.post(done, TimeoutError(f"{to} does not answer") if result is None else result)

        def reply(result: object) -> None:
            self.send((way, to.key, caller.name), finish, result)

        def arrive() -> None:
            station = self.stations[to.key]
            station.loop.post(_serve, serve, station, reply)

        self.send((way, caller.name, to.key), arrive)
        self._world.after(_TIMEOUT, finish, None)

    async def ask(self, way: str, caller: Station, to: NodeId, answer: Callable[[Any], object]) -> Any:
        """Return what `answer` returns in the other node, for that node. Raises OrbitError."""
        future: asyncio.Future[Any] = caller.loop.create_future()
        self.call(way, caller, to, lambda node, reply: reply(answer(node)), partial(_settle, future))
        if isinstance(result := await future, OrbitError):
            raise result
        return result


def _serve(serve: Callable[[Any, Reply], None], station: Station, reply: Reply) -> None:
    try:
        serve(station, reply)
    except OrbitError as error:
        reply(error)


def _settle(future: asyncio.Future[Any], result: object) -> None:
    if not future.done():
        future.set_result(result)
