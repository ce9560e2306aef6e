"""Calls the actors behind one endpoint in the protocol that its node speaks.

An orbit-lite node serves `orbit.lite.Actors`, where each call is a gRPC call. Any other node answers the first call
with UNIMPLEMENTED, which proves that nothing ran. So we resend it on Orbit-RS's stream, which all later calls use, too.
When that stream is lost, another node may have the address, so we try gRPC calls again.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable
from copy import copy
from dataclasses import replace
from time import monotonic

from orbit_lite._base.caches import cached_property
from orbit_lite.actors.calls.routing import refuse_key, refuse_repeat
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments
from orbit_lite.actors.wire.calls import read_call, write_result
from orbit_lite.errors import OrbitError
from orbit_lite.model import Attempt, InvocationReason, InvocationRequest, NodeId
from orbit_lite.model.records import delivery_of
from orbit_lite.rpc import Cardinality, Channel, Metadata, PooledChannel, Unimplemented
from orbit_lite.rpc.wire.metadata import NOTHING, as_metadata
from orbit_lite.services.connection.stream import InvocationStream

INVOKE = "/orbit.lite.Actors/Invoke"
STREAM = "/orbit.lite.Actors/Stream"


class ActorPeer:
    """A client that calls the actors of one node. It sends and returns messages that `actors.wire.calls` serializes.

    If the node lacks the service `orbit.lite.Actors`, the client falls back to Orbit-RS's protocol, in which all
    calls share one bidirectional stream.

    Args:
        name: the node's name in errors. None uses the channel's name.
        source: the caller's node id, if known. It is sent only in Orbit-RS's protocol.
        target: the called node's id, if known. It is sent only in Orbit-RS's protocol.
        wrap_arguments: whether to wrap the arguments in the form that Orbit-RS's actors expect, when that protocol
            is used.
    """

    def __init__(
        self,
        channel: Channel | PooledChannel,
        *,
        name: str | None = None,
        source: NodeId | None = None,
        target: NodeId | None = None,
        wrap_arguments: bool = True,
    ) -> None:
        self._channel = channel
        self._invoke = channel.target.method(INVOKE, bytes, bytes)
        self._for_stream = channel, name, source, target
        self._has_stream_only = False
        self._is_closed = False
        self._losses = 0
        self._wrap_arguments = wrap_arguments

    @cached_property
    def _stream(self) -> InvocationStream:
        channel, name, source, target = self._for_stream
        return InvocationStream(channel, peer=name, source=source, target=target)

    def limit(self, request: int | None, reply: int | None) -> None:
        """Lower the size limits of requests and replies, in bytes. None leaves a limit as it is.

        The limits do not apply to an Orbit-RS node. All calls to such a node share one gRPC stream, so refusing one
        oversized message would fail all other calls, too.
        """
        if isinstance(self._channel, PooledChannel) and (request, reply) != (None, None):
            self._channel = copy(self._channel)
            self._channel.target = self._channel.target.limited(request, reply)
            self._invoke = self._channel.target.method(INVOKE, bytes, bytes)

    @property
    def speaks_actors(self) -> bool:
        """Whether the node is assumed to offer the gRPC service `orbit.lite.Actors`.

        This is True until a call shows that the node has only Orbit-RS's older protocol. It becomes True again when
        the stream of that protocol is lost.
        """
        return not self._has_stream_only or self._stream.losses != self._losses

    async def invoke(self, call: bytes, *, timeout: float, metadata: Metadata | None = None) -> bytes:
        """Send an InvokeRequest and return the InvokeResponse.

        Args:
            timeout: seconds. The deadline of the calling handler applies, too.

        Raises:
            OrbitError: the node's error, or the reason why there is no answer. Its `executed` says whether the call may
                have run.
        """
        deadline = monotonic() + timeout
        while True:
            try:
                return await self.ask(call, timeout, metadata)
            except OrbitError as error:
                if not self.must_resend(call, error):
                    raise
            timeout = max(0.0, deadline - monotonic())

    def ask(self, call: bytes, timeout: float, metadata: Metadata | None = None) -> Awaitable[bytes]:
        """Send an InvokeRequest once, and return an awaitable of the InvokeResponse.

        This is a faster form of `invoke`, for callers that have a retry loop of their own. If the call fails, pass
        the error to `must_resend`, which tells you whether to send the call again over Orbit-RS's older protocol.
        `invoke` does that by itself, at the cost of one more coroutine.
        """
        if self._has_stream_only and self._stream.losses == self._losses:
            return self._invoke_by_stream(call, timeout)
        return self._channel.ask(self._invoke, call, timeout, NOTHING if metadata is None else as_metadata(metadata))

    def must_resend(self, call: bytes, error: OrbitError) -> bool:
        """Return whether a call has failed only because the node supports nothing but Orbit-RS's older protocol.

        If so, the call has not run, and the caller must send it again. `ask` uses the older protocol from now on. In
        any case, `error.method` is set to the actor's method.
        """
        is_grpc = error.method == INVOKE  # errors of Orbit-RS's stream have the actor's method already
        if is_grpc or error.method is None:
            error.method = _method_of(call)
        if not is_grpc or error.orb_code != Unimplemented.orb_code:  # an actor that lacks the method has another code
            return False
        self._has_stream_only, self._losses = True, self._stream.losses
        return True

    async def stream(
        self, call: bytes, *, timeout: float, metadata: Metadata | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Send an InvokeRequest and yield each InvokeResponse. Close the generator to end the call early.

        Raises the same errors as `invoke`, and Unimplemented if the node has only Orbit-RS's stream, whose methods
        return one value.
        """
        calling = self._channel.request(
            STREAM, Cardinality.UNARY_STREAM, bytes, bytes, timeout=timeout, metadata=metadata
        )
        try:
            async with calling as replies:
                await replies.send_message(call, end=True)
                async for reply in replies:
                    yield reply
        except OrbitError as error:
            error.method = _method_of(call)
            raise

    async def _invoke_by_stream(self, call: bytes, timeout: float) -> bytes:
        if self._is_closed:  # perhaps before there was a stream
            await self._stream.close()
        request, attempts = read_call(call)
        if request.attempt is Attempt.IF_DURABLE:
            raise refuse_repeat(request.reference, request.method)
        if request.attempt is Attempt.KEYED:
            raise refuse_key(request.reference, request.method)
        if self._wrap_arguments:
            arguments = render_arguments(parse_arguments(request.arguments), wrapped=True)
            request = InvocationRequest(request.reference, request.method, arguments)
        elif delivery_of(request.call_id):  # the names of saved arguments would wrap the first value
            request = replace(request, arguments=render_arguments(parse_arguments(request.arguments)))
        if attempts:
            request = replace(request, reason=InvocationReason.REROUTED)
        return write_result(await self._stream.invoke(request, attempts=attempts, timeout=timeout))

    async def close(self) -> None:
        """Close the gRPC stream of Orbit-RS's older protocol, if it is in use, and wait until it ends.

        The channel stays open: its owner must close it.
        """
        self._is_closed = True
        if self._has_stream_only:
            await self._stream.close()

    def __repr__(self) -> str:
        return f"<ActorPeer {self._stream.peer}>" if self.speaks_actors else repr(self._stream)


def _method_of(call: bytes) -> str:
    """Return `Type.method` of a serialized call, for errors. The gRPC method is the same for all actors."""
    request, _ = read_call(call)
    return f"{request.reference.addressable_type}.{request.method}"
