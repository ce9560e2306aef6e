"""Limits how many steps and scheduled calls go to one actor at a time. The others wait here, the oldest first.

So mailboxes stay short for callers and cancellations, and few transactions compete. The limit is for each actor, which
runs one call at a time anyway, and work that waits here has locked no actor. So the limit delays nothing that could
run. It also keeps the reruns of transactions from growing with the load. A limit for the whole node could deadlock runs
that wait for each other.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Hashable
from dataclasses import dataclass, field
from heapq import heappop, heappush

from orbit_lite.errors import OverloadedError, quote

#: An actor counts as slow, and gets fewer slots, if a slot was in use for so many seconds.
_SLOW = 1.0
#: Once `_MOST_WAITING` wait in all, a line of `_LONG_LINE` takes no more work. The rest waits on disk.
_MOST_WAITING, _LONG_LINE = 10_000, 100


@dataclass(slots=True)
class _Line:
    """The semaphore of one actor: it says which steps and scheduled calls may call the actor now, and which wait.

    Attributes:
        slots: how many steps and scheduled calls may call the actor at once.
        holders: the steps and calls that have a slot, each with the time at which it got the slot.
        queue: the waiting steps and calls, as a heap with the oldest first.
    """

    slots: int
    holders: dict[object, float] = field(default_factory=dict)
    queue: list[tuple[int, int, object, asyncio.Future[None]]] = field(default_factory=list)


class Admission:
    """A semaphore for each actor, which limits how many workflow steps and scheduled calls may call the actor at once.

    Each step or call needs one *slot* of that semaphore. An actor gets more slots while it answers quickly, and fewer
    while it answers slowly.

    Args:
        first: the initial number of slots of each actor.
        most: the maximum number of slots of each actor.

    Attributes:
        waiting: how many steps and scheduled calls wait for a slot, summed over all actors.
    """

    def __init__(self, first: int, most: int) -> None:
        self.waiting = 0
        self._first, self._most = first, most
        self._lines: dict[Hashable, _Line] = {}
        self._numbers = itertools.count()

    @property
    def actors(self) -> int:
        """The number of actors that are serving at least one admitted step or scheduled call."""
        return len(self._lines)

    def try_enter(self, actor: Hashable, who: object) -> bool:
        """Take a free slot of an actor for the work `who`, without waiting. Return whether `who` has a slot.

        After True, `leave` must follow.
        """
        if (line := self._lines.get(actor)) is None:
            line = self._lines[actor] = _Line(self._first)
        if len(line.holders) < line.slots:
            line.holders[who] = asyncio.get_running_loop().time()
        return who in line.holders

    async def enter(self, actor: Hashable, who: object, since: int) -> None:
        """Acquire a slot of an actor's semaphore for a workflow step or a scheduled call, and wait if none is free.

        Call `leave` afterwards, even if this wait is cancelled.

        Args:
            actor: the actor that will be called.
            who: identifies the step or scheduled call.
            since: when the step or scheduled call began. The oldest waiter gets the next free slot.

        Raises:
            OverloadedError: there are too many waiters already, so the caller should try again later.
        """
        if self.try_enter(actor, who):
            return
        queue = self._lines[actor].queue
        if self.waiting >= _MOST_WAITING and len(queue) >= _LONG_LINE and since >= queue[0][0]:
            raise OverloadedError(f"{len(queue)} others wait for {quote(str(actor))}")
        turn = asyncio.get_running_loop().create_future()
        heappush(queue, (since, next(self._numbers), who, turn))
        self.waiting += 1
        try:
            await turn
        finally:
            self.waiting -= 1

    def waiting_for(self, actor: Hashable) -> int:
        """Return how many workflow steps and scheduled calls are waiting for permission to call an actor."""
        line = self._lines.get(actor)
        return 0 if line is None else len(line.queue)

    def leave(self, actor: Hashable, who: object) -> None:
        """Release the slot of an actor's semaphore that the step or scheduled call `who` holds, if it holds one.

        Free slots go to the oldest waiters.
        """
        if (line := self._lines.get(actor)) is None or (began := line.holders.pop(who, None)) is None:
            return
        if line.queue:
            now = line.queue[0][3].get_loop().time()
            line.slots = min(line.slots + 1, self._most) if now - began < _SLOW else max(line.slots // 2, 1)
            while line.queue and len(line.holders) < line.slots:
                _, _, following, turn = heappop(line.queue)
                if not turn.done():
                    line.holders[following] = now
                    turn.set_result(None)
        if not line.holders:
            del self._lines[actor]
