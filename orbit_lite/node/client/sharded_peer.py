"""A node as a client sees it: calls go to the shard that runs their actor.

A client has no directory. It learns that a node has shards from the first reply that names one as the actor's home, and
then asks the node for all their ports. It dials them on the host that it uses already, so a node cannot send it to
another machine.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Callable, Hashable
from contextlib import aclosing
from time import monotonic
from typing import Any

from orbit_lite.errors import ConnectError, OrbitError, ParseError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.shards import node_of, shard_of, split_shard
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.node.services.actors.probes import PROBE_INTERVAL, Probes, ShardPort
from orbit_lite.rpc import ConnectionPool, Deadline, PooledChannel, deadline_scope

_log = logging.getLogger("orbit_lite.shards")


class ShardedPeer(ActorPeer):
    """A client that calls actors on one node, which may consist of several shards with a port each.

    It sends calls to the node's main port until it has learned the ports of the other shards.

    Args:
        options: the other arguments of `ActorPeer`.
    """

    def __init__(self, channel: PooledChannel, pool: ConnectionPool, probes: Probes, **options: Any) -> None:
        super().__init__(channel, **options)
        self.url = channel.endpoint.url
        #: Called with `urls` before the node's shards get other ports.
        self.on_new_ports: Callable[[set[str]], object] = lambda _: None
        #: Called after the ports of the node's shards have been learned or replaced.
        self.on_described: Callable[[], object] = lambda: None
        self.limits: tuple[int | None, int | None] = None, None
        self._pool = pool
        self._probes = probes
        self._shards: list[_Shard] = []
        self._described: tuple[NodeId, tuple[int, ...]] | None = None
        self._next_question = 0.0

    @property
    def urls(self) -> set[str]:
        """The endpoints of the main port and of all shards."""
        return {self.url, *(shard.url for shard in self._shards)}

    def limit(self, request: int | None, reply: int | None) -> None:
        """Lower the size limits of requests and replies, for the shards too. Call it before the first call."""
        super().limit(request, reply)
        self.limits = request, reply

    def shard_for(self, key: Hashable) -> ShardedPeer | _Shard:
        """Return the object through which to call the actor `key` on this node.

        That is the client of the actor's shard, if the shard's port is known and reachable. Otherwise it is `self`,
        which calls the node's main port.
        """
        shards = self._shards
        if not shards or not isinstance(key, AddressableReference) or not (index := shard_of(key, len(shards) + 1)):
            return self
        shard = shards[index - 1]
        return shard if shard.port.is_usable() else self

    def crossed(self, home: str) -> bool:
        """Return whether a call was forwarded from the node's main port to another shard of that node.

        In that case, also start asking the node for its shards' ports, so that later calls can go there directly.

        Args:
            home: the id of the node or shard that runs the actor, from the call's reply. The main port is shard 0.
        """
        try:
            if not split_shard(NodeId.parse(home))[1]:
                return False
        except ParseError:
            return False
        if (now := monotonic()) >= self._next_question:
            self._next_question = now + PROBE_INTERVAL
            self._probes.spawn(self._learn(), f"learn the shards of {self.url}")
        return True

    async def _learn(self) -> None:
        try:
            node_id, numbers = described = await self._probes.describe(self.url)
            if described != self._described and node_id == node_of(node_id):
                ports = self._probes.ports_of(node_id, self.url, numbers)
                if self._shards:
                    self.on_new_ports(self.urls)
                self._described, self._shards = described, [_Shard(port, self, self._pool) for port in ports]
                self.on_described()
        except OrbitError as error:
            _log.info("%s did not name its shards: %s", self.url, error, extra={"code": error.orb_code})


class _Shard:
    """A client that calls actors at the port of one of a node's shards.

    If a call cannot connect to that port, it goes to the node's main port instead.
    """

    def __init__(self, port: ShardPort, main: ShardedPeer, pool: ConnectionPool) -> None:
        self.port = port
        self.url = port.url
        self._channel = pool.channel(port.url, retry=False)
        self._peer = ActorPeer(self._channel)
        self._peer.limit(*main.limits)
        self._main = main
        self.ask = self._peer.ask

    def must_resend(self, call: bytes, error: OrbitError) -> bool:
        """Return whether a failed call must be resent.

        A call that could not connect to the shard's port must be resent, through the node's main port.
        """
        if isinstance(error, ConnectError):
            self.port.failed()
            return True
        return self._peer.must_resend(call, error)

    async def stream(self, call: bytes, *, timeout: float) -> AsyncGenerator[bytes, None]:
        """Call a streaming method on this shard, or on the main port if the shard is unreachable. Yield the replies."""
        began, peer = monotonic(), self._peer
        try:
            with deadline_scope(Deadline.after(timeout)):
                await self._channel.connect()
        except ConnectError:
            self.port.failed()
            peer = self._main
        async with aclosing(peer.stream(call, timeout=max(0.0, began + timeout - monotonic()))) as replies:
            async for reply in replies:
                yield reply
