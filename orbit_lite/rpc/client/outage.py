"""The calls that wait for a server during an outage.

Some changes come without an event: the next dial gets due, or a breaker admits its probe. Only the oldest call looks
for these changes. The other calls sleep until they are woken, so an outage costs the same however many calls wait.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Generic, TypeVar

from orbit_lite._base.runtime.loop_hooks import cancel_before_close
from orbit_lite.errors import ConnectError

#: Least seconds between two dials for waiting calls, however small `redial_initial` is.
_PAUSE = 0.05

C = TypeVar("C")


class WaitingCalls(Generic[C]):
    """Waiting calls, in the order of their arrival. Any hashable object may stand for a call.

    Attributes:
        asleep: the calls that have not been woken, each with the future that it awaits.
    """

    def __init__(self) -> None:
        self.asleep: dict[C, asyncio.Future[None]] = {}
        self._calls: OrderedDict[C, None] = OrderedDict()

    @property
    def oldest(self) -> C | None:
        """The call that has waited longest, or None if no call waits."""
        return next(iter(self._calls), None)

    @contextmanager
    def joined_by(self, call: C) -> Iterator[C]:
        """Count a call as waiting during the block. When the oldest call leaves, the next is woken to take over."""
        self._calls[call] = None
        try:
            yield call
        finally:
            was_oldest = call is self.oldest
            del self._calls[call]
            if was_oldest:
                self.wake_oldest()

    async def sleep(self, call: C, seconds: float = inf) -> None:
        """Wait until the call is woken, but at most for `seconds`."""
        loop = asyncio.get_running_loop()
        woken = self.asleep[call] = cancel_before_close(loop.create_future())
        timer = None if seconds == inf else loop.call_later(max(0.0, seconds), self.wake, [call])
        try:
            await woken
        finally:
            self.asleep.pop(call, None)
            if timer is not None:
                timer.cancel()

    def wake(self, calls: Iterable[C]) -> None:
        """Wake those of the calls that are asleep."""
        for call in list(calls):
            woken = self.asleep.pop(call, None)
            if woken is not None and not woken.done() and not woken.get_loop().is_closed():
                woken.set_result(None)

    def wake_oldest(self) -> None:
        if self.oldest is not None:
            self.wake([self.oldest])

    def wake_all(self) -> None:
        if self.asleep:
            self.wake(self._calls)


class Outage:
    """The calls with `wait_for_ready` that wait for one server. The oldest of them dials."""

    def __init__(self) -> None:
        self.calls: WaitingCalls[object] = WaitingCalls()
        self._loop: asyncio.AbstractEventLoop | None = None  # of these calls

    async def wait(
        self, *, is_over: Callable[[], bool], pause: Callable[[], float], dial: Callable[[], Awaitable[None]]
    ) -> None:
        """Wait until `is_over` is true. Whatever makes it true must call `wake_all`.

        Args:
            pause: returns the seconds until the next dial is allowed.
            dial: tries to connect, and may raise ConnectError.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:  # the oldest call of another loop may never run again
            self.calls = WaitingCalls()
            self._loop = loop
        calls = self.calls
        with calls.joined_by(object()) as call:
            while not is_over():
                if call is not calls.oldest:
                    await calls.sleep(call)
                    continue
                await calls.sleep(call, max(_PAUSE, pause()))
                with suppress(ConnectError):
                    await dial()

    def wake_all(self) -> None:
        """Let each call check whether its wait is over."""
        self.calls.wake_all()
