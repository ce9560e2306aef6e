"""Run work that may fail on an ordinary day, such as a dial, in a task whose outcome other code takes.

An error tracker installs a task factory, and reports each task that raises as a crash. So on a loop with a factory,
such a task passes an expected error to a separate future, and returns. A bug still ends the task.

Without a factory, the task itself is the future, which costs nothing.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Awaitable, Coroutine
from contextvars import Context
from typing import TYPE_CHECKING, Any, TypeVar, cast

from orbit_lite._base.background import create_task
from orbit_lite.errors import OrbitError

_T = TypeVar("_T")
_Errors = type[Exception] | tuple[type[Exception], ...]

_EXPECTED = (OrbitError, OSError)


def future_of(
    work: Awaitable[_T],
    *,
    name: str | None = None,
    context: Context | None = None,
    loop: asyncio.AbstractEventLoop | None = None,
    expected: _Errors = _EXPECTED,
) -> asyncio.Future[_T]:
    """Start a coroutine as `create_task` does, and return a future for its outcome. A future is returned as it is.

    Cancelling the future cancels the task. As with a task, an error that nobody takes reaches the loop's handler.

    Args:
        expected: the errors that are no crash of the task.
    """
    if not asyncio.iscoroutine(work):
        return asyncio.ensure_future(work, loop=loop)
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return create_task(work, name=name, context=context, loop=loop)
    outcome: Outcome[_T] = Outcome(loop=loop)
    running = outcome.run(work, expected)
    outcome.task = create_task(running, name=name, context=context, loop=loop)
    outcome.task.add_done_callback(outcome.follow_task, context=context)
    outcome.coroutines = (running, work)
    return outcome


class Outcome(asyncio.Future[_T]):
    """The result or the error of a task's work.

    Attributes:
        coroutines: the task's coroutines, which have not begun if the task is cancelled at once.
        cancel_message: the message of the last `cancel`. By it, anyio recognizes its own cancellation.
    """

    task: asyncio.Task[None]
    coroutines: tuple[Any, ...]
    cancel_message: Any = None

    async def run(self, work: Awaitable[_T], expected: _Errors) -> None:
        """Await the work, and complete this future with its result or its expected error."""
        try:
            self.set_result(await work)
        except expected as error:
            self.set_exception(error)
        finally:
            del self  # breaks the cycle between the error's traceback and this future

    def follow_task(self, task: asyncio.Task[None]) -> None:
        """Complete this future if the task has ended by a cancellation or a bug."""
        for coroutine in self.coroutines:
            coroutine.close()
        if self.done():
            return
        if task.cancelled():
            super().cancel(self.cancel_message)
        elif (error := task.exception()) is not None:
            self.set_exception(error)

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the task. This future is done only when the task has ended."""
        self.cancel_message = msg
        return not self.done() and self.task.cancel(msg)


def task_of(future: asyncio.Future[Any]) -> asyncio.Task[Any]:
    """Return the task that `future_of` has started for a coroutine."""
    return future.task if isinstance(future, Outcome) else cast("asyncio.Task[Any]", future)


if TYPE_CHECKING:
    from asyncio import gather as gather  # noqa: PLC0414  # with its overloads
else:

    def gather(*works, return_exceptions=False):
        """Like `asyncio.gather`, but each coroutine starts by `future_of`."""
        return asyncio.gather(*map(future_of, works), return_exceptions=return_exceptions)


def run_from_thread(work: Coroutine[Any, Any, _T], loop: asyncio.AbstractEventLoop) -> concurrent.futures.Future[_T]:
    """Like `asyncio.run_coroutine_threadsafe`, but no error is a crash of the task: the waiting thread raises it."""
    if loop.get_task_factory() is None:
        return asyncio.run_coroutine_threadsafe(work, loop)
    for_thread: concurrent.futures.Future[_T] = concurrent.futures.Future()

    def begin() -> None:
        def pass_on_cancellation(done: concurrent.futures.Future[_T]) -> None:
            if done.cancelled() and not loop.is_closed():
                loop.call_soon_threadsafe(outcome.cancel)

        outcome = future_of(work, loop=loop, expected=Exception)
        outcome.add_done_callback(pass_on_outcome)
        for_thread.add_done_callback(pass_on_cancellation)

    def pass_on_outcome(outcome: asyncio.Future[_T]) -> None:
        error = None
        if outcome.cancelled():
            for_thread.cancel()
        else:
            error = outcome.exception()
        if not for_thread.set_running_or_notify_cancel():
            return
        if error is None:
            for_thread.set_result(outcome.result())
        else:
            for_thread.set_exception(error)

    loop.call_soon_threadsafe(begin)
    return for_thread
