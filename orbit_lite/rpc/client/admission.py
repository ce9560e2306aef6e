"""Protect a failing or overloaded endpoint: apply its circuit breaker and its concurrency limit to each call.

The modules `breaker` and `limit` decide. This module carries their decisions out, and reports them in logs and metrics.

An open breaker refuses calls. Unary calls above the limit wait in a queue, so a burst takes longer but loses nothing.
They wait for half of their timeout at most: under lasting overload, the server would otherwise get only calls that
expire there.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import OrderedDict
from collections.abc import Iterator
from contextvars import Context
from functools import partial
from math import inf
from time import monotonic

from orbit_lite._base.runtime.loop_hooks import cancel_before_close
from orbit_lite.config import AUTO
from orbit_lite.errors import BreakerOpen, ConnectionLost, LoadShed, OrbitError, OverloadedError
from orbit_lite.rpc.client.assignment import MAX_WAITING
from orbit_lite.rpc.client.breaker import Breaker, BreakerState, is_fault
from orbit_lite.rpc.client.calls.record import AttemptRecord, Holdup
from orbit_lite.rpc.client.limit import ConcurrencyLimit
from orbit_lite.rpc.rpc_config import BreakerConfig, open_time_of
from orbit_lite.rpc.wire.overload import was_shed
from orbit_lite.telemetry.metrics import Sample

log = logging.getLogger("orbit_lite.rpc")

#: Maximum queue length. It fits all calls that were running or waiting for a connection when the overload began.
LONGEST_QUEUE = 2 * MAX_WAITING
#: The share of an endpoint at its limit: balancers use it only if no other has room.
_LAST_RESORT = 1e-9


class Admission:
    """Decides whether a call to the endpoint at `url` may begin, by a circuit breaker and a concurrency limit.

    Args:
        bounds_queue: whether to refuse a call at once if `LONGEST_QUEUE` calls wait.
    """

    def __init__(self, url: str, config: BreakerConfig, *, bounds_queue: bool = True) -> None:
        self._bounds_queue = bounds_queue
        self.config = config
        is_auto = config.open_time == config.max_open_time == AUTO
        self.breaker = Breaker(config, open_time_of(config) if is_auto else inf)
        self.limit = ConcurrencyLimit(config.latency_tolerance)
        #: While this is false, calls need neither `admit` nor `succeeded`.
        self.is_active = self.limit.is_active
        #: The calls that wait for a place, the oldest first.
        self.wait_queue: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None
        self._url = url
        self._last_fault = ""
        self._refused = {"open": 0, "limit": 0}

    def share(self, now: float) -> float:
        """Return how much of its normal traffic a load balancer should send to the endpoint now, from 0 to 1.

        The result is 0 during the pause of the circuit breaker.
        """
        share = self.breaker.share(now)
        return share * _LAST_RESORT if self.is_active and not self._has_room(now) else share

    def _has_room(self, now: float) -> bool:
        return not self.wait_queue and self.limit.has_room(now)

    def admit_at_once(self, *, is_unary: bool) -> bool:
        """Admit a call and return True, if the breaker and the concurrency limit allow it now. Else return False."""
        now = monotonic()
        if (is_unary and not self._has_room(now)) or not self.breaker.admit(now):
            return False
        self.limit.in_flight += is_unary
        return True

    async def admit(self, deadline: float, *, is_unary: bool, path: str = "", holdup: Holdup | None = None) -> None:
        """Wait until a call may begin. Raises BreakerOpen, LoadShed and OverloadedError.

        The caller must call `release` at the end of a unary call.

        Args:
            deadline: the call's deadline in monotonic seconds, or inf.
            path: the call's method.
            holdup: records why the call was refused.
        """
        now = monotonic()
        holdup = holdup or Holdup()
        if not self.breaker.admit(now) and not self.breaker.spares(path):
            self._refused["open"] += 1
            holdup.breaker_pause = self.breaker.probe_at - now
            problem = f"the breaker is open for {holdup.breaker_pause:.1f} s more, after: {self._last_fault}"
            raise BreakerOpen(problem, peer=self._url)
        if not is_unary or self._has_room(now):
            self.limit.in_flight += is_unary
            return
        if self._bounds_queue and len(self.wait_queue) >= LONGEST_QUEUE:
            self._refused["limit"] += 1
            raise OverloadedError(
                f"the server is overloaded, and {len(self.wait_queue)} calls wait for it", peer=self._url
            )
        try:
            async with asyncio.timeout(None if deadline == inf else (deadline - now) / 2):
                await self._wait()
        except TimeoutError:
            self._refused["limit"] += 1
            problem = f"the server is overloaded: it gets {self.limit.value:.0f} calls at a time, and this one waited"
            setting = "the server's max_queue_time or max_thread_wait"
            if self.config.latency_tolerance is not None:
                setting = f"latency_tolerance, or {setting}"
            holdup.has_waited_in_queue = True
            raise LoadShed(f"{problem} {monotonic() - now:.1f} s for its turn ({setting})", peer=self._url) from None

    async def _wait(self) -> None:
        place = cancel_before_close(asyncio.get_running_loop().create_future())
        self.wait_queue[place] = None
        self._advance()
        try:
            await place
        except asyncio.CancelledError:
            self.wait_queue.pop(place, None)
            self.limit.in_flight -= not place.cancelled()  # it had just got its place
            self._advance()
            raise

    def release(self) -> None:
        """Free the place that an admitted unary call has held under the concurrency limit."""
        if self.limit.in_flight:  # the garbage collector may end a call after `_drop_remains`
            self.limit.in_flight -= 1
        if self.wait_queue:
            self._advance()

    def _drop_remains(self) -> None:
        """Forget the calls of an event loop that will not run again."""
        self.wait_queue.clear()
        self.limit.in_flight = 0
        self._timer = None

    def _advance(self, is_timer: bool = False) -> None:
        """Let queued calls begin, oldest first, until the concurrency limit is reached.

        The limit doubles if the running calls keep it fully used for a while. Queued calls can then begin even though
        no running call has ended. So if calls remain queued, this method sets a timer to run again at that time.

        Args:
            is_timer: True if that timer has called this method.
        """
        now = monotonic()
        while self.wait_queue and self.limit.has_room(now):
            if not (place := self.wait_queue.popitem(last=False)[0]).done():
                self.limit.in_flight += 1
                place.set_result(None)
        if self._timer is not None and (is_timer or not self.wait_queue):
            self._timer.cancel()
            self._timer = None
        if self.wait_queue and self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(max(0.0, self.limit.doubles_at - now), self._advance, True, context=Context())

    def succeeded(self, started: float, *, is_limited: bool = False) -> None:
        """Update the circuit breaker and the concurrency limit after the endpoint has served a call.

        Args:
            started: when the call began, in monotonic seconds.
            is_limited: whether the call counts against the concurrency limit.
        """
        now, breaker = monotonic(), self.breaker
        was_open = breaker.is_open
        breaker.succeeded(started, now)
        if was_open and not breaker.is_open:
            log.info("the breaker of %s has closed", self._url, extra={"peer": self._url})
        if is_limited:
            self.limit.succeeded(started, now)
        self.is_active = breaker.failures > 0 or self.limit.is_active

    def failed(
        self,
        error: OrbitError,
        started: float,
        *,
        calls: int,
        was_answered: bool,
        path: str = "",
        record: AttemptRecord | None = None,
    ) -> None:
        """Update the circuit breaker and the concurrency limit after a call that was sent has failed.

        Args:
            started: when the call began, in monotonic seconds.
            calls: the number of calls in flight to the endpoint.
            was_answered: whether the endpoint itself sent the error.
            path: the call's method.
            record: if the call may be retried, this keeps the failure from the breaker until that is decided.
        """
        if was_shed(error):
            self.limit.overloaded(started, monotonic(), calls)
            self.is_active = True
        if is_fault(error, self.config):
            report = partial(self._count_fault, error, started, path)
            if record is None:
                report(is_final=True)
                return
            if self.breaker.state(monotonic()) is BreakerState.HALF_OPEN:  # a probe counts even if it is retried
                report(is_final=False)
            record.keep_fault(report)
        elif was_answered:
            self.succeeded(started)

    def _count_fault(self, error: OrbitError, started: float, path: str, *, is_final: bool) -> None:
        breaker = self.breaker
        was_open = breaker.is_open
        breaker.failed(started, monotonic(), random.random())
        if isinstance(error, ConnectionLost):
            breaker.blame_endpoint()
        else:
            breaker.blame_methods([path] if is_final else [])
        self._last_fault = str(error)
        self.is_active = True
        if breaker.is_open and not was_open:
            extra = {"peer": self._url, "code": BreakerOpen.orb_code}
            log.warning("a breaker opens after %d failures in a row: %s", breaker.failures, error, extra=extra)

    def samples(self) -> Iterator[Sample]:
        """Yield metrics: the numbers of refused calls, and the concurrency limit while one is in force."""
        for reason, count in self._refused.items():
            yield Sample("orbit_breaker_refused_total", count, {"endpoint": self._url, "reason": reason})
        self.limit.has_room(monotonic())  # lifts a limit that has expired
        if self.limit.value < inf:
            yield Sample("orbit_pool_concurrency_limit", int(self.limit.value), {"endpoint": self._url})
