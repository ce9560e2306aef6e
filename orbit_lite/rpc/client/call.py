"""One call as its caller sees it: a stream object in grpclib's shape, which betterproto's stubs use.

This module translates every failure into one of the library's errors. A failed call stays failed: every later operation
raises the same error. Data that arrived before the failure can still be received, unless this side ended the call.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, nullcontext
from functools import cached_property
from math import inf
from time import monotonic
from types import TracebackType
from typing import Any, Generic, NoReturn, Protocol, TypeVar, cast

from orbit_lite import _compat
from orbit_lite.backoff import Backoff
from orbit_lite.errors import ConnectError, Executed, InternalError, OrbitError, Status
from orbit_lite.fast import FAST
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.client.target import Target
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.interceptors import Interceptor
from orbit_lite.rpc.link.endings import (
    ConnectionEnded,
    Ending,
    StreamReset,
    deadline_passed,
    explain,
    forget_frames,
    undecodable,
    was_unseen,
)
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.link.timers import Timer
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.compression import IDENTITY
from orbit_lite.rpc.wire.errors import Cancelled, Internal, rpc_error
from orbit_lite.rpc.wire.framing import Framed, MessageReader, frame_message, framer
from orbit_lite.rpc.wire.headers import Outcome, encoding_of, read_outcome, read_response
from orbit_lite.rpc.wire.metadata import Headers, Metadata, MetadataLike, as_metadata
from orbit_lite.rpc.wire.serialization import decoder, encoder
from orbit_lite.rpc.wire.status import ErrorCode

__all__ = ["Caller", "ClientCall"]

log = logging.getLogger("orbit_lite.rpc")

Q = TypeVar("Q")
R = TypeVar("R")

#: Text that a tonic server sends with CANCELLED when a call's deadline has passed there.
TONIC_TIMEOUT = "Timeout expired"
#: How often a request that the server did not process is resent before the call fails.
RESENDS = 5
#: Average delay in seconds before a request is sent for the third time after refused streams; it doubles each time. A
#: grpcio server refuses streams below its own limit while it cleans up after others.
REFUSED = Backoff(0.02, growth=2.0, low=0.0, high=2.0)
#: Delays while a call waits for a server that cannot be reached.
UNREACHABLE = Backoff()
_READY_MADE = frozenset({list, tuple, type(iter([])), type(iter(()))})
_NO_LIMIT = nullcontext()  # cheaper than `asyncio.timeout(None)`
_ENDINGS = (StreamReset, ConnectionEnded)
_FAILURES = (OrbitError, StreamReset, ConnectionEnded)


class Caller(Protocol):
    """The channel of a call, as the call sees it."""

    @property
    def target(self) -> Target: ...

    def open_at_once(self, headers: Headers, data: Framed, now: float, expires: float) -> Exchange | None: ...
    async def open_stream(self, headers: Callable[[], Headers], *, end: bool) -> Stream: ...
    def call_ended(
        self, status: Status | None, stream: Stream | Exchange | None, error: OrbitError | None = None
    ) -> None:
        """Note the end of a call. status: None = the caller left before its end. stream: None = it was not sent."""


async def each(messages: Iterable[Q]) -> AsyncIterator[Q]:
    """Yield the messages of a plain iterable."""
    for message in messages:
        yield message


def is_ready_made(messages: object) -> bool:
    """Return whether no code of the program runs to make the next message: they come from a list or a tuple."""
    return type(messages) in _READY_MADE


class ClientCall(Generic[Q, R]):
    """A call. Use it as `async with channel.request(…) as call`. Within the block, use

    - `send_message` as often as the method allows, and `end` after the last message of a request stream,
    - `recv_message` until it returns None, or `async for`; both directions may run in different tasks,
    - `initial_metadata` and `trailing_metadata` once they have arrived.

    Leaving the block before the end of the replies cancels the call. All methods raise OrbitError: an RpcError if the
    peer sent a status, otherwise an error of the NetworkError or TimeoutError family.
    """

    # A unary call that succeeds uses few of these; the others are created when needed.
    initial_metadata: Metadata | None = None
    trailing_metadata: Metadata | None = None
    peer: Peer | None = None
    _stream: Stream | None = None
    _outcome: Outcome | None = None
    _failure: OrbitError | None = None
    _received = 0
    _sent = 0
    _may_send_now = False  # whether the stream is open and no task is in the middle of a message
    _sender: asyncio.Task[object] | None = None
    _ready: Sequence[bytes] | deque[bytes] = ()  # complete messages that the caller has not received yet
    _ended = False
    _owner: asyncio.Task[object] | None = None
    _timer: Timer | None = None
    #: The single message of a request, kept for resending until the first byte of an answer arrives. It needs no limit,
    #: since the caller holds the message anyway.
    _framed: Framed | None = None
    _resent = 0
    _around: AsyncExitStack | None = None

    def __init__(self, caller: Caller, method: Method, metadata: Metadata, deadline: Deadline | None) -> None:
        self.method = method
        self.deadline = deadline
        self._caller = caller
        self._metadata = metadata

    def take_over(self, stream: Stream, framed: Framed) -> None:
        """Continue a unary call whose request the channel has sent already."""
        self._stream = stream
        self._framed = framed
        self._sent = 1
        self._ended = True
        self.peer = stream.peer

    @property
    def metadata(self) -> Metadata:
        """Metadata of the request. Interceptors may replace it before the call is sent."""
        return self._metadata

    @metadata.setter
    def metadata(self, metadata: MetadataLike | Metadata) -> None:
        self._metadata = as_metadata(metadata)

    @cached_property
    def _reader(self) -> MessageReader:
        stream = self._stream
        encoding = IDENTITY if stream is None or stream.head is None else encoding_of(stream.head)
        reader = MessageReader(self._caller.target.largest_reply(self.method.path), encoding)
        if FAST and self.method.server_streaming:
            self._ready = reader.ready
        return reader

    @cached_property
    def _decode(self) -> Callable[[bytes], R]:
        return cast(Callable[[bytes], R], decoder(self.method.reply_type))

    @cached_property
    def _stream_now(self) -> Stream:
        """The stream, once no resend can replace it. With a request or reply stream: as soon as it is open."""
        return cast(Stream, self._stream)

    @cached_property
    def _framer(self) -> Callable[[object], Framed]:
        target = self._caller.target
        return framer(encoder(self.method.request_type), target.max_request_size, packed=target.packed, apart=True)

    @cached_property
    def _sending(self) -> asyncio.Lock:
        return asyncio.Lock()

    @cached_property
    def _senders(self) -> set[asyncio.Task[object]]:
        return set()

    # ---------------------------------------------------------------- sending

    async def send_request(self, *, end: bool = False) -> None:
        """Open the call now instead of with the first message: dial if necessary, and send the request's headers.

        end: no message follows; for an empty request stream.
        """
        async with self._sending:
            await self._open(end=end)
            self._may_send_now = self.method.client_streaming and not self._ended

    async def send_message(self, message: Q, *, end: bool = False) -> None:
        """Send a message; wait if the peer's flow control requires it. end: this is the last message.

        A message of a request stream has left this process when this returns, whatever the caller does next.

        Raises SerializationError if the message cannot be encoded, and ResourceExhausted above the size limit. Nothing
        of it is sent then, and the call continues. Once the server has ended the call with OK, messages are dropped. In
        tasks other than the call's own this also raises Cancelled, so that they stop.
        """
        framed = self._frame(message)
        if self.method.is_unary and self._send_at_once(framed):
            return
        if end or asyncio.current_task() is not self._sender or not self._send_alone(framed):
            await self._send_framed(framed, end=end)
        elif self._stream_now.connection.outbox.is_paused:
            await self._stream_now.drain()

    def _send_alone(self, framed: Framed) -> bool:
        """Give a stream's message to the transport, or return False if it has to wait for room or for a turn."""
        if not self._may_send_now:
            return False
        stream = self._stream_now
        if stream.turns <= 0 or not stream.send_now(framed, is_alone=True):
            return False
        stream.turns -= 1
        self._sent += 1
        return True

    def _send_now(self, message: Q) -> bool:
        """Send a stream's message at once, or return False: use `send_message` then. Raises as that does."""
        return self._may_send_now and self._stream_now.send_now(self._frame(message), is_alone=True)

    def _send_if_room(self, message: Q) -> bool:
        """Like `_send_now`, but the message leaves together with the next one, which must be ready."""
        is_sent = self._may_send_now and self._stream_now.turns > 0 and self._stream_now.send_now(self._frame(message))
        self._sent += is_sent
        return is_sent

    async def send_all(self, messages: AsyncIterable[Q] | Iterable[Q]) -> None:
        """Send the messages of a request stream as the iterable yields them, then `end`. Raises as `send_message`.

        Each message has left before the next one is made. Those of a list or a tuple leave together, which is faster.
        """
        self._watch_sender()
        frame = self._framer
        is_made = is_ready_made(messages)
        async for message in messages if isinstance(messages, AsyncIterable) else each(messages):
            try:
                framed = frame(message)
            except OrbitError as error:
                raise self._unsent(error) from None
            if is_made and self._may_send_now and self._stream_now.send_now(framed):
                self._sent += 1
            elif not self._send_alone(framed):
                await self._send_framed(framed)
            elif self._stream_now.connection.outbox.is_paused:
                await self._stream_now.drain()
        await self.end()

    async def _send_framed(self, framed: Framed, *, end: bool = False) -> None:
        """Send a message, however long it has to wait."""
        self._watch_sender()
        async with self._sending:
            self._may_send_now = False  # another message must not get into the middle of this one
            if self._ended:
                raise InternalError("message sent after the end of the request", method=self.method.path)
            if self._sent and not self.method.client_streaming:
                raise InternalError("second message of a unary request", method=self.method.path)
            await self._open()
            last = end or not self.method.client_streaming
            if not self.method.client_streaming:
                self._framed = framed
            self._sent += 1
            self._ended = last
            await self._send(framed, end=last)
            self._may_send_now = not last

    def _send_at_once(self, framed: Framed) -> bool:
        """Send a whole unary request if it is the first and need not wait. Return whether it was sent."""
        if self._stream is not None or self._sent or self._failure is not None:
            return False
        timeout = None if self.deadline is None else self.deadline.remaining()
        if timeout == 0.0:
            return False
        headers = self._caller.target.request_headers(self.method.path, timeout, self._metadata)
        exchange = self._caller.open_at_once(headers, framed, monotonic(), inf)
        if exchange is None:
            return False
        self.take_over(exchange.stream(), framed)
        return True

    async def end(self) -> None:
        """End the request: no message follows. Does nothing if it has ended."""
        self._watch_sender()
        async with self._sending:
            self._may_send_now = False
            if not self._ended:
                if self._sent == 0 and not self.method.client_streaming:
                    raise InternalError("unary request without a message", method=self.method.path)
                await self._open(end=True)
                if not self._ended:
                    self._ended = True
                    await self._send(b"", end=True)

    def _frame(self, message: Q) -> Framed:
        try:
            if not self.method.is_unary:
                return self._framer(message)
            data, target = self.method.encode_request(message), self._caller.target
            return frame_message(data, target.max_request_size, packed=target.packed, apart=True)
        except OrbitError as error:
            raise self._unsent(error) from error.__cause__

    def _unsent(self, error: OrbitError) -> OrbitError:
        """Complete the error of a message that was not sent, though earlier ones may have been."""
        if self._sent:
            error.executed = Executed.MAYBE
        return self._here(error)

    async def _open(self, *, end: bool = False) -> None:
        self._raise_if_failed()
        if self._stream is not None:
            return
        self._start_timer()
        try:
            if self._is_late():
                raise deadline_passed(Executed.NO)
            try:
                async with _NO_LIMIT if self.deadline is None else asyncio.timeout(self.deadline.remaining()):
                    stream = self._stream = await self._open_stream(end=end)
            except TimeoutError as error:
                if isinstance(error, OrbitError):
                    raise
                raise deadline_passed(Executed.NO) from error
        except _FAILURES as error:
            self._fail(error)
        self._ended = end
        self.peer = stream.peer
        if self._failure is not None:  # the call was cancelled while it opened
            stream.reset(ErrorCode.CANCEL)
            raise self._failure

    async def _open_stream(self, *, end: bool) -> Stream:
        failures = 0
        while True:
            try:
                return await self._caller.open_stream(self._headers, end=end)
            except ConnectionEnded:
                continue  # the connection ended before the call had a stream: nothing was sent, so use the next one
            except ConnectError as error:
                if not self._caller.target.wait_for_ready or not error.retryable:
                    raise
                failures += 1
                await asyncio.sleep(UNREACHABLE.after(failures, random.random()))

    def _headers(self) -> Headers:
        timeout = None if self.deadline is None else self.deadline.remaining()
        if timeout == 0.0:
            raise deadline_passed(Executed.NO)
        return self._caller.target.request_headers(self.method.path, timeout, self._metadata)

    async def _send(self, data: Framed, *, end: bool) -> None:
        stream = cast(Stream, self._stream)
        try:
            await stream.share()
            await stream.send_data(data, end=end)
            if self.method.client_streaming:
                await stream.drain()
        except _ENDINGS as error:
            if not stream.receive_ended:
                if await self._send_again(error):
                    return
                self._fail(error)
            self._settle(stream)
            if asyncio.current_task() is not self._owner:
                raise Cancelled("the server has ended the call", method=self.method.path) from error
            await asyncio.sleep(0)

    async def _send_again(self, ending: Ending) -> bool:
        """Resend a request if the peer certainly did not process it, on another connection if there is one.

        gRFC A6 calls this a transparent retry: it does not count as an attempt. Only a single message is kept for it; a
        request stream fails with an error that says that it did not run. Return False if it must not be resent. Raises
        the call's error if no server can be reached.
        """
        while (framed := self._framed) is not None and was_unseen(ending) and self._failure is None:
            stream = cast(Stream, self._stream)
            if stream.head is not None or self._resent >= RESENDS:
                break
            self._resent += 1
            stream.release()
            self._stream = None
            if self._resent > 1 and isinstance(ending, StreamReset):
                await asyncio.sleep(REFUSED.after(self._resent - 1, random.random()))
            await self._open()
            self._ended = True
            stream = cast(Stream, self._stream)
            try:
                await stream.send_data(framed, end=True)
            except _ENDINGS as error:
                if not stream.receive_ended:
                    ending = error
                    continue
            return True
        return False

    # ---------------------------------------------------------------- receiving

    async def recv_initial_metadata(self) -> None:
        """Wait for the response's headers, which set `initial_metadata`. Opens the call if the requests are a stream.

        Raises the call's error if the headers are the whole answer, or no gRPC response.
        """
        self._raise_if_failed()
        if self.initial_metadata is not None:
            return
        if self._stream is None:
            if not self.method.client_streaming:
                raise InternalError("reply awaited before the request was sent", method=self.method.path)
            await self.send_request()
        try:
            head = await self._wait_head()
            if self._stream_now.is_head_only:
                self.initial_metadata = Metadata()
                self._conclude(read_outcome(head))
            else:
                self.initial_metadata = read_response(head)
        except _FAILURES as error:
            self._fail(error)

    async def _wait_head(self) -> HeaderBlock:
        while True:
            try:
                head = await cast(Stream, self._stream).wait_head()
            except _ENDINGS as error:
                if not await self._send_again(error):
                    raise
            else:
                self._framed = None
                return head

    async def recv_message(self) -> R | None:
        """Return the next message, or None once the server has ended the call with OK. Raises the call's error.

        A missing or a second unary reply raises Internal.
        """
        if self._ready and self._stream_now.turns > 0:
            return self._take_ready()
        if self.method.is_unary and self._received == 0:
            while (stream := self._stream) is not None and not stream.receive_ended and self._failure is None:
                self._start_timer()
                try:
                    await stream.wait()
                except _ENDINGS as error:
                    if not await self._send_again(error):
                        self._fail(error)
                else:
                    if stream.failure is None:
                        break
            if (reply := self._read_whole()) is not None:
                return reply
        elif self.method.is_unary and self._outcome is not None and self._failure is None:
            return None
        await self.recv_initial_metadata()
        try:
            return await self._read_next()
        except _FAILURES as error:
            self._fail(error)

    async def _read_next(self) -> R | None:
        message = await self._next()
        if message is None:
            self._finish()
            if self._received == 0 and not self.method.server_streaming:
                raise Internal("the server ended the call with OK but without its reply")
            return None
        self._received += 1
        if self._received > 1 and not self.method.server_streaming:
            raise Internal("the server sent more than one reply")
        try:
            return self._decode(message)
        except OrbitError as error:
            raise undecodable(error) from error

    def _take_ready(self) -> R:
        """Return a message that is ready, whatever has happened to the call since it arrived."""
        self._stream_now.turns -= 1
        try:
            return self._decode(self._reader.ready.popleft())
        except OrbitError as error:
            self._fail(undecodable(error))

    def _read_whole(self) -> R | None:
        """Return the reply of a unary call in the usual case: everything arrived in one piece, with status OK.

        Otherwise return None and leave everything in place.
        """
        stream = self._stream
        if stream is None or not stream.receive_ended or self._failure is not None:
            return None
        head, tail = stream.head, stream.tail
        if head is None or tail is None or read_outcome(tail).status is not Status.OK:
            return None
        try:
            initial = read_response(head)
        except OrbitError:
            return None
        message = stream.take_whole(self._caller.target.max_reply_size)
        if message is None:
            return None
        outcome = self._outcome = read_outcome(tail)
        self.initial_metadata = initial
        self.trailing_metadata = outcome.metadata
        self._received = 1
        self._framed = None
        try:
            return cast(R, decoder(self.method.reply_type)(message))  # the cached `_decode` only pays for streams
        except OrbitError as error:
            del message
            self._fail(undecodable(error))

    async def recv_trailing_metadata(self) -> None:
        """Wait for the end of the call, which sets `trailing_metadata`. Drops replies that were not received.

        Raises the call's error, and Internal for another reply after a unary call's was received.
        """
        await self.recv_initial_metadata()
        try:
            while await self._next() is not None:
                if self._received and not self.method.server_streaming:
                    raise Internal("the server sent more than one reply")
            self._finish()
        except _FAILURES as error:
            self._fail(error)

    async def _next(self) -> bytes | None:
        stream = cast(Stream, self._stream)
        await stream.share()
        while (message := self._reader.next()) is None:
            data = await stream.read()
            if not data:
                return None
            self._reader.feed(data)
        if self._reader.is_packed:
            return await stream.connection.unpacker.unpack(message, self._caller.target.largest_reply(self.method.path))
        return message

    def __aiter__(self) -> AsyncIterator[R]:
        return self

    async def __anext__(self) -> R:
        is_midway = FAST and self._received and self._failure is None and self._outcome is None
        if is_midway and self.method.server_streaming and self._reader.is_empty:  # for speed: wait in fewer coroutines
            try:
                self._reader.feed(await self._stream_now.read())
            except _FAILURES as error:
                self._fail(error)
        if self._ready and self._stream_now.turns > 0:
            return self._take_ready()
        message = await self.recv_message()
        if message is None:
            raise StopAsyncIteration
        return message

    # ---------------------------------------------------------------- the end

    async def cancel(self) -> None:
        """Cancel the call: tell the server, and let every later operation raise Cancelled."""
        if self._outcome is None and self._failure is None:
            self._end_with(Cancelled("the call was cancelled"))

    async def __aenter__(self) -> ClientCall[Q, R]:
        self._owner = asyncio.current_task()
        if self._stream is not None:  # see `take_over`
            return self
        target = self._caller.target
        around = target.interceptors
        if (tracing := target.tracing) is not None and not self.method.is_unary and tracing.wants():
            around = (tracing.stream(target.endpoint), *around)
        if around:
            await self._enter_interceptors(around)
        if not self.method.is_unary:
            self._start_timer()
        return self

    async def _enter_interceptors(self, interceptors: Iterable[Interceptor]) -> None:
        async with AsyncExitStack() as around:
            for interceptor in interceptors:
                await around.enter_async_context(interceptor(self))
            self._around = around.pop_all()

    def _start_timer(self) -> None:
        """Set a timer for the deadline. A unary call needs it only once it waits."""
        if self.deadline is not None and self._timer is None:
            self._timer = self._caller.target.timers().start(self.deadline.at, self._expire)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._around is not None:
            async with self._around:
                await self._leave(error)
                if error is not None:
                    raise error
        else:
            await self._leave(error)

    async def _leave(self, error: BaseException | None) -> None:
        try:
            if error is None and self._outcome is None and self._is_about_to_end():
                await self.recv_trailing_metadata()
        finally:
            failure = self._failure or error
            status = None if self._outcome is None else Status.OK
            if isinstance(failure, Exception):
                status = failure.code if isinstance(failure, OrbitError) else Status.UNKNOWN
            self._caller.call_ended(status, self._stream, self._failure)
            if self._timer is not None:
                self._timer.cancel()
            if (stream := self._stream) is not None:
                if not stream.h2.is_closed:
                    stream.reset(ErrorCode.NO_ERROR if stream.receive_ended else ErrorCode.CANCEL)
                stream.release()
            # Break the cycles: an error's traceback refers to this call, and a failed task to its error.
            self._owner = self._sender = None
            if self._failure is not None:
                self._failure = Cancelled("the call is over", peer=self._caller.target.url, method=self.method.path)

    def _is_about_to_end(self) -> bool:
        """Return whether only the status is missing, so that waiting for it is worthwhile."""
        if self._stream is None or self._outcome is not None or self._failure is not None:
            return False
        return self._ended and (not self.method.server_streaming or self._stream.receive_ended)

    def _settle(self, stream: Stream) -> None:
        """Read the status once the response is complete. Raises the call's error."""
        if self._outcome is None and stream.receive_ended:
            self._conclude(read_outcome(stream.head if stream.is_head_only else stream.tail))

    def _finish(self) -> None:
        """Check the end of the response. Raises the call's error, or Internal if OK follows an incomplete message."""
        self._settle(cast(Stream, self._stream))
        self._reader.end()

    def _conclude(self, outcome: Outcome) -> None:
        self._outcome = outcome
        self.trailing_metadata = outcome.metadata
        if outcome.status is Status.OK:
            return
        if outcome.status is Status.CANCELLED and TONIC_TIMEOUT in outcome.message and self._is_late():
            self._failure = self._here(deadline_passed(Executed.MAYBE))
        else:
            self._failure = self._here(rpc_error(outcome.status, outcome.message, metadata=outcome.metadata))
            self._failure.details = self._details_of(outcome)
        raise self._failure

    def _details_of(self, outcome: Outcome) -> Any:
        from orbit_lite.rpc.wire.details import decoded  # noqa: PLC0415

        return decoded(outcome.details, self.method.reply_type)

    def _expire(self) -> None:
        complete = self._stream is not None and self._stream.receive_ended
        if self._failure is None and not complete:
            self._end_with(deadline_passed(Executed.NO if self._stream is None else Executed.MAYBE))

    def _is_late(self) -> bool:
        return self.deadline is not None and self.deadline.is_over()

    def _here(self, error: OrbitError) -> OrbitError:
        return error.at(peer=self._caller.target.url, method=self.method.path)

    def _end_with(self, failure: OrbitError) -> None:
        """End the call from this side. Drops what was not received and what was not sent."""
        self._failure = self._here(failure)
        self._ready = ()
        self._may_send_now = False
        self._framed = None
        self.__dict__.pop("_reader", None)
        if self._stream is not None:
            self._stream.reset(ErrorCode.CANCEL)

    # ---------------------------------------------------------------- errors

    def _raise_if_failed(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _fail(self, error: Exception) -> NoReturn:
        """End the call with an error unless it has ended before, and raise the call's error."""
        forget_frames(error)
        if self._failure is None:
            failure = error if isinstance(error, OrbitError) else explain(cast(Ending, error), is_late=self._is_late())
            if failure is not error:
                failure.__cause__ = error
            self._end_with(failure)
            del failure
        del error  # breaks the cycle between the traceback and this function
        raise cast(OrbitError, self._failure)

    def _watch_sender(self) -> None:
        """Remember the sending task if it is not the call's own: if it fails, the call must not wait for ever.

        betterproto's `_stream_stream` iterates the requests in a task of its own, and checks neither its result nor its
        end.
        """
        task = self._sender = asyncio.current_task()
        if task is not None and task is not self._owner and task not in self._senders:
            self._senders.add(task)
            task.add_done_callback(self._sender_done)

    def _sender_done(self, task: asyncio.Task[object]) -> None:
        self._senders.discard(task)
        if task.cancelled() or (error := task.exception()) is None:
            return
        if self._outcome is None and self._failure is None and not self._ended:
            failure = Cancelled(f"sending the request failed: {type(error).__name__}", executed=Executed.MAYBE)
            failure.__cause__ = error
            self._end_with(failure)
        elif not isinstance(error, OrbitError):
            log.error("sending requests of %s failed after the call had ended", self.method.path, exc_info=error)

    @property
    @_compat.deprecated("use Channel(wait_for_ready=True)")
    def wait_for_ready(self) -> bool:
        return self._caller.target.wait_for_ready

    @wait_for_ready.setter
    @_compat.deprecated("use Channel(wait_for_ready=True)")
    def wait_for_ready(self, value: bool) -> None:
        self._caller = _compat.load("rpc").WithOwnTarget(self._caller)
        self._caller.target.wait_for_ready = value
