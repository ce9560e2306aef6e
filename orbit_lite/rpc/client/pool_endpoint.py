"""One endpoint of a pool: dials, waits, closes and counts, as `assignment` decides.

A caller waits only for a connection. If it is cancelled meanwhile, others lose nothing: the dial continues for them,
and a connection that the caller has just got goes to the next waiter.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import NamedTuple

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.finalizers import collect_while_stuck
from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.loop_hooks import cancel_before_close
from orbit_lite.config import AUTO
from orbit_lite.errors import ConnectError, OrbitError, OverloadedError, Status
from orbit_lite.rpc.client.admission import Admission
from orbit_lite.rpc.client.assignment import MAX_WAITING, Assignment, Postponed, Slot, Waiter
from orbit_lite.rpc.client.breaker import BreakerState
from orbit_lite.rpc.client.calls.attempts import LOGGED_RETRIES, RetryRules
from orbit_lite.rpc.client.calls.limit_pause import LimitPause
from orbit_lite.rpc.client.calls.record import Holdup
from orbit_lite.rpc.client.credentials import Credentials
from orbit_lite.rpc.client.dial import Dialer
from orbit_lite.rpc.client.durations import Durations, labels_of
from orbit_lite.rpc.client.options import ClientOptions, verified_name
from orbit_lite.rpc.client.outage import Outage
from orbit_lite.rpc.client.retry import RetryBudget, RetryPolicy, throttling_of
from orbit_lite.rpc.client.target import Target
from orbit_lite.rpc.context import current_deadline
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.rpc_config import BreakerConfig, PoolConfig, TransportConfig, connect_timeout_of
from orbit_lite.rpc.wire.headers import OK
from orbit_lite.telemetry.metrics import Sample

log = logging.getLogger("orbit_lite.rpc")

#: Weight of a new sample in the moving average of latencies, as in Orbit-RS.
EMA_WEIGHT = 0.1
#: Most methods whose rules for retries an endpoint remembers.
_MOST_RULES = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionStats:
    """Statistics of one open connection.

    A call is counted when it ends. If a call is retried, each attempt is counted separately.
    """

    created_at: float
    """When the connection was opened, in seconds of `time.time()`."""
    last_used_at: float
    """When it was last in use, in seconds of `time.time()`. While it has an open call, that is now."""
    requests: int = 0
    errors: int = 0
    average_latency_ms: float = 0.0
    """Moving average over successful unary calls, in milliseconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointStats:
    """Statistics of one endpoint of a pool.

    `connections` and `open_streams` are current values. The other numbers cover the time since the pool first used the
    endpoint.
    """

    endpoint: str
    connections: int = 0
    open_streams: int = 0
    requests: int = 0
    errors: int = 0
    average_latency_ms: float = 0.0
    """Moving average over successful unary calls, in milliseconds."""
    dials: int = 0
    dial_failures: int = 0
    connection_stats: tuple[ConnectionStats, ...] = field(default=(), compare=False)
    """The open connections, oldest first. `==` ignores them."""


def _stats_of(slot: Slot, now: float) -> ConnectionStats:
    last_used = now if slot.calls else slot.last_used
    return ConnectionStats(
        created_at=slot.created_at,
        last_used_at=slot.created_at + (last_used - slot.opened_at),
        requests=slot.requests,
        errors=slot.errors,
        average_latency_ms=(slot.latency or 0.0) * 1000,
    )


#: Seconds that a call waits for a connection to a peer that was given up. If it is frozen, a dial takes much longer.
_GONE_PATIENCE = 0.2


class Observer(NamedTuple):
    """The callbacks that tell a load balancer when a call to an endpoint has ended, or a connection to it is lost.

    The methods of `Member` with the same names describe them.
    """

    call_ended: Callable[[Status | None, Stream | Exchange, OrbitError | None, float, str], None]
    note_ended: Callable[[str], None]
    connection_left: Callable[[], None]


class PoolEndpoint:
    """Manages a pool's connections to one endpoint, and keeps the statistics of the calls to that endpoint.

    The statistics are kept when connections close.

    Args:
        bounds_queues: whether to refuse a call at once if it finds a long queue. Otherwise the call waits for at most
            half of its time.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        config: TransportConfig,
        pool_config: PoolConfig,
        *,
        credentials: Credentials,
        policy: RetryPolicy,
        breaker: BreakerConfig,
        options: ClientOptions,
        bounds_queues: bool = False,
    ) -> None:
        self.endpoint = endpoint
        self.config = config
        self.admission = Admission(endpoint.url, breaker, bounds_queue=bounds_queues)
        self.share = self.admission.share
        self.observers: list[Observer] = []
        #: Whether a channel to this endpoint alone may exist. If not, the pool drops it with its last observer.
        self.is_pinned = False
        #: Whether its callers have an alternative. Then failed dials cause no warning and no alert.
        self.is_optional = False
        #: Called after each dial that succeeds.
        self.on_connected: Callable[[], object] = lambda: None
        #: Called when a call needs a connection and finds none at once.
        self.on_wanted: Callable[[PoolEndpoint], object] = lambda _: None
        #: When the last call ended or asked for a connection, in monotonic seconds.
        self.last_used = monotonic()
        self.policy = policy
        #: The retry budget. Unless the program has asked for a budget, only callers with a failover spend it.
        self.budget = RetryBudget(policy.config, throttling_of(policy.config))
        self._usual_budget = RetryBudget(policy.config) if policy.config.budget_tokens == AUTO else self.budget
        self._rules: dict[tuple[str, bool], RetryRules] = {}  # the results of `retry_rules`, for speed
        self.retry_log = LogLimit(LOGGED_RETRIES)
        self.limit_pause = LimitPause()
        self._last_backoff = (0.0, 0.0)  # the start and the end of the delay before the last dial that has failed
        self._warnings = LogLimit()
        max_waiting = MAX_WAITING if bounds_queues else inf
        self.assignment: Assignment = Assignment(pool_config, config.max_connections_per_endpoint, max_waiting)
        self.latency: float | None = None
        """Moving average in seconds; None before the first sample."""
        #: The calls of the channels to this endpoint alone.
        self.durations = Durations(labels_of(endpoint))
        self._requests = self._errors = self._dials = self._dial_failures = 0
        self._wait_queue: dict[Waiter, asyncio.Future[None]] = {}
        self._dialling = Tasks()
        self._last_failure = "cannot connect"
        self._gone = ""  # why the peer was given up; empty once it is reached again
        self._is_closed = False
        self.dialer = Dialer(endpoint, config, credentials)
        self.dialer.server_hostname = verified_name(options)
        self.target = Target(endpoint, config, credentials, options)
        self._outage = Outage()
        self._is_awaited = False  # whether a call with `wait_for_ready` has failed to connect since the last success

    # ------------------------------------------------------------ calls

    @property
    def open_calls(self) -> int:
        """Number of calls that have a connection or wait for one."""
        return len(self._wait_queue) + len(self.admission.wait_queue) + self.assignment.open_calls

    def claim_loop(self) -> None:
        """Prepare the endpoint for the running event loop. Raises ConfigurationError if another open loop uses it."""
        self.retire_for_resting_loop()
        if not self._is_closed and self.dialer.claim.take():
            self.dialer.drop_remains()
            self.assignment.abandon()
            self._wait_queue.clear()
            self.admission._drop_remains()
            self._dialling = Tasks()
            while self.assignment.dials:
                self.assignment.dial_cancelled()

    def retire_for_resting_loop(self) -> None:
        """End the idle and old connections of a loop that does not run. No call would use them, so they refuse none."""
        claim = self.dialer.claim
        if claim.is_resting:
            self.assignment.retire(monotonic(), self.assignment.config.max_idle)
            claim.holders.difference_update(self.assignment.closing)
            self._close_unneeded()

    def acquire_at_once(self, now: float) -> Slot | None:
        """Return a connection like `acquire`, or None if the call would have to wait."""
        if self._is_closed or self._wait_queue or not self.dialer.claim.is_here():
            return None
        assignment = self.assignment
        slot = assignment.take(now)
        if assignment.closing or (slot is not None and slot.calls >= assignment.grows_at):
            self.carry_out()
        return slot

    async def acquire(
        self, avoid: Slot | None = None, deadline: Deadline | None = None, holdup: Holdup | None = None
    ) -> Slot:
        """Wait for a connection for one call, and return it. Pass it to `release` when the call ends.

        Raises ConnectError and OverloadedError.

        Args:
            avoid: the connection on which the call has failed before. It is used only if there is no other.
            deadline: the call's deadline. It serves only to fail early, as in a long queue:
                if no connection is usable, and the backoff
                delays the next dial beyond the deadline, ConnectError is raised at once. This method does not time
                out at the deadline, so the caller must enforce it.
            holdup: records what the call has waited for in vain.
        """
        if self._is_closed:
            raise self._closed_error()
        self.claim_loop()
        self.on_wanted(self)
        now = self.last_used = monotonic()
        if avoid is None and (slot := self.acquire_at_once(now)) is not None:
            if self.assignment.is_current(slot, now):
                return slot
            self.release(slot)  # the peer has changed its limit, or the process has forked
        patience = connect_timeout_of(self.config)
        if deadline is not None:
            patience = min(patience, deadline.remaining(now))
        try:
            verdict = self.assignment.ask(now, avoid=avoid, patience=patience)
        except OverloadedError as error:
            raise error.at(peer=self.endpoint.url) from None
        if isinstance(verdict, Waiter):
            holdup = holdup or Holdup()
            try:
                if len(self.assignment.waiting) > MAX_WAITING:
                    return await self._wait_in_long_queue(verdict, Deadline.min(deadline, current_deadline()), holdup)
                return await self._wait(verdict)
            except ConnectError:
                holdup.redial_wait = self.redial_wait(now)
                raise
        self.carry_out()
        if isinstance(verdict, Postponed):
            problem = f"{self._last_failure}; next attempt in {verdict.delay:.1f} s"
            raise ConnectError(problem, peer=self.endpoint.url)
        return verdict

    async def wait_for_server(self) -> None:
        """For a call that could not connect, wait until a connection is there, or the endpoint is closed."""
        self._is_awaited = True
        await self._outage.wait(
            is_over=lambda: not self._is_awaited or self._is_closed,
            pause=lambda: self.assignment.redial.next_dial - monotonic(),
            dial=self._redial_in_outage,
        )

    async def _redial_in_outage(self) -> None:
        self.release(await self.acquire())
        self._end_outage()

    def _end_outage(self) -> None:
        self._is_awaited = False
        self._outage.wake_all()

    def redial_wait(self, since: float) -> float:
        """Return how many seconds after the time `since` the last failed dial has spent in its backoff."""
        start, end = self._last_backoff
        return max(0.0, end - max(start, since))

    async def _wait_in_long_queue(self, waiter: Waiter, deadline: Deadline | None, holdup: Holdup) -> Slot:
        """Wait for at most half of the call's time, so that an overloaded server gets calls that it can answer."""
        try:
            async with asyncio.timeout(None if deadline is None else deadline.remaining() / 2):
                return await self._wait(waiter)
        except TimeoutError:
            problem = f"the call waited behind {MAX_WAITING} others for half of its timeout"
            holdup.has_waited_in_queue = True
            raise OverloadedError(f"{problem} (max_connections_per_endpoint)", peer=self.endpoint.url) from None

    def explain_wait(self) -> str:
        """Return what an expired call has waited for, or "" if that is unknown. Warn if it was a free stream."""
        if self._is_awaited and not self.assignment.open_connections:
            return f"a connection; last failure: {self._last_failure}"
        now = monotonic()
        if not self.assignment.is_full(now):
            return ""
        limit = "all connections are full (max_connections_per_endpoint, and the server's max_concurrent_streams)"
        if self._warnings.allows(now):  # grpcio's interface shows no text for an expired call
            log.warning("calls to %s expire while they wait for a free stream: %s", self.endpoint.url, limit)
        return f"a free stream, and {limit}"

    async def _wait(self, waiter: Waiter) -> Slot:
        granted = self._wait_queue[waiter] = cancel_before_close(asyncio.get_running_loop().create_future())
        try:
            self.carry_out()
            collect_while_stuck(self._first_without_stream)
            if self.dialer.on_quiet is not None:
                self.dialer.on_quiet()
            if self._gone and not (await asyncio.wait([granted], timeout=_GONE_PATIENCE))[0]:
                raise ConnectError(self._gone or self._last_failure, peer=self.endpoint.url)
            await granted
            if waiter.slot is None:
                raise self._closed_error()
            return waiter.slot
        except BaseException:
            self.assignment.leave(waiter, monotonic())
            self.carry_out()
            raise
        finally:
            granted.cancel()
            self._wait_queue.pop(waiter, None)
            del granted  # breaks the cycle between a failed future and its error

    def _first_without_stream(self) -> object:
        """Return the call that has waited longest for a connection, if the endpoint is at its connection limit.

        Return None if no call waits. Also return None if the existing connections and the running dials together are
        fewer than `max_connections`.
        """
        assignment = self.assignment
        is_at_limit = len(assignment.slots) + assignment.dials >= assignment.max_connections
        return next(iter(self._wait_queue), None) if is_at_limit else None

    def release(self, slot: Slot) -> None:
        """Give back the connection of a call that has ended."""
        if self.assignment.ended(slot, monotonic()):
            self.carry_out()

    def ended(self, slot: Slot | None, status: Status | None, started: float, is_unary: bool) -> None:
        """Give back the connection of an attempt that has ended, and count the attempt in the statistics.

        Args:
            slot: the connection that the attempt has used, or None if it got none.
            status: the attempt's gRPC status, or None if the caller abandoned it before it had a status.
            started: when the attempt began, in monotonic seconds.
            is_unary: False for a stream, whose duration says nothing about latency.
        """
        now = self.last_used = monotonic()
        if slot is not None:
            slot.requests += 1
            if self.assignment.ended(slot, now):
                self.carry_out()
        self._requests += 1
        if status is not OK:
            if status is not None:
                self._errors += 1
                if slot is not None:
                    slot.errors += 1
        elif is_unary:
            latency = now - started
            old = self.latency
            self.latency = latency if old is None else old + EMA_WEIGHT * (latency - old)
            if slot is not None:
                old = slot.latency
                slot.latency = latency if old is None else old + EMA_WEIGHT * (latency - old)
            if not self.budget.is_full:
                self.budget.succeeded()

    def retry_rules(self, path: str, *, idempotent: bool = False) -> RetryRules:
        """Return how calls of a method are retried.

        Args:
            idempotent: treat the method as idempotent even if the settings do not list it.
        """
        rules = self._rules.get((path, idempotent))
        if rules is None:
            is_idempotent = idempotent or self.policy.config._is_idempotent(path)
            rules = RetryRules(path, self.policy, self._usual_budget, is_idempotent)
            if len(self._rules) < _MOST_RULES:
                self._rules[path, idempotent] = rules
        return rules

    # ------------------------------------------------------------ carrying out what was decided

    def carry_out(self) -> None:
        """Act on the decisions of `assignment`: wake calls that have got a connection, close connections, and dial."""
        for waiter in self.assignment.granted:
            settle([self._wait_queue[waiter]], None)
        self.assignment.granted.clear()
        self._close_unneeded()
        while not self._is_closed and (delay := self.assignment.dial_due(monotonic())) is not None:
            self.assignment.dialling()
            # The dial runs in its own context: neither the connection nor its dial belongs to the first caller.
            dial = self._dialling.spawn(self._run_dial(delay), f"pool dial {self.endpoint.url}")
            cancel_before_close(dial).add_done_callback(self._dialled)
            self.dialer.claim.keep_during(dial)

    def _close_unneeded(self) -> None:
        for connection in self.assignment.closing:
            self.dialer.end(connection, "the pool no longer needs it")
        self.assignment.closing.clear()

    def _dialled(self, dial: asyncio.Task[None]) -> None:
        if dial.cancelled():
            self.assignment.dial_cancelled()
            if self._wait_queue:  # `asyncio.run` has cancelled all tasks, and some of those make calls as they clean up
                self.carry_out()

    async def _run_dial(self, delay: float) -> None:
        now = monotonic()
        backoff = (now, now + delay)
        if delay:
            await asyncio.sleep(delay)
        self._dials += 1
        loop = self.dialer.claim.loop
        try:
            connection = await self.dialer.dial(self._left)
            if connection.has_left and self.assignment.redial.failures:  # the first may be a worker that just stops
                raise self._turned_away(connection)
        except OrbitError as error:
            # Only the first failure in a row is a warning.
            level = logging.DEBUG if self.assignment.redial.failures or self.is_optional else logging.WARNING
            log.log(level, "%s", error, extra={"peer": self.endpoint.url, "code": error.orb_code})
            self._dial_has_failed(error.message, error, backoff)
        except Exception as error:
            if loop is not None and loop.is_closed():  # the garbage collector ends this dial: no fault of the server
                return
            log.exception("defect while dialling %s", self.endpoint.url, extra={"peer": self.endpoint.url})
            self._dial_has_failed(f"cannot connect: {type(error).__name__}", error, backoff)
        else:
            self._gone = ""
            slot = self.assignment.opened(connection, monotonic(), random.random())
            slot.created_at = time.time()
            self._end_outage()
            self.on_connected()
            log.info("connected to %s", self.endpoint.url, extra={"peer": self.endpoint.url})
        self.carry_out()

    def _turned_away(self, connection: Connection) -> ConnectError:
        problem = f"the server closed the connection at once: {connection.departure().reason}"
        return ConnectError(problem, peer=self.endpoint.url)

    def check_resend(self, connection: Connection) -> None:
        """Raise ConnectError if the server has again closed a connection before it took any call, and none is left."""
        took_no_call = connection.goaway is not None and connection.goaway.last_stream_id == 0
        if took_no_call and self.assignment.redial.failures > 1 and not self.assignment.open_connections:
            raise self._turned_away(connection)

    def _left(self, _: Connection) -> None:
        self.assignment.changed()
        for observer in self.observers:
            observer.connection_left()

    def _dial_has_failed(self, problem: str, error: Exception, backoff: tuple[float, float]) -> None:
        self._last_backoff = backoff
        self._last_failure = problem
        self._dial_failures += 1
        for waiter in self.assignment.dial_failed(monotonic(), random.random()):
            # Each waiter needs its own error, to complete and raise.
            failure = ConnectError(problem, peer=self.endpoint.url)
            failure.__cause__ = error
            settle([self._wait_queue[waiter]], failure)

    # ------------------------------------------------------------ upkeep

    def is_unused(self, max_idle: float) -> bool:
        """Return whether the endpoint is not in use, and has not been used for `max_idle` seconds.

        An endpoint is in use if it has a connection, a running dial or a call, or if a load balancer observes it.
        """
        has_connections = self.assignment.open_connections or self.dialer.connections  # those that close, too
        is_busy = has_connections or self.assignment.dials or self.open_calls or self.observers
        return not is_busy and monotonic() - self.last_used >= max_idle

    def retire(self, max_idle: float) -> None:
        """Close connections that are idle for `max_idle` seconds or too old, after their calls have ended."""
        self.assignment.retire(monotonic(), max_idle)
        self.carry_out()

    def refuse_waiting(self, reason: str) -> None:
        """Fail all calls that wait for a connection with ConnectError, because the endpoint is known to be down.

        Later calls still dial the endpoint, but they fail too if they get no connection within a short time. The
        first successful dial restores the normal wait.
        """
        self._gone = reason
        for waiter in self.assignment.abandon():
            settle([self._wait_queue[waiter]], ConnectError(reason, peer=self.endpoint.url))

    async def close(self) -> None:
        """Close every connection, and fail the calls that wait for a connection. It is safe to call `close` again."""
        if self.dialer.claim.has_remains:
            self.claim_loop()
        self._is_closed = True
        self._end_outage()
        for waiter in self.assignment.abandon():
            settle([self._wait_queue[waiter]], self._closed_error())
        await self._dialling.cancel()
        self.assignment.slots.clear()
        self.dialer.close("the pool was closed")
        await self.dialer.wait_closed()

    def _closed_error(self) -> ConnectError:
        return ConnectError("the pool is closed", peer=self.endpoint.url, retryable=False)

    def samples(self) -> Iterator[Sample]:
        """Yield the statistics of the endpoint's connections and calls as metrics."""
        stats, assignment = self.stats, self.assignment
        is_unreachable = assignment.redial.failures > 0 and not stats.connections
        numbers = {
            "transport_connections": stats.connections,
            "transport_open_streams": stats.open_streams,
            "transport_requests_total": stats.requests,
            "transport_errors_total": stats.errors,
            "transport_latency_ms": stats.average_latency_ms,
            "pool_waiting_calls": len(assignment.waiting) + len(self.admission.wait_queue),
            "pool_dials_total": stats.dials,
            "pool_dial_failures_total": stats.dial_failures,
            "breaker_state": int(BreakerState.OPEN if is_unreachable else self.admission.breaker.state(monotonic())),
        }
        if is_unreachable and self.is_optional:
            del numbers["breaker_state"], numbers["pool_waiting_calls"]
        for name, number in numbers.items():
            yield Sample(f"orbit_{name}", number, {"endpoint": stats.endpoint})
        yield from self.admission.samples()
        yield from self.durations.samples()

    @property
    def stats(self) -> EndpointStats:
        """Current statistics of the endpoint."""
        now = monotonic()
        open_slots = [slot for slot in self.assignment.slots if not slot.connection.has_left]
        return EndpointStats(
            endpoint=self.endpoint.url,
            connections=self.assignment.open_connections,
            open_streams=self.assignment.open_calls,
            requests=self._requests,
            errors=self._errors,
            average_latency_ms=(self.latency or 0.0) * 1000,
            dials=self._dials,
            dial_failures=self._dial_failures,
            connection_stats=tuple(_stats_of(slot, now) for slot in open_slots),
        )
