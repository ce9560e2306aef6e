"""Tell whether a call that expires had got its turn in a queue, so that its expiry wastes that turn.

A call that queues for a pool is woken when it gets a connection, and then waits for its query. A long poll sleeps until
it is answered, or it is woken together with all the others. So a call has had its turn if it was woken late, while
another call slept on.

To observe every step of every handler would slow all calls down. So this looks only at late calls, now and then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from math import inf
from typing import Any

from orbit_lite._base.runtime.internals import awaited_by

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
        self._awaited: dict[asyncio.Task[Any], asyncio.Future[Any]] = {}
        self._sleepers: list[asyncio.Future[Any]] = []

    def look(self, tasks: Collection[asyncio.Task[Any]], timeout: float, now: float) -> None:
        """Note what the tasks of the late calls wait for. A kind of task that does not tell never has a turn."""
        self.due_at = now + max(_PAUSE * timeout, _LEAST_PAUSE)
        self._turned = set(filter(self.has_had_turn, tasks))
        awaited = ((task, awaited_by(task)) for task in tasks)
        self._awaited = {task: future for task, future in awaited if future is not None and not future.done()}
        self._sleepers = list(self._awaited.values())

    def has_had_turn(self, task: asyncio.Task[Any]) -> bool:
        """Return whether the task has gone on after a look, while another has slept. Ask before it is cancelled."""
        if task.cancelling():
            return False
        if task in self._turned:
            return True
        future = self._awaited.get(task)
        if future is None or future is awaited_by(task):
            return False
        while self._sleepers and self._sleepers[-1].done():
            self._sleepers.pop()
        return bool(self._sleepers)
