"""The ways from a simulated node to etcd and to other nodes."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from functools import partial
from random import Random
from typing import Any, Protocol, TypeVar

from orbit_lite.directory.etcd.directory import EtcdDirectory
from orbit_lite.directory.etcd.keys import Entry, Owner
from orbit_lite.directory.etcd.ports import Answer, Page, Peer
from orbit_lite.directory.etcd.session import PATIENCE
from orbit_lite.errors import ConnectionLost, OrbitError
from orbit_lite.testing.simulation._kernel import network as kernel
from orbit_lite.testing.simulation._kernel.network import Call, Weather
from orbit_lite.testing.simulation.directory.etcd import MemoryEtcd, Schedule

__all__ = ["ETCD", "MemoryPeer", "MemoryStore", "Network"]

_T = TypeVar("_T")

#: The address of etcd.
ETCD = "etcd"


class Station(Protocol):
    """A node on the network. watch_lag: seconds for which its watch holds back changes."""

    url: str
    is_alive: bool
    watch_lag: float
    directory: EtcdDirectory

    def post(self, callback: Callable[..., object], *arguments: Any) -> None: ...

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None: ...


class Network(kernel.Network[Station]):
    """Carries calls. A dead or cut off peer is silent, so its callers wait for their time limit."""

    def __init__(self, after: Schedule, random: Random, lease_duration: float, *, batching: float = 0.0) -> None:
        super().__init__(after, random, Counter())
        self.weather = Weather(maximum_delay=0.001, late_by=lease_duration * PATIENCE)
        self.lease_duration = lease_duration
        self.etcd = MemoryEtcd(after, batching=batching)
        #: Seconds by which the answers to lookups are late.
        self.lookup_lag = 0.0
        #: Calls by kind.
        self.calls = Counter[str]()

    def is_open(self, station: Station, other: str) -> bool:
        return station.is_alive and self.connects(station.url, other)

    def _call(self, kind: str, caller: Station, url: str, serve: Callable[[Call], None]) -> asyncio.Future[Any]:
        self.calls[kind] += 1
        arrive = serve if caller.is_alive else lambda _: None  # a killed node still ends its tasks
        return self.ask((caller.url, url, ""), arrive, caller.post, self.lease_duration * PATIENCE)

    def call_etcd(self, caller: Station, method: Callable[..., _T], *arguments: Any) -> Awaitable[_T]:
        return self._call(ETCD, caller, ETCD, lambda call: call.reply(method(*arguments)) if self.etcd.is_up else None)

    def call_node(self, kind: str, caller: Station, url: str, ask: Callable[[Peer], Awaitable[_T]]) -> Awaitable[_T]:
        async def serve(station: Station, call: Call) -> None:
            try:
                answer = await ask(station.directory.partitions)
                if kind == "lookup" and self.lookup_lag:
                    await asyncio.sleep(self.lookup_lag)
                call.reply(answer)
            except OrbitError as error:
                call.reply(error)

        return self._call(kind, caller, url, lambda call: self.hosts[url].spawn(partial(serve, self.hosts[url], call)))


class MemoryPeer:
    """Implements Peer."""

    def __init__(self, network: Network, caller: Station, url: str) -> None:
        self._call = network.call_node
        self._way = caller, url

    async def locate(self, owner: Owner, actor: str, asker: int) -> Answer:
        return await self._call("lookup", *self._way, lambda peer: peer.locate(owner, actor, asker))

    async def vacate(self, actor: str, epoch: int) -> None:
        await self._call("release", *self._way, lambda peer: peer.vacate(actor, epoch))

    async def report(self, owner: Owner, partitions: Sequence[int], life: int) -> AsyncGenerator[Page, None]:
        async def collect(peer: Peer) -> list[Page]:
            return [page async for page in peer.report(owner, partitions, life)]

        for page in await self._call("report", *self._way, collect):
            yield page


class MemoryStore:
    """Implements Store."""

    def __init__(self, network: Network, station: Station) -> None:
        self._network = network
        self._call = network.call_etcd
        self._etcd = network.etcd
        self._station = station

    async def follow(self) -> AsyncGenerator[tuple[Sequence[Entry], int], None]:
        station, news = self._station, asyncio.Event()
        batches: deque[Sequence[Entry] | None] = deque()
        is_broken = False

        def watcher(changes: Sequence[Entry] | None) -> None:
            nonlocal is_broken
            if is_broken := is_broken or changes is None or not self._network.is_open(station, ETCD):
                self._etcd.watchers.pop(watcher, None)
            batches.append(None if is_broken else changes)
            station.post(news.set)

        try:
            entries, revision = await self._call(station, self._etcd.follow, watcher)
            yield entries, revision
            while await news.wait():
                if station.watch_lag and not is_broken:
                    await asyncio.sleep(station.watch_lag)
                news.clear()
                while batches:
                    if (changes := batches.popleft()) is None:
                        raise ConnectionLost("the watch has ended")
                    if entries := [entry for entry in changes if entry.revision > revision]:
                        yield entries, entries[-1].revision
        finally:
            is_broken = True

    async def read(self, key: str) -> tuple[Entry | None, int]:
        return await self._call(self._station, self._etcd.read, key)

    async def newest(self, known: int) -> int:
        return await self._call(self._station, self._etcd.newest, known)

    async def swap(self, key: str, revision: int, value: bytes, lease: int = 0) -> int | None:
        return await self._call(self._station, self._etcd.swap, key, revision, value, lease)

    async def grant(self, seconds: int) -> int:
        return await self._call(self._station, self._etcd.grant, seconds)

    async def renew(self, lease: int) -> bool:
        return await self._call(self._station, self._etcd.renew, lease)

    async def delete(self, key: str, lease: int) -> None:
        await self._call(self._station, self._etcd.delete, key, lease)
