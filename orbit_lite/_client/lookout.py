"""Notices that a node is frozen or cut off, as soon as its cluster has.

Silence alone proves nothing: the node may be busy, and to give it up would fail calls that cannot be retried. So when
a node leaves calls waiting, and does not answer a probe or says that it has lost its lease, the client asks the other
nodes whether it is gone.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite._client.homes import Way
from orbit_lite._client.sharded_peer import ShardedPeer
from orbit_lite.background import Tasks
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


@dataclass(eq=False, repr=False)
class Lookout:
    """Watches the nodes of one client. tasks: their owner cancels them.

    ways: returns the nodes that the client uses. use_another: makes it use one more, if it knows any. avoid: makes it
    prefer other nodes for so many seconds.
    """

    pool: ConnectionPool
    tasks: Tasks
    ways: Callable[[], Collection[_Way]]
    use_another: Callable[[], None]
    avoid: Callable[[_Way, float], None]

    def __post_init__(self) -> None:
        self._ids: WeakKeyDictionary[ShardedPeer, str] = WeakKeyDictionary()  # of the nodes that have a lease
        self._watched: set[_Way] = set()
        self._gone: WeakSet[ShardedPeer] = WeakSet()
        self.pool._on_quiet = self._quiet

    def watch(self, way: _Way) -> None:
        """Probe a node. Call this for each new one: once it is frozen, it cannot tell its id any more."""
        if way not in self._watched:
            self._watched.add(way)
            task = self.tasks.spawn(self._watch(way), f"watch {way.endpoint}")
            task.add_done_callback(lambda _: self._watched.discard(way))

    def _quiet(self, url: str) -> None:
        for way in self.ways():
            if way.peer in self._ids and url in way.peer.urls:
                self.watch(way)

    async def _describe(self, way: _Way, timeout: float, about: str = "") -> lite.ShardDescription | None:
        try:
            stub = lite.ShardsStub(self.pool.channel(way.peer.url, retry=False))
            return await stub.describe(lite.DescribeShardRequest(about), timeout=timeout)
        except OrbitError:
            return None

    async def _probe(self, way: _Way) -> None:
        """Return when the node has said that it is not cut off, or has not answered."""
        while (answer := await self._describe(way, _LONGEST)) is not None:
            self._ids.pop(way.peer, None)
            if answer.has_leases:
                self._ids[way.peer] = answer.shard_id
            if not answer.is_cut_off or way not in self.ways():
                self._gone.discard(way.peer)
                return
            await asyncio.sleep(_ANSWER)

    async def _watch(self, way: _Way) -> None:
        probe = self.tasks.spawn(self._probe(way), f"probe {way.endpoint}")
        while not (await asyncio.wait([probe], timeout=_ASK_AGAIN))[0]:
            if way.peer not in self._gone and await self._is_replaced(way) and not probe.done():
                node_id = quote(self._ids.get(way.peer, ""))
                _log.warning("%s at %s does not serve, and its cluster has replaced it", node_id, way.endpoint)
                self._gone.add(way.peer)
                for url in way.peer.urls:
                    self.pool.give_up(url, f"{node_id} is gone")
                probe.cancel()
                probe = self.tasks.spawn(self._probe(way), f"probe {way.endpoint}")
            if way.peer in self._gone:
                self.avoid(way, 2 * _ANSWER)  # it may take calls, and let them wait

    async def _is_replaced(self, way: _Way) -> bool:
        """Ask another node whether the cluster has replaced this one."""
        if (node_id := self._ids.get(way.peer)) is None:
            return False
        others = [other for other in self.ways() if other not in self._watched and other.peer not in self._gone]
        if not others:
            self.use_another()
            return False
        answer = await self._describe(random.choice(others), _ANSWER, node_id)
        return answer is not None and answer.is_gone
