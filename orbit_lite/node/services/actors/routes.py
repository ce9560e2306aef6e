"""Finds the shard on which an actor runs, where the directory knows only its node.

The actor system treats a shard like a node of its own: it forwards calls to the shard, holds locks there, and follows
waiting calls through it. `Routes` gives the actor system that view. A node with one shard needs it, too, to reach the
shards of other nodes.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from orbit_lite.errors import NodeNotFound, OrbitError, ParseError
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeResolver, NodeView
from orbit_lite.model.ports import Homes
from orbit_lite.model.shards import read_ports, shard_id, shard_of, split_shard
from orbit_lite.node.services.actors.membership import MembershipTokens
from orbit_lite.node.services.actors.probes import Probes, ShardPort
from orbit_lite.node.services.actors.restarts import Restarts
from orbit_lite.rpc import ConnectionPool

_log = logging.getLogger("orbit_lite.shards")

#: Seconds until the pool forgets an old port. Calls that still wait for it would fail without a retry.
_LINGER = 60.0
#: Minimum seconds between two refreshes of the members that unknown callers trigger.
_REFRESH_PAUSE = 0.25


class Located(NodeResolver, Homes, Protocol):
    """The part of the `Directory` protocol that every shard of a node can use: finding actors, nodes and members."""

    @property
    def lease_ends(self) -> float: ...

    def members(self) -> Sequence[NodeView]: ...

    async def next_change(self) -> None: ...


class _Sharded(NamedTuple):
    """The addresses of a member that has several shards.

    Attributes:
        url: the URL of the member's main port.
        numbers: the port numbers of its shards, from shard 1 on.
        ports: the same ports, each with the result of its last probe.
    """

    url: str
    numbers: tuple[int, ...]
    ports: Sequence[ShardPort]


class Routes:
    """Finds the shard that hosts an actor, and the address at which that shard can be called.

    Each shard has its own instance, which implements the protocols `Homes` and `NodeResolver`.

    Args:
        shard: the id of the shard that uses this instance.
        count: the number of shards of this node.
    """

    def __init__(self, shard: NodeId, count: int, directory: Located, pool: ConnectionPool) -> None:
        #: The Unix sockets of this node's shards, once it has started.
        self.sockets: Sequence[str] = ()
        #: The addresses of the other members. Any thread may read it.
        self.others: Sequence[str] = ()
        #: Whether no other member runs. Any thread may read it.
        self.is_alone = True
        self.restarts = Restarts()
        #: Called with all members after each change.
        self.on_members: Callable[[Sequence[NodeInfo]], None] | None = None
        #: Called with each shard of another node that has ended or has a new port.
        self.on_shard_gone: Callable[[NodeId], None] = lambda _: None
        # The directory's own methods, which saves a call on the hot path.
        self.permit = directory.permit
        self.release = directory.release
        self.awaited = directory.awaited
        self.refresh = directory.refresh
        self._shard = shard
        self._node_id, self._index = split_shard(shard)
        self._own = [shard_id(self._node_id, index) for index in range(count)] if count > 1 else []
        self._directory = directory
        self._pool = pool
        self._probes = Probes(pool)
        self._sharded: dict[NodeId, _Sharded] = {}
        self._has_stranger = asyncio.Event()
        self.membership = MembershipTokens(self._node_id, directory.members)
        self.membership.on_stranger = self._has_stranger.set
        pool._take_metadata_from(self.membership.metadata_for)

    def start(self) -> None:
        """Start the background tasks that track the members, their shards' ports and their membership tokens."""
        self._probes.spawn(self._follow(), "follow the shards of members")
        self._probes.spawn(self._look_for_strangers(), "look for new members")

    async def close(self) -> None:
        """Cancel the background tasks that track the cluster's members and test the ports of their shards."""
        await self._probes.close()
        self._sharded = {}

    async def _look_for_strangers(self) -> None:
        """Run forever, and reload the list of members whenever a call from an unknown node was refused.

        That node may be a new member. Once it is in the list, its retry of the call is accepted.
        """
        while await self._has_stranger.wait():
            self._has_stranger.clear()
            with suppress(OrbitError):  # the directory reports its own problems
                await self._directory.refresh()
            await asyncio.sleep(_REFRESH_PAUSE)

    def renew_membership(self) -> None:
        """Reload the members' membership tokens, which identify them as nodes of this cluster.

        All further calls through the connection pool carry the new tokens in their metadata.
        """
        self.membership.update()
        self._pool._renew_metadata()

    async def _follow(self) -> None:
        while True:
            self.renew_membership()
            views = self._directory.members()
            self.restarts.note(views, asyncio.get_running_loop().time())
            self.is_alone = all(view.node.id == self._node_id for view in views if view.reachable)
            nodes = [view.node for view in views]
            self.others = [node.url for node in nodes if node.url and node.id != self._node_id]
            before = self._sharded
            self._sharded = {node.id: found for node in nodes if (found := self._read(node)) is not None}
            for node_id, old in before.items():
                if old is not self._sharded.get(node_id):
                    for port in old.ports:
                        self.on_shard_gone(port.shard)
                    self._probes.spawn(self._forget(old.ports), f"forget the old ports of {node_id}")
            if self.on_members is not None:
                self.on_members(nodes)
            await self._directory.next_change()

    async def _forget(self, ports: Sequence[ShardPort]) -> None:
        """After a delay, remove a node's former shard ports from the connection pool, unless they are in use again.

        A node may choose new ports at each start, so the pool would otherwise keep growing.
        """
        await asyncio.sleep(_LINGER)
        used = {view.node.url for view in self._directory.members()}
        used.update(port.url for known in self._sharded.values() for port in known.ports)
        await asyncio.gather(*(self._pool.forget(port.url) for port in ports if port.url not in used))

    def _read(self, node: NodeInfo) -> _Sharded | None:
        try:
            numbers, known = read_ports(node.capabilities.tags), self._sharded.get(node.id)
            if known is not None and (known.url, known.numbers) == (node.url, numbers):
                return known
            return _Sharded(node.url, numbers, self._probes.ports_of(node.id, node.url, numbers)) if numbers else None
        except ParseError as error:
            _log.warning("all calls to %s use its main port: %s", node.id, error)
            return None

    # ------------------------------------------------------------ actors

    def epoch_of(self, reference: AddressableReference) -> int | None:
        """Return the epoch under which this shard may run the actor now, or None if it may not run the actor.

        The epoch is a number that grows each time that the actor is placed on a node.
        """
        if self._own and shard_of(reference, len(self._own)) != self._index:
            return None
        return self._directory.epoch_of(reference)

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        """Return the id of the shard that hosts an actor, if the directory knows that without a lookup; else None."""
        home = self._directory.known_home(reference)
        return self._narrow(home, reference) if (self._own or self._sharded) and home is not None else home

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Ask the directory which node hosts an actor, and return the id of the shard to call on that node."""
        return self._narrow(await self._directory.resolve_addressable(addressable), addressable)

    def _narrow(self, home: NodeId, reference: AddressableReference) -> NodeId:
        """Return the actor's shard on the node `home`.

        If that shard's port is unusable, return the node itself, whose shard 0 then forwards the call.
        """
        if self._own and home == self._node_id:
            return self._own[shard_of(reference, len(self._own))]
        if (node := self._sharded.get(home)) is None or not (index := shard_of(reference, len(node.ports) + 1)):
            return home
        port = node.ports[index - 1]
        return port.shard if port.is_usable() else home

    # ------------------------------------------------------------ addresses

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the address at which this node can call the shard or node `node_id`. Raises NodeNotFound.

        Each shard of a node has a port of its own. If that port is unreachable, return the address of the node's
        main port instead.
        """
        node, index = split_shard(node_id)
        if self._own and node == self._node_id:
            if index >= len(self.sockets):
                raise NodeNotFound(str(node_id))
            return self.sockets[index]
        if index and (port := self._port(node, index)) is not None and port.is_usable():
            return port.url
        return await self._directory.resolve_node(node)

    def is_gone(self, node_id: NodeId) -> bool | None:
        """Return True if a node has certainly stopped running actors, and False if it may still run some.

        Only the expiry of a node's lease proves that. So this returns None in a cluster whose nodes hold no leases.
        """
        directory = self._directory
        if directory.lease_ends == math.inf:
            return None
        running = (view.node.id for view in directory.members() if view.reachable)
        return directory.permit() is not None and node_id not in running

    def home_for_callers(self, shard: NodeId, endpoint: str) -> tuple[NodeId, str] | None:
        """Return the id and URL at which a client can call an actor directly, to be put into a forwarded call's reply.

        For an actor on this node, the result names the actor's shard and that shard's port. For an actor on another
        node, it names that node and its main port, because each node advertises only the ports of its own shards.
        Return None if the port is not known. The reply then contains no address.

        Args:
            shard: the shard that has answered the call.
            endpoint: the address at which that shard has answered.
        """
        if not self._own and not self._sharded:
            return shard, endpoint
        node, index = split_shard(shard)
        if node == self._node_id:
            port = self._port(node, index)
            return None if port is None else (shard, port.url)
        known = self._sharded.get(node)
        return node, endpoint if known is None else known.url

    async def locate(self, shard: NodeId) -> tuple[NodeId, str] | None:
        """Return the id and URL that a client should use to reach `shard` directly, which may also be a node's id.

        Return None if `shard` is the local shard, or if its address is not known.
        """
        try:
            return None if shard == self._shard else self.home_for_callers(shard, await self.resolve_node(shard))
        except OrbitError:
            return None

    def _port(self, node: NodeId, index: int) -> ShardPort | None:
        known = self._sharded.get(node)
        return known.ports[index - 1] if known is not None and 0 < index <= len(known.ports) else None
