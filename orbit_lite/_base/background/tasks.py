"""Start tasks, and keep the background tasks of an owner.

A background task starts in an empty context, so it inherits neither the deadline nor the trace of the call that caused
it. Nobody awaits its result, so its failure is logged.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable, Coroutine
from contextvars import Context
from typing import Any, TypeVar

_T = TypeVar("_T")
_HAS_EAGER_TASKS = sys.version_info >= (3, 12)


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
        tasks = [task for task in self.running if not task.get_loop().is_closed()]
        for task in tasks:
            task.cancel()
        return asyncio.gather(*tasks, return_exceptions=True)
