"""The margin that a lease leaves for clocks that run at different rates."""

from __future__ import annotations

#: Share by which the node ends its lease early, because its clock may be this much slower than those of others.
CLOCK_DRIFT = 0.1


def usable(duration: float, grace: float) -> float:
    """Return the seconds of a lease in which the node may run calls; see `LocalLease`."""
    return duration * (1 - CLOCK_DRIFT) - grace
