"""Lets a few pieces of accepted work at a time go to each actor. The others wait here, the oldest first.

So mailboxes stay short for callers and cancellations, and few transactions compete. The bound is for each actor, which
runs one call at a time anyway, and who waits here holds no actor. So it keeps nothing from running that could. It also
keeps the reruns of transactions from growing with the load. A bound for the whole node could deadlock runs that wait
for each other.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Hashable
from dataclasses import dataclass, field
from heapq import heappop, heappush

from orbit_lite.errors import OverloadedError, quote

#: Seconds in a slot from which its actor counts as slow, and gets fewer slots.
_SLOW = 1.0
#: With so many waiting in all, a line of this length takes no more: the rest waits on disk.
_MOST_WAITING, _LONG_LINE = 10_000, 100


@dataclass(slots=True)
class _Line:
    """holders: with the times when they got their slots. queue: a heap by age."""

    slots: int
    holders: dict[object, float] = field(default_factory=dict)
    queue: list[tuple[int, int, object, asyncio.Future[None]]] = field(default_factory=list)


class Admission:
    """first, most: the slots of an actor, which grow while it is quick. waiting: how many wait for any."""

    def __init__(self, first: int, most: int) -> None:
        self.waiting = 0
        self._first, self._most = first, most
        self._lines: dict[Hashable, _Line] = {}
        self._numbers = itertools.count()

    @property
    def actors(self) -> int:
        """How many actors have a slot in use."""
        return len(self._lines)

    def try_enter(self, actor: Hashable, who: object) -> bool:
        """Take a slot if one is free. Return whether `who` has one; then `leave` must follow."""
        if (line := self._lines.get(actor)) is None:
            line = self._lines[actor] = _Line(self._first)
        if len(line.holders) < line.slots:
            line.holders[who] = asyncio.get_running_loop().time()
        return who in line.holders

    async def enter(self, actor: Hashable, who: object, since: int) -> None:
        """Wait for a slot. `leave` must follow, even if this is cancelled. Raises OverloadedError: come back later."""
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
        """Return how many wait for a slot of an actor."""
        line = self._lines.get(actor)
        return 0 if line is None else len(line.queue)

    def leave(self, actor: Hashable, who: object) -> None:
        """Pass a slot on, if `who` has one."""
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
