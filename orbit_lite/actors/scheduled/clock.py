"""The time of day by which scheduled calls, sleeps and timeouts are due.

It is this machine's time, unless the clocks of the other members outvote it. If two clocks disagree, the earlier time
counts: a call may be late, but not early. The monotonic clock advances the other members' times between readings, so a
sudden jump of this machine's clock is outvoted at once.

One node's wrong clock makes no call or workflow timer more than about a second early.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from orbit_lite.raft.driver import unix_ms

#: A clock that is this close to ours agrees with it.
TOLERANCE_MS: Final = 500


def monotonic_ms() -> int:
    """Return the monotonic time in milliseconds, which is the same in all processes of the machine."""
    return time.monotonic_ns() // 1_000_000


class Reading(NamedTuple):
    """A measurement of another member's clock.

    Attributes:
        base_ms: that clock's Unix time minus this machine's `monotonic_ms()`.
        error_ms: the maximum error of `base_ms`.
    """

    base_ms: int
    error_ms: int = 0


class Clock:
    """The cluster's time of day: the median of this machine's clock and the other members' clocks.

    Attributes:
        readings: a measurement of each other member's clock, by member. Never change this mapping in place, because
            `now` may be reading it in another thread. Assign a new mapping instead.
    """

    def __init__(self) -> None:
        self.readings: Mapping[object, Reading] = {}

    def now(self) -> int:
        """Return the cluster's time in Unix milliseconds: the median of the clocks of all its members."""
        own = unix_ms()
        if not (readings := self.readings.values()):
            return own
        base = own - monotonic_ms()
        if max(readings)[0] - TOLERANCE_MS <= base <= min(readings)[0] + TOLERANCE_MS:
            return own
        leads = [0 if abs(other - base) <= TOLERANCE_MS + error else other - base for other, error in readings]
        return own + sorted([0, *leads])[len(leads) // 2]
