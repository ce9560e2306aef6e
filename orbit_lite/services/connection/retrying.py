"""Retries the calls on one actor stream in place of their caller, since Orbit-RS's client never repeats a call.

When a call is refused, its actor gets a *retry queue*. All refused and all new calls of that actor wait there, in the
order in which they came. After a pause, only the first call is tried. Once a call gets through, the others follow.
Calls of other actors never meet the queue.

No attempt is cut short. Attempts stop sooner if refusals are slow, so that the last one arrives within Orbit-RS's 30 s.
A call that another node has passed on is not retried.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Final

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.attempts import retry
from orbit_lite.errors import Executed, OrbitError
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, Message
from orbit_lite.model.retries import Caller, Retries

#: Seconds after its arrival until which a call is retried. Orbit-RS's client waits 30 s for the result.
_PATIENCE: Final = 25.0
#: Seconds after its arrival by which a call's last refusal must be on its way to that client.
_LAST_REFUSAL: Final = 29.0
#: Seconds after which an attempt without an answer lets the next calls follow: its method may be waiting for them.
_HEAD_START: Final = 1.0
#: Calls of one queue that are under way at once, plus one for each new call. A whole queue might overflow a mailbox.
_AT_ONCE: Final = 64


class _RetryQueue:
    """The calls that wait for one actor, by the numbers of their arrival.

    Attributes:
        refusal: the last error that said that a call did not run.
        refusal_seconds: the longest time that a refusal has taken since a call last succeeded.
        numbers: the calls that have not got through yet, sorted.
        calls: how many unanswered calls have used the queue.
    """

    def __init__(self, refusal: OrbitError) -> None:
        self.refusal = refusal
        self.refusal_seconds = 0.0
        self.calls = 0
        self.numbers: list[int] = []
        self._waiting: dict[int, asyncio.Future[None]] = {}
        self._allowed = 1  # how many of the first calls may be under way; 0 during a pause

    @property
    def is_clear(self) -> bool:
        """Whether a new call may begin at once, because no call waits, and none is still testing the way."""
        return not self.numbers or (self._allowed == _AT_ONCE and not self._waiting)

    def note_refusal(self, refusal: OrbitError, seconds: float) -> None:
        """Record that an attempt was refused after `seconds`."""
        self.refusal = refusal
        self.refusal_seconds = min(max(self.refusal_seconds, seconds), _PATIENCE)  # a new call may always try

    def make_room(self) -> None:
        """Let one more call begin, if calls get through. Each new call does this, or the queue might never shrink."""
        if self._allowed == _AT_ONCE and len(self.numbers) >= _AT_ONCE:
            self._wake()
            self.leave(self.numbers[_AT_ONCE - 1], is_through=True)

    def pause(self, seconds: float) -> None:
        """Let no call begin for `seconds`, and then only the first. A pause that has begun is not extended."""
        if self._allowed:
            self._allowed = 0
            asyncio.get_running_loop().call_later(seconds, self._allow, 1)

    async def wait(self, number: int, deadline: float) -> None:
        """Wait until a call may begin; `leave` must follow. Raises the last refusal at the `deadline`."""
        loop = asyncio.get_running_loop()
        if not self.numbers or number > self.numbers[-1] or number not in self.numbers:
            insort(self.numbers, number)
        self._waiting[number] = loop.create_future()
        loop.call_soon(self._wake)  # not at once, or it would overtake calls that were just woken
        try:
            async with asyncio.timeout_at(deadline):
                await self._waiting[number]
        except TimeoutError:
            raise copy(self.refusal) from None
        finally:
            del self._waiting[number]

    def leave(self, number: int, *, is_through: bool) -> None:
        """Take a call out of the queue, if it is there. `is_through` says that its last attempt was not refused."""
        with suppress(ValueError):
            self.numbers.remove(number)
            self._allow(_AT_ONCE if is_through and self._allowed else self._allowed)

    def _allow(self, count: int) -> None:
        self._allowed = count
        self._wake()

    def _wake(self) -> None:
        for number in self.numbers[: self._allowed]:
            waiter = self._waiting.get(number)
            if waiter is not None and not waiter.done():
                waiter.set_result(None)


class StreamRetries:
    """Runs the calls of one stream, and retries those that certainly did not run, by the rules of `OrbitClient`.

    Args:
        send: makes one attempt.
        backoff: the pauses between attempts.
        on_wait: called in the task of a call, whenever the call is about to wait.
        is_draining: returns whether this node is stopping. Then no further retry is planned.
    """

    def __init__(
        self,
        send: Callable[[Message, InvocationRequest], Awaitable[JsonText]],
        backoff: Backoff,
        on_wait: Callable[[InvocationRequest], None],
        is_draining: Callable[[], bool],
    ) -> None:
        self._send = send
        self._backoff = backoff
        self._on_wait = on_wait
        self._is_draining = is_draining
        self._loop = asyncio.get_running_loop()
        self._arrived = 0
        self._queues: dict[AddressableReference, _RetryQueue] = {}

    async def run(self, message: Message, request: InvocationRequest) -> JsonText:
        """Return the result of a call, or raise its last error."""
        self._arrived += 1
        number = self._arrived
        arrival = self._loop.time()
        queue = self._queues.get(request.reference) if self._queues else None
        if queue is not None and not queue.is_clear:
            queue.make_room()
            return await self._run_queued(message, request, number, arrival, None)
        try:
            return await self._send(message, request)
        except OrbitError as error:
            if error.executed is not Executed.NO:
                raise
            return await self._run_queued(message, request, number, arrival, error)

    async def _run_queued(
        self, message: Message, request: InvocationRequest, number: int, arrival: float, refusal: OrbitError | None
    ) -> JsonText:
        """Run a call whose first attempt has met `refusal`, or a new call whose actor has a queue."""
        if refusal is not None:
            self._queues.setdefault(request.reference, _RetryQueue(refusal))
        queue = self._queues[request.reference]
        if refusal is not None and refusal.retryable:
            queue.note_refusal(refusal, self._loop.time() - arrival)
        deadline = arrival + _PATIENCE
        retries = Retries(Caller.CLIENT, self._backoff, deadline)
        let_others_follow = partial(queue.leave, number, is_through=True)

        async def attempt(pause: float) -> JsonText:
            if pause:
                queue.pause(pause)
            self._on_wait(request)
            await queue.wait(number, deadline)
            began = self._loop.time()
            if began + queue.refusal_seconds > arrival + _LAST_REFUSAL:
                # An attempt cannot be cut short: nobody would know whether the call has run.
                retries.backoff = None
                raise copy(queue.refusal)
            if self._is_draining():
                retries.backoff = None
            timer = self._loop.call_later(_HEAD_START, let_others_follow)
            try:
                result = await self._send(message, request)
            except OrbitError as error:
                if error.executed is Executed.NO and error.retryable:
                    queue.note_refusal(error, self._loop.time() - began)
                else:
                    let_others_follow()
                raise
            finally:
                timer.cancel()
            queue.refusal_seconds = 0.0
            let_others_follow()
            return result

        queue.calls += 1
        try:
            if refusal is None:
                try:
                    return await attempt(0.0)
                except OrbitError as error:
                    refusal = error
            return await retry(refusal, retries, attempt)
        finally:
            queue.leave(number, is_through=False)
            queue.calls -= 1
            if not queue.calls:
                del self._queues[request.reference]
