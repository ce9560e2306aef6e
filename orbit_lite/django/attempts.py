"""Runs one attempt at a Django task, and sends Django's signals around it. A receiver's exception is only logged.

This code uses no actor, so it works alike on a thread, in the node's event loop, and in a worker process.

`KeyboardInterrupt` fails a task with RuntimeError. But that exception or `SystemExit` ends the node if it comes from an
`asyncio.Task` that the task has created. A thread that has timed out sends `task_finished` when it ends. If a worker
crashes or times out, the node sends that signal.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, fields, replace
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import ThreadSensitiveContext, sync_to_async

from orbit_lite._base.runtime.django import close_connections
from orbit_lite.actors.jobs import runs
from orbit_lite.actors.runs.failures import class_path
from orbit_lite.actors.threads import NotBegun
from orbit_lite.django.interface import Task, TaskContext, TaskResult, signals
from orbit_lite.django.results import Attempt, Report, as_json, error_of, result_of
from orbit_lite.telemetry.tracebacks import traceback_text


@dataclass(kw_only=True)
class TaskAttempt:
    """One attempt at running a Django task.

    A task runs as the step of a workflow. Each `run_…` method returns an `Attempt` record, which that step saves as its
    result.

    Attributes:
        sender: the backend's class, which Django's signals name as their sender.
        alias: the backend's name in the setting `TASKS`.
        report: the state of the task's run, with a list of its attempts. The last item is this attempt.
        is_last: whether no retry is left.
        has_returned: whether the task's function has returned. A failure after that, such as a return value that cannot
            be saved, is not retried, because a retry would only repeat the task's effects.
    """

    task: Task
    sender: type
    alias: str
    result_id: str
    report: Report
    is_last: bool
    has_returned: bool = False

    def run_here(self) -> Attempt:
        """Run a `def` task on this thread."""
        started = self._result("RUNNING")
        signals.task_started.send_robust(self.sender, task_result=started)
        try:
            result = self._succeed(_call(started))
        except (Exception, SystemExit) as error:
            if self._is_final:  # inside `except`, where Django's own receiver looks for the exception
                signals.task_finished.send_robust(self.sender, task_result=self._fail(error))
            raise
        signals.task_finished.send_robust(self.sender, task_result=result)
        return self.report["attempts"][-1]

    async def run_in_loop(self) -> Attempt:
        """Run an `async def` task."""
        started = self._result("RUNNING")
        async with _own_thread():
            await signals.task_started.asend_robust(self.sender, task_result=started)
            try:
                result = self._succeed(await _await(started))
            except (Exception, SystemExit, asyncio.CancelledError) as error:
                await self._tell_failure(error)
                raise
            await signals.task_finished.asend_robust(self.sender, task_result=result)
        return self.report["attempts"][-1]

    async def run_in_worker(self) -> Attempt:
        """Run the task in a worker process.

        Normally the worker sends Django's task signals. If the worker is killed before it can report the failure, this
        process sends `task_finished` instead, provided that the failure is final.
        """
        try:
            attempt: Attempt = await runs.call_in_worker(_InWorker(self))
        except _TaskFailed as failed:
            failure, self.has_returned = failed.args
        except NotBegun:
            raise
        except (Exception, asyncio.CancelledError) as error:
            async with _own_thread():
                await self._tell_failure(error)
            raise
        else:
            return attempt
        raise failure  # outside `except`, so that it keeps its own context

    @property
    def _is_final(self) -> bool:
        return self.is_last or self.has_returned

    async def _tell_failure(self, error: BaseException) -> None:
        if isinstance(error, asyncio.CancelledError):
            if not runs.has_timed_out():  # an operator has cancelled the run, or another node goes on with it
                return
            error = _timeout().with_traceback(error.__traceback__)
        if self._is_final:
            await signals.task_finished.asend_robust(self.sender, task_result=self._fail(error))

    def _succeed(self, value: object) -> TaskResult:
        """Record the task's return value, and return Django's successful `TaskResult`.

        Raises:
            TypeError, ValueError: the value is not JSON.
            SerializationError: the value is too large.
            TimeoutError: the task has returned after its timeout.
        """
        if not iscoroutinefunction(self.task.func) and runs.has_timed_out():  # nothing could stop its thread
            raise _timeout()
        self.has_returned = True
        attempt = self.report["attempts"][-1]
        attempt["value"] = as_json(value)
        runs.check_result(attempt, "the task's return value")  # before `task_finished` reports a success
        return self._result("SUCCESSFUL")

    def _fail(self, error: BaseException) -> TaskResult:
        """Record the task's exception, and return Django's failed `TaskResult`."""
        self.report["errors"].append(error_of(class_path(error), traceback_text(error)))
        return self._result("FAILED")

    def _result(self, status: str) -> TaskResult:
        self.report["status"] = status
        if status != "RUNNING":
            self.report["ended"] = max(int(time.time() * 1000), self.report["attempts"][-1]["began"])
        return result_of(self.task, self.alias, self.result_id, self.report)


def _call(result: TaskResult) -> Any:
    context = [TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        return result.task.func(*context, *result.args, **result.kwargs)
    except (KeyboardInterrupt, GeneratorExit) as error:
        raise _as_failure(error) from error


async def _await(result: TaskResult) -> Any:
    try:
        return await _call(result)
    except KeyboardInterrupt as error:
        raise _as_failure(error) from error


def _as_failure(error: BaseException) -> RuntimeError:
    """Return a RuntimeError to raise in place of a task's KeyboardInterrupt or GeneratorExit.

    The workflow step that runs the task would not record these two exceptions as a failure. A KeyboardInterrupt here
    comes from the task's own code and never from Ctrl-C, because the node handles signals itself.
    """
    return RuntimeError(f"the task has raised {type(error).__name__}")


def _timeout() -> TimeoutError:
    return TimeoutError("the task did not end within its timeout")


class _TaskFailed(Exception):
    """Carries a task's exception from the worker process to the node.

    The worker has already sent Django's signals for the attempt, so the node must not send them again.

    `args` has two items: the task's exception, and whether the task's function had returned before the failure.
    """


class _InWorker:
    """A picklable callable that runs a task's attempt in a worker process."""

    def __init__(self, attempt: TaskAttempt) -> None:
        task = attempt.task
        self.__qualname__ = task.module_path  # messages show it
        self._attempt = replace(attempt, task=None)
        # Django would pickle only the function's path. Then the import of its module would count as the task's time.
        task_class: Any = type(task)
        self._make_task = partial(task_class, **{field.name: getattr(task, field.name) for field in fields(task)})

    def __call__(self) -> Attempt:
        attempt = replace(self._attempt, task=self._make_task())
        try:
            return asyncio.run(attempt.run_in_loop()) if iscoroutinefunction(attempt.task.func) else attempt.run_here()
        except (Exception, SystemExit) as error:  # noqa: BLE001  # the node raises it
            raise _TaskFailed(error, attempt.has_returned) from None


@asynccontextmanager
async def _own_thread() -> AsyncIterator[None]:
    """Give the `async with` block its own thread for `sync_to_async` and the ORM, as Django does for an ASGI request.

    Django's signals run their synchronous receivers on that thread, too. By default all async tasks would share one
    such thread, so one slow query would hold up the async tasks of all queues.
    """
    stack = AsyncExitStack()
    await stack.enter_async_context(ThreadSensitiveContext())
    try:
        yield
    finally:
        await asyncio.shield(sync_to_async(close_connections)())
        # asgiref 3.9 blocks the loop here until the thread is idle. So a cancelled wait leaves it to the collector.
        await stack.aclose()
