"""The time of day by which scheduled calls, sleeps and timeouts are due.

It is this machine's, unless the clocks of the other members outvote it. Of two clocks that disagree the earlier one
counts: a call may be late, but not early. The others' times are carried forward by the monotonic clock, so a step of
this machine's clock is outvoted at once.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from orbit_lite.raft.driver import unix_ms

#: A clock that is this close to ours agrees with it.
TOLERANCE_MS: Final = 500


def monotonic_ms() -> int:
    """Return the time by a clock that nobody sets, and that all processes of the machine share."""
    return time.monotonic_ns() // 1_000_000


class Reading(NamedTuple):
    """Another clock. base_ms: its Unix time minus `monotonic_ms`. error_ms: by how much that may be off."""

    base_ms: int
    error_ms: int = 0


class Clock:
    """readings: the other clocks, by their owners. Replace the mapping to change it: any thread may call `now`."""

    def __init__(self) -> None:
        self.readings: Mapping[object, Reading] = {}

    def now(self) -> int:
        """Return the median of the clocks, in Unix milliseconds."""
        own = unix_ms()
        if not (readings := self.readings.values()):
            return own
        base = own - monotonic_ms()
        if max(readings)[0] - TOLERANCE_MS <= base <= min(readings)[0] + TOLERANCE_MS:
            return own
        leads = [0 if abs(other - base) <= TOLERANCE_MS + error else other - base for other, error in readings]
        return own + sorted([0, *leads])[len(leads) // 2]
