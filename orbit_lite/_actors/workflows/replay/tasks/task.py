"""A task of a workflow, which defers a cancellation that would cut its cleanup short only because it is late.

A step that holds the actor cannot be interrupted. So a cancellation, or the outcome that causes one, can reach the
code after outcomes that came later. A task may have entered a `finally` block by then, which a cancellation in time
would have let finish. Such a task defers the cancellation until it waits outside that block.

For this a row says when its outcome came, and a task notes when it has entered each block of cleanup. `cleanup` says
which blocks count.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Coroutine, Iterator
from functools import partial
from typing import Any, NamedTuple

from orbit_lite._actors.workflows.replay.tasks.branches import Branch
from orbit_lite._actors.workflows.replay.tasks.cleanup import cleanup_blocks
from orbit_lite._actors.workflows.replay.tasks.timeline import Cause, Timeline
from orbit_lite._runtime.internals import awaited_by, gathered_by

#: A time and a position.
_Moment = tuple[int, int]


class Deferred(NamedTuple):
    """A cancellation that a task has yet to get."""

    cause: Cause
    message: object
    #: The task's `cancelling()` without this cancellation.
    level: int


class Task(asyncio.Task[Any]):
    """A task on a workflow's loop.

    Args:
        coro: as for asyncio's tasks, like `options`.
        number: its hash, so that a set of tasks has one order in all replays.
        branch: the branch to which it belongs.
        timeline: where the code stands.
        deferring: the loop's tasks whose deferred cancellation may be due. The task adds itself.
        parent: the task that has started it.
    """

    #: The future of its last step, unless it has waited for a time or a signal since.
    step: asyncio.Future[Any] | None = None
    #: They stay if the task ends first.
    deferred: tuple[Deferred, ...] = ()
    #: How many of its cancellations it has caught, to wait on.
    survived = 0
    #: The `WorkflowLoop.depth` at which it was created.
    depth = 0
    #: The run's time when it was created.
    born = 0
    #: It was given to `asyncio.shield`.
    is_shielded = False
    #: The end of the workflow's method has cancelled it, or it closes a generator after that end.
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
        #: Its rank in an `InOrder`.
        self.place = branch.name
        self.parent = parent
        #: Its parent has started it while cleaning up.
        self.is_helper: bool = parent is not None and parent.is_cleaning_up
        self._number = number
        self._timeline = timeline
        self._deferring = deferring
        #: When it last ran.
        self._woken: _Moment = (0, 0)
        #: When it has entered each block of cleanup in which it was before it last ran.
        self._cleanup: dict[object, _Moment] = {}
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number

    def add_done_callback(self, *args: Any, **named: Any) -> None:
        """Also notice `asyncio.shield`, which leaves no other trace."""
        if sys._getframe(1).f_code is asyncio.shield.__code__:
            self.is_shielded = True
        super().add_done_callback(*args, **named)

    def note_waking(self) -> None:
        """Note that it is about to run."""
        timeline = self._timeline
        if not self.born:
            self.born = timeline.now
        else:
            blocks = cleanup_blocks(self.get_coro())
            if blocks or self._cleanup:
                self._cleanup = {block: self._cleanup.get(block, self._woken) for block in blocks}
        self._woken = (timeline.now, timeline.position)
        if self.deferred:
            self._deferring[self] = None

    def defers(self, cause: Cause) -> bool:
        """Return whether it waits in cleanup that it has entered after an outcome came, without knowing of that."""
        for coroutine, block in cleanup_blocks(self.get_coro()):
            is_cleanup = block.is_cleanup if cause.by_structure else block.was_cleanup
            time, position = self._cleanup.get((coroutine, block), self._woken)
            if is_cleanup and time > cause.came and position < cause.before:
                return True
        return False

    def cancel(self, msg: Any = None) -> bool:
        """Defer a cancellation that is late for this task."""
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
        """Keep a cancellation that it has passed on, if nobody has raised that."""
        if self.cancelling() > deferred.level and _has_deferred(awaited):
            super().uncancel()
            self._defer(deferred)

    def uncancel(self) -> int:
        """Also withdraw a deferred cancellation, for a time limit or a TaskGroup that ends."""
        if self.deferred and self.cancelling() <= self.deferred[-1].level:
            self.deferred = self.deferred[:-1]
            return self.cancelling()
        return super().uncancel()

    @property
    def is_cleaning_up(self) -> bool:
        """Whether it handles a cancellation, or works for a task that does."""
        if self.deferred or any(ancestor.is_helped_by(self) for ancestor in self.ancestors()):
            return True
        is_helping = self.is_helper and self.parent is not None and not self.parent.done()
        return is_helping or self.was_ended or self.cancelling() > self.survived

    def is_helped_by(self, descendant: Task) -> bool:
        """Return whether a descendant was started for the cleanup that defers this task's cancellation."""
        if not self.deferred or self.done():
            return False
        return descendant.born > self.deferred[0].cause.came

    def ancestors(self) -> Iterator[Task]:
        """Yield the task that has started it, and so on."""
        task = self.parent
        while task is not None:
            yield task
            task = task.parent


def _has_deferred(future: asyncio.Future[Any]) -> bool:
    """Return whether a task or a `gather` has deferred a cancellation, instead of raising it."""
    if isinstance(future, Task):
        return bool(future.deferred) and not future.cancelled()
    is_raised = future.done() and (future.cancelled() or isinstance(future.exception(), asyncio.CancelledError))
    return not is_raised and any(map(_has_deferred, gathered_by(future)))
