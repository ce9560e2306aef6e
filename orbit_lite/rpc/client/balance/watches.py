"""Streams by which a client follows one endpoint: its health (gRFC A17), and its load (gRFC A51)."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import TypeVar

import betterproto

from orbit_lite.backoff import Backoff
from orbit_lite.errors import OrbitError, Status
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.method import Cardinality
from orbit_lite.rpc.wire.orca import STREAM_LOAD, LoadReport, LoadRequest

__all__ = ["watch_health", "watch_load"]

log = logging.getLogger("orbit_lite.rpc")

R = TypeVar("R")

#: Delays before a stream that ended is opened again.
_REOPEN = Backoff(0.1, 10.0)
_SERVING = 1


@dataclass(eq=False, repr=False)
class _HealthRequest(betterproto.Message):
    service: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class _Health(betterproto.Message):
    status: int = betterproto.int32_field(1)


async def watch_health(channel: PooledChannel, service: str, tell: Callable[[str], None]) -> None:
    """Report each change until cancelled: why the endpoint is unhealthy, or "". No health service means healthy."""

    def take(news: _Health | str) -> None:
        if isinstance(news, str):
            tell(f"its health check failed: {news}")
        else:
            tell("" if news.status == _SERVING else f"its health check says that {service or 'it'} is not serving")

    await _watch(channel, "/grpc.health.v1.Health/Watch", _HealthRequest(service), _Health, take)
    tell("")


async def watch_load(channel: PooledChannel, period: float, tell: Callable[[LoadReport], None]) -> None:
    """Deliver each load report until cancelled. period: the requested seconds between reports."""

    def take(news: LoadReport | str) -> None:
        if isinstance(news, str):
            log.debug("no load reports from %s: %s", channel.endpoint, news)
        else:
            tell(news)

    await _watch(channel, STREAM_LOAD, LoadRequest(timedelta(seconds=period)), LoadReport, take)


async def _watch(
    channel: PooledChannel, path: str, request: object, reply_type: type[R], take: Callable[[R | str], None]
) -> None:
    """Forward each reply, and the reason for each end of the stream. Return if the server lacks the method."""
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
