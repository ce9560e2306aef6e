"""The `async with` block of a client's call: its task, its span, its duration and its interceptors.

Interceptors are context managers. Normally a retry exits them for the failed attempt, and enters them again for the
next. In three cases they stay entered instead:

- The task that retries is not the task that entered them. They may hold that task's context variables or timeouts,
  which no other task can release.
- The requests are a stream. Any of the tasks that use such a call may be the one that retries it.
- One of them has replaced `send_message` or `recv_message`. The retry runs inside that replacement, and a second
  replacement would see each later message again. The same holds for grpclib's listeners.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from time import monotonic
from typing import TYPE_CHECKING, Any

from orbit_lite.errors import OrbitError, Status
from orbit_lite.rpc.client.calls.counting import count_call, status_after
from orbit_lite.rpc.client.calls.stream import ClientStream
from orbit_lite.rpc.client.target import Target
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.interceptors import InterceptedCall, Interceptor
from orbit_lite.rpc.tracing import CallSpan, CallTracing
from orbit_lite.rpc.wire.errors import Cancelled
from orbit_lite.rpc.wire.metadata import Metadata

if TYPE_CHECKING:
    from orbit_lite.telemetry.metrics import MethodStats

_REPLACEABLE = frozenset({"send_message", "recv_message"})


def refusal() -> Cancelled:
    """Return what a call raises from then on, if an interceptor has raised before its `yield`."""
    return Cancelled("an interceptor has ended the call")


class CallScope:
    """Begins and ends what surrounds a call and each of its attempts. It sends and receives nothing.

    Args:
        tracing: None if the call is not traced, or if the code around the call makes its span.

    Attributes:
        metadata: the request's metadata without the changes of interceptors, which run again for a retry.
        owner: the task that runs the block. None outside the block.
        span: the call's span, until it has ended.
        stats: counts the call, until it has ended.
        stays_entered: whether a retry never runs the interceptors again.
    """

    __slots__ = (
        "_call",
        "_entered",
        "_refusal",
        "_started",
        "_tracing",
        "metadata",
        "owner",
        "span",
        "stats",
        "stays_entered",
    )

    def __init__(self, metadata: Metadata, tracing: CallTracing | None) -> None:
        self.metadata = metadata
        self.owner: asyncio.Task[object] | None = None
        self.span: CallSpan | None = None
        self.stats: MethodStats | None = None
        self._refusal: OrbitError | None = None  # of the last message that the call has refused to send
        self.stays_entered = False
        self._tracing = tracing
        self._call: InterceptedCall | None = None  # the interceptors' argument; None if there are none
        self._entered: AbstractAsyncContextManager[object] | None = None

    # ---------------------------------------------------------------- the block

    def begin(self, call: InterceptedCall, target: Target) -> None:
        """Begin the block and the span. `enter_interceptors` follows if there are any, and later `exit`."""
        self.owner = asyncio.current_task()
        if self._tracing is not None:
            self.sample(call, target.endpoint)

    def exit(self, error: BaseException | None) -> Awaitable[object]:
        """Exit the interceptors. The result is true if one of them suppresses the error."""
        self.owner = None  # breaks the cycle through a failed task's error
        self._call = None
        return self._exit_interceptors(error)

    # ---------------------------------------------------------------- retries

    async def end_attempt(self, failed: ClientStream[Any]) -> None:
        """End the span of a failed retry, and exit the interceptors if they can be entered again.

        Raises what an interceptor raises in place of the attempt's error.
        """
        if self.span is not None:
            self.span.end_retry(failed.status)
        if self._reenters(failed):
            await self._exit_interceptors(failed.failure)

    def metadata_after(self, failed: ClientStream[Any]) -> Metadata:
        """Return the metadata with which the next attempt begins."""
        return self.metadata if self._reenters(failed) else failed.metadata

    async def begin_retry(self, stream: ClientStream[Any]) -> None:
        """Begin the span of a retry on `stream`, and enter the interceptors that `end_attempt` has exited."""
        if self.span is not None:
            stream.metadata = self.span.begin_retry(stream.caller.target.endpoint, stream.metadata)
        if self._call is not None and self._reenters(stream):
            try:
                await self.enter_interceptors(self._call, stream.caller.target.interceptors)
            except BaseException:
                stream.end_with(refusal())
                raise

    def _reenters(self, stream: ClientStream[Any]) -> bool:
        if self.stays_entered or (self._call is not None and not _REPLACEABLE.isdisjoint(vars(self._call))):
            return False
        return not stream.method.client_streaming and asyncio.current_task() is self.owner

    # ---------------------------------------------------------------- the span and the duration

    def count_in(self, stats: MethodStats) -> None:
        """Let the call's duration, from now on, count in `stats`."""
        self.stats = stats
        self._started = monotonic()

    def sample(self, call: InterceptedCall, endpoint: Endpoint | None) -> None:
        """Decide whether the call is traced, and begin its span if it is. Only the first decision counts."""
        tracing = self._tracing
        self._tracing = None
        if tracing is not None and tracing.wants():
            self.span = CallSpan(tracing, call.method, endpoint)
            call.metadata = self.span.with_context(call.metadata)

    def note_end(self, status: Status | None, raised: BaseException | None = None) -> None:
        """End the call's span, and count the call. Only the first end counts.

        Args:
            status: None if the caller leaves the call before its end.
            raised: the exception in the caller's code, if any. It counts only if it came from `note_refusal`.
        """
        if status is None and self._refusal is not None and raised is self._refusal:
            status = self._refusal.code
        self._refusal = None  # its traceback refers to the call
        if self.span is not None:
            self.span.end(status)
            self.span = None
        self._count(Status.CANCELLED if status is None else status)

    def note_failed_start(self, error: BaseException) -> None:
        """End the span of a call whose block has failed to begin, and count the call. `exit` must not follow."""
        self._call = None
        if self.span is not None:
            self.span.end_after(error)
            self.span = None
        self._count(status_after(error))

    def note_refusal(self, error: OrbitError) -> None:
        """Record that the call has refused to send a message. If the error ends the block, it is the call's status."""
        if self.span is not None or self.stats is not None:
            self._refusal = error

    def _count(self, status: Status) -> None:
        if self.stats is not None:
            count_call(self.stats, status, self._started)
            self.stats = None

    # ---------------------------------------------------------------- the interceptors

    async def enter_interceptors(self, call: InterceptedCall, interceptors: Sequence[Interceptor]) -> None:
        """Enter the interceptors, the first one outermost. If one raises, exit those around it."""
        self._call = call
        original = self.metadata
        try:
            first = interceptors[0](call)
            if len(interceptors) == 1 and hasattr(first, "__aexit__"):  # for speed, one interceptor gets no stack
                await first.__aenter__()
                self._entered = first
                return
            entered = AsyncExitStack()
            try:
                await entered.enter_async_context(first)
                for interceptor in interceptors[1:]:
                    await entered.enter_async_context(interceptor(call))
                self._entered = entered
            except BaseException:
                async with entered:  # only now, since leaving an empty stack would slow down every call
                    raise
        finally:
            self.metadata = original

    def _exit_interceptors(self, error: BaseException | None) -> Awaitable[object]:
        entered = self._entered
        self._entered = None
        if entered is None:
            return _suppress_nothing()
        if error is None:
            return entered.__aexit__(None, None, None)
        return entered.__aexit__(type(error), error, error.__traceback__)


async def _suppress_nothing() -> bool:
    return False
