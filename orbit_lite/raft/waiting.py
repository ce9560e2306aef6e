"""Lets proposals and reads sleep while no leader takes them, because an election needs a free event loop."""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable
from contextvars import Context
from operator import itemgetter

from orbit_lite._base.runtime.futures import settle
from orbit_lite.raft.core.node import RaftCore

#: Seconds between two attempts at something that was refused.
PAUSE = 0.05
#: Most requests to wake in one turn of the event loop, so that a new leader's heartbeats pass in between.
_BURST = 256


class Sleepers:
    """Tasks that sleep until they are woken, in the order in which they came.

    Each task has its own future. Leaving a shared future would search the callbacks of all other tasks.
    """

    def __init__(self) -> None:
        self._futures: OrderedDict[asyncio.Future[bool], int] = OrderedDict()  # each with its rank

    def __len__(self) -> int:
        return len(self._futures)

    async def sleep(self, seconds: float, rank: int = 0) -> bool:
        """Return True when woken, or False after `seconds`, which may be infinite.

        Args:
            rank: the key for `sort`. A task with a lower rank than the first task goes to the front at once.
        """
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(seconds, settle, (woken,), False) if seconds < math.inf else None
        self._futures[woken] = rank
        if rank < next(iter(self._futures.values())):
            self._futures.move_to_end(woken, last=False)
        try:
            return await woken
        finally:
            self._futures.pop(woken, None)
            if timer is not None:
                timer.cancel()

    def sort(self) -> None:
        """Order the tasks by their ranks."""
        self._futures = OrderedDict(sorted(self._futures.items(), key=itemgetter(1)))

    def wake(self, count: int) -> None:
        """Wake at most `count` tasks."""
        for _ in range(min(count, len(self._futures))):
            woken, _ = self._futures.popitem(last=False)
            settle((woken,), True)


class RetryQueue:
    """The requests of one kind that have found no leader. They are all retried when a new leader is known.

    Other news has no event, so one timer looks for it after each `PAUSE`:

    - No leader is known: if this node was removed, all requests wake up, and fail.
    - The leader has answered any request of this kind meanwhile: all requests are retried.
    - The leader has not: only the oldest request is retried, to find out for all.

    Args:
        is_removed: returns whether this node was removed from the cluster.

    Attributes:
        is_answered: set this when the leader takes a request, or refuses it for another reason than not leading.
    """

    def __init__(self, core: RaftCore, is_removed: Callable[[], bool]) -> None:
        self.is_answered = False
        self._core = core
        self._is_removed = is_removed
        self._loop = asyncio.get_running_loop()
        self._sleepers = Sleepers()
        self._next_step: asyncio.Handle | None = None  # set whenever a request sleeps

    async def wait(self, seconds: float, number: int) -> bool:
        """Return True when another attempt is worthwhile, or False after `seconds`.

        Args:
            number: grows with each request. Requests are retried in that order, since a session refuses a late `seq`.
        """
        if self._next_step is None:
            self._look_later()
        return await self._sleepers.sleep(seconds, number)

    def note_change(self) -> None:
        """Retry all requests if a leader is known. Call this when the role, the leader or the term has changed."""
        if self._next_step is not None and self._core.leader is not None:
            self._next_step.cancel()
            self._wake_all()

    def close(self) -> None:
        """Wake all requests at once, because the node has left consensus."""
        if self._next_step is not None:
            self._next_step.cancel()
            self._next_step = None
        self._sleepers.wake(len(self._sleepers))

    def _look_later(self) -> None:
        self.is_answered = False
        self._next_step = self._loop.call_later(PAUSE, self._look, context=Context())

    def _look(self) -> None:
        has_leader = self._core.leader is not None
        has_news = self.is_answered if has_leader else self._is_removed()
        if has_news:
            self._wake_all()
        else:
            self._wake(1 if has_leader else 0)

    def _wake_all(self) -> None:
        self._sleepers.sort()
        self._wake(len(self._sleepers))

    def _wake(self, count: int) -> None:
        """Wake the `count` oldest requests, over as many turns of the event loop as that needs."""
        self._sleepers.wake(min(count, _BURST))
        if not self._sleepers:
            self._next_step = None
        elif count > _BURST:
            self._next_step = self._loop.call_soon(self._wake, count - _BURST, context=Context())
        else:
            self._look_later()
