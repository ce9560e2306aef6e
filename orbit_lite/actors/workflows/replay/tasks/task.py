"""Keeps a cancellation that is delivered late from cutting a workflow task's cleanup short.

A step that has locked the actor cannot be interrupted. So a cancellation, or the outcome that causes one, can reach the
code after outcomes that came later. By then a task may have entered a `finally` block, which a timely cancellation
would have let finish. Such a task defers the cancellation until it waits outside that block.

For this, a row saves when its outcome came, and a task records when it has entered each cleanup block. The module
`cleanup` says which blocks count.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Coroutine, Iterator
from functools import partial
from typing import Any, NamedTuple

from orbit_lite._base.fast import IS_KNOWN_PYTHON
from orbit_lite._base.runtime.internals import awaited_by, gathered_by
from orbit_lite.actors.workflows.replay.tasks.branches import Branch
from orbit_lite.actors.workflows.replay.tasks.cleanup import cleanup_blocks
from orbit_lite.actors.workflows.replay.tasks.timeline import Cause, Timeline

#: A time and a position.
_Moment = tuple[int, int]


class Deferred(NamedTuple):
    """A cancellation that is postponed until its task has finished cleaning up."""

    cause: Cause
    message: object
    #: The task's `cancelling()` without this cancellation.
    level: int


class Task(asyncio.Task[Any]):
    """An asyncio task of a workflow's code. It can postpone a cancellation until it has left a block such as `finally`.

    It does so only for a cancellation that comes late; see `defers`.

    Args:
        coro: the coroutine to run.
        number: the task's hash, so that a set of tasks has the same order in all replays.
        branch: the task's identity across replays.
        timeline: the replay's clock, and how far the replay has come.
        deferring: the loop's set of tasks that have a postponed cancellation which may be due. The task adds itself.
        parent: the task that has started this task.
        options: passed to `asyncio.Task`.
    """

    #: The future of its last step, unless it has waited for a time or a signal since.
    step: asyncio.Future[Any] | None = None
    #: The postponed cancellations. They stay here if the task ends before they are delivered.
    deferred: tuple[Deferred, ...] = ()
    #: How many cancellations the task has caught and then continued to wait.
    survived = 0
    #: The `WorkflowLoop.depth` at which it was created.
    depth = 0
    #: The run's time when it was created.
    born = 0
    #: Whether the task was given to `asyncio.shield`.
    is_shielded = False
    #: Whether the end of the workflow's method has cancelled the task, or the task closes a generator after that end.
    was_ended = False

    def __init__(
        self,
        coro: Coroutine[Any, Any, Any],
        number: int,
        branch: Branch,
        timeline: Timeline,
        deferring: dict[Task, None],
        *,
        parent: Task | None,
        **options: Any,
    ) -> None:
        self.branch = branch
        #: The sort key in an `InOrder` set.
        self.place = branch.name
        self.parent = parent
        #: Whether the parent has started this task while cleaning up.
        self.is_helper: bool = parent is not None and parent.is_cleaning_up
        self._number = number
        self._timeline = timeline
        self._deferring = deferring
        #: When it last ran.
        self._woken: _Moment = (0, 0)
        #: When the task entered each cleanup block in which it was suspended before it last ran.
        self._cleanup: dict[object, _Moment] = {}
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number

    def add_done_callback(self, *args: Any, **named: Any) -> None:
        """Add a callback, and set `is_shielded` if `asyncio.shield` is the caller.

        There is no other way to find out that a task was passed to `asyncio.shield`.
        """
        if sys._getframe(1).f_code is asyncio.shield.__code__:
            self.is_shielded = True
        super().add_done_callback(*args, **named)

    def note_waking(self) -> None:
        """Record the replay's time and position just before the task resumes.

        Also record when the task has entered each cleanup block, such as `finally`, in which it is now suspended. A
        block that is not recorded yet was entered the last time that the task ran. `defers` uses these records.
        """
        timeline = self._timeline
        if not self.born:
            self.born = timeline.now
        elif IS_KNOWN_PYTHON:
            blocks = cleanup_blocks(self.get_coro())
            if blocks or self._cleanup:
                self._cleanup = {block: self._cleanup.get(block, self._woken) for block in blocks}
        self._woken = (timeline.now, timeline.position)
        if self.deferred:
            self._deferring[self] = None

    def defers(self, cause: Cause) -> bool:
        """Return whether the task must postpone a cancellation until it has left its current cleanup block.

        Workflow code cancels a task in reaction to some outcome, such as a step's result. `cause` describes that
        outcome, which may have reached the code with a delay. During the delay, the task may have entered a cleanup
        block, such as `finally`. Without the delay, the cancellation would have come before the block, and would not
        have interrupted it. So the delayed cancellation must not interrupt the block either.

        On an unknown Python, no blocks can be found. If the task has run during the delay, the run must pause.
        """
        if not IS_KNOWN_PYTHON:
            self._timeline.is_undecided |= self._woken[0] > cause.came
            return False
        for coroutine, block in cleanup_blocks(self.get_coro()):
            is_cleanup = block.is_cleanup if cause.by_structure else block.was_cleanup
            time, position = self._cleanup.get((coroutine, block), self._woken)
            if is_cleanup and time > cause.came and position < cause.before:
                return True
        return False

    def cancel(self, msg: Any = None) -> bool:
        """Cancel the task, or postpone the cancellation until the task has left a cleanup block, such as `finally`.

        Workflow code cancels a task in reaction to some outcome, such as a step's result. That outcome may have reached
        the code with a delay, during which the task has entered a cleanup block. A timely cancellation would not have
        interrupted that block, so the late cancellation is postponed. See `defers`.
        """
        cause = self._timeline.cause
        if cause is not None and not self.done():
            deferred = Deferred(cause._replace(before=math.inf), msg, self.cancelling())
            if self.defers(cause):
                self._defer(deferred)
                return True
            awaited = awaited_by(self)
            if awaited is not None:
                awaited.add_done_callback(partial(self._take_back, deferred))
        return super().cancel(msg)

    def _defer(self, deferred: Deferred) -> None:
        self.deferred += (deferred,)
        self._deferring[self] = None

    def _take_back(self, deferred: Deferred, awaited: asyncio.Future[Any]) -> None:
        """Postpone this task's cancellation too, if the task that it was awaiting has postponed that cancellation.

        asyncio forwards a task's cancellation to the future that the task awaits. That future, `awaited`, may be
        another task or a `gather` of tasks. This method is called when `awaited` is done. If `awaited` has postponed
        the cancellation instead of raising it, this task calls `uncancel`, and keeps `deferred` to deliver it later.
        """
        if self.cancelling() > deferred.level and _has_deferred(awaited):
            super().uncancel()
            self._defer(deferred)

    def uncancel(self) -> int:
        """Withdraw a cancellation request, even a postponed one. A timeout or a TaskGroup calls this when it ends."""
        if self.deferred and self.cancelling() <= self.deferred[-1].level:
            self.deferred = self.deferred[:-1]
            return self.cancelling()
        return super().uncancel()

    @property
    def is_cleaning_up(self) -> bool:
        """Whether the task is handling a cancellation, or was started to help another task handle a cancellation."""
        if self.deferred or any(ancestor.is_helped_by(self) for ancestor in self.ancestors()):
            return True
        is_helping = self.is_helper and self.parent is not None and not self.parent.done()
        return is_helping or self.was_ended or self.cancelling() > self.survived

    def is_helped_by(self, descendant: Task) -> bool:
        """Return whether the task `descendant` counts as a part of this task's cleanup, such as its `finally` block.

        This can be true only while this task postpones a cancellation in order to finish its cleanup. Some outcome,
        such as a step's result, has led to that cancellation. Any descendant that was created after this outcome
        arrived is assumed to belong to the cleanup.
        """
        if not self.deferred or self.done():
            return False
        return descendant.born > self.deferred[0].cause.came

    def ancestors(self) -> Iterator[Task]:
        """Yield the task's parent, then the parent's parent, and so on."""
        task = self.parent
        while task is not None:
            yield task
            task = task.parent


def _has_deferred(future: asyncio.Future[Any]) -> bool:
    """Return whether a task has postponed a cancellation instead of raising CancelledError.

    For the result of `asyncio.gather`, return whether any gathered task has done so. Return False if the `gather`
    itself has ended with a cancellation.
    """
    if isinstance(future, Task):
        return bool(future.deferred) and not future.cancelled()
    is_raised = future.done() and (future.cancelled() or isinstance(future.exception(), asyncio.CancelledError))
    return not is_raised and any(map(_has_deferred, gathered_by(future)))
