"""`orbit.lite.Actors`: one gRPC call for each call of an actor, from clients in any language and from other nodes.

A call for an actor on another node is forwarded as raw bytes, and so is its result: we only read the names. So only the
actor's node needs its class. The method runs in the gRPC handler, so the caller's deadline or cancellation ends it.
"""

from __future__ import annotations

from collections.abc import Coroutine
from contextlib import aclosing
from functools import partial
from time import monotonic
from typing import Any, cast

from orbit_lite.actors.backlog.waits import SPARE, has_spare_time
from orbit_lite.actors.model.limits import LONGEST_CALL_ID
from orbit_lite.actors.wire.calls import read_call, read_short, with_attempt, write_call, write_result
from orbit_lite.errors import OUTAGE_METADATA, ConversionError, DrainingError, OrbitError, has_met_outage
from orbit_lite.model import InvocationRequest, JsonText, NodeId
from orbit_lite.model.ports import PassingHandler
from orbit_lite.node.services.actors.peer import INVOKE, STREAM
from orbit_lite.node.services.actors.peers import PeerStreams
from orbit_lite.rpc import Metadata, ServerCall, current_call, current_deadline, current_metadata
from orbit_lite.rpc.wire.errors import EXECUTED_METADATA, RETRYABLE_METADATA, DeadlineExceeded, ResourceExhausted
from orbit_lite.rpc.wire.overload import CRITICAL_METADATA
from orbit_lite.services.callers import Allow, AllowCall, as_rules, caller_metadata, check_invocation, check_node
from orbit_proto.orbit import lite


class _Response(bytes):
    """An InvokeResponse from another node, forwarded unchanged."""


class ActorsService(lite.ActorsBase):
    """Serves `orbit.lite.Actors`: runs each call through `handler`, or forwards it to the actor's node.

    Args:
        passage: forwards calls to other nodes.
        allow: gets an actor type and a method, and decides whether the caller may call it. Its results mean the same as
            those of a server's guard, but it must not be asynchronous.
    """

    def __init__(
        self,
        node_id: NodeId,
        handler: PassingHandler,
        passage: PeerStreams,
        allow: Allow | None = None,
        *,
        _rules: AllowCall | None = None,
    ) -> None:
        self.node_id = node_id
        #: Set when the node shuts down: it refuses new calls.
        self.is_draining = False
        self._handler = handler
        self._passage = passage
        self._allow = _rules or as_rules(allow)

    def __mapping__(self) -> dict[str, Any]:
        mapping = super().__mapping__()
        invoke = mapping[INVOKE]._replace(request_type=bytes, reply_type=bytes)
        stream = mapping[STREAM]._replace(func=self.serve_stream, request_type=bytes, reply_type=bytes)
        return mapping | {INVOKE: invoke, STREAM: stream}

    async def invoke(self, data: bytes) -> bytes:  # type: ignore[override]  # `__mapping__` says that messages stay bytes
        """Serve a call to an actor: take a serialized InvokeRequest, and return the serialized InvokeResponse.

        If the call fails, raise its error, which `for_caller` has prepared for sending.
        """
        timeout = _time_left()
        is_usual = not self.is_draining and (timeout is None or timeout > 0.0)
        try:
            short = read_short(data) if is_usual else None
            if short and not (self._allow and self._allow(short[0].addressable_type, short[1])):
                # fast path
                reference, method, arguments, call_id, forwards = short
                if (result := self._handler.run_at_once(reference, method, arguments)) is not None:
                    return write_result(result)
                _note_wait(method)
                if not forwards and (timeout or 0) <= SPARE / 2:
                    forward = partial(self._pass_on, data)
                    answer = self._handler.pass_on_at_once(reference, method, call_id, timeout, forward)
                    if answer is not None:
                        return cast(bytes, await answer)
                request = InvocationRequest(reference, method, arguments, call_id=call_id)
            else:
                data, request, forwards = self._read(data)
                _note_wait(request.method)
            _check_spare(request, timeout)
            pass_on = partial(self._fetch, data)
            value = await self._handler.handle(
                request,
                source=None if is_usual else self._source(),
                attempts=forwards,
                timeout=timeout,
                pass_on=pass_on,
            )
        except OrbitError as error:
            raise for_caller(error)  # noqa: B904  # it is the same error
        return value if type(value) is _Response else write_result(value)

    async def serve_stream(self, call: ServerCall[bytes, bytes]) -> None:
        """Serve a call to an actor's streaming method: send each value that it yields, as fast as the caller reads.

        Raises the same errors as `invoke`.
        """
        data = cast(bytes, await call.recv_message())  # it raises if the one request is missing

        async def send(value: JsonText) -> None:
            await call.send_message(write_result(value))

        async def pass_on(node_id: NodeId, attempts: int, timeout: float) -> JsonText:
            metadata = _callers_metadata()
            replies = self._passage.pass_on_stream(node_id, data, attempts=attempts, timeout=timeout, metadata=metadata)
            async with aclosing(replies):
                async for reply in replies:
                    await call.send_message(reply)
            return ""

        try:
            data, request, attempts = self._read(data)
            _check_spare(request, _time_left())
            await self._handler.handle(
                request, source=self._source(), attempts=attempts, timeout=_time_left(), pass_on=pass_on, sink=send
            )
        except OrbitError as error:
            raise for_caller(error)  # noqa: B904  # it is the same error

    def _source(self) -> NodeId | None:
        """Return this node's id if the node is draining, and the current call comes from another of its shards.

        Otherwise return None. The result is recorded as the call's source. A draining node refuses new calls from
        outside, but still serves calls whose source is the node itself.
        """
        call = current_call() if self.is_draining else None
        return self.node_id if call is not None and call.peer.host is None else None

    def _read(self, data: bytes) -> tuple[bytes, InvocationRequest, int]:
        """Decode an InvokeRequest, and check that the caller may make the call. Raises OrbitError.

        If the caller may use only its own workflow runs, the check adds the caller's name to the call's arguments.

        Returns:
            The serialized call, for forwarding to another node; the decoded call; and how often the call has been
            forwarded so far. Both forms of the call include any change that the check has made.
        """
        if self.is_draining and self._source() is None:
            raise DrainingError(f"node {self.node_id} takes no new calls")
        request, attempts = read_call(data)
        if (call := check_invocation(request, self._allow)) is not request:
            data = with_attempt(write_call(call.reference, call.method, call.arguments, call.call_id), call.attempt)
        if len(request.call_id) > LONGEST_CALL_ID:
            raise ConversionError("call_id", f"at most {LONGEST_CALL_ID} characters are allowed")
        return data, call, attempts

    def _pass_on(self, call: bytes, node_id: NodeId, attempts: int, timeout: float) -> Coroutine[Any, Any, bytes]:
        return self._passage.pass_on(node_id, call, attempts=attempts, timeout=timeout, metadata=_callers_metadata())

    async def _fetch(self, call: bytes, node_id: NodeId, attempts: int, timeout: float) -> JsonText:
        """Forward a call to another node, and return that node's encoded InvokeResponse as a `_Response`.

        The type tells `invoke` to send these bytes unchanged, whereas it has to encode the result of a local actor.
        """
        return _Response(await self._pass_on(call, node_id, attempts, timeout))


def for_caller(error: OrbitError) -> OrbitError:
    """Prepare the error of a call to an actor for sending to the caller, and return the error.

    This records in the error's metadata whether the call has run. The caller thus learns that even if the call was
    forwarded, and failed on another node.
    """
    error.peer = None
    error.metadata = ((EXECUTED_METADATA, error.executed.value),)
    if isinstance(error, DeadlineExceeded | ResourceExhausted) and not error.retryable:
        error.metadata += ((RETRYABLE_METADATA, "false"),)
    if has_met_outage(error):
        error.metadata += ((OUTAGE_METADATA, "1"),)
    return error


def _note_wait(method: str) -> None:
    """If `method` only waits for the end of a workflow run, flag the current call so that a drain ends it at once.

    A draining server normally lets its calls finish. That is needless here: the run may be on another node, and the
    client repeats its request.
    """
    if method.endswith("$wait") and (call := current_call()) is not None:
        cast("ServerCall[bytes, bytes]", call._answering())._mark_standing()


def _check_spare(request: InvocationRequest, timeout: float | None) -> None:
    """Raise ClusterError if a call claims an extended time limit, but comes from a client instead of a node.

    Nodes add extra time to the calls that they make for transactions, workflow steps and scheduled calls. Without this
    check, a client could disguise its call as one of those, and so exceed the node's time limits.
    """
    if timeout and has_spare_time(request, timeout):
        check_node(current_call())


def _time_left() -> float | None:
    deadline = current_deadline()
    return None if deadline is None else deadline.at - monotonic()


def _callers_metadata() -> Metadata | None:
    """Return the metadata to send when the current call is forwarded to another node.

    That is the call's own metadata, such as its trace context, plus the identity of its client. Entries whose names
    begin with `orbit-` are dropped, because they describe only the node that sent them. The exception is the entry
    that exempts a call from load shedding.
    """
    pairs: tuple[tuple[str, str | bytes], ...] = caller_metadata()
    if given := current_metadata().items():
        pairs = *(pair for pair in given if not pair[0].startswith("orbit-") or pair[0] == CRITICAL_METADATA), *pairs
    return Metadata(pairs) if pairs else None
