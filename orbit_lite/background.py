"""Run tasks in the background.

A background task starts in an empty context, so it inherits neither the deadline nor the trace of the call that caused
it. Nobody awaits its result, so its failure is logged.
"""

from __future__ import annotations

import _thread
import asyncio
import logging
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from orbit_lite._system import in_forked_child
from orbit_lite.errors import ConfigurationError

__all__ = ["Tasks", "in_forked_child", "report_failure", "share_gil", "spawn", "start_thread"]

_T = TypeVar("_T")
_HAS_EAGER_TASKS = sys.version_info >= (3, 12)

#: Seconds for which a thread may keep the GIL while `share_gil` asks for it. Python's default is 5 ms.
_SHORT_TURN = 0.0002
_sharing: WeakKeyDictionary[object, float] = WeakKeyDictionary()  # each with the interval from before
_sharing_lock = threading.RLock()
#: Seconds for which `gil_problem` blames a thread.
_BLAME = 10.0
#: Who has last kept an event loop from the GIL, and when.
_gil_holder: list[tuple[str, float]] = []


def create_task(
    work: Coroutine[Any, Any, _T],
    *,
    name: str | None = None,
    context: Context | None = None,
    loop: asyncio.AbstractEventLoop | None = None,
) -> asyncio.Task[_T]:
    """Like `asyncio.create_task`, but the work never begins before this returns, even with an eager task factory.

    So the caller can store the task, and finish its own change, before the work sees either.
    """
    loop = loop or asyncio.get_running_loop()
    if not _HAS_EAGER_TASKS or loop.get_task_factory() is None:
        return loop.create_task(work, name=name, context=context)
    return _create_with_factory(work, name, context, loop)


def _create_with_factory(
    work: Coroutine[Any, Any, _T], name: str | None, context: Context | None, loop: asyncio.AbstractEventLoop
) -> asyncio.Task[_T]:
    async def begin() -> _T:
        if not has_returned:
            await asyncio.sleep(0)
        return await work

    has_returned = False
    task = loop.create_task(begin(), name=name, context=context)
    has_returned = True
    task.add_done_callback(lambda _: work.close())  # it has not begun if the task was cancelled first
    return task


def spawn(work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Start a background task. The caller must keep it, and cancel it in the end."""
    task = create_task(work, name=name, context=Context())
    task.add_done_callback(report_failure)
    return task


class _NoThread(ConfigurationError, RuntimeError):
    """The system refuses a thread."""


def start_thread(work: Callable[[], object], name: str) -> threading.Thread:
    """Start a background thread that does not keep the process alive. Raises ConfigurationError if none can start."""
    is_daemon = getattr(_thread, "daemon_threads_allowed", lambda: True)()  # not in a subinterpreter
    thread = threading.Thread(target=Context().run, args=(work,), name=name, daemon=is_daemon)
    try:
        thread.start()
    except RuntimeError as error:
        raise _NoThread(f"{name} needs a thread, which this process cannot start: {error}") from error
    return thread


def share_gil(owner: object, *, is_needed: bool) -> None:
    """Let threads switch often while any owner needs it.

    An event loop gives up the GIL at each system call, and then waits for a whole turn of each thread that computes.
    """
    with _sharing_lock:
        if is_needed:
            _sharing.setdefault(owner, usual := next(iter(_sharing.values()), sys.getswitchinterval()))
            sys.setswitchinterval(min(usual, _SHORT_TURN))
        elif (before := _sharing.pop(owner, None)) is not None and not _sharing:
            sys.setswitchinterval(before)


def note_gil_holder(name: str) -> None:
    """Note that the thread of some work has just kept an event loop waiting for long."""
    _gil_holder[:] = [(name, time.monotonic())]


def gil_problem() -> str:
    """Return why this process answers late, if a thread is known to be why. Its peers are then not to blame."""
    for name, when in _gil_holder:
        if time.monotonic() - when < _BLAME:
            return f"{name} computes on a thread, and keeps this node from answering: use `in_subprocess`"
    return ""


def report_failure(task: asyncio.Task[Any]) -> None:
    """Log the error that ended a task, if any. Pass this to `add_done_callback` of each task that nobody awaits."""
    if not task.cancelled() and (error := task.exception()) is not None:
        logging.getLogger("orbit_lite").error("%s failed", task.get_name(), exc_info=error)


class Tasks:
    """The background tasks of one owner. Unlike in a TaskGroup, a failure does not cancel the others."""

    def __init__(self) -> None:
        #: In the order of their start, so that a simulation cancels them in the same order each time.
        self.running: dict[asyncio.Task[None], None] = {}

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a background task, and keep it until it ends."""
        task = create_task(work, name=name, context=Context())
        self.running[task] = None
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self.running[task]
        report_failure(task)

    def cancel(self) -> Awaitable[object]:
        """Cancel the running tasks at once. Await the result to know that they have ended."""
        for task in self.running:
            task.cancel()
        return asyncio.gather(*self.running, return_exceptions=True)
