"""`orbit.shared.ConnectionService`: the stream on which clients and nodes invoke actors, server side.

One OpenStream carries any number of invocations at once. Each runs in a task of its own and is answered when it is
done. So answers leave in any order; the caller matches them by message_id. Three rules keep a stream bounded:

- Every invocation holds a slot until its answer reaches the transport. When all slots are taken, we read no further
  message, flow control fills up, and the peer waits: neither requests nor answers pile up. An invocation that waits for
  a retry gives its slot back, and counts against `_MAX_WAITING_BYTES` instead.
- The reader itself sends the answers to all other messages, before it reads on.
- When the peer vanishes, we cancel its invocations and wait for them to finish: nobody is left to get their answers.

Orbit-RS's client sends nothing before it has the response's headers, and never opens a second stream. So the headers
leave at once, and an answer that is too large for that client becomes an error.

The receiver of a message: Orbit-RS clients call every server `(default:server)`, so we ignore unicast targets. The
handler decides which node hosts the actor, and forwards the request if necessary. The last node of a routed target is
its destination. If that is another node, the `relay` takes the request there; without a relay, the request is refused.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, cast

from orbit_lite._base.background import create_task
from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.futures import settle
from orbit_lite.converters import ConnectionInfoResponseConverter, MessageConverter
from orbit_lite.converters.presence import fields, int64
from orbit_lite.converters.stream import ORBIT_RS_LIMIT, read_request, with_id, write_content, write_route
from orbit_lite.errors import (
    ClusterError,
    ConversionError,
    DrainingError,
    NetworkError,
    SerializationError,
    TimeoutError,
)
from orbit_lite.model import (
    Content,
    InfoRequest,
    InfoResponse,
    InvocationHandler,
    InvocationReason,
    InvocationRequest,
    InvocationResponse,
    JsonText,
    Message,
    NodeId,
    RoutedUnicast,
    Unicast,
)
from orbit_lite.model.ports import Invoker, PassingHandler
from orbit_lite.rpc import Internal, ResourceExhausted, current_call
from orbit_lite.rpc.context import _handle_request
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.wire.sub_messages import limited_decoder
from orbit_lite.services.callers import Allow, AllowCall, as_rules, check_invocation
from orbit_lite.services.connection.errors import write_error, write_handlers_error
from orbit_lite.services.connection.retrying import StreamRetries
from orbit_proto.orbit.shared import (
    ConnectionInfoRequestProto,
    ConnectionInfoResponseProto,
    ConnectionServiceBase,
    MessageProto,
)

log = logging.getLogger("orbit_lite.services")

OPEN_STREAM = "/orbit.shared.ConnectionService/OpenStream"

#: Seconds allowed for flushing the answers of invocations that a drain cancels.
FLUSH_GRACE = 1.0

#: The memory for the invocations of all streams that have given back their slots. Further invocations keep theirs.
_MAX_WAITING_BYTES = 128 << 20
#: The memory of a waiting invocation, without its arguments.
_INVOCATION_BYTES = 8 << 10
#: For speed: a global is faster to read than a member of an enum.
_REROUTED = InvocationReason.REROUTED


def _as_text(result: object) -> JsonText:
    """Return the result of a handler or relay, which users may write. Raise SerializationError unless it is text."""
    if not isinstance(result, str | bytes):
        raise SerializationError(f"a handler must return JSON text, not {type(result).__name__}: use json.dumps")
    return result


class OrbitConnectionService(ConnectionServiceBase):
    """Serves the bidirectional streams over which Orbit-RS calls actors, and passes each invocation to `handler`.

    Args:
        node_id: this node's id, which all answers name as their source.
        relay: forwards invocations that are addressed to another node.
        max_concurrent: the limit on concurrent invocations per stream, including those whose answers wait to be
            sent. It only bounds memory, since the actors' mailboxes already limit the work. The default is high,
            because an invocation still counts while it waits for a nested call to another node. With a low limit,
            such invocations could block each other.
        allow: gets an actor type and a method, and decides whether the caller may call it. Its results mean the same as
            those of a server's guard, but it must not be asynchronous.
    """

    def __init__(
        self,
        node_id: NodeId,
        handler: InvocationHandler,
        *,
        relay: Invoker | None = None,
        max_concurrent: int = 1024,
        allow: Allow | None = None,
        _rules: AllowCall | None = None,
        _backoff: Backoff | None = None,
        _conceal: Callable[[BaseException], None] = lambda _: None,
    ) -> None:
        self.node_id = node_id
        self._allow = _rules or as_rules(allow)
        self._conceal = _conceal  # takes out of a handler's error what its caller must not learn
        self.max_concurrent = max_concurrent
        self.is_draining = False
        self._handler = handler
        # Look at the class, not the instance: a wrapper that delegates unknown attributes must still see every call.
        self._passing = cast(PassingHandler, handler) if hasattr(type(handler), "run_at_once") else None
        self._relay = relay
        self._streams: set[_ServerStream] = set()
        self._backoff = _backoff  # a node passes it, in order to retry for its callers
        self._waiting_bytes = 0

    @property
    def in_flight(self) -> int:
        """Invocations that run now, or whose answers are being sent."""
        return sum(len(stream.running) for stream in self._streams)

    async def get_connection_info(
        self, connection_info_request_proto: ConnectionInfoRequestProto
    ) -> ConnectionInfoResponseProto:
        """Return this node's id. (Orbit-RS answers with a new random key each time.)"""
        return ConnectionInfoResponseConverter.to_proto(InfoResponse(self.node_id))

    def __mapping__(self) -> dict[str, Any]:
        # We do not use betterproto's generator method `open_stream`: there each answer would wait in a queue and cost a
        # task switch, and the generator would notice the end of the call late.
        mapping = super().__mapping__()
        return mapping | {OPEN_STREAM: mapping[OPEN_STREAM]._replace(func=self.serve_stream)}

    async def serve_stream(self, stream: ServerCall[Any, Any]) -> None:
        """Serve one OpenStream until its client ends or vanishes, or the service has drained.

        Raises DrainingError after a drain. It tells the client that invocations without an answer did not run.
        """
        call = current_call()
        farewell = self.refusal() if call is None else call.refuse(self.refusal())
        if self.is_draining:
            raise farewell
        served = _ServerStream(self, stream, farewell)
        self._streams.add(served)
        peer = call.peer if call is not None else "unknown peer"
        log.debug("= actor stream from %s opened", peer)
        try:
            await served.run()
        finally:
            self._streams.discard(served)
            log.debug("= actor stream from %s ended", peer)

    async def drain(self, timeout: float) -> int:
        """Refuse new invocations, let running ones finish for `timeout` seconds, cancel the rest, and end all streams.

        Cancelled invocations answer with a TimeoutError. Returns how many there were.
        """
        self.is_draining = True
        cut = await asyncio.gather(*(stream.drain(timeout) for stream in self._streams))
        return sum(cut)

    async def run(self, message: Message, request: InvocationRequest) -> JsonText:
        """Call an actor's method for one invocation from Orbit-RS's stream, and return the result.

        An invocation that is addressed to another node is forwarded there. The error of a user's handler says
        `Executed.NO` only if `CallContext.refuse` has returned it.
        """
        request = check_invocation(request, self._allow)
        if isinstance(message.target, RoutedUnicast) and (goal := message.target.path[-1]) != self.node_id:
            if self._relay is None:
                raise ClusterError(f"the message is routed to {goal}, and this is {self.node_id}, which does not relay")
            passed_on = replace(request, reason=InvocationReason.REROUTED)
            return _as_text(await self._relay.invoke(goal, passed_on, attempts=message.attempts + 1))
        if self._passing is None:
            handle = partial(self._handler.handle, request, source=message.source, attempts=message.attempts)
            return _as_text(await _handle_request(handle))
        result = self._passing.run_at_once(request.reference, request.method, request.arguments)
        if result is not None:
            return result
        return await self._handler.handle(request, source=message.source, attempts=message.attempts)

    def refusal(self) -> DrainingError:
        """Return the error for new invocations during a drain."""
        return DrainingError(f"node {self.node_id} takes no new calls")

    def __repr__(self) -> str:
        phase = ", draining" if self.is_draining else ""
        return (
            f"<OrbitConnectionService {self.node_id}, {len(self._streams)} streams, {self.in_flight} in flight{phase}>"
        )


class _ServerStream:
    """Serves one call of `OpenStream`, the bidirectional gRPC stream over which Orbit-RS sends its invocations.

    One task reads the incoming messages, and each invocation runs in a task of its own.

    Args:
        farewell: the error with which a drain ends the stream, once all answers are sent.
    """

    def __init__(self, service: OrbitConnectionService, stream: ServerCall[Any, Any], farewell: DrainingError) -> None:
        self._farewell = farewell
        self.running: set[asyncio.Task[None]] = set()
        self._service = service
        self._stream = stream
        stream.may_be_left = True
        self._places = asyncio.Semaphore(service.max_concurrent)
        self._without_slot: dict[object, int] = {}  # the bytes of invocations, by their tasks
        self._run_for_caller = service.run
        if service._backoff is not None:
            retries = StreamRetries(service.run, service._backoff, self._free_slot, lambda: service.is_draining)
            self._run_for_caller = retries.run
        self._sending = asyncio.Lock()
        self._is_tonic = "tonic/" in (stream.user_agent or "")
        # Any other kind of call may have listeners or a codec, which expect a MessageProto.
        self._has_protos = type(stream) is not ServerCall
        if not self._has_protos:
            stream._use_bytes()
        self._recipient: NodeId | None = None  # of the last answer, whose route the next answer most likely shares
        self._route = write_route(service.node_id, Unicast(None))
        self._has_read_all = False
        self._is_cut = False
        self._over: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def run(self) -> None:
        """Serve until the client has ended its side and has all answers. Raises the error that ends it earlier."""
        reader = create_task(self._read())
        try:
            await self._over  # if this task is cancelled, so is the future, and `_end` does nothing any more
        finally:
            tasks = [reader, *self.running]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def drain(self, timeout: float) -> int:
        """Let the running invocations finish for `timeout` seconds, cancel the rest, and end the stream.

        Return how many invocations were cancelled. If some answers cannot be sent, the stream ends with a NetworkError.
        """
        if self.running:
            await asyncio.wait(self.running, timeout=timeout)
        late = set(self.running)
        self._is_cut = True
        for task in late:
            task.cancel()
        if late:
            await asyncio.wait(late, timeout=FLUSH_GRACE)
        if any(not task.done() or task.cancelled() for task in late):
            self._end(NetworkError("the node stopped before it could send its answers"))
        else:
            self._end(self._farewell)
        return len(late)

    def _end(self, reason: Exception | None = None) -> None:
        """Make `run` return, or raise `reason`. Only the first call has an effect."""
        settle([self._over], reason)

    # ---------------------------------------------------------------- reading

    async def _read(self) -> None:
        try:
            with suppress(Internal):  # an interceptor may have sent them
                await self._stream.send_initial_metadata()
            async for received in self._stream:
                usual = None if self._has_protos else read_request(received)
                if usual is None:
                    await self._convert(received if self._has_protos else _decode(received))
                else:
                    await self._take(Message(*usual))
        except Exception as error:  # noqa: BLE001  # whatever it is, it ends the call in `run`
            self._end(error)
        else:
            self._has_read_all = True
            self._conclude()

    async def _convert(self, proto: MessageProto) -> None:
        try:
            message = MessageConverter.from_proto(proto)
        except ConversionError as error:
            await self._reject(proto, error)
        else:
            await self._take(message)

    async def _reject(self, proto: MessageProto, error: ConversionError) -> None:
        """Reply with `error` to a message that is valid protobuf, but has invalid content. The stream stays open."""
        log.debug("< message that cannot be read: %s", error)
        try:
            message_id = int64(fields(proto), "message_id")
        except ConversionError:
            return
        await self._reply(message_id, None, write_error(error))

    async def _take(self, message: Message) -> None:
        match message.content:
            case InvocationRequest() as request:
                await self._places.acquire()
                if self._service.is_draining:
                    self._places.release()
                    await self._reply(message.message_id, message.source, write_error(self._service.refusal()))
                    return
                task = create_task(self._serve(message, request))
                self.running.add(task)
                self._stream.may_be_left = False
                task.add_done_callback(self._served)
            case InfoRequest():
                await self._reply(message.message_id, message.source, InfoResponse(self._service.node_id))
            case other:  # errors, or answers that nobody here asked for
                log.debug("< %s dropped, message %d", type(other).__name__, message.message_id)

    # ---------------------------------------------------------------- answering

    async def _serve(self, message: Message, request: InvocationRequest) -> None:
        content: Content
        is_forwarded = message.attempts or request.reason is _REROUTED  # then an earlier node or its caller retries
        run = self._service.run if is_forwarded else self._run_for_caller
        try:
            content = InvocationResponse(await run(message, request))
        except asyncio.CancelledError as error:
            if self._over.done():
                raise
            # The stream continues: either the drain timed out, or the handler raised a CancelledError of its own.
            content = write_error(TimeoutError("the node stopped before the call had ended") if self._is_cut else error)
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:  # noqa: BLE001  # every request is answered, whatever its handler raises
            self._service._conceal(error)
            content = write_handlers_error(error) if self._service._passing is None else write_error(error)
        await self._reply(message.message_id, message.source, content)
        if len(self.running) == 1 and not self._over.done():
            self._stream.may_be_left = True  # the client may leave before `_served` has its turn

    def _free_slot(self, request: InvocationRequest) -> None:
        """Give back the slot of the current task's invocation, so that its wait holds up no call of another actor."""
        task = asyncio.current_task()
        size = _INVOCATION_BYTES + len(request.arguments)
        if task not in self._without_slot and self._service._waiting_bytes + size <= _MAX_WAITING_BYTES:
            self._without_slot[task] = size
            self._service._waiting_bytes += size
            self._places.release()

    def _served(self, task: asyncio.Task[None]) -> None:
        if task in self._without_slot:
            self._service._waiting_bytes -= self._without_slot.pop(task)
        else:
            self._places.release()
        self.running.discard(task)
        if not self._over.done():  # else the client has abandoned these calls
            self._stream.may_be_left = not self.running
        if not task.cancelled() and (error := task.exception()) is not None and isinstance(error, Exception):
            self._end(error)
        self._conclude()

    def _conclude(self) -> None:
        if self._has_read_all and not self.running:
            self._end()

    async def _reply(self, message_id: int, recipient: NodeId | None, content: Content) -> None:
        try:
            answer = self._answer(message_id, recipient, content)
            if not self._send_in_batch(answer):
                await self._send(answer)
        except (SerializationError, ResourceExhausted) as error:
            # Too large, or text without a UTF-8 form: nothing of this answer was sent, and the caller must know.
            apology = write_error(SerializationError(f"the answer cannot be sent: {error.message}"))
            await self._send(self._answer(message_id, recipient, apology))

    def _answer(self, message_id: int, recipient: NodeId | None, content: Content) -> bytes | MessageProto:
        if recipient is not self._recipient:
            self._route = write_route(self._service.node_id, Unicast(recipient))
            self._recipient = recipient
        answer = with_id(message_id, self._route + write_content(content))
        if self._is_tonic and len(answer) > ORBIT_RS_LIMIT:
            raise ResourceExhausted(f"it has {len(answer):,} bytes, and Orbit-RS reads at most 4 MiB")
        return _decode(answer) if self._has_protos else answer

    def _send_in_batch(self, answer: bytes | MessageProto) -> bool:
        """Add an answer to the write buffer, so that it shares a write with other answers, and return True.

        Return False if that is not possible now. The caller must then await `_send` instead.
        """
        call = self._stream
        if self._has_protos:
            return False
        # `burst_left` makes a busy loop yield to other tasks. An answer does not count: only the reader loops.
        burst_left = call.stream.burst_left
        call.stream.burst_left = 1
        try:
            return call._send_if_room(answer)
        finally:
            call.stream.burst_left = burst_left

    async def _send(self, answer: bytes | MessageProto) -> None:
        async with self._sending:
            await self._stream.send_message(answer)


def _decode(data: bytes) -> MessageProto:
    """Decode a message of the stream, under the limit on sub-messages of a default server."""
    try:
        return cast(MessageProto, limited_decoder(MessageProto, 0)(bytes(data)))
    except SerializationError as error:
        raise Internal(f"the request cannot be decoded: {error.message}") from error
