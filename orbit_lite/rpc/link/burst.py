"""Decide when a stream that never has to wait yields to the event loop.

A *burst* is the messages that a stream sends or receives in a row. It may last `BURST_TIME`, or as long as the other
tasks' last turn if that is longer. So small calls wait little beside a stream, and a stream keeps up beside slow tasks.

Reading the clock for each message would slow down small messages. So a stream counts its messages, and the time that
they have taken decides how many may follow.
"""

from __future__ import annotations

import asyncio
from time import perf_counter  # uvloop's own clock stands still during a turn
from weakref import WeakKeyDictionary

from orbit_lite._base.runtime.wakeup import after_reads

#: Most messages of a burst.
BURST = 48
#: Messages after which a new stream first looks how long they have taken. Its first six come in a row.
FIRST = 4
#: Seconds that a burst may always last.
BURST_TIME = 0.002

#: The seconds that the bursts on each loop have taken within their limits. They do not count as the other tasks' turn,
#: or three streams would lengthen each other's bursts up to `BURST`.
_time_in_bursts: WeakKeyDictionary[asyncio.AbstractEventLoop, float] = WeakKeyDictionary()


class Burst:
    """Times the bursts of one stream. The first burst begins now, and is granted `FIRST` messages."""

    __slots__ = ("_began", "_cost", "_is_watched", "_limit", "_loop", "_size")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._size = FIRST  # the messages that the current burst was granted
        self._cost = 0.0  # the seconds for each of them; 0 if that is unknown
        self._limit = BURST_TIME
        self._began: float | None = perf_counter()  # None once other tasks have run, since their time would count
        self._is_watched = False  # whether it notices those tasks. That costs too much for a short stream

    def extend(self) -> int:
        """Return how many further messages may follow those that were granted. At 0, await `pause`."""
        size = self._size
        if self._began is None:
            self._cost = 0.0
            return 0 if size == BURST else self._begin(min(8 * size, BURST))
        self._cost = (perf_counter() - self._began) / size
        fitting = self._fitting(self._cost)
        if fitting >= 2 * size:
            self._size = fitting
            return fitting - size
        if size == FIRST and not self._is_watched:  # the first messages may only have waited
            return self._begin(1)
        return 0

    async def pause(self) -> int:
        """Let the other tasks take a turn, and return the number of messages of the next burst."""
        now = perf_counter()
        cost = self._cost  # a task that uses the stream's other direction may change it
        took = min(self._size * cost, self._limit)
        in_bursts = _time_in_bursts[self._loop] = _time_in_bursts.get(self._loop, 0.0) + took
        await after_reads(self._loop)
        others = perf_counter() - now - (_time_in_bursts[self._loop] - in_bursts)
        self._limit = max(BURST_TIME, others)
        return self._begin(self._fitting(cost))

    def _fitting(self, cost: float) -> int:
        return BURST if BURST * cost <= self._limit else int(self._limit / cost) or 1

    def _begin(self, size: int) -> int:
        self._size = size
        self._is_watched = True
        self._began = perf_counter()
        self._loop.call_soon(self._interrupt)
        return size

    def _interrupt(self) -> None:
        self._began = None
