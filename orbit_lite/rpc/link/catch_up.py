"""After a rest of the event loop, hold a client's new calls back until it has read what arrived meanwhile.

A loop *rests* between two `run_until_complete`, while it is blocked, and while it sends a long burst of calls. The
server may end the connection meanwhile. A call on it would fail, and nobody could say that the call did not run.

So the first call after a rest measures the unread data. If the socket was full, further data and the end of file may
still be in the server's system. The wait therefore ends in one of three ways:

- Nothing is unread.
- A read has gone beyond the measured data, and has left the socket empty. That ends the wait beside a live stream.
- More has followed the measured data than a dead server can have left. That ends the wait beside a fast download.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import Protocol

from orbit_lite._base.runtime.futures import settle
from orbit_lite.rpc.link.inbox import Inbox
from orbit_lite.rpc.link.outbox import Outbox
from orbit_lite.rpc.link.sockets import count_unread, has_unread

#: Seconds without a read after which the event loop may have rested, on a connection without calls.
IDLE_REST = 0.001
#: The same with calls. It is longer, since a busy loop nearly always finds replies unread.
BUSY_REST = 0.05
#: Most bytes that a server's system still sends after the server has ended: by default, Linux's largest send buffer.
_MAX_LEFT_BEHIND = 4 << 20


class _Connection(Protocol):
    """What `CatchUp` uses of its `Connection`."""

    loop: asyncio.AbstractEventLoop
    inbox: Inbox
    outbox: Outbox

    @property
    def has_left(self) -> bool: ...
    @property
    def is_idle(self) -> bool: ...


@dataclass(slots=True, eq=False, repr=False)
class _Rest:
    """The data that has arrived during one rest, and the calls that wait for it.

    Attributes:
        running_at: the loop's time up to which no further rest has followed.
        end: the socket's position behind the data, in bytes.
        read_to: the position behind the read which has shown that no end of file follows the data.
        calls: the future of each waiting call, with the call's deadline in monotonic seconds.
    """

    running_at: float
    end: int
    read_to: float = inf
    calls: dict[asyncio.Future[None], float] = field(default_factory=dict)


class CatchUp:
    """Decides whether a new call on a client's connection must wait for unread data, and ends that wait.

    For speed, the connection updates `current_at` and `received` itself at each read.

    Attributes:
        current_at: the loop's time up to which the connection has read without a rest, or has caught up.
        received: how many bytes the connection has got.
        rest: the latest rest, until its data is read. Meanwhile the connection must call `note_read`.
    """

    __slots__ = ("_connection", "_emptied_to", "_is_resuming", "current_at", "received", "rest")

    def __init__(self, connection: _Connection, now: float) -> None:
        self.current_at = now
        self.received = 0
        self.rest: _Rest | None = None
        self._connection = connection
        self._emptied_to = 0  # the position behind the last read that left the socket empty
        self._is_resuming = False  # whether calls that have waited are being sent right now

    def is_behind(self, now: float) -> bool:
        """Return whether a new call must `wait`. `now` is the loop's time."""
        connection = self._connection
        if self._is_resuming:
            return False
        if self.rest is not None:
            if now - self.rest.running_at < BUSY_REST:
                return True
        elif now - self.current_at < (IDLE_REST if connection.is_idle else BUSY_REST):
            return False
        if (transport := self._unread_transport()) is None:
            self.current_at = now
            return False
        self.rest = _Rest(now, self._position(transport) + count_unread(transport))
        connection.loop.call_soon(self._check, self.rest)
        return True

    def wait(self, expires: float = inf) -> asyncio.Future[None] | None:
        """Return what a call must await after `is_behind`, or None if it need not wait.

        Args:
            expires: the monotonic time at which the wait ends even if data is still unread.
        """
        if self.rest is None or self._connection.has_left:  # in a forked child, nothing would end the wait
            return None
        caught_up = self._connection.loop.create_future()
        self.rest.calls[caught_up] = expires
        return caught_up

    def note_read(self) -> None:
        """Record whether a read has emptied the socket. By the next turn, a live stream may have sent more."""
        transport = self._connection.outbox.transport
        if transport is not None and not has_unread(transport):
            self._emptied_to = self._position(transport)

    def _unread_transport(self) -> asyncio.Transport | None:
        """Return the connection's transport, if the connection takes calls and has not handled all that has arrived."""
        connection = self._connection
        transport = connection.outbox.transport
        if transport is None or connection.has_left:
            return None
        return transport if connection.inbox.has_postponed or has_unread(transport) else None

    def _position(self, transport: asyncio.Transport) -> int:
        """Return how many bytes the loop has taken from the socket. With TLS, the connection gets fewer."""
        return transport.get_extra_info("encrypted_bytes_received") or self.received

    def _check(self, rest: _Rest) -> None:
        """Wake the calls whose wait is over. This runs in each turn of the loop, so their deadlines need no timer."""
        loop = self._connection.loop
        if loop.time() - rest.running_at < BUSY_REST:
            rest.running_at = loop.time()
        if (transport := self._unread_transport()) is None:
            self._resume(rest, loop.time())
        elif self._has_passed(rest, self._position(transport)):
            self._resume(rest, rest.running_at)
        else:
            now = monotonic()
            if min(rest.calls.values(), default=inf) <= now:
                settle([call for call, expires in rest.calls.items() if expires <= now], None)
            loop.call_soon(self._check, rest)

    def _has_passed(self, rest: _Rest, position: int) -> bool:
        """Return whether no end of file has followed the data of a rest, and the loop has handled all its frames."""
        if self._emptied_to <= rest.end and position <= rest.end + _MAX_LEFT_BEHIND:
            return False
        rest.read_to = min(rest.read_to, position)
        # The inbox reads again only when it has handled all frames of the read before.
        return position > rest.read_to or not self._connection.inbox.has_postponed

    def _resume(self, rest: _Rest, current_at: float) -> None:
        """Wake the calls of a rest, oldest first. The time that they take starts no second wait."""
        self.current_at = max(self.current_at, current_at)
        if rest is self.rest:
            self.rest = None
        loop = self._connection.loop
        loop.call_soon(self._set_resuming, True)  # callbacks run in order, so the flag is set for these calls alone
        settle(list(rest.calls), None)
        loop.call_soon(self._set_resuming, False)

    def _set_resuming(self, is_resuming: bool) -> None:
        self._is_resuming = is_resuming
