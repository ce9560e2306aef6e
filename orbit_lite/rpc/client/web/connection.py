"""A client's connection by gRPC-Web. To channels and pools it is one connection, though it has a socket for each call.

Calls wait in a queue for an idle poster. Posters are opened in the background, so a call that gives up wastes no
handshake. If one cannot be opened, the connection takes no more calls: its owner dials again, with its own backoff.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any, cast

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.loop_hooks import cancel_before_close
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import ConnectError
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.rpc.client.web.flow import ClientFlow, Poster
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.states import State
from orbit_lite.rpc.link.stream import Stream, put
from orbit_lite.rpc.wire.framing import Framed
from orbit_lite.rpc.wire.metadata import Headers

#: Most sockets of a connection, and so its most calls at once. httpx and aiohttp have the same limit.
MAX_POSTERS = 100
#: Seconds between two searches for idle sockets that can no longer be used.
SWEEP = 2.0


class WebConnection(Connection):
    """Gives each call a poster, and keeps the idle posters for later calls."""

    def start(self, first: Poster, open_poster: Callable[[], Coroutine[Any, Any, Poster]]) -> None:
        """Begin to take calls.

        Args:
            open_poster: returns another poster, or raises ConnectError.
        """
        self.peer = first.peer
        self._open_poster = open_poster
        self._idle: list[Poster] = []  # the last was used last
        self._busy: set[Poster] = set()
        self._opening: set[asyncio.Future[Poster]] = set()
        self._unary: dict[int, Exchange] = {}  # the calls on the fast path, by the ids of their streams
        self._waiting = 0  # calls without a poster
        self._sweep: asyncio.TimerHandle | None = None
        self._timeout: ConnectError | None = None
        self._keep(first)
        if self._on_start is not None:
            self._on_start(self)
        self._become(State.OPEN)

    @property
    def stream_limit(self) -> int:
        return MAX_POSTERS

    # ---------------------------------------------------------------- calls

    def open_at_once(self, headers: Headers, data: Framed, expires: float, max_size: int) -> Exchange | None:
        if not FAST or self.has_left or self._waiting or not self._idle or not self._idle[-1].is_usable():
            return None
        stream = self._open(headers, end=False)
        exchange = self._unary[stream.id] = Exchange(self, stream.id, expires, max_size)
        exchange._follow(stream)
        if self._expiry is not None and expires < self._expiry.earliest:
            self._expiry.add(exchange, expires)
        put(stream.connection.h2, stream.h2, data, end=True)
        return exchange

    def _exchanges(self) -> list[Exchange]:
        return [exchange for exchange in self._unary.values() if not exchange.is_done]

    async def open_stream(self, headers: Callable[[], Headers], *, end: bool = False) -> Stream:
        self._waiting += 1
        try:
            while True:
                self._supply()
                await self._places.take()
                if self._timeout is not None:  # another dial would double the wait
                    raise ConnectError(self._timeout.message, peer=self._timeout.peer)
                if self.has_left:
                    raise self.departure()
                if self._idle[-1].is_usable():
                    return self._open(headers(), end=end)
                self._idle.pop().close()
        finally:
            self._waiting -= 1
            self._places.offer()  # `headers` may have raised

    def _open(self, head: Headers, *, end: bool) -> Stream:
        poster = self._idle.pop()
        self._busy.add(poster)
        flow = ClientFlow(self, head, poster, self._take_back)
        stream = self.streams[flow.id] = cast(Stream, flow.stream)
        if end:
            flow.send_data(flow, b"", end=True)
        return stream

    def release(self, stream: Stream) -> None:
        if self.streams.pop(stream.id, None) is not None:
            self._unary.pop(stream.id, None)
            self.answers += stream.head is not None
            self._released()

    def _free_places(self) -> int:
        return super()._free_places() if self.has_left else len(self._idle)

    # ---------------------------------------------------------------- posters

    def _supply(self) -> None:
        """Open posters until each waiting call will get one, or the limit is reached."""
        wanted = 0 if self.has_left else min(self._waiting, MAX_POSTERS - len(self._busy))
        for _ in range(wanted - len(self._idle) - len(self._opening)):
            task = future_of(self._open_poster(), name=f"dial {self.peer}", context=Context())
            self._opening.add(cancel_before_close(task))
            task.add_done_callback(self._opened)

    def _opened(self, task: asyncio.Future[Poster]) -> None:
        self._opening.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is None and not task.cancelled():
            self._keep(task.result())
        elif self.ended is None:
            if isinstance(error, ConnectError) and isinstance(error.__cause__, TimeoutError):
                self._timeout = error
            self.doubt()
            self._close_idle()
            return
        self._close_if_done()

    def _take_back(self, poster: Poster, is_complete: bool) -> None:
        self._busy.discard(poster)
        if is_complete:
            self._keep(poster)
        else:
            poster.close()
            self._supply()

    def _keep(self, poster: Poster) -> None:
        if self.has_left:
            poster.close()
            return
        self._idle.append(poster)
        self._places.offer()
        if self._sweep is None:
            self._sweep = self.loop.call_later(SWEEP, self._close_idle, context=Context())

    def _close_idle(self) -> None:
        """Close the idle posters that no call can use any more."""
        if self._sweep is not None:
            self._sweep.cancel()
            self._sweep = None
        idle = self._idle
        self._idle = []
        for poster in idle:
            if poster.is_usable():
                self._keep(poster)
            else:
                poster.close()
        self._supply()

    # ---------------------------------------------------------------- closing

    def disown(self) -> None:
        super().disown()
        for poster in (*self._idle, *self._busy):
            poster.disown()

    def _drop(self) -> None:
        super()._drop()
        for poster in (*self._idle, *self._busy):
            poster.drop()

    def _end(self, reason: str, code: ErrorCode | None = None, *, abort: bool = False) -> None:
        if self.ended is not None:
            return
        super()._end(reason, code, abort=True)
        self._close_idle()
        for poster in self._busy:
            poster.close()
        for task in self._opening:
            task.cancel()
        self._close_if_done()

    def _close_if_done(self) -> None:
        if self.ended is not None and not self._opening:
            self.loop.call_soon(self.connection_lost, None)  # after the transports have closed their sockets
