"""Notices that a node is frozen or cut off, as soon as its cluster has.

Silence alone proves nothing: the node may be busy, and to give it up would fail calls that cannot be retried. So when
a node leaves calls waiting and does not answer a probe, the client asks the other nodes whether it is gone.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite.background import Tasks
from orbit_lite.client._homes import Way
from orbit_lite.client._sharded_peer import ShardedPeer
from orbit_lite.errors import OrbitError, quote
from orbit_lite.rpc import ConnectionPool
from orbit_proto.orbit import lite

__all__ = ["Lookout"]

_log = logging.getLogger("orbit_lite.node.client")

_Way: TypeAlias = Way[ShardedPeer]

#: Seconds between two questions about a silent node, and for the answer to one.
_ASK_AGAIN: Final = 0.2
_ANSWER: Final = 0.5
#: Seconds after which a silent node is left to the connection's keep-alive.
_LONGEST: Final = 15.0


class Lookout:
    """Watches the nodes of one client. ways: returns those that it knows. tasks: their owner cancels them."""

    def __init__(self, pool: ConnectionPool, ways: Callable[[], Iterable[_Way]], tasks: Tasks) -> None:
        self._pool = pool
        self._ways = ways
        self._tasks = tasks
        self._ids: WeakKeyDictionary[ShardedPeer, str] = WeakKeyDictionary()  # of the nodes that have a lease
        self._watched: set[_Way] = set()
        self._gone: WeakSet[ShardedPeer] = WeakSet()
        pool._on_quiet = self._quiet

    def watch(self, way: _Way) -> None:
        """Probe a node. Call this for each new one: once it is frozen, it cannot tell its id any more."""
        if way not in self._watched:
            self._watched.add(way)
            task = self._tasks.spawn(self._watch(way), f"watch {way.endpoint}")
            task.add_done_callback(lambda _: self._watched.discard(way))

    def _quiet(self, url: str) -> None:
        for way in self._ways():
            if way.peer in self._ids and url in way.peer.urls:
                self.watch(way)

    async def _describe(self, way: _Way, timeout: float, about: str = "") -> lite.ShardDescription | None:
        try:
            stub = lite.ShardsStub(self._pool.channel(way.peer.url, retry=False))
            return await stub.describe(lite.DescribeShardRequest(about), timeout=timeout)
        except OrbitError:
            return None

    async def _probe(self, way: _Way) -> None:
        if (answer := await self._describe(way, _LONGEST)) is not None:
            self._gone.discard(way.peer)
            self._ids.pop(way.peer, None)
            if answer.has_leases:
                self._ids[way.peer] = answer.shard_id

    async def _watch(self, way: _Way) -> None:
        probe = self._tasks.spawn(self._probe(way), f"probe {way.endpoint}")
        while not (await asyncio.wait([probe], timeout=_ASK_AGAIN))[0]:
            others = [other for other in self._ways() if other not in self._watched and other.peer not in self._gone]
            if (node_id := self._ids.get(way.peer)) is None or way.peer in self._gone or not others:
                continue
            answer = await self._describe(random.choice(others), _ANSWER, node_id)
            if answer is not None and answer.is_gone and not probe.done():
                _log.warning("%s at %s is silent, and its cluster has replaced it", quote(node_id), way.endpoint)
                self._gone.add(way.peer)
                for url in way.peer.urls:
                    self._pool.give_up(url, f"{quote(node_id)} is gone")
                return
