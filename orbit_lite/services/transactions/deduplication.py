"""A window of handled messages, so that a repeated message gets the answer of the first one. Pure except for futures.

While a message is still being handled, its duplicates wait for the same result. We forget transient failures
(`retryable`) at once, because the sender should retry. Any other failure is an answer: we keep its text and its
`executed`. The window is limited in entries and in age, and never drops a message that is being handled.

A handler goes on when all its callers have left, since a retry is probably on its way. It is *abandoned* until then.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import partial
from typing import Any, NamedTuple

from orbit_lite._base.runtime.outcomes import future_of, task_of
from orbit_lite.errors import Executed, NetworkError, OrbitError, OverloadedError, from_description

#: Characters that we keep of a failure's text.
_LONGEST = 800
#: Number of abandoned handlers from which new messages are refused.
MAX_ABANDONED = 1_000


class _Failure(NamedTuple):
    """What is kept of a handler's error, whose traceback would hold the handler's variables, and so the message."""

    description: str
    executed: Executed


class DeduplicationWindow:
    """Remembers the outcomes of recent messages, so that a repeated message is not handled twice.

    Args:
        size: the number of answers to keep.
        age: seconds for which an answer is kept.
        clock: returns monotonic seconds.
    """

    def __init__(self, *, size: int, age: float, clock: Callable[[], float]) -> None:
        self._size = size
        self._age = age
        self._clock = clock
        self._answers: OrderedDict[Hashable, tuple[float, _Failure | None]] = OrderedDict()
        self._running: dict[Hashable, asyncio.Future[None]] = {}
        self._callers: Counter[asyncio.Future[None]] = Counter()  # of the running handlers that have any
        #: Messages that got the answer of an earlier one.
        self.duplicates = 0

    @property
    def tasks(self) -> list[asyncio.Task[None]]:
        """The tasks that are handling a message at the moment."""
        return [task_of(future) for future in self._running.values()]

    async def once(self, key: Hashable, handle: Callable[[], Awaitable[None]]) -> None:
        """Run `handle`, unless the outcome of an earlier run for `key` is still remembered.

        If that earlier run has failed, raise its error again.
        """
        self._forget_old()
        if key in self._answers:
            self.duplicates += 1
            failure = self._answers[key][1]
            if failure is not None:
                error = from_description(failure.description)
                error.executed = failure.executed
                raise error
            return
        await self.join(key, partial(self._run, key, handle))

    async def join(self, key: Hashable, handle: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start `handle()` in a task, unless the task for this key is still running. Then wait for the task to end.

        Cancelling this call does not cancel the task.

        Raises:
            OverloadedError: too many tasks are still running although all their callers have stopped waiting.
            Exception: the error that the task has raised.
        """
        task = self._running.get(key)
        if task is not None:
            self.duplicates += 1
        elif len(self._running) - len(self._callers) >= MAX_ABANDONED:
            raise OverloadedError(f"{MAX_ABANDONED} handlers of transaction messages have outlasted their callers")
        else:
            task = self._running[key] = future_of(handle(), name="a transaction message")
            task.add_done_callback(partial(self._ended, key))
        self._callers[task] += 1
        try:
            await asyncio.wait([task])
        finally:
            self._callers[task] -= 1
            if self._callers[task] <= 0:
                del self._callers[task]
        if task.cancelled():
            raise NetworkError("the handler was cancelled", executed=Executed.MAYBE)
        task.result()

    def _ended(self, key: Hashable, task: asyncio.Future[None]) -> None:
        del self._running[key]
        del self._callers[task]
        if not task.cancelled():
            task.exception()  # else asyncio would log it if no caller is left

    async def _run(self, key: Hashable, handle: Callable[[], Awaitable[None]]) -> None:
        try:
            await handle()
        except OrbitError as error:
            if not error.retryable:
                self._remember(key, _Failure(error.description[:_LONGEST], error.executed))
            raise
        else:
            self._remember(key, None)

    def _remember(self, key: Hashable, answer: _Failure | None) -> None:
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
