"""Admit the calls to one endpoint or refuse them, as `breaker` and `limit` decide, and report what these two do."""

from __future__ import annotations

import logging
import random
from collections.abc import Iterator
from math import inf
from time import monotonic

from orbit_lite.errors import BreakerOpen, LoadShed, OrbitError
from orbit_lite.rpc.client.breaker import Breaker, is_fault
from orbit_lite.rpc.client.limit import ConcurrencyLimit
from orbit_lite.rpc.config import BreakerConfig
from orbit_lite.rpc.wire.overload import was_shed
from orbit_lite.telemetry.metrics import Sample

__all__ = ["Admission"]

log = logging.getLogger("orbit_lite.rpc")


class Admission:
    """The breaker and the concurrency limit of the endpoint at `url`."""

    def __init__(self, url: str, config: BreakerConfig) -> None:
        self.config = config
        self.breaker = Breaker(config)
        self.limit = ConcurrencyLimit(config.latency_tolerance)
        #: While this is false, calls need neither `admit` nor `succeeded`.
        self.is_active = self.limit.is_active
        self._url = url
        self._last_fault = ""
        self._refused = {"open": 0, "limit": 0}

    def share(self, now: float) -> float:
        """Return the part of its usual calls that the endpoint should get; 0 = it refuses them."""
        return 0.0 if self.is_active and not self.limit.has_room(now) else self.breaker.share(now)

    def admit(self, *, is_unary: bool) -> None:
        """Let a call begin; `release` a unary one at its end. Raises LoadShed and BreakerOpen."""
        now = monotonic()
        if is_unary and not self.limit.has_room(now):
            self._refused["limit"] += 1
            raise LoadShed(f"the server is overloaded: it gets {int(self.limit.value)} calls at a time", peer=self._url)
        if not self.breaker.admit(now):
            self._refused["open"] += 1
            problem = f"the breaker is open for {self.breaker.probe_at - now:.1f} s more, after: {self._last_fault}"
            raise BreakerOpen(problem, peer=self._url)
        self.limit.in_flight += is_unary

    def release(self) -> None:
        """End a unary call that was admitted."""
        self.limit.in_flight -= 1

    def succeeded(self, started: float, *, is_limited: bool = False) -> None:
        """Note a call that the endpoint has served. is_limited: it counts against the limit."""
        now, breaker = monotonic(), self.breaker
        was_open = breaker.is_open
        breaker.succeeded(started, now)
        if was_open and not breaker.is_open:
            log.info("the breaker of %s has closed", self._url, extra={"peer": self._url})
        if is_limited:
            self.limit.succeeded(started, now)
        self.is_active = breaker.failures > 0 or self.limit.is_active

    def failed(self, error: OrbitError, started: float, *, calls: int, was_answered: bool) -> None:
        """Note a call that was sent and failed. calls: those in flight. was_answered: the endpoint sent the error."""
        breaker = self.breaker
        if was_shed(error):
            self.limit.overloaded(started, monotonic(), calls)
        if is_fault(error, self.config):
            was_open, self._last_fault = breaker.is_open, str(error)
            breaker.failed(started, monotonic(), random.random())
            self.is_active = True
            if breaker.is_open and not was_open:
                extra = {"peer": self._url, "code": BreakerOpen.orb_code}
                log.warning("a breaker opens after %d failures in a row: %s", breaker.failures, error, extra=extra)
        elif was_answered:
            self.succeeded(started)

    def samples(self) -> Iterator[Sample]:
        """Yield the refusals, and the limit while there is one."""
        for reason, count in self._refused.items():
            yield Sample("orbit_breaker_refused_total", count, {"endpoint": self._url, "reason": reason})
        self.limit.has_room(monotonic())  # lifts a limit that has expired
        if self.limit.value < inf:
            yield Sample("orbit_pool_concurrency_limit", int(self.limit.value), {"endpoint": self._url})
