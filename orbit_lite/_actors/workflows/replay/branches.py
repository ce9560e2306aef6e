"""The tasks of a workflow: their names, which are the same on every Python, their cancellation, and their end.

A step that holds the actor cannot be interrupted. So a cancellation, or the outcome that causes one, can reach the
code after outcomes that came later. A task may have entered a `finally` block by then, which a cancellation in time
would have let finish. Such a task defers the cancellation until it waits outside that block. `cleanup` says which
blocks count.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import date
from enum import Enum
from functools import partial
from hashlib import sha256
from itertools import islice
from types import CoroutineType
from typing import Any, NamedTuple
from uuid import UUID

from orbit_lite._actors.workflows.replay.cleanup import cleanup_blocks
from orbit_lite._actors.workflows.replay.identity.objects import layout_of
from orbit_lite._runtime.internals import awaited_by, gathered_by

#: How much of a task's arguments its label covers, since each of many tasks may get one large value.
_DEPTH, _MOST_PARTS, _LONGEST_TEXT = 2, 16, 512


@dataclass(eq=False, slots=True)
class Branch:
    """A task, together with the tasks that `asyncio.wait_for` starts for it on Python 3.11.

    Attributes:
        name: its parent's name, and its number among that one's children.
        anchor: the position of the last step or signal that it has awaited, or its parent before it began.
        patches: by name, the place that decides `patched`, and its last answer.
        children, futures, requests: how many it has made.
        label: a digest of what its coroutine and those of its ancestors were given. It follows a task that moves.
    """

    name: str = "0"
    anchor: int = 0
    patches: dict[str, tuple[object, bool]] = field(default_factory=dict)
    children: int = 0
    futures: int = 0
    requests: int = 0
    label: str = ""

    def fork(self, coro: object) -> Branch:
        """Return the branch of a new task."""
        self.children += 1
        given = _given(coro, _DEPTH) if type(coro) is CoroutineType else None
        label = self.label if given is None else sha256(ascii([self.label, given]).encode()).hexdigest()[:8]
        return Branch(f"{self.name} {self.children}", self.anchor, dict(self.patches), label=label)


def _given(value: Any, depth: int) -> object:
    """Return the first texts and numbers in a value, or a coroutine's name and arguments."""
    cls = type(value)  # `isinstance` would ask the object, which may be a lazy proxy
    if issubclass(cls, str | int | UUID | Enum | date):
        return value[:_LONGEST_TEXT] if issubclass(cls, str) else value
    parts: Iterable[object] = ()
    if type(value) is CoroutineType and value.cr_frame is not None:
        code, depth = value.cr_code, depth + (value.cr_code is asyncio.wait_for.__code__)
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        parts = code.co_name, *map(value.cr_frame.f_locals.get, names)
    elif issubclass(cls, list | tuple | dict):
        parts = value.values() if issubclass(cls, dict) else value
    elif (layout := layout_of(value)) is not None:
        attributes = layout.attributes_of(value)
        parts = attributes.values() if layout.has_dict else map(attributes.get, cls.__slots__)
    return [_given(part, depth - 1) for part in islice(parts, _MOST_PARTS if depth else 0)]


class Future(asyncio.Future[Any]):
    """place: its rank in a set; see `InOrder`."""

    place: str


class Cause(NamedTuple):
    """The outcome that the code reacts to.

    Attributes:
        came: its time.
        before: the position of the first cleanup that knew it.
        by_structure: False if release 0.3.0 has saved it, which took other `except` blocks for cleanup.
    """

    came: int
    position: int
    before: float
    by_structure: bool


class Deferred(NamedTuple):
    """A cancellation that a task has yet to get. level: its `cancelling()` without that."""

    cause: Cause
    message: object
    level: int


class Task(asyncio.Task[Any]):
    """number: its hash, so that a set of tasks has one order in all replays.

    Attributes:
        step: the future of its last step.
        survived: how many of its cancellations it has caught, to wait on.
        is_helper: its parent has started it while cleaning up.
        born: the run's time when it was created. deferred: they stay if it ends first.
    """

    step: asyncio.Future[Any] | None = None
    deferred: tuple[Deferred, ...] = ()
    survived = depth = born = 0
    is_shielded = was_ended = False

    def __init__(
        self, coro: Coroutine[Any, Any, Any], number: int, branch: Branch, parent: Task | None, **options: Any
    ) -> None:
        self._number, self.branch, self.place, self.parent = number, branch, branch.name, parent
        self.is_helper: bool = parent is not None and parent.is_cleaning_up
        self._woken = 0, 0
        self._cleanup: dict[object, tuple[int, int]] = {}  # the time and the position at which it has entered each
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number

    def add_done_callback(self, *args: Any, **named: Any) -> None:
        """Also notice `asyncio.shield`, which leaves no other trace."""
        self.is_shielded |= sys._getframe(1).f_code is asyncio.shield.__code__
        super().add_done_callback(*args, **named)

    def note_waking(self, now: int, position: int) -> None:
        """Note that it is about to run."""
        if not self.born:
            self.born = now
        elif (blocks := cleanup_blocks(self.get_coro())) or self._cleanup:
            self._cleanup = {block: self._cleanup.get(block, self._woken) for block in blocks}
        self._woken = now, position

    def defers(self, cause: Cause) -> bool:
        """Return whether it waits in cleanup that it has entered after something came, without knowing of that."""
        for coroutine, block in cleanup_blocks(self.get_coro()):
            is_cleanup = block.is_cleanup if cause.by_structure else block.was_cleanup
            time, position = self._cleanup.get((coroutine, block), self._woken)
            if is_cleanup and time > cause.came and position < cause.before:
                return True
        return False

    def cancel(self, msg: Any = None) -> bool:
        """Defer a cancellation that is late for this task."""
        loop: Any = self.get_loop()
        if loop.cause is not None and not self.done():
            deferred = Deferred(loop.cause._replace(before=float("inf")), msg, self.cancelling())
            if self.defers(loop.cause):
                self._defer(deferred)
                return True
            if (awaited := awaited_by(self)) is not None:
                awaited.add_done_callback(partial(self._take_back, deferred))
        return super().cancel(msg)

    def _defer(self, deferred: Deferred) -> None:
        loop: Any = self.get_loop()
        self.deferred += (deferred,)
        loop.deferring[self] = None

    def _take_back(self, deferred: Deferred, awaited: asyncio.Future[Any]) -> None:
        """Keep a cancellation that it has passed on, if nobody has raised that."""
        if self.cancelling() > deferred.level and _has_deferred(awaited):
            super().uncancel()
            self._defer(deferred)

    def uncancel(self) -> int:
        """A time limit or a TaskGroup that ends also withdraws a deferred cancellation."""
        if self.deferred and self.cancelling() <= self.deferred[-1].level:
            self.deferred = self.deferred[:-1]
            return self.cancelling()
        return super().uncancel()

    @property
    def is_cleaning_up(self) -> bool:
        """Whether it handles a cancellation, or works for a task that does."""
        is_helping = self.is_helper and self.parent is not None and not self.parent.done()
        if self.deferred or any(one.is_helped_by(self) for one in self.ancestors()):
            return True
        return is_helping or self.was_ended or self.cancelling() > self.survived

    def is_helped_by(self, task: Task) -> bool:
        """Return whether a descendant was started for the cleanup that defers its cancellation."""
        return bool(self.deferred) and not self.done() and task.born > self.deferred[0].cause.came

    def ancestors(self) -> Iterator[Task]:
        """Yield the task that has started it, and so on."""
        task = self
        while task.parent is not None:
            yield (task := task.parent)


def _has_deferred(future: asyncio.Future[Any]) -> bool:
    """Return whether a task or a `gather` has deferred a cancellation, instead of raising it."""
    if isinstance(future, Task):
        return bool(future.deferred) and not future.cancelled()
    is_raised = future.done() and (future.cancelled() or isinstance(future.exception(), asyncio.CancelledError))
    return not is_raised and any(map(_has_deferred, gathered_by(future)))


class Ending:
    """Cancels the tasks that outlive the workflow's method, as `asyncio.run` does.

    Unlike that, it interrupts neither a task that cleans up already, nor a shielded one in a step.

    changed: the tasks to look at, since they have begun, ended or made a request.
    """

    def __init__(self, tasks: Iterable[Task]) -> None:
        self.changed = dict.fromkeys(tasks)
        self._helpers: dict[Task | None, list[Task]] = {}
        self._shielded: dict[Task, None] = {}

    def cancel_some(self) -> bool:
        """Cancel the outermost tasks whose time has come, which may pass it on. Return False if there is none."""
        due: dict[Task, None] = {}
        for task in (changed := list(self.changed)):
            if task.done():
                changed += self._helpers.pop(task, ())
                self._shielded.pop(task, None)
            elif task.is_cleaning_up:
                self._helpers.setdefault(task.parent, []).append(task)
            elif any(one.is_shielded and not one.done() for one in (task, *task.ancestors())):
                self._shielded[task] = None
            else:
                due[task] = None
        if not due and all(task.step is None or task.step.done() for task in self._shielded):
            due, self._shielded = {task: None for task in self._shielded if not task.is_cleaning_up}, {}
        self.changed = due
        for task in due:
            if due.keys().isdisjoint(task.ancestors()):
                task.was_ended = True
                task.cancel()
        return bool(due)


class InOrder(set[Any]):
    """A set that `asyncio.wait` returns. It yields its tasks in the order in which the code has created them."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=_rank))

    def pop(self) -> Any:
        """Remove the first one, and return it."""
        self.remove(first := min(super().__iter__(), key=_rank, default=None))
        return first


def _rank(future: Any) -> list[int]:
    own = [*map(int, getattr(future, "place", "").split())]
    return own or [number for child in gathered_by(future) for number in (*_rank(child), -1)]
