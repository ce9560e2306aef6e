"""One endpoint of a group: dials it in the background, follows its health, and learns from its calls.

It follows the health (gRFC A17) and the load (gRFC A51) by streams.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, TypeVar

import betterproto

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import DrainingError, OrbitError, Status
from orbit_lite.rpc.client.balance.backend import Backend
from orbit_lite.rpc.client.breaker import is_fault
from orbit_lite.rpc.client.names import ATTEMPT_DELAY
from orbit_lite.rpc.client.pool_endpoint import Observer, PoolEndpoint
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.method import Cardinality
from orbit_lite.rpc.wire.headers import OK, read_outcome
from orbit_lite.rpc.wire.orca import LOAD_METADATA, STREAM_LOAD, LoadReport, LoadRequest, read_report
from orbit_lite.rpc.wire.overload import was_shed

if TYPE_CHECKING:
    from orbit_lite.rpc.client.balance.group import EndpointGroup


log = logging.getLogger("orbit_lite.rpc")

#: Minimum seconds between two dials that fail. The pool's backoff applies as well.
_PAUSE = 0.05
R = TypeVar("R")

#: Delays before a stream that ended is opened again.
_REOPEN = Backoff(0.1, 10.0)
_SERVING = 1


class Member(Backend):
    """One endpoint of a balanced service, with its connections. It observes all of the pool's calls to the endpoint."""

    def __init__(self, group: EndpointGroup, pooled: PoolEndpoint) -> None:
        super().__init__(pooled, pooled.admission.config)
        self.pooled = pooled
        self.channel = PooledChannel(pooled)
        self.observer = Observer(self.call_ended, self.note_ended, self.connection_left)
        #: Why it was last found down or unhealthy, and when; "" once it is ready.
        self.problem = ""
        self.failed_at = -inf
        self._group = group
        self._reads_trailers = group.rules.policy == "weighted" and group.rules.weighting.stream_period is None
        self._dialling: asyncio.Task[None] | None = None
        self._watches: list[asyncio.Task[None]] = []

    # ------------------------------------------------------------ connection and health

    def is_pending(self, since: float) -> bool:
        """Return whether the endpoint may still become ready, so that a call should keep waiting for it.

        That is so while a dial is running, unless the endpoint has failed after the time `since`. It is also so
        while the endpoint is connected, and its first health report is outstanding.
        """
        if self._dialling is not None:
            return self.failed_at < since
        return bool(self._watches) and not self.is_ready and not self.problem

    def connect(self, now: float) -> None:
        """Start to dial the endpoint in the background.

        This does nothing while a dial is running, or while tasks are watching the endpoint's health or load.
        """
        if self._dialling is None and not self._watches:
            self.awaited_until = min(self.awaited_until, now + ATTEMPT_DELAY)
            self._dialling = self._group.spawn(self._dial(), f"connect {self.pooled.endpoint}")
            self._dialling.add_done_callback(self._dialled)

    def _dialled(self, dial: asyncio.Task[None]) -> None:
        """Handle the end of a dial's task. If it was cancelled, as when its loop ends, let the next call dial again."""
        if dial is self._dialling and dial.cancelled():
            self._dialling = None
            if self.awaited_until > -inf:  # else it was found down, or removed
                self.awaited_until = inf

    async def _dial(self) -> None:
        group, channel = self._group, self.channel
        if self.problem:
            await asyncio.sleep(_PAUSE)
        try:
            await channel.connect()
            problem = "" if channel.is_connected else "the server closed the connection at once"
        except OrbitError as error:
            problem = error.message
        self._dialling, self.problem = None, problem
        if not problem and (period := group.rules.weighting.stream_period) is not None:
            self._watches.append(group.spawn(watch_load(channel, period, self._reported), "watch load"))
        if not problem and (service := group.health_service) is not None:
            self._watches.append(group.spawn(watch_health(channel, service, self._checked), "watch health"))
        else:
            self._found(problem)

    def _checked(self, problem: str) -> None:
        if bool(problem) != bool(self.problem):
            url = self.pooled.endpoint.url
            log.info("%s: %s", url, problem or "it is serving again", extra={"peer": url})
        self._found(problem)

    def _found(self, problem: str) -> None:
        self.problem = problem
        if problem:
            self.is_ready = False
            was_awaited = self.awaited_until > -inf
            self.awaited_until, self.failed_at = -inf, monotonic()
            self._group.refresh()
            self._group._member_failed(self, was_awaited=was_awaited)
        else:
            self._became_ready()
            self._group._member_ready()

    def connection_left(self) -> None:
        """Handle the loss of a connection to this endpoint. The next call that picks the endpoint dials it again.

        This cancels the streams that watch the endpoint's health and load. They never end by themselves, so they
        would hold up a server that waits for its calls before it shuts down.
        """
        self.disconnected()
        while self._watches:
            self._watches.pop().cancel()
        self._group.refresh()
        if self._dialling is None:  # otherwise the dial's result decides which calls to wake
            self._group.wake()

    def drop_remains(self) -> None:
        """Forget the tasks of an event loop that was closed without ending them. The next call dials again."""
        self._dialling = None
        self._watches.clear()
        self.disconnected()

    def stop(self) -> None:
        """Cancel any running dial, and permanently stop watching the endpoint's health and load."""
        self.is_ready, self.awaited_until = False, -inf
        for task in filter(None, (self._dialling, *self._watches)):
            task.cancel()

    # ------------------------------------------------------------ calls

    def call_ended(
        self, status: Status | None, stream: Stream | Exchange, error: OrbitError | None, started: float, unary: str
    ) -> None:
        """Update the endpoint's latency, load and failure counts after a call to it has ended.

        Args:
            status: the call's gRPC status, or None if the caller abandoned the call before it had a status.
            started: when the call began, in monotonic seconds.
            unary: the path of the call's method if that is unary, or else "".
        """
        now = monotonic()
        if unary:
            self.note_ended(unary)
            self.note_latency(now - started, now, is_complete=status is OK)
        if self._reads_trailers and stream.receive_ended:
            data = read_outcome(stream.head if stream.is_head_only else stream.tail).metadata.get(LOAD_METADATA)
            if isinstance(data, bytes) and (report := read_report(data)) is not None:
                self._reported(report)
        if status is None:
            return
        if error is not None and was_shed(error):
            self._note_shed(now)
        if error is not None and (
            self._group.rules.outliers.counts_all_errors or is_fault(error, self.pooled.admission.config)
        ):
            self.failures += 1
            if self.ejection.is_open:
                self.ejection.failed(started, now, random.random())
        elif isinstance(error, DrainingError):
            self.ejection.open(now, random.random())
        else:
            self.successes += 1
            if self.ejection.is_open and (error is None or not error.retryable):
                self.ejection.succeeded(started, now)

    def _reported(self, report: LoadReport) -> None:
        utilization = report.application_utilization or report.cpu_utilization
        self.note_load(
            monotonic(), self._group.rules.weighting, qps=report.qps, eps=report.eps, utilization=utilization
        )


@dataclass(eq=False, repr=False)
class _HealthRequest(betterproto.Message):
    service: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class _Health(betterproto.Message):
    status: int = betterproto.int32_field(1)


async def watch_health(channel: PooledChannel, service: str, tell: Callable[[str], None]) -> None:
    """Follow an endpoint's health until cancelled. A server without a health service counts as healthy.

    Args:
        tell: called at each change with the reason why the endpoint is unhealthy, or with "" if it is healthy.
    """

    def take(news: _Health | str) -> None:
        if isinstance(news, str):
            tell(f"its health check failed: {news}")
        else:
            tell("" if news.status == _SERVING else f"its health check says that {service or 'it'} is not serving")

    await _watch(channel, "/grpc.health.v1.Health/Watch", _HealthRequest(service), _Health, take)
    tell("")


async def watch_load(channel: PooledChannel, period: float, tell: Callable[[LoadReport], None]) -> None:
    """Pass each load report of an endpoint to `tell`, until cancelled.

    Args:
        period: the seconds between reports that the server is asked for.
    """

    def take(news: LoadReport | str) -> None:
        if isinstance(news, str):
            log.debug("no load reports from %s: %s", channel.endpoint, news)
        else:
            tell(news)

    await _watch(channel, STREAM_LOAD, LoadRequest(timedelta(seconds=period)), LoadReport, take)


async def _watch(
    channel: PooledChannel, path: str, request: object, reply_type: type[R], take: Callable[[R | str], None]
) -> None:
    """Call the server-streaming method at `path`, and call it again after a backoff whenever the stream ends.

    This runs until it is cancelled. It returns only if the server does not implement the method.

    Args:
        take: called with each reply. Whenever the stream ends, it is called with a text that says why.
    """
    failures = 0
    while True:
        try:
            async with channel.request(path, Cardinality.UNARY_STREAM, type(request), reply_type) as call:
                await call.send_message(request, end=True)
                async for reply in call:
                    failures = 0
                    take(reply)
            take("the server ended it")
        except OrbitError as error:
            if error.code is Status.UNIMPLEMENTED:
                log.warning("%s does not serve %s, which the service config asks for", channel.endpoint, path)
                return
            take(str(error))
        failures += 1
        await asyncio.sleep(_REOPEN.after(failures, random.random()))
