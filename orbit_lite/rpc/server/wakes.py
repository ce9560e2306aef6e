"""Tell whether a call that expires had got its turn in a queue, so that its expiry wastes that turn.

A call that queues for a pool is woken when it gets a connection, and then waits for its query. A long poll sleeps until
it is answered, or it is woken together with all the others. So a call has had its turn if it was woken late, while
another call slept on. A handler that awaits a task or a `gather` is woken when one of those tasks is.

To observe every step of every handler would slow all calls down. So this looks only at late calls, now and then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from math import inf
from typing import Any

from orbit_lite._base.runtime.internals import awaited_by, gathered_by
from orbit_lite._base.runtime.stacks import awaiting_frames

#: The part of a timeout between two looks, and the least seconds, since a look visits all of a server's calls.
_PAUSE, _LEAST_PAUSE = 0.25, 0.05


class Wakes:
    """What the late calls of one method were waiting for at the last look, and which had had their turn by then.

    Attributes:
        due_at: the time of the next look.
    """

    def __init__(self) -> None:
        self.due_at = -inf
        self._turned: set[asyncio.Task[Any]] = set()
        self._awaited: dict[asyncio.Task[Any], set[asyncio.Future[Any]]] = {}
        self._sleepers: list[set[asyncio.Future[Any]]] = []

    def look(self, tasks: Collection[asyncio.Task[Any]], timeout: float, now: float) -> None:
        """Note what the tasks of the late calls wait for. A kind of task that does not tell never has a turn."""
        self.due_at = now + max(_PAUSE * timeout, _LEAST_PAUSE)
        self._turned = set(filter(self.has_had_turn, tasks))
        awaited = ((task, _waits_of(task)) for task in tasks)
        self._awaited = {task: waits for task, waits in awaited if task not in waits and _sleeps(waits)}
        self._sleepers = list(self._awaited.values())

    def has_had_turn(self, task: asyncio.Task[Any]) -> bool:
        """Return whether the task has gone on after a look, while another has slept. Ask before it is cancelled."""
        if task.cancelling():
            return False
        if task in self._turned:
            return True
        waits = self._awaited.get(task)
        if waits is None or _waits_of(task) <= waits or _waits_for_a_condition(task):
            return False
        while self._sleepers and not _sleeps(self._sleepers[-1]):
            self._sleepers.pop()
        return bool(self._sleepers)


def _follow(task: asyncio.Task[Any]) -> Iterator[tuple[asyncio.Future[Any], bool]]:
    """Yield a task and all that it waits for, through other tasks and `gather`, each with whether it is an end."""
    seen: set[asyncio.Future[Any]] = set()  # tasks may wait for each other
    todo: list[asyncio.Future[Any]] = [task]
    while todo:
        if (future := todo.pop()) in seen:
            continue
        seen.add(future)
        if isinstance(future, asyncio.Task) and (awaited := awaited_by(future)) is not None:
            further = [awaited]
        else:
            further = [child for child in gathered_by(future) if not child.done()]
        todo += further
        yield future, not further


def _waits_of(task: asyncio.Task[Any]) -> set[asyncio.Future[Any]]:
    """Return what a task waits for in the end. A ready task stands for itself."""
    return {future for future, is_end in _follow(task) if is_end}


def _waits_for_a_condition(task: asyncio.Task[Any]) -> bool:
    """Since Python 3.13, a cancelled waiter of a `Condition` wakes another waiter, which then waits again."""
    coroutines = (future.get_coro() for future, _ in _follow(task) if isinstance(future, asyncio.Task))
    frames = (frame for coroutine in coroutines for frame in awaiting_frames(coroutine))
    return any(frame.f_code is asyncio.Condition.wait.__code__ for frame in frames)


def _sleeps(waits: set[asyncio.Future[Any]]) -> bool:
    return not any(future.done() for future in waits)
