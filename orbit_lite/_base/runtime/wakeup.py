"""Wake a task as soon as its event occurs, instead of in the event loop's next turn.

When an `asyncio.Future` is done, it asks the loop to continue the waiting task. So a task hears of a received message
one turn of the loop, and one system call, later: a third of the cost of a call that is alone. Where no other task runs,
as at the end of `data_received`, the task can continue at once.

That takes an imitation of a future. On an unknown Python, and without fast paths, the task waits for a real one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextvars import Context
from types import SimpleNamespace
from typing import Any, cast

from orbit_lite._base.fast import FAST, IS_KNOWN_PYTHON
from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.internals import FutureLike
from orbit_lite._base.runtime.nesting import may_nest

_IMITATES = FAST and IS_KNOWN_PYTHON
#: For speed: a task that wakes up asks a future for its result, and one of asyncio's own answers without Python code.
#: It needs no real loop, since nobody waits for it.
_FINISHED: asyncio.Future[None] | None = None
if _IMITATES:
    _FINISHED = asyncio.Future(loop=cast(Any, SimpleNamespace(get_debug=bool)))
    _FINISHED.set_result(None)


class _SettleFuture:
    """A callback that completes an `asyncio.Future`.

    A `Wakeup` normally imitates a future. Where it cannot, as on an unknown Python version, its task waits for a real
    future, which this callback completes.
    """

    def __init__(self, future: asyncio.Future[None]) -> None:
        self._future = future

    def __call__(self, _: object) -> None:
        settle([self._future], None)


class Wakeup(FutureLike):
    """A lightweight, single-use future that one task awaits.

    Its method `fire` resumes the task immediately, instead of in the event loop's next iteration. Tasks treat it like
    an asyncio future (PEP 3156). Cancelling the task ends the wait.
    """

    __slots__ = ("_callback", "_cancelled", "_context", "is_done")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.is_done = False
        self.blocks_task = False
        self._callback: Callable[[Any], object] | None = None
        self._context: Context | None = None
        self._cancelled: asyncio.CancelledError | None = None

    def fire(self, _: object = None) -> None:
        """Resume the waiting task at once, within this call. Never call this from inside a task.

        If code may re-enter the event loop, as with nest_asyncio (see `may_nest`), the task resumes in the loop's next
        iteration instead. Do nothing if the wait has already ended.
        """
        if may_nest(self.loop):
            self.fire_soon()
        elif not self.is_done:
            self.is_done = True
            if self._context is not None:
                self._context.run(self._callback, _FINISHED)  # type: ignore[arg-type]  # both are set together
                # On Python 3.12 the traceback of an error of the task keeps this frame, which would close a cycle.
                self._callback = None

    def fire_soon(self) -> None:
        """Resume the waiting task in the loop's next turn. Do nothing if the wait has already ended."""
        if not self.is_done:
            self.is_done = True
            if not _IMITATES and isinstance(self._callback, _SettleFuture):
                self._callback(self)  # the future itself waits for the next turn
            elif self._callback is not None:
                self.loop.call_soon(self._callback, self, context=self._context)

    # ---------------------------------------------------------------- what a task needs of a future

    def _await_itself(self) -> Generator[Any, None, None]:
        if self.is_done:
            self.result()
            return iter(())  # type: ignore[return-value]  # `await` takes any iterator, and a generator costs more
        self.blocks_task = True
        return iter((self,))  # type: ignore[return-value]  # the same

    def _await_future(self) -> Generator[Any, None, None]:
        if not self.is_done:
            future = self.loop.create_future()
            self.add_done_callback(_SettleFuture(future), context=Context())
            try:
                yield from future.__await__()
            finally:
                self.is_done = True
        self.result()

    __await__ = _await_itself if _IMITATES else _await_future

    def add_done_callback(self, callback: Callable[[Any], object], *, context: Context | None = None) -> None:
        """Set the callback that resumes the waiting task. asyncio calls this when a task awaits this object."""
        self._callback, self._context = callback, context
        if self.is_done:
            self.loop.call_soon(callback, self, context=context)

    def done(self) -> bool:
        """Return whether the wait has ended."""
        return self.is_done

    def result(self) -> None:
        """Raise CancelledError if the waiting task was cancelled. Otherwise return None: a wakeup has no value."""
        if self._cancelled is not None:
            cancelled, self._cancelled = self._cancelled, None
            try:
                raise cancelled
            finally:
                del cancelled

    def cancel(self, msg: object = None) -> bool:
        """Cancel the wait, so that the task resumes in the loop's next turn. Return False if the wait has ended."""
        if self.is_done:
            return False
        self._cancelled = asyncio.CancelledError() if msg is None else asyncio.CancelledError(msg)
        self.fire_soon()
        # The error's traceback will refer to this object. Without references from here to the task there is no cycle,
        # which would keep each cancelled call and its message until the garbage collector runs.
        self._callback = self._context = None
        return True


def fire_all(wakeups: Iterable[Wakeup], loop: asyncio.AbstractEventLoop) -> None:
    """Resume the tasks that wait on these wakeups, one after the other.

    They normally resume within this call. If the caller is itself a task, they resume in the loop's next iteration.
    """
    left = iter(wakeups)
    try:
        if FAST and asyncio.current_task(loop) is None:
            for wakeup in left:
                wakeup.fire()
    finally:  # also if a task raised SystemExit: the others have to clean up
        for wakeup in left:
            wakeup.fire_soon()


def after_reads(loop: asyncio.AbstractEventLoop) -> Awaitable[None]:
    """Return a wait that ends in the loop's next turn, among its timers. `sleep(0)` ends before that turn's reads."""
    if not _IMITATES or may_nest(loop):  # the task would resume a turn later, and other loops refuse a negative delay
        return asyncio.sleep(0)
    wakeup = Wakeup(loop)
    loop.call_later(-1, fire_all, [wakeup], loop)  # a delay of 0 would never end while a test freezes the clock
    return wakeup
