"""One call as its caller sees it: a stream object in grpclib's shape, which betterproto's stubs use.

A call runs on one `ClientStream` at a time, and keeps its requests until it is *committed* to that stream (gRFC A6).
If the stream fails before, the task that notices it replaces the stream, and the requests are sent again:

- A *resend* follows if the peer did not process the stream. Every channel resends, and that counts as no attempt.
- A *retry* follows if the call has `Attempts`, and they allow another one.

A failed call stays failed: every later operation raises the same error. `_calls/states.py` names its states.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AsyncExitStack, suppress
from functools import cached_property, lru_cache
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from orbit_lite import _compat
from orbit_lite.background import create_task
from orbit_lite.backoff import Backoff
from orbit_lite.errors import Executed, InternalError, OrbitError
from orbit_lite.rpc.client._calls.states import COMMITTED, RECEIVING, SENDING, SENT, TENTATIVE, UNSENT
from orbit_lite.rpc.client._calls.stream import Caller, ClientStream
from orbit_lite.rpc.client._calls.upload import send_before
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.link.endings import StreamReset
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.tracing import CallSpan, CallTracing
from orbit_lite.rpc.wire.errors import Cancelled
from orbit_lite.rpc.wire.framing import Framed, frame_message, framer
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata
from orbit_lite.rpc.wire.serialization import encoder

if TYPE_CHECKING:  # only pools and balancers retry
    from orbit_lite.rpc.client._calls.attempts import AttemptChannel, Attempts

__all__ = ["Caller", "ClientCall"]

log = logging.getLogger("orbit_lite.rpc")

if TYPE_CHECKING:  # with defaults, an annotation needs no type arguments; `typing` has them from Python 3.13 on
    import typing_extensions

    Q = typing_extensions.TypeVar("Q", default=Any)
    R = typing_extensions.TypeVar("R", default=Any)
else:
    Q = TypeVar("Q")
    R = TypeVar("R")
T = TypeVar("T")

#: How often a request that the server did not process is resent before the attempt fails.
RESENDS = 5
#: Average delay in seconds before a request is sent for the third time after refused streams; it doubles each time. A
#: grpcio server refuses streams below its own limit while it cleans up after others.
REFUSED = Backoff(0.02, growth=2.0, low=0.0, high=2.0)
#: Most bytes of a stream of requests that a call keeps, as in gRPC's own libraries. A single request needs no limit,
#: since the caller holds it anyway.
_KEPT_BYTES = 256 * 1024
#: Most seconds for which leaving a two-way call right after its `end` waits for the status.
_STATUS_WAIT = 5.0
#: Seconds between two checks whether another task has read all replies, if the task goes on afterwards.
_STATUS_CHECK = 0.1
_READY_MADE = frozenset({list, tuple, type(iter([])), type(iter(()))})


async def each(messages: Iterable[Q]) -> AsyncIterator[Q]:
    """Yield the messages of a plain iterable."""
    for message in messages:
        yield message


def is_ready_made(messages: object) -> bool:
    """Return whether `messages` is a list or a tuple. Iterating over these runs none of the user's code."""
    return type(messages) in _READY_MADE


@lru_cache(1024)
def _warn_once_of_cancelling(path: str) -> None:
    log.warning(
        "a call of %s is cancelled: its block was left after the last request, and no status came within %g s. "
        "Before you leave the block, await recv_trailing_metadata() to wait longer, or cancel() to leave at once",
        path,
        _STATUS_WAIT,
    )


class ClientCall(Generic[Q, R]):
    """A call. Use it as `async with channel.request(…) as call`. Within the block, use

    - `send_message` as often as the method allows, and `end` after the last message of a request stream,
    - `recv_message` until it returns None, or `async for`; both directions may run in different tasks,
    - `initial_metadata` and `trailing_metadata` once they have arrived.

    Leaving the block before the end of the replies cancels the call. But if the block's last act on a two-way call was
    to end the requests, leaving first waits up to 5 s for the status, and raises a failure.

    All methods raise OrbitError: an RpcError if the peer sent a status, otherwise an error of the NetworkError or
    TimeoutError family.
    """

    _make_stream: Callable[..., ClientStream[R]] = ClientStream
    _kept_bytes = 0
    _resent = 0
    _ended_by: asyncio.Task[object] | None = None  # the task that has ended the requests of a running two-way call
    _has_asked = False  # whether any task has asked for a reply since that end
    _direct: Stream | None = None  # takes the next message at once: no earlier message waits or is half sent
    _owner: asyncio.Task[object] | None = None
    _sender: asyncio.Task[object] | None = None
    _replayer: asyncio.Task[None] | None = None
    _pause: asyncio.Timeout | None = None  # around the wait for the next stream
    _around: AsyncExitStack | None = None
    _tracing: CallTracing | None = None  # set if this object, and not the code around it, makes the call's span
    _span: CallSpan | None = None

    def __init__(
        self,
        caller: Caller,
        method: Method,
        metadata: Metadata,
        deadline: Deadline | None,
        *,
        _attempts: Attempts[Any] | None = None,
        _make_attempts: Callable[[Method, Deadline | None], Attempts[Any]] | None = None,
    ) -> None:
        self.method = method
        self._attempts = _attempts  # of a channel that retries
        self._make_attempts = _make_attempts  # creates `_attempts` at the first failure; most calls have none
        self._metadata = metadata  # without the changes of interceptors, which run again for a retry
        self._stream = self._make_stream(caller, method, metadata, deadline)
        self._kept: list[Framed] = []  # the requests that were sent, until the call is committed
        self._request = UNSENT
        self._binding = TENTATIVE

    def take_over(self, stream: Stream, framed: Framed) -> None:
        """Continue a unary call on `stream`, where the channel's fast path has already sent the request `framed`."""
        self._stream.take_over(stream)
        self._kept = [framed]
        self._request = SENT

    @property
    def metadata(self) -> Metadata:
        """Metadata of the request. Interceptors may replace it before the call is sent."""
        return self._stream.metadata

    @metadata.setter
    def metadata(self, metadata: MetadataLike | Metadata) -> None:
        self._metadata = self._stream.metadata = as_metadata(metadata)

    @property
    def deadline(self) -> Deadline | None:
        """The call's deadline, or None. If `attempt_timeout` applies, this is the deadline of the current attempt."""
        return self._stream.deadline

    @deadline.setter
    def deadline(self, deadline: Deadline | None) -> None:
        self._stream.deadline = deadline

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata in the response's headers."""
        return self._stream.initial_metadata

    @initial_metadata.setter
    def initial_metadata(self, metadata: Metadata | None) -> None:
        self._stream.initial_metadata = metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata in the response's trailers."""
        return self._stream.trailing_metadata

    @trailing_metadata.setter
    def trailing_metadata(self, metadata: Metadata | None) -> None:
        self._stream.trailing_metadata = metadata

    @property
    def peer(self) -> Peer | None:
        """The server, once the call was sent."""
        return self._stream.link.peer if self._stream.is_open else None

    # These objects are created on first use, since a successful call with one request needs none of them.

    @cached_property
    def _framer(self) -> Callable[[object], Framed]:
        target = self._stream.caller.target
        return framer(encoder(self.method.request_type), target.max_request_size, packed=target.packed, apart=True)

    @cached_property
    def _sending(self) -> asyncio.Lock:
        return asyncio.Lock()

    @cached_property
    def _recovering(self) -> asyncio.Lock:
        return asyncio.Lock()

    @cached_property
    def _senders(self) -> set[asyncio.Task[object]]:
        return set()

    # ---------------------------------------------------------------- sending

    async def send_request(self, *, end: bool = False) -> None:
        """Open the call now instead of with the first message: dial if necessary, and send the request's headers.

        Args:
            end: no message follows. Use this for an empty request stream.
        """
        async with self._sending:
            await self._send(b"", end=end and self._request is UNSENT)

    async def send_message(self, message: Q, *, end: bool = False) -> None:
        """Send a message; wait if the peer's flow control requires it.

        On a request stream, the message has been written to the socket when this returns. So it is sent even if you
        block the event loop afterwards.

        The server may end the call with OK before you have sent everything. Further messages are then dropped
        silently in the task that runs the call's `async with` block. Any other task gets Cancelled, so that it
        stops sending.

        Args:
            end: this is the last message.

        Raises:
            SerializationError: the message cannot be encoded. Nothing of it is sent, and the call continues.
            ResourceExhausted: the message exceeds the size limit. Nothing of it is sent, and the call continues.
            Cancelled: the server has already ended the call with OK, as described above.
        """
        framed = self._frame(message)
        if self._request is UNSENT and not self.method.client_streaming and self._stream.send_at_once(framed):
            self._kept = [framed]
            self._request = SENT
        elif end or asyncio.current_task() is not self._sender or not self._send_alone(framed):
            await self._send_in_turn(framed, end=end)
        elif self._stream.link.connection.outbox.is_paused:
            await self._stream.link.drain()

    async def send_all(self, messages: AsyncIterable[Q] | Iterable[Q]) -> None:
        """Send all messages of an iterable as the request stream, then call `end`. Raises like `send_message`.

        Each message is written to the socket before the iterable is asked for the next. If `messages` is a list or a
        tuple, the messages are written in batches instead, which is faster.

        At the call's deadline, a wait for an asynchronous iterable is cancelled, and a generator is closed. If a
        separate task sends the requests of a two-way call, the task that reads the replies must cancel it instead.
        """
        self._watch_sender()
        deadline = self.deadline
        # The reader of a two-way call cancels its sending task. A second cancellation would cut the iterator's cleanup.
        has_reader = self.method.server_streaming and self._sender is not self._owner
        if deadline is None or has_reader or not isinstance(messages, AsyncIterable):
            await self._send_each(messages)
            await self.end()
            return
        try:
            is_whole = await send_before(deadline, self._stream.caller.target.timers(), self._send_each, messages)
        except Exception:
            if deadline.is_over():  # the call's error counts more than an error of the iterator's cleanup
                self._cut_requests()
            raise
        if is_whole:
            await self.end()
        else:
            self._cut_requests()

    def _cut_requests(self) -> None:
        """Give up the stream of requests at the deadline. Raises the call's error, unless the server has answered.

        The end of the requests is never sent, since the server would take them for complete.
        """
        self._commit()
        self._request = SENT
        self._direct = None
        self._stream._expire()
        self._stream.raise_if_failed()

    async def _send_each(self, messages: AsyncIterable[Q] | Iterable[Q]) -> None:
        frame = self._framer
        is_made = is_ready_made(messages)
        async for message in messages if isinstance(messages, AsyncIterable) else each(messages):
            try:
                framed = frame(message)
            except OrbitError as error:
                raise self._unsent(error) from None
            if is_made and self._send_with_next(framed):
                continue
            if not self._send_alone(framed):
                await self._send_in_turn(framed)
            elif self._stream.link.connection.outbox.is_paused:
                await self._stream.link.drain()

    async def end(self) -> None:
        """End the request: no message follows. Does nothing if it has ended."""
        self._watch_sender()
        async with self._sending:
            if self._request is SENT:
                self._note_end()
                return
            if not self.method.client_streaming:
                raise InternalError("unary request without a message", method=self.method.path)
            await self._send(b"", end=True)

    def _note_end(self) -> None:
        if self.method.client_streaming and self.method.server_streaming:
            self._ended_by = asyncio.current_task() if self._is_running() else None
            self._has_asked = False

    def _send_alone(self, framed: Framed) -> bool:
        """Write one message of a request stream at once, and return True.

        Return False, with nothing sent, if flow control forbids sending now. Also return False after many messages
        in a row, so that the caller awaits and other tasks can run.
        """
        link = self._direct
        if link is None or link.turns <= 0 or not link.send_now(framed, is_alone=True):
            return False
        link.turns -= 1
        if self._binding is TENTATIVE:
            self._keep(framed)
        return True

    def _send_with_next(self, framed: Framed, is_last: bool = False) -> bool:
        """Add an encoded request to the write buffer and return True, or return False if that would have to wait.

        By default the message is written later, together with the messages that follow it. After many messages in
        a row, this also returns False, so that the caller awaits and other tasks can run.

        Args:
            is_last: write the buffer at once, and ignore that limit on messages in a row.
        """
        if self._direct is None or not self._direct.send_now(framed, is_last):
            return False
        if self._binding is TENTATIVE:
            self._keep(framed)
        return True

    def _send_now(self, message: Q) -> bool:
        """Send a message of the request stream if that is possible without waiting, and return whether it was sent.

        Raises the same errors as `send_message`.
        """
        return self._direct is not None and self._send_with_next(self._frame(message), is_last=True)

    def _send_if_room(self, message: Q) -> bool:
        """Add a message of the request stream to the write buffer, and return True.

        Return False, with nothing added, if that is impossible without waiting.

        The message is not written at once, so that it can share a write with the next message. Use this only if the
        next message is ready, since the buffered message would otherwise be delayed.
        """
        return self._direct is not None and self._direct.turns > 0 and self._send_with_next(self._frame(message))

    async def _send_in_turn(self, framed: Framed, *, end: bool = False) -> None:
        """Send a message, after waiting for any other task that is sending on this call, and for flow control."""
        self._watch_sender()
        async with self._sending:
            if self._request is SENT:
                raise InternalError("message sent after the end of the request", method=self.method.path)
            await self._send(framed, end=end or not self.method.client_streaming)

    async def _send(self, framed: Framed, *, end: bool) -> None:
        """Send a request message. The caller must hold the lock `_sending`.

        If the HTTP/2 stream fails meanwhile, and the call continues on a new stream, the message is sent again there.
        """
        if self._request is UNSENT:
            self._request = SENDING
        self._direct = None
        is_sent = await self._persist(lambda stream: stream.send(framed, end=end))
        if end:
            self._request = SENT
        if not is_sent:
            if asyncio.current_task() is not self._owner:
                raise Cancelled("the server has ended the call", method=self.method.path)
            await asyncio.sleep(0)
            return
        if framed and self._binding is TENTATIVE:
            self._keep(framed)
        if self.method.client_streaming:
            link = self._stream.link  # if it fails and is replaced, it refuses the next message
            if framed or end:
                await link.drain()
            self._direct = None if self._request is SENT else link
            if end:
                self._note_end()

    def _keep(self, framed: Framed) -> None:
        """Keep a sent request for a possible retry. If the kept requests grow too large, rule out retries instead."""
        self._kept.append(framed)
        self._kept_bytes += len(framed)
        if self._kept_bytes > _KEPT_BYTES and self.method.client_streaming:
            self._commit()

    def _frame(self, message: Q) -> Framed:
        try:
            if self.method.client_streaming:
                return self._framer(message)
            data, target = self.method.encode_request(message), self._stream.caller.target
            return frame_message(data, target.max_request_size, packed=target.packed, apart=True)
        except OrbitError as error:
            raise self._unsent(error) from error.__cause__

    def _unsent(self, error: OrbitError) -> OrbitError:
        """Return the error for a message that could not be sent, with the server and the method filled in.

        Its `executed` becomes MAYBE if earlier messages of the call were sent.
        """
        if self._request is not UNSENT and (self._kept or self._is_committed):
            error.executed = Executed.MAYBE
        if self._span is not None:
            self._span.refusal = error
        return self._stream.located(error)

    def _watch_sender(self) -> None:
        """Arrange that the call is cancelled if the current task, which is sending requests, ends with an exception.

        betterproto's `_stream_stream` sends the requests from a separate task, and never checks how that task ends.
        The task that runs the call's `async with` block is not watched, since its exception ends the call anyway.
        """
        task = self._sender = asyncio.current_task()
        if task is not None and task is not self._owner and task not in self._senders:
            self._senders.add(task)
            task.add_done_callback(self._sender_done)

    def _sender_done(self, task: asyncio.Task[object]) -> None:
        self._senders.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._sender_failed(error)

    def _sender_failed(self, error: BaseException) -> None:
        """Cancel the call because its requests cannot be sent. The task that reads the replies gets the error."""
        if self._is_running() and self._request is not SENT:
            self._end_span(error)
            failure = Cancelled(f"sending the request failed: {type(error).__name__}", executed=Executed.MAYBE)
            failure.__cause__ = error
            self._end_with(failure)
        elif not isinstance(error, OrbitError):
            log.error("sending requests of %s failed after the call had ended", self.method.path, exc_info=error)

    # ---------------------------------------------------------------- receiving

    async def recv_initial_metadata(self) -> None:
        """Wait for the response's headers, and store their metadata in `initial_metadata`.

        If the requests are a stream, and nothing was sent yet, this first sends the request's headers.

        Raises the call's error if the response consists only of headers with an error status, or is not gRPC.
        """
        self._has_asked = True
        await self._persist(ClientStream.recv_initial_metadata)
        if not self.method.is_unary:
            self._note_received()

    async def recv_message(self) -> R | None:
        """Return the next reply, or None once the server has ended the call with OK.

        If the call has failed, raise its error. If the method has a single reply, and the server sends none or more
        than one, raise Internal.
        """
        self._has_asked = True
        stream = self._stream
        if self._binding is RECEIVING:
            return await stream.recv_message()
        reply: R | None = None
        if self.method.is_unary and stream.is_open and stream.failure is None:  # for speed: the usual case comes first
            if stream.link.head is None and stream.link.failure is None:
                stream.start_timer()
                await stream.link.wait()
            reply = stream.read_whole()
        if reply is None:
            may_run_twice = self._attempts is not None and self._attempts.rules.is_idempotent
            needs_status = may_run_twice and self.method.is_unary  # a failure after the reply is retried, too
            reply = await self._persist(ClientStream.recv_confirmed if needs_status else ClientStream.recv_message)
        self._note_received()
        return reply

    async def recv_trailing_metadata(self) -> None:
        """Wait for the end of the call, which sets `trailing_metadata`. Unread replies are dropped.

        Raises the call's error. Raises Internal if a second reply follows the reply that a unary call has read.
        """
        self._has_asked = True
        await self._persist(ClientStream.recv_trailing_metadata)
        self._note_received()

    def __aiter__(self) -> AsyncIterator[R]:
        return self

    def __anext__(self) -> Coroutine[Any, Any, R]:
        self._has_asked = True
        return self._stream.__anext__() if self._binding is RECEIVING else self._recv_or_stop()

    async def _recv_or_stop(self) -> R:
        message = await self.recv_message()
        if message is None:
            raise StopAsyncIteration
        return message

    def _note_received(self) -> None:
        """Record that the caller has received a part of the response. From then on, the call is never retried."""
        if self._attempts is not None and self._binding is not RECEIVING:
            self._attempts.succeeded()
        self._binding = RECEIVING
        self._kept = []

    # ---------------------------------------------------------------- resends and retries

    @property
    def _is_committed(self) -> bool:
        return self._binding is not TENTATIVE

    @property
    def _is_between_streams(self) -> bool:
        """Whether the call's HTTP/2 stream has failed, and the call is waiting to be resent or retried on a new one."""
        return self._pause is not None

    def _commit(self) -> None:
        """Commit the call to its current HTTP/2 stream, so that it is never resent or retried on a new stream.

        This drops the request messages that were kept for a retry.
        """
        if self._binding is TENTATIVE:
            self._binding = COMMITTED
        self._kept = []

    async def _persist(self, operation: Callable[[ClientStream[R]], Awaitable[T]]) -> T:
        """Run an operation on the call's stream. If the stream fails and is replaced, repeat it on the new stream."""
        if self._request is UNSENT:
            self._stream.raise_if_failed()
            if not self.method.client_streaming:
                raise InternalError("reply awaited before the request was sent", method=self.method.path)
            await self.send_request()
        while True:
            stream = self._stream
            try:
                result = await operation(stream)
                if stream is self._stream:
                    return result
            except OrbitError:
                if stream.failure is None:
                    raise
            async with self._recovering:
                if stream is self._stream:  # otherwise the task of the other direction has replaced it
                    await self._recover(stream)

    async def _recover(self, failed: ClientStream[R]) -> None:
        """Resend or retry the call on a new HTTP/2 stream, after its stream has failed.

        If the call cannot be repeated, raise its error.
        """
        if self._attempts is None and self._make_attempts is not None:
            self._attempts = self._make_attempts(self.method, failed.deadline)
        if failed.has_reply and not self.method.is_unary:
            self._commit()
        try:
            if not self._is_committed:
                async with asyncio.timeout(None) as self._pause:
                    if failed.refusal is not None and self._resent < RESENDS:
                        await self._resend(failed)
                    elif self._attempts is not None:
                        await self._retry(failed, self._attempts)
        except OrbitError as error:
            self._stream.failure = error
        except TimeoutError:
            if not self._is_committed:  # otherwise `_end_with` has ended the pause
                raise
        except asyncio.CancelledError:
            if asyncio.current_task() is self._owner:
                self._end_span()
            raise
        finally:
            self._pause = None
            if self._stream.failure is not None:
                self._commit()
        if self._stream.failure is not None and self._attempts is not None:
            self._attempts.complete(self._stream.failure)
        self._stream.raise_if_failed()

    async def _resend(self, failed: ClientStream[R]) -> None:
        """Send the request again on a new HTTP/2 stream, because the server has not processed the stream `failed`.

        This does not count as a new attempt. The new stream uses another connection if the channel has one.
        """
        self._resent += 1
        failed.release()
        if self._resent > 1 and isinstance(failed.refusal, StreamReset):
            delay = REFUSED.after(self._resent - 1, random.random())
            await asyncio.sleep(delay if failed.deadline is None else min(delay, failed.deadline.remaining()))
        if not self._is_committed:
            self._replace_stream(failed.caller, failed.metadata, failed.deadline)
            self._start_replay()

    async def _retry(self, failed: ClientStream[R], attempts: Attempts[Any]) -> None:
        """End the failed attempt and begin the next attempt. If no retry is allowed, raise the call's error.

        Interceptors are context managers. Normally they are exited for the failed attempt, and entered again for
        the next. In two cases they stay entered instead:

        - The current task is not the task that entered them. They may hold that task's context variables or
          timeouts, which no other task can release.
        - The requests are a stream. Any of the tasks that use such a call may be the one that retries it.
        """
        reenters = not self.method.client_streaming and asyncio.current_task() is self._owner

        async def begin(channel: Any) -> None:
            if self._is_committed:
                return
            deadline = attempts.attempt_deadline
            metadata = attempts.numbered(self._metadata if reenters else failed.metadata)
            if self._span is not None:
                metadata = self._span.begin_retry(channel.target.endpoint, metadata)
            self._resent = 0
            self._replace_stream(channel._caller_of(self.method, deadline), metadata, deadline)
            if reenters:
                await self._enter_interceptors()
            self._start_replay()

        cast("AttemptChannel", failed.caller)._record = attempts
        failed.report()
        failed.release()
        if self._span is not None:
            self._span.end_retry(failed.status)
        if reenters:
            try:
                await self._exit_interceptors(failed.failure)
            except OrbitError as replacement:
                failed.failure = replacement
            except BaseException:
                attempts.report_fault()
                raise
        await attempts.run(begin, after=failed.failure, is_whole=False)

    def _replace_stream(self, caller: Caller, metadata: Metadata, deadline: Deadline | None) -> None:
        self._stream.forget_failure()
        self._stream = self._make_stream(caller, self.method, metadata, deadline)
        self._stream.backlog = deque(self._kept)

    def _start_replay(self) -> None:
        """Resend the buffered requests of the failed attempt on the new stream, in a background task.

        A task is needed because the server may accept the requests only while the caller reads its replies.
        """
        stream = self._stream

        async def replay() -> None:
            async with self._sending:
                with suppress(OrbitError):  # the stream keeps its failure for the caller
                    await stream.catch_up(end=self._request is SENT)

        if self._replayer is not None:
            self._replayer.cancel()
        self._replayer = create_task(replay(), name=f"resend {self.method.path}")

    # ---------------------------------------------------------------- the beginning and the end

    async def cancel(self) -> None:
        """Cancel the call: tell the server, and let every later operation raise Cancelled."""
        self._ended_by = None
        if self._is_running():
            self._end_span()
            self._end_with(Cancelled("the call was cancelled"))
        self._commit()

    def _is_running(self) -> bool:
        stream_has_ended = self._stream.outcome is not None or self._stream.failure is not None
        return self._is_between_streams or not stream_has_ended

    def _end_with(self, failure: OrbitError) -> None:
        """End the call from the client's side with the error `failure`, even if the call is waiting for a retry."""
        self._commit()
        self._stream.end_with(failure)
        if self._pause is not None:
            self._pause.reschedule(0.0)
            self._pause = None

    async def __aenter__(self) -> ClientCall[Q, R]:
        self._owner = asyncio.current_task()
        target = self._stream.caller.target
        if self._tracing is not None:
            self._begin_span(target.endpoint)
        if target.interceptors and self._request is UNSENT:  # see `take_over`
            try:
                await self._enter_interceptors()
            except BaseException as error:
                self._fail_span(error)
                raise
        return self

    def _begin_span(self, endpoint: Endpoint | None) -> None:
        """Decide whether the call is traced. If it is, begin its span, and add the trace to its metadata."""
        tracing = self._tracing
        self._tracing = None
        if tracing is not None and tracing.wants():
            self._span = CallSpan(tracing, self.method, endpoint)
            self.metadata = self._span.with_context(self._metadata)

    def _end_span(self, raised: BaseException | None = None) -> None:
        """End the call's span with the status that the call has now.

        Args:
            raised: the exception in the caller's code, if any.
        """
        if self._span is not None:
            self._span.end(None if self._is_between_streams else self._stream.status, raised)
            self._span = None

    def _fail_span(self, error: BaseException) -> None:
        """End the span of a call whose `async with` block has failed to begin."""
        if self._span is not None:
            self._span.end_after(error)
            self._span = None

    async def _enter_interceptors(self) -> None:
        interceptors = self._stream.caller.target.interceptors
        if not interceptors:
            return
        original = self._metadata
        around = AsyncExitStack()
        try:
            try:
                for interceptor in interceptors:
                    await around.enter_async_context(interceptor(self))
                self._around = around
            except BaseException:
                async with around:  # only now, since leaving an empty stack would slow down every call
                    raise
        except BaseException:
            self._stream.end_with(Cancelled("an interceptor has ended the call"))
            raise
        finally:
            self._metadata = original

    async def _exit_interceptors(self, error: BaseException | None) -> bool:
        """Exit the context managers of the call's interceptors. Return whether one of them suppresses the error."""
        around = self._around
        self._around = None
        if around is None:
            return False
        details = (None, None, None) if error is None else (type(error), error, error.__traceback__)
        return bool(await around.__aexit__(*details))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self._leave(error)
        except BaseException as late_error:
            if not await self._exit_interceptors(late_error):
                raise
        if self._around is not None:
            await self._exit_interceptors(error)

    async def _leave(self, error: BaseException | None) -> None:
        try:
            if error is None and self._ended_by is not None and self._has_ended_last():
                await self._wait_for_status()
            if error is None and self._stream.outcome is None and self._is_about_to_end():
                if self.method.server_streaming:
                    self._commit()  # nobody would read the replies of another attempt
                await self.recv_trailing_metadata()
        finally:
            stream = self._stream
            stream.report(error)
            if self._span is not None:
                self._end_span(error)
            if self._replayer is not None:
                self._replayer.cancel()
            if not stream.is_open or self._is_between_streams:  # another task must not open a stream now
                self._end_with(Cancelled("the call is over"))
            stream.release()
            if self._binding is TENTATIVE:
                self._commit()
            # Break the cycles: an error's traceback refers to this call, and a failed task to its error.
            self._owner = self._sender = self._replayer = self._ended_by = None
            if stream.failure is not None:
                stream.forget_failure()

    def _has_ended_last(self) -> bool:
        """Return whether the current task's last act on the call was to end the requests.

        A read in a task that has finished counts as an act, too, since Python 3.11's `wait_for` makes such tasks.
        """
        if self._ended_by is not asyncio.current_task():
            return False
        receiver = self._other_receiver()
        return not self._has_asked or (receiver is not None and not receiver.done())

    def _other_receiver(self) -> asyncio.Task[object] | None:
        """Return the task that has last waited for a reply, unless that task has entered the block or is leaving it."""
        receiver = self._stream.receiver
        return None if receiver in (self._owner, asyncio.current_task()) else receiver

    async def _wait_for_status(self) -> None:
        """Let the handler of a two-way call finish, for at most `_STATUS_WAIT` seconds. Raises the call's error."""
        if not self._is_running() and self._other_receiver() is not None:
            return  # another task has got the status
        await asyncio.sleep(0)  # a task that the block has started for the replies may not have run yet
        self._stream.is_left = True
        limit = asyncio.timeout(_STATUS_WAIT)
        try:
            async with limit:
                if (receiver := self._other_receiver()) is not None:  # reading beside it would take its replies
                    while not receiver.done() and self._is_running() and not self._stream.is_read:
                        await asyncio.wait([receiver], timeout=_STATUS_CHECK)
                await self.recv_trailing_metadata()
        except TimeoutError:
            if not limit.expired():
                raise
            if not self._stream.is_answered:
                _warn_once_of_cancelling(self.method.path)
                await self.cancel()

    def _is_about_to_end(self) -> bool:
        """Return whether the call is expected to end without further action by the caller.

        That requires that the whole request was sent, and the call has not failed. If the replies are a stream,
        they must also have arrived. Leaving the `async with` block then waits for the call's status, instead of
        cancelling the call.
        """
        if self._stream.failure is not None or self._request is not SENT:
            return False
        return not self.method.server_streaming or self._stream.is_answered

    # ---------------------------------------------------------------- deprecated

    @property
    @_compat.deprecated("use Channel(wait_for_ready=True)")
    def wait_for_ready(self) -> bool:
        return self._stream.caller.target.wait_for_ready

    @wait_for_ready.setter
    @_compat.deprecated("use Channel(wait_for_ready=True)")
    def wait_for_ready(self, value: bool) -> None:
        self._stream.caller = _compat.load("rpc._old_forms").WithOwnTarget(self._stream.caller)
        self._stream.caller.target.wait_for_ready = value
