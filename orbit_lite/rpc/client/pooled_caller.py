"""One call through a pool: its admission, its connection, and the report of its end."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any, Protocol

from orbit_lite.errors import OrbitError, Status
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.client.assignment import Slot
from orbit_lite.rpc.client.calls.caller import Caller
from orbit_lite.rpc.client.calls.record import AttemptRecord, Holdup
from orbit_lite.rpc.client.pool_endpoint import PoolEndpoint
from orbit_lite.rpc.client.target import Target, UnaryMethod
from orbit_lite.rpc.context import current_deadline
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.wire.framing import Framed
from orbit_lite.rpc.wire.metadata import Headers
from orbit_lite.rpc.wire.overload import is_critical

#: Seconds after which a call with `wait_for_ready` asks an open breaker again.
_SHORTEST_RECHECK = 0.05
_LONGEST_RECHECK = 1.0


class Pooled(Protocol):
    """What a `PooledCaller` uses of its `PooledChannel`."""

    _endpoint: PoolEndpoint
    _waits_for_ready: bool
    target: Target

    def open_at_once(
        self, headers: Headers, data: Framed, now: float, expires: float, is_admitted: bool = False
    ) -> Exchange | None: ...


class Attempt(Protocol):
    """What the calls of one attempt are told, and what they leave behind.

    Attributes:
        record: of the retry loop, while the attempt runs.
        avoid: a connection on which an earlier attempt has failed. It is used only if there is no other.
        last: the connection of the last call.
        tail: the trailers of the last call that has ended.
        is_committed: whether the last call that failed had got response headers before.
    """

    record: AttemptRecord | None
    avoid: Slot | None
    last: Slot | None
    tail: HeaderBlock | None
    is_committed: bool


class PooledCaller(Caller):
    """The state of one call through a connection pool.

    It records which connection the call uses, and whether the endpoint's circuit breaker and concurrency limit have
    admitted the call.

    Args:
        path: the method, as `/package.Service/Method`.
        at: the call's deadline in monotonic seconds, or inf.
        started: when the call began.
        is_unary: False for a stream, whose duration says nothing about latency.
        attempt: None for a call's first attempt, which runs on the shared channel.

    Attributes:
        record: gets the call's failure, in place of the attempt's record.
    """

    __slots__ = (
        "_attempt",
        "_channel",
        "_endpoint",
        "_holdup",
        "_is_admitted",
        "_is_reserved",
        "_is_unary",
        "_path",
        "_sent",
        "_started",
        "_waits_for_breaker",
        "at",
        "record",
        "slot",
        "target",
        "waits_for_ready",
    )

    def __init__(
        self,
        channel: Pooled,
        path: str,
        at: float,
        started: float,
        is_unary: bool,
        *,
        attempt: Attempt | None = None,
    ) -> None:
        self._attempt = attempt
        self._endpoint = channel._endpoint
        self._path = path
        self.record: AttemptRecord | None = None
        self._holdup: Holdup | None = None
        self.target = channel.target
        self._channel = channel
        self.waits_for_ready = channel._waits_for_ready
        self._waits_for_breaker = False
        self.at = at
        self._started = self._sent = started  # `_sent`: after the wait for admission
        self._is_unary = is_unary
        self.slot: Slot | None = None
        self._is_reserved = False  # whether the call has its slot, but has not tried to open a stream there
        self._is_admitted: bool | None = None  # None = nobody was asked; False = the call is critical

    @property
    def _avoid(self) -> Slot | None:
        return None if self._attempt is None else self._attempt.avoid

    def _take(self, slot: Slot) -> None:
        self.slot = slot
        if self._attempt is not None:
            self._attempt.last = slot

    def catching_up(self, now: float, expires: float) -> Awaitable[None] | None:
        endpoint = self._endpoint
        if self._avoid is not None or (endpoint.admission.is_active and self._is_admitted is None):
            return None
        if (slot := endpoint.acquire_at_once(now)) is None:
            return None
        if (catching_up := slot.connection._catch_up.wait(expires)) is None:
            endpoint.release(slot)
        else:  # the call keeps the slot, so that the calls which wait are spread over the connections
            self._take(slot)
            self._is_reserved = True
        return catching_up

    def open_at_once(self, headers: Headers, data: Framed, now: float, expires: float) -> Exchange | None:
        if self._is_reserved and self.slot is not None:
            exchange = self.slot.connection.open_at_once(headers, data, expires, self.target.max_reply_size)
            self._is_reserved = exchange is None
            return exchange
        if self._endpoint.admission.is_active and self._is_admitted is None:
            needs_admission = not is_critical(headers)
            if needs_admission and not self._endpoint.admission.admit_at_once(is_unary=self._is_unary):
                return None
            self._is_admitted = needs_admission
        exchange = self._channel.open_at_once(headers, data, now, expires, is_admitted=True)
        if exchange is not None:
            self.slot = exchange.ticket
        return exchange

    def answered(self, exchange: Exchange, status: Status, unary: UnaryMethod[Any], started: float) -> None:
        self.call_ended(status, exchange)

    async def open_stream(self, headers: Callable[[], Headers], *, end: bool) -> Stream:
        if self._is_reserved and self.slot is not None:
            self._is_reserved = False
            return await self.slot.connection.open_stream(headers, end=end)
        endpoint, avoid = self._endpoint, self._avoid
        if self.slot is not None:  # the call is being resent
            avoid, self.slot = self.slot, None
            endpoint.release(avoid)
            endpoint.check_resend(avoid.connection)
        deadline = None if self.at == inf else Deadline(self.at)
        holdup = self._holdup = Holdup()
        if self._needs_admission(headers):
            endpoint.claim_loop()
            first = Deadline.min(deadline, current_deadline())
            expires = inf if first is None else first.at
            await endpoint.admission.admit(expires, is_unary=self._is_unary, path=self._path, holdup=holdup)
            self._is_admitted, self._sent = True, time.monotonic()
        slot = await endpoint.acquire(avoid, deadline, holdup)
        self._take(slot)
        if self._needs_admission(headers):  # the overload has begun while the call waited for a connection
            return await self.open_stream(headers, end=end)
        return await slot.connection.open_stream(headers, end=end)

    async def wait_for_server(self) -> None:
        pause = inf if self._holdup is None else self._holdup.breaker_pause
        self._waits_for_breaker = pause < inf
        if self._waits_for_breaker:  # it may close early, or admit its probe, without any event
            await asyncio.sleep(min(max(pause, _SHORTEST_RECHECK), _LONGEST_RECHECK))
            self._waits_for_breaker = False
        else:
            await self._endpoint.wait_for_server()

    def explain_wait(self) -> str:
        return "an open breaker" if self._waits_for_breaker else self._endpoint.explain_wait()

    def _needs_admission(self, headers: Callable[[], Headers]) -> bool:
        if not self._endpoint.admission.is_active:
            return False
        if self._is_admitted is None and is_critical(headers()):
            self._is_admitted = False
        return self._is_admitted is None

    def report_to(self, record: AttemptRecord) -> None:
        self.record = record

    def got_headers(self) -> None:
        attempt = self._attempt
        if attempt is not None and attempt.record is not None:
            attempt.record.note_headers(attempt)

    def call_ended(
        self, status: Status | None, stream: Stream | Exchange | None, error: OrbitError | None = None
    ) -> None:
        endpoint, slot, self.slot = self._endpoint, self.slot, None
        if self._attempt is not None:
            self._attempt.tail = None if stream is None else stream.tail
        endpoint.ended(slot, status, self._started, self._is_unary)
        if error is not None or self._is_admitted or endpoint.admission.is_active:
            self._settle(status, slot, stream, error)
        for observer in endpoint.observers:
            if stream is not None:
                observer.call_ended(status, stream, error, self._started, self._path if self._is_unary else "")
            elif self._is_unary:
                observer.note_ended(self._path)

    def _settle(
        self, status: Status | None, slot: Slot | None, stream: Stream | Exchange | None, error: OrbitError | None
    ) -> None:
        """Tell the endpoint's breaker and concurrency limit, and the call's record, how the call ended."""
        admission, is_limited = self._endpoint.admission, bool(self._is_admitted) and self._is_unary
        attempt = self._attempt
        record = self.record or (None if attempt is None else attempt.record)
        if error is not None and record is not None:
            record.holdup = self._holdup
            if slot is not None:
                record.avoid(self._endpoint.endpoint, slot)
        if error is not None and stream is not None:
            if attempt is not None:
                attempt.is_committed = stream.head is not None and not stream.is_head_only
            if self._is_admitted is not False:
                calls = self._endpoint.assignment.open_calls + 1
                admission.failed(
                    error, self._sent, calls=calls, was_answered=stream.receive_ended, path=self._path, record=record
                )
        elif status is Status.OK:
            admission.succeeded(self._sent, is_limited=is_limited)
        if is_limited:
            admission.release()
