"""A window of handled messages, so that a repeated message gets the answer of the first one. Pure except for futures.

While a message is still being handled, its duplicates wait for the same result. We forget transient failures
(`retryable`) at once, because the sender should retry. Any other failure is an answer: we keep its text, like a
success. The window is limited in entries and in age, and never drops a message that is being handled.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable

from orbit_lite.background import create_task
from orbit_lite.errors import OrbitError, from_description

__all__ = ["DeduplicationWindow"]

#: Characters that we keep of a failure's text.
_LONGEST = 800


class DeduplicationWindow:
    """size: the number of answers to keep. age: how long to keep them, in seconds. clock: monotonic seconds."""

    def __init__(self, *, size: int, age: float, clock: Callable[[], float]) -> None:
        self._size = size
        self._age = age
        self._clock = clock
        self._answers: OrderedDict[Hashable, tuple[float, str | None]] = OrderedDict()
        self._running: dict[Hashable, asyncio.Task[None]] = {}
        #: Messages that got the answer of an earlier one.
        self.duplicates = 0

    async def once(self, key: Hashable, handle: Callable[[], Awaitable[None]]) -> None:
        """Run `handle` unless this key was handled within the window. Raises the error of the first run.

        When the caller that started the run is cancelled, the run continues as long as another caller waits for it.
        """
        while (task := self._running.get(key)) is not None and task.cancelling():
            await asyncio.wait([task])  # all its callers have left: let it end, then run again
        self._forget_old()
        if key in self._answers:
            self.duplicates += 1
            failure = self._answers[key][1]
            if failure is not None:
                raise from_description(failure)
            return
        if task is None:
            task = self._running[key] = create_task(self._run(key, handle))
            task.add_done_callback(_retrieve)
        else:
            self.duplicates += 1
        await _join(task)

    async def _run(self, key: Hashable, handle: Callable[[], Awaitable[None]]) -> None:
        try:
            await handle()
        except OrbitError as error:
            if not error.retryable:
                # We do not keep the error itself: its traceback holds the handler's variables, and so the message.
                self._remember(key, error.description[:_LONGEST])
            raise
        else:
            self._remember(key, None)
        finally:
            del self._running[key]

    def _remember(self, key: Hashable, answer: str | None) -> None:
        self._answers[key] = self._clock(), answer
        while len(self._answers) > self._size:
            self._answers.popitem(last=False)

    def _forget_old(self) -> None:
        limit = self._clock() - self._age
        while self._answers:
            oldest = next(iter(self._answers))
            if self._answers[oldest][0] > limit:
                return
            del self._answers[oldest]


_waiters: dict[asyncio.Task[None], int] = {}


async def _join(task: asyncio.Task[None]) -> None:
    """Wait for a task that others wait for, too. Cancel the task when its last waiter is cancelled."""
    _waiters[task] = _waiters.get(task, 0) + 1
    try:
        await asyncio.shield(task)
    finally:
        _waiters[task] -= 1
        if not _waiters[task]:
            del _waiters[task]
            task.cancel()  # no effect if it is done


def _retrieve(task: asyncio.Task[None]) -> None:
    """Mark the exception as retrieved, so that asyncio does not log it: the waiters have received it."""
    if not task.cancelled():
        task.exception()
