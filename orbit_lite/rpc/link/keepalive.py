"""Decide when to test a silent connection with a PING, and when to give it up (gRFC A8, A9).

While calls are open, a client tests earlier than `interval`, since TCP takes up to minutes to notice that a peer is
gone or that a partition has ended. It sends an early PING after a second of silence. If the peer does not answer soon,
the client doubts the connection and sends new calls elsewhere. It gives the connection up no earlier than without the
early PING: the peer may just be busy. Servers close connections that ping often, but reset their count with each header
block and DATA frame that they send. So the client sends one early PING each time that the peer has answered something.

By default, the servers of Java, Go and grpcio forgive two PINGs after their last header block or DATA, and otherwise
permit one in five minutes. One of the two may measure the window. So a client that rations its PINGs sends one here,
and then waits for an answer to a call, or for PERMITTED_INTERVAL.

Calls test a connection, too. If the peer shows for `interval` no sign of having got a call, either the call is quiet or
the connection has stalled. To find out, the client sends a *challenge*, whether or not that call still waits: an empty
SETTINGS frame, which the peer has to acknowledge, and which is no PING. It doubts the connection if no answer comes
soon. Each challenge follows a new call, so a connection without new calls gets only the permitted PINGs.

A loss of packets that is shorter than `timeout` must end no call. TCP may resend a packet only long after such a loss,
so a PING gets the `recovery_time` if packets were lost meanwhile.

One timer serves any number of connections: it scans all of them when the first may be due. So a connection only notes
when it last received something, and an idle one costs nothing.
"""

from __future__ import annotations

import asyncio
import math
from contextvars import Context
from typing import Protocol

__all__ = ["KeepAlive"]

#: How late a scan may be if connections share a timer, as a fraction of the shorter of interval and timeout.
_SLACK = 0.05
#: Seconds of silence before the early PING, and from that PING or a challenge until the connection is doubted.
EARLY = 1.0
DOUBT = 2.0
#: Seconds between PINGs that any server permits: five minutes, with a margin for its clock.
PERMITTED_INTERVAL = 305.0


def recovery_time(loss: float, *, pause: float | None = None) -> float:
    """Return how many seconds a connection may stay silent after the start of a network outage of `loss` seconds.

    The silence outlasts the outage, because TCP resends lost packets only after a pause.

    Args:
        pause: the longest pause between two of TCP's retransmissions, if it is limited. Without a limit, TCP
            doubles the pause each time, so the last pause is assumed to be as long as the outage.
    """
    silence = loss + (loss if pause is None else pause)
    return silence * 9 / 8 + DOUBT  # Linux's timers are late by up to an eighth, and the answer has yet to travel


class Watched(Protocol):
    """The interface through which `KeepAlive` observes, pings and closes a connection. See `Connection`."""

    last_received: float
    pinged_at: float | None
    challenged_at: float
    busy_until: float
    gives_up_at: float
    is_hurried: bool

    @property
    def is_worth_a_ping(self) -> bool: ...
    @property
    def may_be_asked_early(self) -> bool: ...
    @property
    def unanswered_since(self) -> float | None: ...
    @property
    def may_have_lost_packets(self) -> bool: ...
    def ping(self) -> None: ...
    def challenge(self) -> None: ...
    def doubt(self) -> None: ...
    def give_up(self, reason: str) -> None: ...


class KeepAlive:
    """Sends PINGs on silent connections, and closes the connections that do not answer.

    Args:
        interval: the seconds of silence before a PING.
        timeout: the seconds that the peer has to answer a PING.
        shared: whether several connections use this object. If so, a check may be delayed slightly, so that one
            timer covers many connections.
        rations: whether to send PINGs so rarely that even a gRPC server with default settings tolerates them. A
            second PING then waits until the peer has answered a call, or for about five minutes.
    """

    __slots__ = (
        "_doubt",
        "_early",
        "_handle",
        "_interval",
        "_loop",
        "_next",
        "_repeat",
        "_slack",
        "_timeout",
        "_watched",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        interval: float,
        timeout: float,
        shared: bool = True,
        rations: bool = False,
    ) -> None:
        self._loop = loop
        self._interval = interval
        self._repeat = PERMITTED_INTERVAL if rations else interval  # silence before a PING that follows a PING
        self._timeout = timeout
        self._slack = _SLACK * min(interval, timeout) if shared else 0.0
        self._early = min(EARLY, interval)
        self._doubt = min(DOUBT, timeout)
        self._watched: set[Watched] = set()
        self._next = math.inf
        self._handle: asyncio.TimerHandle | None = None

    def watch(self, connection: Watched) -> None:
        """Begin to check a connection regularly, so that it gets a PING if it is silent for too long."""
        self._watched.add(connection)
        self._look_at(self._loop.time() + self._interval)

    def hurry(self, connection: Watched) -> None:
        """Check a connection within about a second, instead of after the whole keep-alive interval.

        Call this when a call begins to wait for the peer, so that a dead connection is noticed soon.
        """
        connection.is_hurried = True
        self._look_at(self._loop.time() + self._early)

    def forget(self, connection: Watched) -> None:
        """Stop watching a connection."""
        self._watched.discard(connection)
        if not self._watched and self._handle is not None:
            self._handle.cancel()
            self._handle, self._next = None, math.inf

    def _look_at(self, when: float) -> None:
        when += self._slack
        if when < self._next:
            if self._handle is not None:
                self._handle.cancel()
            self._next = when
            self._handle = self._loop.call_at(self._next, self._look, context=Context())

    def _look(self) -> None:
        self._handle, self._next = None, math.inf
        now = self._loop.time()
        first = min((self._due(connection, now) for connection in list(self._watched)), default=math.inf)
        if self._watched and first < math.inf:
            self._look_at(first)

    def _due(self, connection: Watched, now: float) -> float:
        """Check one connection, and return the time of its next check.

        Depending on how long the peer has been silent, this sends a PING or an empty SETTINGS frame as a test,
        stops new calls on the connection, or closes the connection.
        """
        if now < connection.busy_until:
            return min(connection.busy_until, now + self._early)
        since = connection.unanswered_since
        overdue_at = math.inf if since is None else since + self._interval
        if connection.challenged_at < overdue_at <= now:
            connection.challenged_at = now
            connection.challenge()
        elif overdue_at <= now and connection.challenged_at + self._doubt <= now:
            connection.doubt()
            overdue_at = math.inf
        asked = connection.pinged_at
        if asked is not None and connection.last_received < asked:  # uvloop's clock counts whole milliseconds
            due = self._await_answer(connection, asked, now)
        else:
            due = self._ping_if_due(connection, overdue_at, now)
        return min(due, overdue_at if overdue_at > now else connection.challenged_at + self._doubt)

    def _await_answer(self, connection: Watched, asked: float, now: float) -> float:
        """Check a connection with an unanswered PING, and close it if the time is up. Return when to check again.

        Args:
            asked: when the PING was sent.
        """
        if connection.gives_up_at <= now:
            recovered_at = asked + recovery_time(self._timeout)
            if recovered_at <= now or not connection.may_have_lost_packets:
                connection.give_up(f"the peer did not answer a PING within {connection.gives_up_at - asked:g} s")
                return math.inf
            connection.gives_up_at = recovered_at
            connection.doubt()
        if connection.is_hurried:
            if asked + self._doubt > now:
                return asked + self._doubt
            connection.is_hurried = False
            connection.doubt()
        return connection.gives_up_at

    def _ping_if_due(self, connection: Watched, overdue_at: float, now: float) -> float:
        """Send a PING if a connection has been silent for too long. Return the time of the next check.

        Args:
            overdue_at: the time at which the oldest unanswered call will have waited for a whole keep-alive
                interval. A PING may be due then, even if other data is arriving. Infinite if there is no such call.
        """
        connection.pinged_at = None
        if not connection.is_worth_a_ping:
            connection.is_hurried = False
            return now + self._interval
        if connection.may_be_asked_early:
            silence = self._early if connection.is_hurried else self._interval
            due = min(connection.last_received + silence, overdue_at)
        else:
            connection.is_hurried = False  # until the next call begins
            due = connection.last_received + self._repeat
        if due > now:
            return min(due, now + self._interval)
        connection.pinged_at = now
        connection.gives_up_at = now + self._timeout + (self._interval if connection.is_hurried else 0.0)
        connection.ping()
        return now + (self._doubt if connection.is_hurried else self._timeout)
