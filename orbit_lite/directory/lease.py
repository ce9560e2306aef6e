"""A node's lease: its permission to run actors for a limited time.

The node measures the lease with its own clock, because a node that is cut off never hears that its lease has expired.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable

from orbit_lite.directory.drift import usable

#: Seconds for methods to end once their actors may live elsewhere.
_CUT_GRACE = 0.1


class LocalLease:
    """Tracks until when this node may run actors, and calls `lost` when that time runs out.

    Args:
        duration: seconds for which the cluster trusts the node after a renewal.
        grace: the last seconds of `duration`, in which the node stops its actors and runs no calls.
        lost: called when the lease is lost, with the seconds that are left of `grace`.
    """

    def __init__(self, duration: float, grace: float, lost: Callable[[float], None]) -> None:
        #: The number that `permit` returns. Increase it whenever an epoch of this node may have ended.
        self.number = 0
        #: Loop time until which work of a lost lease may run.
        self.vacant_from = 0.0
        #: Whether the lease was lost, and neither renewed nor given up since.
        self.is_lost = False
        #: Returns seconds from now for which the lease is known to last without a renewal, and to have had no gap.
        self.assured: Callable[[], float] = lambda: 0.0
        self._length = usable(duration, grace)
        self._grace = grace
        self._lost = lost
        self._ends: float | None = None
        #: The loop's clock once there is a lease. Each actor call asks it, and to find the loop costs a system call.
        self._now = time.monotonic
        self._timer: asyncio.TimerHandle | None = None

    def permit(self) -> int | None:
        """Return a counter that grows whenever this node may have lost the right to run one of its actors.

        Return None if this node has no valid lease, and so may run no actors at all.
        """
        end = self._ends
        return self.number if end is not None and (self._now() < end or self.assured()) else None

    @property
    def ends(self) -> float:
        """The loop time at which the lease expires unless it is renewed; -inf without a lease."""
        return -math.inf if self._ends is None else self._ends

    def extend(self, asked: float) -> None:
        """Start or extend the lease, counting from `asked`: the loop time at which the node asked for the renewal."""
        self.end_at(asked + self._length)

    def end_at(self, end: float) -> None:
        """Start the lease, or move its end to this loop time."""
        loop = asyncio.get_running_loop()
        if assured := self.assured():
            end = max(end, loop.time() + assured)
        if not assured and self._ends is not None and min(self._ends, end) <= loop.time():
            self._ends = min(self._ends, end)
            self.lose()  # for example, this process was suspended, and handles the answer before the timer
        elif end > loop.time():
            self.end()
            self._ends, self._now = end, loop.time
            self._timer = loop.call_at(end, self._run_out)

    def _run_out(self) -> None:
        if self.assured():
            self.end_at(self.ends)
        else:
            self.lose()

    def end(self) -> None:
        """Give up the lease without calling the `lost` callback. From now on, the node may not run actors."""
        if self._timer is not None:
            self._timer.cancel()
        self._ends = self._timer = None
        self.is_lost = False

    def lose(self) -> None:
        """End the lease, and call the `lost` callback, which must stop any actors that still run.

        Do nothing if the node has no lease.
        """
        if (end := self._ends) is None:
            return
        self.end()
        self.is_lost = True
        now = asyncio.get_running_loop().time()
        left = max(0.0, min(end, now) + self._grace - now)
        self.vacant_from = now + max(left, _CUT_GRACE)
        self._lost(left)
