"""Start a task at once, instead of in the event loop's next turn.

Most handlers answer without waiting for anything, so their task ends before the loop hears of it. It is an ordinary
`asyncio.Task` all the same. From Python 3.12 on this is asyncio's own `eager_start`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine
from contextvars import Context
from types import FunctionType
from typing import Any, cast
from weakref import ref

from orbit_lite._base.fast import FAST, IS_KNOWN_PYTHON
from orbit_lite._base.runtime.finalizers import AVOIDS_FINALIZERS, without_finalizer
from orbit_lite._base.runtime.internals import task_references
from orbit_lite._base.runtime.nesting import may_nest

_IS_POSSIBLE = FAST and (sys.version_info >= (3, 12) or IS_KNOWN_PYTHON)
#: The task factories that make the same tasks as `start_now`.
_PLAIN = None, getattr(asyncio, "eager_task_factory", None)
_ASYNCIO_GLOBALS = vars(asyncio.tasks)


def may_start_now(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a new task may take its first step right now, instead of in the event loop's next iteration.

    It may not while another task is running, or on a loop that may be re-entered. Nor may it if the program customizes
    how tasks are created, as with a task factory, because the eager start would bypass that code.
    """
    if may_nest(loop):
        return False
    if AVOIDS_FINALIZERS and _is_patched(asyncio.Task.__init__):
        return False
    return _IS_POSSIBLE and loop.get_task_factory() in _PLAIN and asyncio.current_task(loop) is None


def _is_patched(method: object) -> bool:
    return type(method) is not FunctionType or method.__globals__ is not _ASYNCIO_GLOBALS


if sys.version_info >= (3, 12):

    def start_now(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Create a task for `work`, run it at once until it first has to wait or ends, and return the task."""
        return asyncio.Task(work, loop=loop, eager_start=True)

elif AVOIDS_FINALIZERS:

    class _Scheduled(Exception):
        """An exception that aborts `Task.__init__` before it registers the task.

        It holds the task's first step and its context.
        """

    class _NoLoop:
        """A fake event loop for `Task.__init__`, which raises `_Scheduled` when the task schedules its first step."""

        get_debug = bool

        def call_soon(self, step: Callable[[], object], context: Context) -> None:
            raise _Scheduled(step, context)

    def start_now(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Create a task for `work`, run it at once until it first has to wait or ends, and return the task."""
        task: asyncio.Task[None] = without_finalizer(asyncio.Task)
        try:
            asyncio.Task.__init__(task, work, loop=cast(Any, _NoLoop()))
        except _Scheduled as scheduled:
            step, context = scheduled.args
        asyncio.Future.__init__(task, loop=loop)  # gives it the real loop
        task_references().add(ref(task))  # the constructor would add a reference with a callback
        try:
            context.run(step)
        finally:
            if task.done():
                _finalize(task)
            else:
                task.add_done_callback(_finalize, context=context)
        return task

    def _finalize(task: asyncio.Task[None]) -> None:
        """Clean up a finished task from `start_now`: remove it from `all_tasks`, and log an unretrieved error.

        This does not happen by itself, because `start_now` creates its tasks without a finalizer.
        """
        task_references().discard(ref(task))
        task.__del__()

else:

    class _FirstStep:
        """A fake event loop for the constructor of a task.

        It captures the task's first step instead of scheduling it.
        """

        __slots__ = ("context", "step")
        get_debug = bool

        def call_soon(self, step: Callable[[], object], context: Context) -> None:
            self.step, self.context = step, context

    def start_now(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Create a task for `work`, run it at once until it first has to wait or ends, and return the task."""
        first: Any = _FirstStep()
        task = asyncio.Task(work, loop=first)
        asyncio.Future.__init__(task, loop=loop)  # gives it the real loop
        first.context.run(first.step)
        return task
