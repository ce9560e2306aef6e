"""A node's connections to the actors of all other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from time import monotonic

from orbit_lite._base.background import Tasks
from orbit_lite._base.fast import FAST
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.model.updates import Topic, Update
from orbit_lite.actors.wire.calls import home_field, read_result, with_attempt, with_forwards, write_call
from orbit_lite.errors import ConnectionLost, Executed
from orbit_lite.model import InvocationRequest, JsonText, NodeId, NodeResolver
from orbit_lite.model.messages import is_internal
from orbit_lite.model.shards import node_of
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.node.services.subscribing import subscribe_at
from orbit_lite.rpc import ConnectionPool, Metadata, current_metadata
from orbit_lite.rpc.wire.overload import CRITICAL_METADATA
from orbit_lite.services.callers import caller_metadata

#: Metadata of W3C's Trace Context and Baggage.
_TRACE_CONTEXT = frozenset({"baggage", "traceparent", "tracestate"})
#: Fast path: seconds for which forwarded calls use a node's address without asking for it again.
_FRESH = 0.01 if FAST else 0.0


class PeerStreams:
    """Calls actors on other nodes. It is the `Invoker` of a running node.

    Args:
        node_id: this node's id.
        resolver: finds the addresses of other nodes. Its answers are cached only briefly, so that a node's change
            of address is noticed.
        config: the node's settings.
        name_home: a reply to a forwarded call tells the client where to call the actor next time. This function
            gets the id and address of the node that has answered, and returns the id and URL to put into the
            reply, or None to put in nothing.
    """

    def __init__(
        self,
        node_id: NodeId,
        resolver: NodeResolver,
        pool: ConnectionPool,
        config: ActorConfig | None = None,
        *,
        name_home: Callable[[NodeId, str], tuple[NodeId, str] | None] = lambda node_id, url: (node_id, url),
    ) -> None:
        #: Called with the id of each node that has left or failed.
        self.on_forget: Callable[[NodeId], None] | None = None
        #: Called at the same time, without an argument: that node's actors have other homes now.
        self.on_gone: Callable[[], None] = lambda: None
        self._node_id = node_of(node_id)  # Orbit-RS knows no shards
        self._name_home = name_home
        self._resolver = resolver
        self._pool = pool
        self._config = config or ActorConfig()
        self._peers: dict[NodeId, tuple[str, ActorPeer]] = {}
        self._recent: dict[NodeId, tuple[float, ActorPeer, bytes]] = {}  # expiry, peer, encoded home for replies
        self._ending = Tasks()
        self._is_closed = False

    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        """Call an actor's method on the node `node_id`, and return the result as JSON text.

        Raises NodeNotFound if the node's address is not known. `Invoker.invoke` describes the arguments and the other
        errors.
        """
        call = write_call(request.reference, request.method, request.arguments, request.call_id)
        if request.attempt:
            call = with_attempt(call, request.attempt)
        if attempts:
            call = with_forwards(call, attempts)
        _, peer = await self._find(node_id)
        timeout = self._config.invocation_timeout if timeout is None else timeout
        # Shedding would park a scheduled call, which is committed work, or abort a two-phase commit.
        metadata = _context(is_critical=is_internal(request))
        value, _ = read_result(await peer.invoke(call, timeout=timeout, metadata=metadata))
        return value

    async def stream(
        self, node_id: NodeId, request: InvocationRequest, *, timeout: float
    ) -> AsyncGenerator[JsonText, None]:
        """Call an actor's async generator method on the node `node_id`, and yield each of its values as JSON text."""
        call = write_call(request.reference, request.method, request.arguments)
        _, peer = await self._find(node_id)
        async with aclosing(peer.stream(call, timeout=timeout, metadata=_context())) as replies:
            async for reply in replies:
                yield read_result(reply)[0]

    async def _subscribe(self, node_id: NodeId, topic: Topic, *, forwards: int) -> AsyncGenerator[Update, None]:
        """Subscribe to a topic at another node, and yield its updates. Close the generator to unsubscribe.

        Args:
            forwards: how often nodes have forwarded the subscription.
        """
        async with aclosing(subscribe_at(self._pool, await self.resolve_node(node_id), topic, forwards)) as updates:
            async for update in updates:
                yield update

    async def pass_on_stream(
        self, node_id: NodeId, call: bytes, *, attempts: int, timeout: float, metadata: Metadata | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Forward a call of a streaming method to another node, and yield the replies.

        The other node's address is added to the first reply, so that the client learns where the actor runs.
        """
        endpoint, peer = await self._find(node_id)
        home = self._name_home(node_id, endpoint)
        replies = peer.stream(with_forwards(call, attempts), timeout=timeout, metadata=metadata)
        async with aclosing(replies):
            async for reply in replies:
                yield reply if home is None else reply + home_field(*home)
                home = None

    async def pass_on(
        self, node_id: NodeId, call: bytes, *, attempts: int, timeout: float, metadata: Metadata | None = None
    ) -> bytes:
        """Forward an InvokeRequest to another node, and return its InvokeResponse.

        This adds the other node's address to the response, so that the client can call the actor directly next
        time. The address is the one that this node has just called, and is not taken from the response. So the
        other node cannot redirect clients to a forged address.
        """
        recent = self._recent.get(node_id)
        if recent is None or monotonic() >= recent[0]:
            endpoint, peer = await self._find(node_id)
            home = self._name_home(node_id, endpoint)
            recent = self._recent[node_id] = monotonic() + _FRESH, peer, b"" if home is None else home_field(*home)
        _, peer, field = recent
        reply = await peer.invoke(with_forwards(call, attempts), timeout=timeout, metadata=metadata)
        return reply + field if peer.speaks_actors else reply

    async def resolve_node(self, node_id: NodeId) -> str:
        """Look up a node's address, and return it.

        The address is also remembered. If the node is later reported as gone (`forget`), all calls to that address
        through the connection pool fail, including calls that were not made through this object.
        """
        endpoint, _ = await self._find(node_id)
        return endpoint

    async def _find(self, node_id: NodeId) -> tuple[str, ActorPeer]:
        endpoint = await self._resolver.resolve_node(node_id)
        if self._is_closed:
            raise ConnectionLost("the connections to other nodes were closed", executed=Executed.NO, peer=str(node_id))
        known = self._peers.get(node_id)
        if known is not None:
            if known[0] == endpoint:
                return known
            # Under TLS, nodes announce https://. A former address without it is a seed, so the node has not moved.
            was_seed = endpoint.startswith("https:") and not known[0].startswith("https:")
            if node_id == node_of(node_id) and not was_seed:
                self._give_up(node_id)
            else:
                self._end(node_id)  # the former endpoint may be the node's main port, which other calls use
        peer = ActorPeer(
            self._pool.channel(endpoint, retry=False),  # the actor may have another home by the next attempt
            name=f"{node_id} at {endpoint}",
            source=self._node_id,
            target=node_id,
            wrap_arguments=self._config.wrap_arguments,
        )
        found = self._peers[node_id] = endpoint, peer
        return found

    def forget(self, node_id: NodeId) -> None:
        """Forget a node that is gone. Calls that wait for it fail with ConnectionLost."""
        self._give_up(node_id)
        self.on_gone()
        if self.on_forget is not None:
            self.on_forget(node_id)

    def forget_shard(self, shard: NodeId) -> None:
        """Discard the cached client for a shard, because the shard's port has changed."""
        if shard in self._peers:
            self._end(shard)

    def _give_up(self, node_id: NodeId) -> None:
        for shard, (endpoint, _) in list(self._peers.items()):
            if node_of(shard) == node_id:
                self._end(shard)
                self._pool.give_up(endpoint, f"{node_id} is gone")

    def _end(self, node_id: NodeId) -> None:
        _, peer = self._peers.pop(node_id)
        self._recent.pop(node_id, None)
        self._ending.spawn(peer.close(), f"close the stream to {node_id}")

    async def close(self) -> None:
        """Close the clients for all other nodes. Calls in flight on their Orbit-RS streams fail with ConnectionLost."""
        self._is_closed = True
        for node_id in list(self._peers):
            self._end(node_id)
        await asyncio.gather(*self._ending.running, return_exceptions=True)

    def __repr__(self) -> str:
        return f"<PeerStreams of {self._node_id}: {', '.join(repr(peer) for _, peer in self._peers.values())}>"


def _context(*, is_critical: bool = False) -> Metadata | None:
    """Return the metadata to send with a call to another node, or None if there is nothing to send.

    It is taken from the call that this node is serving: that call's trace context, and the identity of its client.

    Args:
        is_critical: also add the flag that exempts the call from load shedding.
    """
    pairs = [(name, value) for name, value in current_metadata().items() if name in _TRACE_CONTEXT]
    pairs += caller_metadata()
    if is_critical:
        pairs.append((CRITICAL_METADATA, "1"))
    return Metadata(pairs) if pairs else None
