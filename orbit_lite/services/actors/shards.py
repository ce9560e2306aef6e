"""`orbit.lite.Shards`, and how callers reach the shards of a node.

A shard's own port only saves a hop. A firewall may block it, and behind address translation another node may answer
there. So a caller probes the port, and uses the node's main port unless the right shard has answered.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Any, Final

from orbit_lite.background import Tasks
from orbit_lite.errors import OrbitError, ParseError, quote
from orbit_lite.model import NodeId, NodeResolver
from orbit_lite.model.shards import MAX_SHARDS, node_of, read_ports, shard_id, shard_tags
from orbit_lite.rpc import ConnectionPool, Endpoint, ServerCall
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.services.actors.service import for_caller
from orbit_lite.services.callers import SHARD_METADATA, check_node
from orbit_proto.orbit import lite

__all__ = ["Probes", "Relaying", "ShardPort", "ShardsService"]

_log = logging.getLogger("orbit_lite.shards")

#: Seconds between two probes of a port that is in use, and seconds for the answer.
PROBE_INTERVAL: Final = 2.0
_PROBE_TIMEOUT: Final = 3.0
_INDEXES: Final[Mapping[object, int]] = {str(index): index for index in range(1, MAX_SHARDS)}


class ShardsService(lite.ShardsBase):
    """Says which shard answers. ports: the ports of the node's shards, from shard 1 on.

    is_gone: returns whether the cluster has replaced a node; None if this one cannot tell about any. is_cut_off:
    returns whether this node has lost its lease, and has not got it back.
    """

    def __init__(
        self,
        shard: NodeId,
        ports: Sequence[int],
        is_gone: Callable[[NodeId], bool | None] = lambda _: None,
        is_cut_off: Callable[[], bool] = lambda: False,
    ) -> None:
        self._shard = shard
        self._ports = ports
        self._is_gone = is_gone
        self._is_cut_off = is_cut_off

    async def describe(self, describe_shard_request: lite.DescribeShardRequest) -> lite.ShardDescription:
        """Return the shard's id and the ports of all."""
        about = describe_shard_request.about
        is_gone = self._is_gone(node_of(NodeId.parse(about) if about else self._shard))
        tags = shard_tags(self._ports)
        return lite.ShardDescription(str(self._shard), tags, is_gone is not None, bool(is_gone), self._is_cut_off())


class Probes:
    """Asks endpoints which shard they are, in the background. Call `close` at the end."""

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._tasks = Tasks()

    async def describe(self, url: str, *, is_optional: bool = False) -> tuple[NodeId, tuple[int, ...]]:
        """Return the shard that answers at the URL, and the ports of its node's shards. Raises OrbitError."""
        channel = self._pool.channel(url, retry=False)
        self._pool.hold(channel.endpoint).is_optional = is_optional
        answer = await lite.ShardsStub(channel).describe(lite.DescribeShardRequest(), timeout=_PROBE_TIMEOUT)
        return NodeId.parse(answer.shard_id), read_ports(answer.tags)

    def ports_of(self, node_id: NodeId, url: str, ports: tuple[int, ...]) -> list[ShardPort]:
        """Return the ports of a node's shards, from shard 1 on. url: its main port's URL. Raises ParseError."""
        main = Endpoint.parse(url)
        return [
            ShardPort(shard_id(node_id, index), replace(main, port=port).url, ports, self)
            for index, port in enumerate(ports, 1)
        ]

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a task until `close`. It does not inherit the deadline of the present call."""
        return self._tasks.spawn(work, name)

    async def close(self) -> None:
        """Cancel all probes."""
        await self._tasks.cancel()


class ShardPort:
    """The port of one shard of another node. It is probed only while calls ask for it."""

    def __init__(self, shard: NodeId, url: str, ports: tuple[int, ...], probes: Probes) -> None:
        self.shard = shard
        self.url = url
        self._ports = ports
        self._probes = probes
        self._is_usable: bool | None = None
        self._next_probe = 0.0
        self._probe: asyncio.Task[None] | None = None

    def is_usable(self) -> bool:
        """Return whether the shard answered the last probe, and start the next one if it is due."""
        if monotonic() >= self._next_probe and self._probe is None:
            self._probe = self._probes.spawn(self._check(), f"probe {self.shard}")
        return bool(self._is_usable)

    def failed(self) -> None:
        """Avoid the port until it answers a probe again."""
        self._is_usable, self._next_probe = False, 0.0

    async def _check(self) -> None:
        try:
            found = await self._probes.describe(self.url, is_optional=True)
            problem = "" if found == (self.shard, self._ports) else f"{quote(str(found[0]))} answers there"
        except OrbitError as error:
            problem = error.message
        finally:
            self._probe, self._next_probe = None, monotonic() + PROBE_INTERVAL
        if problem and self._is_usable is not False:
            _log.info("calls to %s use the node's main port instead of %s: %s", self.shard, self.url, problem)
        self._is_usable = not problem


class Relaying:
    """A service of shard 0 that relays the unary requests which are `addressed_to` another shard of its node.

    resolver: knows the endpoints of the shards.
    """

    def __init__(self, service: Servable, node_id: NodeId, resolver: NodeResolver, pool: ConnectionPool) -> None:
        self.__guard__ = getattr(service, "__guard__", None)
        self._service = service
        self._node_id = node_id
        self._resolver = resolver
        self._pool = pool

    def __mapping__(self) -> dict[str, Any]:
        return {
            path: handler._replace(func=partial(self._serve, handler.func, handler.reply_type))
            for path, handler in self._service.__mapping__().items()
        }

    async def _serve(
        self, here: Callable[[ServerCall[Any, Any]], Awaitable[None]], reply_type: type, call: ServerCall[Any, Any]
    ) -> None:
        index = call.metadata.get(SHARD_METADATA)
        if index is None or not call.method.is_unary:
            await here(call)
            return
        check_node(call.context)  # the shard takes the request for one of a node
        if (number := _INDEXES.get(index)) is None:
            raise ParseError(f"{SHARD_METADATA}: {quote(str(index))!r} is not the number of a shard")
        endpoint = await self._resolver.resolve_node(shard_id(self._node_id, number))
        request = await call.recv_message()
        try:
            reply: Any = await self._pool.channel(endpoint, retry=False).unary_unary(
                call.method.path, request, reply_type
            )
        except OrbitError as error:
            raise for_caller(error)  # noqa: B904  # it is the same error
        await call.send_message(reply)
