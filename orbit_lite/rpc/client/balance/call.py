"""A balanced call in grpclib's shape, which betterproto's stubs use. Each attempt is a ClientCall.

A call with one request keeps it for further attempts: a unary call until its end, a stream of replies until the
response headers commit it (gRFC A6). A stream of requests is not kept, so it has one attempt.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from types import TracebackType
from typing import Generic, TypeVar, cast

from orbit_lite.background import create_task
from orbit_lite.errors import InternalError, OrbitError
from orbit_lite.rpc.client.balance.course import Course
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.errors import Cancelled
from orbit_lite.rpc.wire.metadata import Metadata

__all__ = ["BalancedCall"]

Q = TypeVar("Q")
R = TypeVar("R")


class BalancedCall(Generic[Q, R]):
    """Use it as `async with channel.request(…) as call`, like a ClientCall, which documents the methods."""

    def __init__(self, course: Course, method: Method) -> None:
        self.method = method
        self._course = course
        self._request: Q | None = None
        self._shown: ClientCall[Q, R] | None = None  # the attempt whose metadata the caller sees
        self._open: tuple[PooledChannel, ClientCall[Q, R]] | None = None  # a stream's attempt, until it is left
        self._unary: asyncio.Task[list[R | None]] | None = None
        self._is_awaited = False  # whether the caller has got the outcome of `_unary`
        self._failure: OrbitError | None = None

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata in the response's headers."""
        return None if self._shown is None else self._shown.initial_metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata in the response's trailers."""
        return None if self._shown is None else self._shown.trailing_metadata

    @property
    def peer(self) -> Peer | None:
        """The server that has answered."""
        return None if self._shown is None else self._shown.peer

    # ------------------------------------------------------------ attempts

    def _attempt(self, channel: PooledChannel) -> ClientCall[Q, R]:
        method, course = self.method, self._course
        self._shown = channel.request(
            method.path,
            method,
            method.request_type,
            method.reply_type,
            timeout=course.timeout,
            metadata=course.metadata,
        )
        return self._shown

    async def _ask(self, channel: PooledChannel) -> tuple[ClientCall[Q, R], R | None]:
        async with self._attempt(channel) as call:
            await call.send_message(cast(Q, self._request), end=True)
            return call, await call.recv_message()

    async def _run_unary(self) -> list[R | None]:
        self._shown, reply = await self._course.unary(self._ask)
        return [reply]

    async def _begin_stream(self, channel: PooledChannel) -> ClientCall[Q, R]:
        if self._failure is not None:
            raise self._failure
        call = await self._attempt(channel).__aenter__()
        self._open = channel, call
        if not self.method.client_streaming:
            try:
                await call.send_message(cast(Q, self._request), end=True)
            except OrbitError as error:
                await self._leave(error)
                raise
        return call

    async def _leave(self, error: BaseException | None) -> None:
        attempt, self._open = self._open, None
        if attempt is not None:
            await attempt[1].__aexit__(None if error is None else type(error), error, None)

    async def _committed(self) -> ClientCall[Q, R]:
        """Return the attempt of a stream that has got response headers."""
        while self._open is not None:
            channel, call = self._open
            try:
                await call.recv_initial_metadata()
            except OrbitError as error:
                if self._request is None or (delay := self._course.failed(error, channel)) is None:
                    self._request = None
                    raise
                with suppress(OrbitError):  # interceptors re-raise the error
                    await self._leave(error)
                await asyncio.sleep(delay)
                await self._send_stream()
            else:
                self._request = None
                return call
        raise self._failure or InternalError("reply awaited before the request was sent", method=self.method.path)

    async def _send_stream(self) -> None:
        try:
            await self._course.run(self._begin_stream)
        except OrbitError as error:
            self._failure = error
            raise

    async def _replies(self, unary: asyncio.Task[list[R | None]]) -> list[R | None]:
        if not unary.done():
            await asyncio.wait([unary])
        if self._failure is not None:
            raise self._failure
        self._is_awaited = True
        return unary.result()

    # ------------------------------------------------------------ as in ClientCall

    async def send_request(self) -> None:
        """Do nothing: the headers leave with the message."""

    async def end(self) -> None:
        """Do nothing: the one message ends the request."""

    async def send_message(self, message: Q, *, end: bool = False) -> None:
        """Send the request."""
        if self._failure is not None or self._unary is not None or self._open is not None:
            raise self._failure or InternalError("second message of a unary request", method=self.method.path)
        self._request = message
        if self.method.is_unary:
            self._unary = create_task(self._run_unary(), name=self.method.path)
        else:
            await self._send_stream()

    async def recv_initial_metadata(self) -> None:
        """Wait for the response's headers."""
        await (self._committed() if self._unary is None else self._replies(self._unary))

    async def recv_message(self) -> R | None:
        """Return the next reply, or None at the end."""
        if self._unary is not None:
            replies = await self._replies(self._unary)
            return replies.pop() if replies else None
        call = self._open[1] if self._open is not None and self._request is None else await self._committed()
        return await call.recv_message()

    async def recv_trailing_metadata(self) -> None:
        """Wait for the end of the call, and drop the replies that were not received."""
        while await self.recv_message() is not None:
            pass

    def __aiter__(self) -> AsyncIterator[R]:
        return self

    async def __anext__(self) -> R:
        if (message := await self.recv_message()) is None:
            raise StopAsyncIteration
        return message

    async def cancel(self) -> None:
        """Cancel the call with all its attempts."""
        self._failure, self._request = Cancelled("the call was cancelled", method=self.method.path), None
        if self._unary is not None:
            self._unary.cancel()
        elif self._open is not None:
            await self._open[1].cancel()

    async def __aenter__(self) -> ClientCall[Q, R]:
        if self.method.client_streaming:
            return await self._course.run(self._begin_stream)
        return cast("ClientCall[Q, R]", self)  # it lacks only what streams of requests need

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._unary is None:
            await self._leave(error)
        elif not self._is_awaited and error is None and self._failure is None:
            await self._unary  # as a ClientCall waits for its status
        elif self._unary.cancel() or not self._is_awaited:
            await asyncio.gather(self._unary, return_exceptions=True)
