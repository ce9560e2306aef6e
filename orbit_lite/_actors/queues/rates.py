"""Keeps a rate such as "100/1m" in every period, with a list of past starts that stays short.

Times are Unix milliseconds.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from orbit_lite._actors.queues.declaring import read_rate

#: The starts in one such part of a period count as if they were all its last, which bounds their list.
_PARTS: Final = 50


class Starts(NamedTuple):
    """So many runs have begun at a time, or shortly before."""

    time: int
    runs: int


def up_to(starts: list[Starts], now: int) -> list[Starts]:
    """Return the starts, with those after now as if they were now: the clock was set back."""
    late_runs = sum(earlier.runs for earlier in starts if earlier.time > now)
    return [*(earlier for earlier in starts if earlier.time <= now), Starts(now, late_runs)] if late_runs else starts


class Rate(NamedTuple):
    """At most so many runs begin in any period of this length. Lists of starts have the oldest first."""

    runs: float
    period: int

    @classmethod
    def of(cls, text: str | None) -> Rate:
        """Return the rate that a queue declares, which may be none."""
        return cls(*read_rate(text)) if text else _UNLIMITED

    def with_start(self, starts: list[Starts], now: int) -> list[Starts]:
        """Return the starts that still count, and one more."""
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
        """Return from when another run may begin; infinite if that is not known yet.

        Args:
            starting: how many runs have their slot, and may begin at any moment.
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
        """Return from when these starts no longer count."""
        return starts.time + self.period + 1


_UNLIMITED: Final = Rate(math.inf, 0)
