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
#: Once `_MOST_WAITING` wait in all, a queue of `_LONG_QUEUE` takes no more work. The rest waits on disk.
_MOST_WAITING, _LONG_QUEUE = 10_000, 100


@dataclass(slots=True)
class _Semaphore:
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
        self._semaphores: dict[Hashable, _Semaphore] = {}
        self._numbers = itertools.count()

    @property
    def actors(self) -> int:
        """The number of actors that are serving at least one admitted step or scheduled call."""
        return len(self._semaphores)

    def try_enter(self, actor: Hashable, who: object) -> bool:
        """Take a free slot of an actor for the work `who`, without waiting. Return whether `who` has a slot.

        After True, `leave` must follow.
        """
        if (semaphore := self._semaphores.get(actor)) is None:
            semaphore = self._semaphores[actor] = _Semaphore(self._first)
        if len(semaphore.holders) < semaphore.slots:
            semaphore.holders[who] = asyncio.get_running_loop().time()
        return who in semaphore.holders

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
        queue = self._semaphores[actor].queue
        if self.waiting >= _MOST_WAITING and len(queue) >= _LONG_QUEUE and since >= queue[0][0]:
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
        semaphore = self._semaphores.get(actor)
        return 0 if semaphore is None else len(semaphore.queue)

    def leave(self, actor: Hashable, who: object) -> None:
        """Release the slot of an actor's semaphore that the step or scheduled call `who` holds, if it holds one.

        Free slots go to the oldest waiters.
        """
        if (semaphore := self._semaphores.get(actor)) is None or (began := semaphore.holders.pop(who, None)) is None:
            return
        if semaphore.queue:
            now = semaphore.queue[0][3].get_loop().time()
            semaphore.slots = (
                min(semaphore.slots + 1, self._most) if now - began < _SLOW else max(semaphore.slots // 2, 1)
            )
            while semaphore.queue and len(semaphore.holders) < semaphore.slots:
                _, _, following, turn = heappop(semaphore.queue)
                if not turn.done():
                    semaphore.holders[following] = now
                    turn.set_result(None)
        if not semaphore.holders:
            del self._semaphores[actor]
