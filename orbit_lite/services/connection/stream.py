"""The stream on which this process invokes actors elsewhere, client side of `orbit.shared.ConnectionService`.

An InvocationStream is one persistent OpenStream to one endpoint. Callers queue their requests and wait for futures. One
task opens the stream on first use, sends the queue, and hands out the answers by message_id, so a call needs no task of
its own. The states of a call:

    queued ──sent──> pending ──answer──> result or the peer's error
       │                └──stream lost──> ConnectionLost, executed MAYBE (NO where the peer says that it ran nothing)
       └──stream lost, or cannot be opened──> the reason, executed NO

A caller that is cancelled or times out may leave at any point; a later answer is dropped.

After a loss, the next call opens the stream again; the channel limits how often it dials. Unsent calls fail with the
stream, because their callers know better where to retry. Requests wait in a bounded queue while too many are unanswered
or the transport is full; when the queue is full, they are refused.

Orbit-RS stops reading a stream at a request above 4 MiB. Other peers may accept that request, and we cannot tell them
apart. So it takes a stream of its own, whose loss affects no other call.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from functools import partial
from time import monotonic
from typing import Any

from orbit_lite._base.background import create_task, spawn
from orbit_lite._base.caches import cached_property
from orbit_lite.converters import MessageContentConverter
from orbit_lite.converters.presence import fields, int64, required
from orbit_lite.converters.stream import (
    ID_SIZE,
    ORBIT_RS_LIMIT,
    read_response,
    with_id,
    write_content,
    write_route,
)
from orbit_lite.errors import (
    ConnectError,
    ConnectionLost,
    ConversionError,
    Executed,
    InternalError,
    NetworkError,
    OrbitError,
    OverloadedError,
    ParseError,
    SerializationError,
    Status,
    TimeoutError,
)
from orbit_lite.model import (
    Content,
    InvocationError,
    InvocationRequest,
    InvocationResponse,
    JsonText,
    NodeId,
    Unicast,
)
from orbit_lite.rpc import Channel, Internal, Method, PooledChannel, ResourceExhausted, current_deadline, rpc_error
from orbit_lite.rpc.link.timers import Timers
from orbit_lite.services.connection.errors import read_error
from orbit_proto.orbit.shared import MessageProto

log = logging.getLogger("orbit_lite.services")

OPEN_STREAM = Method("/orbit.shared.ConnectionService/OpenStream", True, True, MessageProto, MessageProto)

#: The name by which Orbit-RS clients address every server.
ANY_SERVER = NodeId("server")

#: Seconds in which we still read answers after sending has failed.
READ_GRACE = 1.0

#: Seconds in which the peer must end a stream that we have ended.
CLOSE_GRACE = 0.5


class _Ended(ConnectionLost):
    """The error for a stream that the peer has closed normally, with the gRPC status OK."""


class _Call:
    """An actor call that waits to be sent on a stream, or waits for its answer."""

    __slots__ = ("answer", "fields", "is_sent", "message_id", "request")

    def __init__(self, request: InvocationRequest) -> None:
        self.request = request
        self.fields = b""  # of its message, except for the id
        self.answer: asyncio.Future[Content | str] = asyncio.get_running_loop().create_future()
        self.message_id = 0  # on its stream; 0 = it has none yet
        self.is_sent = False  # the transport has the whole request

    @property
    def method(self) -> str:
        return f"{self.request.reference.addressable_type}.{self.request.method}"

    def fail(self, error: OrbitError) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)


class InvocationStream:
    """Invokes actors over one persistent Orbit-RS stream on `channel`. Call `close` at the end.

    Args:
        peer: the other end's name in errors.
        source: the caller's node id. None for clients that are not nodes.
        target: the peer's node id, if it is known.
        max_in_flight: the limit on unanswered calls. Further calls wait. The default is as many as an orbit-lite
            server runs at once for one stream.
        max_waiting: the limit on calls that wait to be sent, as in Orbit-RS.
    """

    def __init__(
        self,
        channel: Channel | PooledChannel,
        *,
        peer: str | None = None,
        source: NodeId | None = None,
        target: NodeId | None = None,
        max_in_flight: int = 1024,
        max_waiting: int = 10_000,
    ) -> None:
        self.peer = peer if peer is not None else _name_of(channel)
        #: Streams that were lost, or could not be opened.
        self.losses = 0
        self._channel = channel
        self._max_in_flight = max_in_flight
        self._max_waiting = max_waiting
        self._route = write_route(source, Unicast(ANY_SERVER if target is None else target))
        self._large: set[_LargeStream] = set()
        self._queue: OrderedDict[_Call, None] = OrderedDict()
        self._pending: dict[int, _Call] = {}
        self._next_id = 1
        self._work = asyncio.Event()
        self._runner: asyncio.Task[None] | None = None
        self._is_open = False
        self._is_closed = False

    @cached_property
    def _timers(self) -> Timers:
        return Timers(asyncio.get_running_loop())

    # ---------------------------------------------------------------- for callers

    @property
    def in_flight(self) -> int:
        """The number of calls that were sent and have no answer yet."""
        return len(self._pending) + len(self._large)

    @property
    def waiting(self) -> int:
        """Calls that wait to be sent."""
        return len(self._queue)

    async def invoke(self, request: InvocationRequest, *, attempts: int = 0, timeout: float) -> JsonText:
        """Send one actor call to the peer, and return its result as JSON text.

        If this raises an OrbitError, the error's attribute `executed` says whether the call may have run.

        Args:
            attempts: how often the call was forwarded before.
            timeout: the seconds to wait. If a gRPC handler makes this call, the handler's deadline applies, too.

        Raises:
            OverloadedError: too many calls wait to be sent.
            OrbitError: the peer's error, TimeoutError, ConnectionLost, or the reason why the stream cannot be opened.
        """
        call = _Call(request)
        deadline = current_deadline()
        limit = timeout if deadline is None else min(timeout, deadline.remaining())
        self._admit(call, limit)
        try:
            call.fields = self._route + write_content(request, attempts)
        except (ParseError, SerializationError) as error:
            error.at(peer=self.peer, method=call.method)
            raise
        if ID_SIZE + len(call.fields) > ORBIT_RS_LIMIT:
            content = await self._exchange_large(call, limit)
        else:
            content = await self._exchange(call, limit)
        if isinstance(content, str):
            return content
        if isinstance(content, InvocationResponse):
            return content.value
        if isinstance(content, InvocationError):
            raise read_error(content, peer=self.peer, method=call.method, actor=request.reference)
        problem = f"the answer is not a result: {type(content).__name__}"
        raise SerializationError(problem, executed=Executed.MAYBE, peer=self.peer, method=call.method)

    async def _exchange(self, call: _Call, limit: float) -> Content | str:
        """Queue a call to be sent, and wait at most `limit` seconds for the peer's answer.

        An ordinary result is returned as JSON text. Any other answer, such as an error, is returned as a decoded
        `Content` object.
        """
        self._queue[call] = None
        self._work.set()
        if self._runner is None:
            # Use a separate context: the stream must not inherit the first caller's deadline.
            self._runner = spawn(self._run(), f"actor stream to {self.peer}")
        timer = self._timers.start(monotonic() + limit, partial(self._expire, call, limit))
        try:
            return await call.answer
        finally:
            timer.cancel()
            self._forget(call)

    async def _exchange_large(self, call: _Call, limit: float) -> Content | str:
        stream = _LargeStream(self._channel, peer=self.peer)
        self._large.add(stream)
        try:
            return await stream._exchange(call, limit)
        finally:
            self._large.discard(stream)
            await stream.close()

    async def close(self) -> None:
        """End the stream and its background task. Calls that still wait fail with ConnectionLost.

        If no call is unanswered, this method gives the peer a moment to end its side of the stream, too. The peer then
        counts the stream as a success. If the peer takes too long, or calls are unanswered, the stream is reset.
        """
        is_idle = self._is_open and not self._is_closed and not self._pending
        self._refuse_calls()
        if self._runner is None:
            return
        self._timers.stop()
        try:
            if is_idle:
                self._work.set()  # the writer ends our side
                await asyncio.wait([self._runner], timeout=CLOSE_GRACE)
        finally:
            self._runner.cancel()
        await asyncio.gather(self._runner, return_exceptions=True)

    def _refuse_calls(self) -> None:
        self._is_closed = True
        for stream in self._large:
            stream._refuse_calls()
        self._fail_all(ConnectionLost("the stream was closed on this side"))

    def _admit(self, call: _Call, limit: float) -> None:
        if self._is_closed:
            raise self._lost(call, ConnectionLost("the stream was closed on this side"))
        if limit <= 0.0:
            raise TimeoutError("no time was left to call", executed=Executed.NO, peer=self.peer, method=call.method)
        if len(self._queue) + len(self._large) >= self._max_waiting:
            raise OverloadedError(
                f"{len(self._queue)} calls wait to be sent, {len(self._pending)} for their answers",
                peer=self.peer,
                method=call.method,
            )

    def _expire(self, call: _Call, limit: float) -> None:
        is_queued = call in self._queue
        problem = f"not sent within {limit:g} s" if is_queued else f"no answer within {limit:g} s"
        executed = Executed.NO if is_queued else Executed.MAYBE
        call.fail(TimeoutError(problem, executed=executed, peer=self.peer, method=call.method))

    def _forget(self, call: _Call) -> None:
        self._queue.pop(call, None)
        if self._pending.get(call.message_id) is call:
            del self._pending[call.message_id]
            self._work.set()

    # ---------------------------------------------------------------- the stream's task

    async def _run(self) -> None:
        while True:
            while not self._queue:
                self._work.clear()
                await self._work.wait()
            try:
                reason = await self._converse()
            except OrbitError as error:  # the stream could not be opened
                reason = error
            except Exception as error:
                log.exception("defect in the actor stream to %s", self.peer)
                reason = InternalError(f"defect in the actor stream: {type(error).__name__}")
            if self._is_closed:
                return
            self.losses += 1
            log.debug("= actor stream to %s lost: %s", self.peer, reason)
            self._fail_all(reason)

    async def _converse(self) -> OrbitError:
        """Run one stream from its opening to its end. Return why it ended."""
        message_type = _message_type(self._channel)
        request: Any = self._channel.request(OPEN_STREAM.path, OPEN_STREAM, message_type, message_type)
        async with request as stream:
            await stream.send_request()
            self._next_id = 1
            self._is_open = True
            log.debug("= actor stream to %s opened", self.peer)
            reader, writer = tasks = create_task(self._read(stream)), create_task(self._write(stream, message_type))
            try:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                if not reader.done():  # it may still have to read answers that have arrived
                    await asyncio.wait([reader], timeout=READ_GRACE)
                return (reader if reader.done() else writer).result()
            finally:
                self._is_open = False
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

    async def _write(self, stream: Any, message_type: type) -> OrbitError:
        """Send the queued calls in order, until sending fails or the stream is closed. Return the error that says why.

        Sending pauses while `max_in_flight` calls are unanswered, and while gRPC's flow control has no room.
        """
        while True:
            while not self._queue or len(self._pending) >= self._max_in_flight:
                if self._is_closed:
                    return await _end(stream)
                self._work.clear()
                await self._work.wait()
            call, _ = self._queue.popitem(last=False)
            if call.answer.done():  # its caller has left, perhaps with an error that says "not sent"
                continue
            call.message_id = self._next_id
            self._next_id += 1
            self._pending[call.message_id] = call
            try:
                message = with_id(call.message_id, call.fields)
                if message_type is MessageProto:
                    await stream.send_message(MessageProto.FromString(message))
                elif not (self._queue and stream._send_if_room(message)):
                    await stream.send_message(message)
                call.is_sent = True
            except ResourceExhausted as error:
                # The message is too large: nothing of it was sent, and other calls continue.
                if len(call.fields) > ORBIT_RS_LIMIT:
                    error = _too_large(call, error.message)
                error.executed = Executed.NO
                call.fail(error.at(peer=self.peer, method=call.method))
            except OrbitError as error:
                return error

    async def _read(self, stream: Any) -> OrbitError:
        try:
            async for message in stream:
                data = bytes(message)
                self._take(*(read_response(data) or _convert(data)))
        except OrbitError as error:
            return error
        return _Ended("the peer ended the stream")

    def _take(self, message_id: int, content: Content | str | ConversionError) -> None:
        call = self._pending.pop(message_id, None)
        if call is None:
            log.debug("< %s answered message %d, for which nobody waits", self.peer, message_id)
            return
        if self._queue:
            self._work.set()
        if isinstance(content, ConversionError):
            problem = f"the answer cannot be read: {content.message}"
            call.fail(SerializationError(problem, executed=Executed.MAYBE, peer=self.peer, method=call.method))
        elif not call.answer.done():
            call.answer.set_result(content)

    # ---------------------------------------------------------------- losses

    def _fail_all(self, error: OrbitError) -> None:
        for call in [*self._pending.values(), *self._queue]:
            call.fail(self._lost(call, error))
        self._pending.clear()
        self._queue.clear()

    def _lost(self, call: _Call, error: OrbitError) -> OrbitError:
        """Return the error that `call` should raise now that its stream has failed with `error`.

        Each call gets a new exception object, because the error names the call's method and says whether the call may
        have run.
        """
        executed = Executed.MAYBE if call.is_sent and error.executed is not Executed.NO else Executed.NO
        made: OrbitError
        if error.executed is Executed.NO and not isinstance(error, NetworkError):
            # The peer has no such service, or we may not use it: the connection is not the problem.
            made = rpc_error(error.code, error.message, retryable=error.retryable)
        elif isinstance(error, ConnectError):
            made = ConnectError(error.message)
        else:
            when = "the answer came" if call.is_sent else "the call was sent"
            made = ConnectionLost(f"the stream was lost before {when}: {error.message}")
        made.executed = executed
        made.__cause__ = error
        return made.at(peer=self.peer, method=call.method)

    def __repr__(self) -> str:
        state = "closed" if self._is_closed else "open" if self._is_open else "not open"
        return f"<InvocationStream {self.peer} {state}, {self.in_flight} in flight, {self.waiting} waiting>"


class _LargeStream(InvocationStream):
    """A separate stream for a single request above 4 MiB, the most that an Orbit-RS server reads.

    If the peer ends the stream because of the request's size, only this request fails.
    """

    def _lost(self, call: _Call, error: OrbitError) -> OrbitError:
        lost = super()._lost(call, error)
        if not isinstance(error, _Ended) and error.code not in (Status.OUT_OF_RANGE, Status.RESOURCE_EXHAUSTED):
            return lost
        refusal = _too_large(call, error.message)
        # Before a peer ends a stream with OK, it answers all requests that it has read.
        refusal.executed = Executed.NO if isinstance(error, _Ended) else lost.executed
        return refusal.at(peer=self.peer, method=call.method)


def _message_type(channel: Channel | PooledChannel) -> type:
    """Return the type in which a stream on this channel exchanges its messages: `bytes` or `MessageProto`.

    `bytes` is faster. But a channel that may have event listeners or its own codec needs message objects.
    """
    is_plain = (type(channel) is PooledChannel or type(channel) is Channel) and channel.target.extensions is None
    return bytes if is_plain else MessageProto


def _too_large(call: _Call, reason: str) -> ResourceExhausted:
    size = len(with_id(call.message_id, call.fields))
    return ResourceExhausted(
        f"the request has {size:,} bytes, and Orbit-RS reads at most 4 MiB: {reason}", retryable=False
    )


def _convert(data: bytes) -> tuple[int, Content | ConversionError]:
    """Decode an answer of any kind. Return its message id, and its content or the error that makes it invalid.

    Raises Internal if the bytes are not a message at all.
    """
    try:
        state = fields(MessageProto.FromString(data))
    except SerializationError as error:
        # Not this error itself, which would say that no call on the stream has run.
        raise Internal(f"an answer cannot be decoded: {error.message}", executed=Executed.MAYBE) from error
    message_id = int64(state, "message_id")
    try:
        return message_id, required(state, "content", MessageContentConverter.from_proto)
    except ConversionError as error:
        return message_id, error


async def _end(stream: Any) -> OrbitError:
    """Close the sending side of a gRPC stream, and return an error that says why the stream has ended.

    That is the error that closing has raised, or else a ConnectionLost. The caller reports it only if the peer sends no
    error.
    """
    try:
        await stream.end()
    except OrbitError as error:
        return error
    return ConnectionLost("the stream was closed on this side")


def _name_of(channel: Channel | PooledChannel) -> str:
    endpoint = getattr(channel, "endpoint", None)
    return str(getattr(endpoint, "url", endpoint or "peer"))
