"""The margin that a lease leaves for clocks that run at different rates."""

from __future__ import annotations

#: Share by which the node ends its lease early, because its clock may be this much slower than those of others.
CLOCK_DRIFT = 0.1


def usable(duration: float, grace: float) -> float:
    """Return for how many seconds of a lease the node may run calls.

    That is the lease's `duration`, less a margin for clock drift, less the `grace` seconds in which actors stop.
    """
    return duration * (1 - CLOCK_DRIFT) - grace
