"""Enforces a rate such as "100/1m" over a sliding window, with a list of past starts that stays short.

Times are Unix milliseconds.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from orbit_lite.actors.queues.declaring import read_rate

#: A period is divided into so many parts. All starts in a part count as if they had the time of its last start, which
#: bounds the list of starts.
_PARTS: Final = 50


class Starts(NamedTuple):
    """An entry in a rate limit's history: `runs` runs began at `time`, or shortly before it."""

    time: int
    runs: int


def up_to(starts: list[Starts], now: int) -> list[Starts]:
    """Return a list of recorded run starts in which each time later than `now` is replaced by `now`.

    Such times exist after the clock was set back.
    """
    late_runs = sum(earlier.runs for earlier in starts if earlier.time > now)
    return [*(earlier for earlier in starts if earlier.time <= now), Starts(now, late_runs)] if late_runs else starts


class Rate(NamedTuple):
    """A rate limit: at most `runs` runs begin in any `period` milliseconds.

    The methods take lists of past starts, the oldest first.
    """

    runs: float
    period: int

    @classmethod
    def of(cls, text: str | None) -> Rate:
        """Parse a rate such as "100/1m". None gives an unlimited rate."""
        return cls(*read_rate(text)) if text else _UNLIMITED

    def with_start(self, starts: list[Starts], now: int) -> list[Starts]:
        """Return a copy of `starts`, the history of run starts, with one more start at `now`.

        Starts that are older than the rate's period are left out.
        """
        if not self.period:
            return []
        kept = [earlier for earlier in starts if earlier.time + self.period >= now]
        if kept and self._part(kept[-1].time) >= self._part(now):
            last = kept.pop()
            return [*kept, Starts(max(last.time, now), last.runs + 1)]
        return [*kept, Starts(now, 1)]

    def _part(self, time: int) -> int:
        return time * _PARTS // self.period

    def next_start(self, starts: list[Starts], starting: int) -> float:
        """Return the earliest time at which this rate limit lets another run begin.

        The result is infinite if the `starting` runs alone use up the limit. The time then depends on when they begin.

        Args:
            starts: the recorded starts of earlier runs.
            starting: the number of runs that have their slot, and may begin at any moment.
        """
        left = self.runs - starting
        if left <= 0:
            return math.inf
        for earlier in reversed(starts):
            left -= earlier.runs
            if left <= 0:
                return self.expiry(earlier)
        return 0

    def expiry(self, starts: Starts) -> int:
        """Return the time from which the runs recorded in `starts` no longer count against the rate limit."""
        return starts.time + self.period + 1


_UNLIMITED: Final = Rate(math.inf, 0)
