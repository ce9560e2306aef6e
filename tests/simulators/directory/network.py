"""The ways from a simulated node to etcd and to other nodes."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, TypeVar

from orbit_lite.directory.etcd.keys import Entry, Owner
from orbit_lite.directory.etcd.ports import Answer, Page, Peer
from orbit_lite.directory.etcd.session import PATIENCE
from orbit_lite.errors import ConnectionLost, OrbitError
from orbit_lite.testing.simulation.kernel import network as kernel
from orbit_lite.testing.simulation.kernel.network import Call, Schedule, Weather
from tests.simulators.directory.etcd import MemoryEtcd
from tests.simulators.kernel import start_call

if TYPE_CHECKING:
    from tests.simulators.directory.node import Node


_T = TypeVar("_T")

#: The address of etcd.
ETCD = "etcd"


class Network(kernel.Network["Node"]):
    """The simulated network that carries the nodes' calls to each other and to etcd.

    A call to a dead or unreachable peer gets no answer, so it fails only when its timeout expires.
    """

    def __init__(self, after: Schedule, random: Random, lease_duration: float, *, batching: float = 0.0) -> None:
        super().__init__(after, random, Counter())
        self.weather = Weather(maximum_delay=0.001, late_by=lease_duration * PATIENCE)
        self.lease_duration = lease_duration
        self.etcd = MemoryEtcd(after, batching=batching)
        #: Seconds by which the answers to lookups are late.
        self.lookup_lag = 0.0
        #: Calls by kind.
        self.calls = Counter[str]()

    def is_open(self, node: Node, other: str) -> bool:
        return node.is_alive and self.connects(node.url, other)

    def _call(self, kind: str, caller: Node, url: str, serve: Callable[[Call], None]) -> asyncio.Future[Any]:
        self.calls[kind] += 1
        arrive = serve if caller.is_alive else lambda _: None  # a killed node still ends its tasks
        return start_call(self, (caller.url, url, ""), arrive, caller.post, self.lease_duration * PATIENCE)

    def call_etcd(self, caller: Node, method: Callable[..., _T], *arguments: Any) -> Awaitable[_T]:
        return self._call(ETCD, caller, ETCD, lambda call: call.reply(method(*arguments)) if self.etcd.is_up else None)

    def call_node(self, kind: str, caller: Node, url: str, ask: Callable[[Peer], Awaitable[_T]]) -> Awaitable[_T]:
        async def serve(node: Node, call: Call) -> None:
            try:
                answer = await ask(node.directory.partitions)
                if kind == "lookup" and self.lookup_lag:
                    await asyncio.sleep(self.lookup_lag)
                call.reply(answer)
            except OrbitError as error:
                call.reply(error)

        return self._call(kind, caller, url, lambda call: self.hosts[url].spawn(partial(serve, self.hosts[url], call)))


class MemoryPeer:
    """The directory's `Peer` in a simulation: calls another node over the simulated network."""

    def __init__(self, network: Network, caller: Node, url: str) -> None:
        self._call = network.call_node
        self._way = caller, url

    async def locate(self, owner: Owner, actor: str, asker: int) -> Answer:
        return await self._call("lookup", *self._way, lambda peer: peer.locate(owner, actor, asker))

    async def vacate(self, actor: str, epoch: int) -> None:
        await self._call("release", *self._way, lambda peer: peer.vacate(actor, epoch))

    async def report(self, owner: Owner, partitions: Sequence[int], registration: int) -> AsyncGenerator[Page, None]:
        async def collect(peer: Peer) -> list[Page]:
            return [page async for page in peer.report(owner, partitions, registration)]

        for page in await self._call("report", *self._way, collect):
            yield page


class MemoryStore:
    """The directory's `Store` in a simulation: calls a `MemoryEtcd` over the simulated network."""

    def __init__(self, network: Network, node: Node) -> None:
        self._network = network
        self._call = network.call_etcd
        self._etcd = network.etcd
        self._node = node

    async def follow(self) -> AsyncGenerator[tuple[Sequence[Entry], int], None]:
        node, news = self._node, asyncio.Event()
        batches: deque[Sequence[Entry] | None] = deque()
        is_broken = False

        def watcher(changes: Sequence[Entry] | None) -> None:
            nonlocal is_broken
            if is_broken := is_broken or changes is None or not self._network.is_open(node, ETCD):
                self._etcd.watchers.pop(watcher, None)
            batches.append(None if is_broken else changes)
            node.post(news.set)

        try:
            entries, revision = await self._call(node, self._etcd.follow, watcher)
            yield entries, revision
            while await news.wait():
                if node.watch_lag and not is_broken:
                    await asyncio.sleep(node.watch_lag)
                news.clear()
                while batches:
                    if (changes := batches.popleft()) is None:
                        raise ConnectionLost("the watch has ended")
                    if entries := [entry for entry in changes if entry.revision > revision]:
                        yield entries, entries[-1].revision
        finally:
            is_broken = True

    async def read(self, key: str) -> tuple[Entry | None, int]:
        return await self._call(self._node, self._etcd.read, key)

    async def newest(self, known: int) -> int:
        return await self._call(self._node, self._etcd.newest, known)

    async def swap(self, key: str, revision: int, value: bytes, lease: int = 0) -> int | None:
        return await self._call(self._node, self._etcd.swap, key, revision, value, lease)

    async def grant(self, seconds: int) -> int:
        return await self._call(self._node, self._etcd.grant, seconds)

    async def renew(self, lease: int) -> bool:
        return await self._call(self._node, self._etcd.renew, lease)

    async def delete(self, key: str, lease: int) -> None:
        await self._call(self._node, self._etcd.delete, key, lease)
