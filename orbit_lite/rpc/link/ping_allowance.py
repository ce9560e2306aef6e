"""Say when a connection's next keep-alive PING is allowed. Without I/O.

Servers close connections that ping often, but reset their count with each header block and DATA frame that they send.
So one PING may go early each time that the peer has answered a call.

By default, the servers of Java, Go and grpcio forgive two PINGs after their last header block or DATA, and otherwise
permit one in five minutes. One of the two may measure the window. So a client that rations its PINGs sends one here,
and then waits for an answer to a call, or for the permitted interval.

With grpclib's `PingLimits`, those limits decide instead, and no PING goes early.
"""

from __future__ import annotations

import enum
import math

from orbit_lite.rpc.wire.ping_limits import PingCount, PingLimits


class _LastPing(enum.Enum):
    """How the last PING bears on an early one."""

    #: There was none, so one may go early.
    NONE = enum.auto()
    #: It is rationed, and an answer may cross it. Only its acknowledgement shows which answers were sent after it.
    IN_FLIGHT = enum.auto()
    #: One may go early once the peer has answered another call.
    COUNTED = enum.auto()


class PingAllowance:
    """The PINGs that one connection may send.

    The methods take two counts of the connection: `answers`, how often the peer has answered a call, and
    `frames_sent`, the DATA frames that this side has sent.

    Args:
        rations: whether to send PINGs so rarely that a gRPC server with default settings tolerates them.
    """

    __slots__ = ("_answers", "_count", "_last", "_rations")

    def __init__(self, limits: PingLimits | None, *, rations: bool) -> None:
        self._count = None if limits is None else PingCount(limits)
        self._rations = rations
        self._last = _LastPing.NONE
        self._answers = 0  # that may have come before the last PING

    @property
    def limits(self) -> PingLimits | None:
        """The limits of grpclib's `Configuration`, if they apply."""
        return None if self._count is None else self._count.limits

    def allows_early(self, answers: int) -> bool:
        """Return whether a PING may go before the connection has been silent for the whole interval."""
        if self._count is not None:
            return False
        return self._last is _LastPing.NONE or (self._last is _LastPing.COUNTED and answers > self._answers)

    def allowed_at(self, frames_sent: int) -> float:
        """Return the time from which the limits allow a PING. It is infinite if DATA must be sent first."""
        return -math.inf if self._count is None else self._count.allowed_at(frames_sent)

    def count(self, frames_sent: int, now: float) -> None:
        """Count a keep-alive PING against the limits."""
        if self._count is not None:
            self._count.add(frames_sent, now)

    def note_ping(self, answers: int) -> None:
        """Record that any PING was sent."""
        self._last = _LastPing.IN_FLIGHT if self._rations else _LastPing.COUNTED
        self._answers = answers

    def note_ack(self, answers: int) -> None:
        """Record that the peer has acknowledged a PING."""
        if self._rations:
            self._last = _LastPing.COUNTED
            self._answers = answers


#: Connections without limits or rations share this until their first PING, so that an idle one takes less memory.
UNUSED = PingAllowance(None, rations=False)
