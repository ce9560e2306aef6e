"""Decides when a node ends the leases of others that have run out by the database's clock. No I/O.

While the database is down, nobody can renew a lease, and its clock goes on. So after an interruption each lease gets
its whole time anew, as etcd does it after a restart. Otherwise the first node to reconnect would end the leases of all
others. Safety does not depend on this: the directory waits a lease after a key has vanished, whatever the reason.
"""

from __future__ import annotations

import math
from collections.abc import Iterable


class Expiry:
    """Tracks the leases that have run out by the database's clock, and decides when this node may delete each.

    Nobody can renew a lease while the database is down. So after such an interruption, the holders get a grace period
    in which to renew. Arguments named `now` are seconds of this node's monotonic clock.

    Args:
        max_gap: the most seconds by which the database's clock normally advances between two polls. A larger step
            counts as an interruption: the database was down, or its clock was set.
        grace: the length of the grace period, in seconds.
    """

    def __init__(self, max_gap: float, grace: float) -> None:
        self._max_gap = max_gap
        self._grace = grace
        self._last_clock = -math.inf
        self._grace_ends = -math.inf
        #: When to end each overdue lease. It is set once, so that repeated interruptions do not put it off for ever.
        self._ends: dict[int, float] = {}

    def note(self, overdue: Iterable[int], clock: float, now: float) -> None:
        """Record the result of a poll: the ids of the leases that have run out, and the database's clock in seconds."""
        if not 0 <= clock - self._last_clock <= self._max_gap:
            self._grace_ends = now + self._grace
        self._last_clock = clock
        self._ends = {lease: self._ends.get(lease, self._grace_ends) for lease in overdue}

    def expired(self, now: float) -> list[int]:
        """Return the ids of the overdue leases whose grace period has ended, and which this node may delete now."""
        return [lease for lease, end in self._ends.items() if end <= now]
