"""Compute the delay before a retry. Pure: failures and random numbers in, seconds out."""

from __future__ import annotations

from orbit_lite._base.late_methods import frozen_dataclass


@frozen_dataclass()
class Backoff:
    """Exponential backoff with jitter, so that callers that failed together do not retry together.

    The defaults are gRPC's (grpc/doc/connection-backoff.md).

    Attributes:
        first: the first delay in seconds, before jitter.
        longest: the longest delay in seconds, before jitter.
        growth: the factor from one delay to the next.
        low: the smallest factor by which jitter multiplies a delay.
        high: the largest such factor.
    """

    first: float = 1.0
    longest: float = 120.0
    growth: float = 1.6
    low: float = 0.8
    high: float = 1.2

    def after(self, failures: int, draw: float) -> float:
        """Return the seconds to wait before the next attempt.

        Args:
            failures: the number of consecutive failures, at least 1.
            draw: a random number from 0 to 1, for jitter.
        """
        # Cap the exponent, so that the float cannot overflow.
        wait = min(self.longest, self.first * self.growth ** min(failures - 1, 100))
        return wait * (self.low + (self.high - self.low) * draw)


#: Delays between the attempts of an actor call, with the default settings; see `RetryPolicy.failover`.
FAILOVER = Backoff(0.1, 2.0, growth=2.0, low=0.5, high=1.0)


class Redial:
    """Decides when to connect to an address again after a failure.

    The delay between attempts grows with each consecutive failure. An attempt also counts as failed if its connection
    closes sooner than the current delay. Otherwise clients would flood a server that accepts connections and closes
    them at once.

    Times are monotonic seconds. The methods' argument `draw` is a random number from 0 to 1, for jitter.
    """

    __slots__ = ("_backoff", "failures", "next_dial")

    def __init__(self, backoff: Backoff) -> None:
        self._backoff = backoff
        #: Dials in a row that failed, or whose connection did not last.
        self.failures = 0
        #: No dial before this time.
        self.next_dial = 0.0

    def failed(self, now: float, draw: float) -> None:
        """Record a failed dial, and delay the next one."""
        self.next_dial = self.opened(now, draw)
        self.failures += 1

    def opened(self, now: float, draw: float) -> float:
        """Return the time until which a connection that has just opened must stay open to count as a success.

        Pass that time to `ended` when the connection closes.
        """
        return now + self._backoff.after(self.failures + 1, draw)

    def lasted(self) -> None:
        """Reset the backoff, because a connection has worked."""
        self.failures = 0

    def ended(self, now: float, until: float, *, well: bool) -> None:
        """Record that a connection has stopped taking calls. If that happened too early, count it as a failed attempt.

        Args:
            until: the time until which the connection had to last, as `opened` has returned it.
            well: whether the peer served calls on the connection and reported no error. If so, the attempt counts as a
                success, however short the connection was.
        """
        if well or now >= until:
            self.lasted()
        else:
            self.failures += 1
            self.next_dial = max(self.next_dial, until)
