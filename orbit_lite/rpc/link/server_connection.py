"""A server's connection: accepts requests, and retires without losing a call."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress

from orbit_lite._base.system import time_since_progress
from orbit_lite.http2 import events
from orbit_lite.http2.connection import LAST_STREAM_ID
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.fields import HeaderBlock, HeaderMemory
from orbit_lite.http2.streams import Stream as Http2Stream
from orbit_lite.rpc.link.budget import Load
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.keepalive import KeepAlive
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.states import OPEN, State
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.link.waiting import PACE

#: Seconds between the two GOAWAYs of a retirement: longer than a round trip, so that no stream crosses the second.
RETIREMENT = 0.5
#: Seconds that a client has to close a retired connection. If the server closed first, the system could drop the end of
#: an answer that the client has not read yet: it resets a closed connection on which more arrives.
FAREWELL = 5.0
#: Most bytes that the buffers of two systems and of the network between them hold.
MAX_IN_TRANSIT = 16 << 20
#: Seconds that a round trip takes at most, if no data is ahead of it.
ROUND_TRIP = 1.0
#: Seconds by which a timer may fire early, with a margin: uvloop's clock counts whole milliseconds.
_TICK = 0.005


class ServerConnection(Connection):
    """Hands each new request to its server. The other arguments are those of `Connection`.

    Args:
        accept: called with the stream of each new request.

    Attributes:
        idle_since: the loop's time of the last release of a stream, or of the start.
    """

    __slots__ = ("_accept", "_retirement", "idle_since")

    def __init__(
        self,
        settings: ConnectionSettings,
        *,
        accept: Callable[[Stream], None],
        on_start: Callable[[ServerConnection], None] | None = None,
        on_end: Callable[[ServerConnection], None] | None = None,
        keep_alive: KeepAlive | None = None,
        memory: HeaderMemory | None = None,
        load: Load | None = None,
    ) -> None:
        super().__init__(settings, on_start=on_start, on_end=on_end, keep_alive=keep_alive, memory=memory, load=load)
        self.idle_since = self.made_at
        self._accept = accept
        self._retirement: asyncio.TimerHandle | None = None

    @property
    def has_certificate(self) -> bool:
        """Whether the peer has presented a certificate."""
        return self.peer.certificate is not None

    @property
    def is_known(self) -> bool:
        """Whether the peer has an authenticated identity, and so is not anonymous."""
        return self.peer.identity is not None

    # ---------------------------------------------------------------- accepting requests

    def buffer_updated(self, nbytes: int) -> None:
        now = self.last_received = self.loop.time()
        if self.ended is None:
            self.inbox.receive(self._buffer[:nbytes], now)

    def _note_postponed(self, now: float) -> None:
        """Do nothing: only a client's new calls wait for unread data."""

    def process(self, event: events.Event) -> None:
        if type(event) is events.RequestReceived:
            if event.stream.can_send:
                self._accept(self.adopt(event.stream, event.block, event.data, event.size, event.ends))
                self._mind_budget()
            else:  # the peer reset it in the same read, so nobody waits for an answer
                self.h2.took(event.size)
                self.h2.release(event.stream.id)
        elif type(event) is events.RequestsReceived:
            for stream_id, data in event.run:
                if (h2 := self.h2.find(stream_id)) is not None:
                    self._accept(self.adopt(h2, event.head, data))
                else:
                    self.h2.release(stream_id)
        else:
            Connection.process(self, event)  # for speed: `super()` would cost each message of a stream

    def adopt(self, h2: Http2Stream, head: HeaderBlock, data: bytes, size: int = 0, ends: bool = True) -> Stream:
        """Create and return the `Stream` for a request that the peer has begun to send.

        Args:
            head: the request's headers.
            data: the part of the request's body that has arrived.
            size: how many bytes of `data` have not yet been credited back to the peer's flow-control window.
            ends: whether the request is complete.
        """
        stream = self.streams[h2.id] = Stream(self, h2)
        stream.on_request(head, data, size, ends)
        return stream

    def _released(self) -> None:
        if not self.streams:
            self.idle_since = self.last_received
        if self.state is not OPEN:
            self._end_if_idle()

    # ---------------------------------------------------------------- retiring

    @property
    def is_retiring(self) -> bool:
        """Whether this side has sent GOAWAY to ask the client to move to a new connection."""
        return self.state in (State.RETIRING, State.RETIRED)

    def retire(self) -> None:
        """Ask the peer to reconnect without losing a call (RFC 9113 §6.8).

        This sends a GOAWAY that only warns. After a pause, the connection accepts no more streams.
        """
        if self.state < State.RETIRING:
            self._become(State.RETIRING)
            self.go_away(final=False)
            self._retirement = self.loop.call_later(RETIREMENT, self._retire_now)

    def _retire_now(self) -> None:
        self._retirement = None
        self._become(State.RETIRED)
        self.go_away(final=True)
        self._end_if_idle()

    def go_away(self, *, final: bool) -> None:
        """Send GOAWAY, which tells the peer to open no more streams.

        Args:
            final: if True, the frame names the last stream that this side has accepted, and later streams are not
                served. If False, the frame is only an advance warning, and streams that are on their way still count.
        """
        if self.ended is None:
            self.h2.go_away(ErrorCode.NO_ERROR, None if final else LAST_STREAM_ID)
            self.outbox.flush()

    def _end_if_idle(self) -> None:
        # A server leaves closing to the client, but only for a while if it has retired.
        if self.is_idle and self.state is State.RETIRED and self._retirement is None:
            self._retirement = self.loop.call_later(FAREWELL + self._transit_time, self.close, "retired")

    def _end(self, reason: str, code: ErrorCode | None = None, *, abort: bool = False) -> None:
        if self._retirement is not None:
            self._retirement.cancel()
        super()._end(reason, code, abort=abort)

    @property
    def _transit_time(self) -> float:
        """How many seconds the peer may need to receive the output that it has not confirmed yet.

        This assumes the slowest network that is still tolerated, with `PACE` bytes a second.
        """
        return min(self.outbox.written - self.outbox.delivered + self.h2.output_size, MAX_IN_TRANSIT) / PACE

    async def wait_delivered(self, until: float) -> None:
        """Wait until the peer has confirmed all that was sent, at most until the loop's time `until`.

        Closing earlier could lose replies: if data arrives at a closed socket, the operating system drops the socket's
        unsent output. After `until`, no PING is sent: nginx resets finished streams if it cannot answer a PING.
        """
        if self.ended is not None or not self.h2.highest_inbound or until - self.loop.time() < _TICK:
            return
        sent = self.outbox.ask_for_receipt()
        self.outbox.flush()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(min(until, self.loop.time() + ROUND_TRIP + self._transit_time)):
                while self.outbox.delivered < sent and self.ended is None:
                    await self._news.wait()

    def _abort_if_unread(self, limit: float) -> None:
        """Abort if the system tells that the peer has read none of the waiting output for `limit` seconds."""
        held = None if self._transport is None else self._transport.get_extra_info("socket")
        if limit <= time_since_progress(held) < math.inf:
            self.abort()
