"""A coroutine that a blocking thread runs on an event loop.

This is `asyncio.run_coroutine_threadsafe` without its future. That future has a lock, which Ctrl-C can leave taken, and
the loop would then wait for it for ever. Here the two sides share only lists and flags, as in `handover`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Generic, TypeVar, cast

from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.rpc.client.handover import Waiting, post

R = TypeVar("R")


class LoopCall(Waiting, Generic[R]):
    """One coroutine and its outcome. `LoopThread.submit` starts it, and any thread may cancel it.

    Create it before the `try` that starts it, and cancel it in the `finally`, so that no interrupt leaves it running.

    Args:
        closed: returns the error of a call that was cancelled, or whose loop has ended.
        on_end: is called with the call's error, or with None. Any thread may call it, also more than once.
    """

    _loop: asyncio.AbstractEventLoop | None = None
    _task: asyncio.Future[R] | None = None  # only the loop uses it

    def __init__(
        self, closed: Callable[[], Exception], on_end: Callable[[BaseException | None], object] | None = None
    ) -> None:
        super().__init__()
        self._closed = closed
        self._on_end = on_end
        self._ends: list[tuple[R | None, BaseException | None]] = []  # if threads race, the first entry counts
        self._jobs: deque[Callable[[], None]] = deque()
        self._running: set[LoopCall[Any]] = set()

    def start(
        self, loop: asyncio.AbstractEventLoop, begin: Callable[[], Coroutine[Any, Any, R]], running: set[LoopCall[Any]]
    ) -> None:
        """Let the loop call `begin` and run its coroutine, in a copy of this thread's context.

        Args:
            running: has this call until it has ended.
        """
        self._loop = loop
        self._running = running
        running.add(self)
        post(loop, self._begin, begin)
        if loop.is_closed():
            self.cancel()

    def result(self) -> R:
        """Block until the call has ended, and return its result or raise its error. Only one thread may ask, once."""
        while not self._ends:
            self.block_until(self._has_news)
            while self._jobs and not self._ends:
                self._jobs.popleft()()
        result, error = self._ends[0]
        self._ends[0] = None, None  # breaks the cycle through the error's traceback
        try:
            if error is not None:
                raise error
        finally:
            del error
        return cast(R, result)

    def _has_news(self) -> object:
        return self._ends or self._jobs

    def run_on_waiting_thread(self, job: Callable[[], None]) -> None:
        """Let the thread that waits in `result` run a function. It is dropped if the call ends first."""
        self._jobs.append(job)
        self.wake_threads()

    def cancel(self) -> None:
        """End the call with the error of `closed`, unless it has ended. Its task is cancelled soon afterwards."""
        if self._ends:
            return
        if self._loop is not None:
            post(self._loop, self._cancel_task)  # first, since an interrupt may follow
        self._end(None, self._closed())

    def _end(self, result: R | None, error: BaseException | None) -> None:
        if not self._ends:
            self._ends.append((result, error))
        self._running.discard(self)
        if self._on_end is not None:
            self._on_end(error)
        self.wake_threads()

    # ---------------------------------------------------------------- on the loop

    def _begin(self, begin: Callable[[], Coroutine[Any, Any, R]]) -> None:
        try:
            work = begin()
        except Exception as error:  # noqa: BLE001  # the caller gets it
            self._end(None, error)
            return
        self._task = future_of(work, loop=self._loop, expected=Exception)
        self._task.add_done_callback(self._task_done)
        if self._ends:
            self._task.cancel()

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _task_done(self, task: asyncio.Future[R]) -> None:
        self._task = None
        error = self._closed() if task.cancelled() else task.exception()
        self._end(task.result() if error is None else None, error)
