"""Cancel a call if a task that sends its requests ends with an exception.

betterproto's `_stream_stream` sends the requests from a separate task, and never checks how that task ends.
"""

from __future__ import annotations

import asyncio
import logging
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from orbit_lite.errors import Executed, OrbitError
from orbit_lite.rpc.client.calls.retriable import RetriableStream
from orbit_lite.rpc.client.calls.scope import CallScope
from orbit_lite.rpc.client.calls.states import SENT
from orbit_lite.rpc.wire.errors import Cancelled

log = logging.getLogger("orbit_lite.rpc")


class Senders:
    """The tasks that send on one call, besides the task that runs the call's block."""

    __slots__ = ("_path", "_retriable", "_scope", "_tasks")

    def __init__(self, path: str, retriable: RetriableStream[Any], scope: CallScope) -> None:
        self._path = path
        self._retriable = retriable
        self._scope = scope
        self._tasks: set[asyncio.Task[object]] = set()

    def watch(self, task: asyncio.Task[object]) -> None:
        """Call `fail` if the task ends with an exception."""
        if task not in self._tasks:
            self._tasks.add(task)
            task.add_done_callback(self._task_done)

    def release(self) -> None:
        """Let no task keep the call, which has ended. A task may send on call after call for as long as it lives."""
        watch = _LateSender(self._path)
        for task in self._tasks:
            if task.remove_done_callback(self._task_done):
                task.remove_done_callback(watch)  # of an earlier call
                task.add_done_callback(watch, context=Context())
        self._tasks.clear()

    def fail(self, error: BaseException) -> None:
        """Cancel the call because its requests cannot be sent. The task that reads the replies gets the error."""
        if self._retriable.is_running and self._retriable.request is not SENT:
            self._scope.note_end(self._retriable.status, error)
            failure = Cancelled(f"sending the request failed: {type(error).__name__}", executed=Executed.MAYBE)
            failure.__cause__ = error
            self._retriable.end_with(failure)
        else:
            _log_late_failure(self._path, error)

    def _task_done(self, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)


@dataclass(slots=True, unsafe_hash=True, repr=False)
class _LateSender:
    """The callback of a task that has sent on a call which has ended. The callbacks of one method are equal."""

    path: str

    def __call__(self, task: asyncio.Task[object]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            _log_late_failure(self.path, error)


def _log_late_failure(path: str, error: BaseException) -> None:
    if not isinstance(error, OrbitError):
        log.error("sending requests of %s failed after the call had ended", path, exc_info=error)
