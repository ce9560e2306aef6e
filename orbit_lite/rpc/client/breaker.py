"""The circuit breaker of one endpoint. Without I/O; times are monotonic seconds.

    CLOSED ── failures in a row ──► OPEN ── its time passes ──► HALF_OPEN ── a probe succeeds ──► RECOVERING ──► CLOSED
                                     ▲───────── a probe fails ──────┘

An open breaker admits no call, a half-open one admits a probe now and then. A recovering one admits all calls, but asks
balancers for a share that grows. The time open doubles until the endpoint has recovered fully.

That time has two effects: balancers *avoid* the endpoint, and the breaker *refuses* calls. Avoiding costs nothing while
there is another endpoint, but a refused call may be lost. So the refusal can have a shorter limit.

If the last failure was a status, the endpoint itself works. Its open breaker then *spares* each method of which no call
has failed for good: balancers prefer other endpoints, but such calls are not refused.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from math import inf

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import ConnectError, ConnectionLost, OrbitError, OverloadedError
from orbit_lite.rpc.rpc_config import BreakerConfig, max_open_time_of, open_time_of
from orbit_lite.rpc.wire.errors import CODE_METADATA, EXECUTED_METADATA

#: The share of its calls with which an endpoint returns.
FIRST_SHARE = 0.1
#: Seconds after which failures are forgotten. A stream that a proxy cuts every hour never ends with a success.
MEMORY = 60.0


class BreakerState(enum.IntEnum):
    """The states of a circuit breaker. Their numbers are the values of the metric `orbit_breaker_state`."""

    CLOSED = 0
    OPEN = 1
    HALF_OPEN = 2
    RECOVERING = 3


def is_fault(error: OrbitError, config: BreakerConfig) -> bool:
    """Return whether a call's error counts against the endpoint's circuit breaker.

    Failed dials do not count, since they have their own backoff. Nor does overload, which the concurrency limit
    handles. Nor does an error whose metadata names an orbit-lite error class: the node that sent it is healthy, and the
    error is about an actor or another node.
    """
    if isinstance(error, ConnectionLost):
        return True
    if error.code not in config.failure_codes or isinstance(error, ConnectError | OverloadedError):
        return False
    return not any(name in (CODE_METADATA, EXECUTED_METADATA) for name, _ in error.metadata)


class Breaker:
    """A circuit breaker, which opens after several failures in a row.

    In its methods, `started` is the time at which a call began, and `draw` is a random number from 0 to 1.

    Args:
        longest_refusal: the most seconds after a failure until a probe is admitted, however long balancers avoid the
            endpoint.
    """

    __slots__ = (
        "_avoided_until",
        "_blamed",
        "_config",
        "_failed_at",
        "_lapses_at",
        "_longest_refusal",
        "_streak",
        "failures",
        "is_open",
        "probe_at",
        "recovered_at",
    )

    def __init__(self, config: BreakerConfig, longest_refusal: float = inf) -> None:
        self._config = config
        self._longest_refusal = longest_refusal
        #: Failures in a row. Calls that were in flight together count once: one lost connection ends them all.
        self.failures = 0
        #: Whether it is open or half open.
        self.is_open = False
        #: No call is admitted before this time.
        self.probe_at = -inf
        self.recovered_at = -inf
        self._avoided_until = -inf  # never before `probe_at`
        self._failed_at = -inf
        self._lapses_at = inf  # finite while probes are out
        self._streak = 0  # openings without a full recovery between them
        self._blamed: set[str] | None = None  # the methods to refuse while open; None = all

    def state(self, now: float) -> BreakerState:
        """Return the breaker's state at the time `now`."""
        if self.is_open:
            is_paused = now < self._avoided_until and self._lapses_at == inf
            return BreakerState.OPEN if is_paused else BreakerState.HALF_OPEN
        return BreakerState.RECOVERING if now < self.recovered_at else BreakerState.CLOSED

    def share(self, now: float) -> float:
        """Return how much of its normal traffic the endpoint should get now, as a fraction from 0 to 1.

        The fraction is 0 while balancers avoid the endpoint. After the breaker has closed again, it rises gradually
        to 1.
        """
        if now < self._avoided_until:
            return 0.0
        if self.is_open or now >= self.recovered_at:
            return 1.0
        return max(FIRST_SHARE, 1.0 - (self.recovered_at - now) / self._config.recovery_time)

    def admit(self, now: float) -> bool:
        """Return whether a call may begin.

        If the breaker is half open, the admitted call is the trial call that tests whether the endpoint has recovered.
        """
        if now < self.probe_at:
            return False
        if now >= self._lapses_at:  # no probe has failed; they may be streams that never end
            self._close(now)
        elif self.is_open:
            if now < self._avoided_until:  # the caller has no other endpoint, so the doubling begins anew
                self._streak = 0
            self._avoided_until = self.probe_at = now + open_time_of(self._config)
            self._lapses_at = min(self._lapses_at, now + max_open_time_of(self._config))
        return True

    def awaits_probe(self, now: float) -> bool:
        """Return whether the breaker would admit a probe, although balancers still avoid the endpoint."""
        return self.probe_at <= now < self._avoided_until

    def spares(self, path: str) -> bool:
        """Return whether calls of a method may begin although `admit` refuses them."""
        return self._blamed is not None and path not in self._blamed

    def blame_endpoint(self) -> None:
        """After a lost connection, spare no method."""
        self._blamed = None

    def blame_methods(self, paths: Iterable[str]) -> None:
        """After a status, spare all methods but `paths` and the methods of the earlier failures in the row."""
        self._blamed = self._blamed or set()
        self._blamed.update(paths)

    def succeeded(self, started: float, now: float) -> None:
        """Record a successful call. That resets the count of failures in a row, and may close an open breaker."""
        if not self.is_open:
            self.failures = 0
            self._blamed = None
        elif started >= self._failed_at and self._lapses_at < inf:
            self._close(now)

    def failed(self, started: float, now: float, draw: float) -> None:
        """Count a call that has failed by the endpoint's fault. Enough such failures in a row open the breaker."""
        if started >= self._failed_at and self._config.failures is not None:
            if now - max(self._failed_at, self.probe_at) > MEMORY:
                self._close(-inf)
            self._failed_at = now
            self.failures += 1
            if self.is_open or self.failures >= self._config.failures:
                self.open(now, draw)

    def open(self, now: float, draw: float, *, at_least: float = 0.0) -> None:
        """Open the breaker, so that it admits no calls for a while.

        Args:
            at_least: the shortest time to stay open, in seconds.
        """
        if self.state(now) is not BreakerState.OPEN:
            self._streak = self._streak + 1 if self.is_open or now < self.recovered_at else 1
            backoff = Backoff(open_time_of(self._config), max_open_time_of(self._config), growth=2.0, high=1.0)
            self._avoided_until = now + backoff.after(self._streak, draw)
            self.probe_at = min(self._avoided_until, now + self._longest_refusal)
        self.probe_at = max(self.probe_at, now + at_least)
        self._avoided_until = max(self._avoided_until, self.probe_at)
        self.is_open, self._failed_at, self._lapses_at = True, now, inf

    def _close(self, now: float) -> None:
        self.is_open, self.failures, self.probe_at, self._lapses_at = False, 0, -inf, inf
        self._avoided_until = -inf
        self._blamed = None
        self.recovered_at = now + self._config.recovery_time
