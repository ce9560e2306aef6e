"""The blocking form of `open_call`. One task on the loop has the call's block, and runs the thread's steps in it."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Generic, Self, TypeVar

from orbit_lite.errors import Executed, OrbitError
from orbit_lite.rpc.client.blocking import BlockingChannel
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.client.handover import CAPACITY, post
from orbit_lite.rpc.client.watched import Watched
from orbit_lite.rpc.wire.errors import Cancelled
from orbit_lite.rpc.wire.metadata import Metadata

Q = TypeVar("Q")
R = TypeVar("R")
#: An operation on the call. None leaves the block, and an error leaves it by that error.
_Step = Callable[[ClientCall[Any, Any]], Awaitable[Any]] | OrbitError | None


async def _receive(call: ClientCall[Any, R]) -> list[R | None]:
    """Return the next reply, and a few more if they have arrived. Each step costs two switches of the thread."""
    replies = [await call.recv_message()]
    with suppress(OrbitError):  # a failed call stays failed, so the next step raises it
        while len(replies) < CAPACITY and call._has_reply_at_hand():
            replies.append(await call.recv_message())
    return replies


class BlockingCall(Generic[Q, R]):
    """A `ClientCall` without `await`, for one thread at a time. Use it as `with open_call(stub.get) as call`."""

    def __init__(self, channel: BlockingChannel, signature: tuple[Any, ...], options: dict[str, Any]) -> None:
        self._channel = channel
        self._watched = Watched(channel._channel)
        self._signature = signature
        self._options = options
        self._takes_steps = False
        self._replies: deque[R | None] = deque()  # that the loop has handed over, and the thread has not read

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata in the response's headers; None until they arrive."""
        return None if self._watched.call is None else self._watched.call.initial_metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata in the response's trailers; None until they arrive."""
        return None if self._watched.call is None else self._watched.call.trailing_metadata

    def send_message(self, message: Q, *, end: bool = False) -> None:
        """Send a request. With `end`, it is the last."""
        self._perform(lambda call: call.send_message(message, end=end))

    def send_all(self, messages: Iterable[Q]) -> None:
        """Send all requests of an iterable, and end them."""
        for message in messages:
            self.send_message(message)
        self.end()

    def end(self) -> None:
        """End the requests."""
        self._perform(lambda call: call.end())

    def recv_initial_metadata(self) -> None:
        """Wait for the response's headers, which sets `initial_metadata`."""
        self._perform(lambda call: call.recv_initial_metadata())

    def recv_message(self) -> R | None:
        """Return the next reply, or None at the end. Raises the call's error."""
        if not (self._replies and self._takes_steps):
            self._replies.extend(self._perform(_receive))
        return self._replies.popleft()

    def recv_trailing_metadata(self) -> None:
        """Wait for the end of the call, which sets `trailing_metadata`. Unread replies are dropped."""
        self._replies.clear()
        self._perform(lambda call: call.recv_trailing_metadata())

    def cancel(self) -> None:
        """Cancel the call."""
        self._replies.clear()
        self._perform(lambda call: call.cancel())

    def __iter__(self) -> Iterator[R]:
        while (reply := self.recv_message()) is not None:
            yield reply

    def __enter__(self) -> Self:
        self._loop = self._channel._loop.ready()
        self._steps: asyncio.Queue[_Step] = asyncio.Queue()
        self._outcomes = self._channel._call_for_many(self._loop, self._run, None, self._watched, sends_many=False)
        next(self._outcomes)
        self._takes_steps = True
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if self._takes_steps and (error is None or isinstance(error, OrbitError)):
                self._perform(error)
        finally:
            self._takes_steps = False
            self._replies.clear()
            self._outcomes.close()  # this cancels the call, unless it has ended

    def _perform(self, step: _Step) -> Any:
        if not self._takes_steps:
            raise Cancelled("the call is used outside its `with` block, or has ended", executed=Executed.MAYBE)
        self._takes_steps = False  # if the wait is interrupted, no later step may get this step's outcome
        post(self._loop, self._steps.put_nowait, step)
        outcome = next(self._outcomes, None)
        self._takes_steps = True
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def _run(self, _request: None) -> AsyncGenerator[object, None]:
        """Yield once the block is entered, and then the result or the error of each step."""
        step: _Step = None
        try:
            async with self._watched.request(*self._signature, **self._options) as call:
                yield None
                while callable(step := await self._steps.get()):
                    try:
                        yield await step(call)
                    except Exception as error:  # noqa: BLE001  # the caller's thread raises it
                        yield error
                if step is not None:
                    raise step
        except OrbitError as error:
            if error is not step:  # that error is already leaving the caller's block
                raise
