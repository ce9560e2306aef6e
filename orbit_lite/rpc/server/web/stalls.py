"""Apply `stall_timeout` to a response: stop writing when its client has read nothing for that long.

ASGI shows progress only in that `send` returns, and cannot close a socket. The connections of our own port offer both.

On Linux, our port sees progress whenever TCP delivers more, and elsewhere when the socket's buffer has room. A
connection there is idle once its call has ended, even with an unread response. On Linux, `max_connection_idle` spares a
client that still reads, and `max_connections` one that has read within 2 s.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from time import monotonic
from typing import TYPE_CHECKING, Any

from orbit_lite.rpc.link.carrier import WINDOW
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.server.web.responses import Send, body_event

if TYPE_CHECKING:
    from orbit_lite.rpc.server.http1.connection import Connection

log = logging.getLogger("orbit_lite.rpc")
_warnings = LogLimit()

#: Checks per `stall_timeout`. A blocked event loop makes one check late, so that time does not count against a client.
_CHECKS = 8


@asynccontextmanager
async def limit_stalls(send: Send, limit: float, connection: Connection | None) -> AsyncIterator[Send]:
    """Yield a replacement for `send`. If its client stalls, end the block with TimeoutError.

    Args:
        limit: the seconds for which the client may read nothing.
        connection: the client's connection, or None under another ASGI server.
    """
    async with asyncio.timeout(None) as block:
        watch = _StallWatch(send, limit, connection, block)
        try:
            yield watch.send
        finally:
            watch.stop()


class _StallWatch:
    def __init__(self, send: Send, limit: float, connection: Connection | None, block: asyncio.Timeout) -> None:
        self._send = send
        self._limit = limit
        self._connection = connection
        self._block = block
        self._timer: asyncio.TimerHandle | None = None
        self._checks: int | None = None  # since the current `send` began; None between two of them

    async def send(self, event: Mapping[str, Any]) -> None:
        if event.get("more_body") and len(event["body"]) > WINDOW:  # small pieces show progress sooner
            for at in range(0, len(event["body"]), WINDOW):
                await self.send(body_event(event["body"][at : at + WINDOW], ends=False))
            return
        if self._timer is None:
            self._check_later()
        self._checks = 0
        await self._send(event)
        self._checks = None

    def _check_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._limit / _CHECKS, self._check)

    def _check(self) -> None:
        if self._checks is None:
            self._timer = None
            return
        self._checks += 1
        if self._checks > _CHECKS and (self._connection is None or self._connection.quiet_time >= self._limit):
            if _warnings.allows(monotonic()):
                log.warning("a client has exceeded a limit: it took nothing for %g s (stall_timeout)", self._limit)
            self._block.reschedule(0.0)
        else:
            self._check_later()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
