"""`orbit.lite.Shards`, and the relay by which shard 0 forwards requests to the other shards of its node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from orbit_lite.errors import OrbitError, ParseError, quote
from orbit_lite.model import NodeId, NodeResolver
from orbit_lite.model.formats import MEMBERSHIP_TAG
from orbit_lite.model.shards import MAX_SHARDS, node_of, shard_id, shard_tags
from orbit_lite.node.services.actors.service import for_caller
from orbit_lite.rpc import ConnectionPool, ServerCall
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.services.callers import SHARD_METADATA, check_node
from orbit_proto.orbit import lite

_INDEXES: Final[Mapping[object, int]] = {str(index): index for index in range(1, MAX_SHARDS)}


class ShardsService(lite.ShardsBase):
    """Tells a caller which shard answers at this address, and whether a given node is still part of the cluster.

    Args:
        ports: the ports of this node's shards, beginning with shard 1. Shard 0 uses the node's main port.
        is_gone: returns whether a node has certainly stopped running actors. It returns None in a cluster that
            has no way to know that.
        is_cut_off: returns whether this node has lost its lease, and has not got it back.
        token_of: returns a node's membership token, which a client sends along with its calls to that node to make
            sure that it reaches the right cluster.
    """

    def __init__(
        self,
        shard: NodeId,
        ports: Sequence[int],
        is_gone: Callable[[NodeId], bool | None] = lambda _: None,
        is_cut_off: Callable[[], bool] = lambda: False,
        token_of: Callable[[NodeId], str] | None = None,
    ) -> None:
        self._shard = shard
        self._ports = ports
        self._is_gone = is_gone
        self._is_cut_off = is_cut_off
        self._token_of = token_of

    async def describe(self, describe_shard_request: lite.DescribeShardRequest) -> lite.ShardDescription:
        """Return this shard's id, the ports of its node's shards, and the status of the node that the request names."""
        about = describe_shard_request.about
        is_gone = self._is_gone(node_of(NodeId.parse(about) if about else self._shard))
        tags = shard_tags(self._ports)
        if about and self._token_of is not None:
            tags[MEMBERSHIP_TAG] = self._token_of(node_of(NodeId.parse(about)))
        return lite.ShardDescription(str(self._shard), tags, is_gone is not None, bool(is_gone), self._is_cut_off())


class Relaying:
    """Wraps a gRPC service on a node's shard 0, and forwards requests that are meant for the node's other shards.

    A caller names the target shard in the request's metadata, which the function `addressed_to` creates. Only unary
    requests are forwarded. The wrapped service handles all others, and those that name no shard.

    Args:
        resolver: finds the endpoints of the shards.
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
        check_node(call.context)  # the receiving shard will trust the request as coming from a node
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
