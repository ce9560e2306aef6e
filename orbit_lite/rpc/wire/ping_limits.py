"""The limits that grpclib's `Configuration` puts on keep-alive PINGs, and their count for one connection."""

from __future__ import annotations

import math
from typing import NamedTuple


class PingLimits(NamedTuple):
    """When a keep-alive PING is allowed. With these limits, no PING goes before the keep-alive interval has passed.

    Attributes:
        pause: the least seconds between two PINGs.
        most: the most PINGs until this side sends DATA again. It may be infinite.
        without_calls: whether a connection without open calls gets PINGs, too.
    """

    pause: float
    most: float
    without_calls: bool


#: A client with these limits still tests its connection when a call gets no answer, but never by a PING.
NO_PINGS = PingLimits(pause=0.0, most=0, without_calls=False)


class PingCount:
    """Counts one connection's PINGs against its limits.

    Both methods take `frames_sent`, the number of DATA frames that the connection has sent so far.
    """

    __slots__ = ("_count", "_frames_sent", "_last", "limits")

    def __init__(self, limits: PingLimits) -> None:
        self.limits = limits
        self._last = -math.inf  # the time of the last PING
        self._frames_sent = 0  # at that time
        self._count = 0  # PINGs since the DATA before that PING

    def allowed_at(self, frames_sent: int) -> float:
        """Return the time from which a PING is allowed. It is infinite if DATA must be sent first."""
        count = self._count if frames_sent == self._frames_sent else 0
        if count >= self.limits.most:
            return math.inf
        return self._last + self.limits.pause

    def add(self, frames_sent: int, now: float) -> None:
        """Count a PING."""
        if frames_sent != self._frames_sent:
            self._frames_sent = frames_sent
            self._count = 0
        self._count += 1
        self._last = now
