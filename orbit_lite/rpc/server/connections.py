"""The open connections of a server: make them, close those that `upkeep` chooses, and end all at a stop."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import Callable
from functools import partial
from time import monotonic

from orbit_lite._base.background import create_task
from orbit_lite._base.system.processes import most_files
from orbit_lite.http2.fields import HeaderMemory
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.link.keepalive import KeepAlive
from orbit_lite.rpc.link.server_connection import ServerConnection
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.server.attributes import ServerAttributes
from orbit_lite.rpc.server.gate import Gate
from orbit_lite.rpc.server.lasting import Lasting
from orbit_lite.rpc.server.upkeep import Upkeep
from orbit_lite.rpc.wire.ping_limits import PingLimits

log = logging.getLogger("orbit_lite.rpc")


class Connections:
    """The open connections of a server.

    It also owns their HTTP/2 settings, the timer for `upkeep`, and the counts of its warnings.

    Args:
        attributes: the server's settings, and the queue that gives each connection its share of a turn.
        gate: says whether the server drains or is closed, and has the memory budget.
        lasting: knows the connections that go on during a drain.
        ping_limits: those of grpclib's `Configuration`, if the program has passed such an object.

    Attributes:
        open: the connections, from the end of their TLS handshake until their socket is closed.
        http2: their settings of HTTP/2.
        upkeep: decides which connections are too old, too idle or too many.
    """

    def __init__(
        self, attributes: ServerAttributes, gate: Gate, lasting: Lasting, ping_limits: PingLimits | None
    ) -> None:
        config = attributes.config
        self.open: set[ServerConnection] = set()
        self.http2 = dataclasses.replace(
            config.http2,
            max_concurrent_streams=config.max_concurrent_streams,
            preface_timeout=config.handshake_timeout,
            request_budget=config.max_unfinished,
        )
        self.upkeep = Upkeep(config, most_files())
        self._attributes = attributes
        self._gate = gate
        self._lasting = lasting
        self._ping_limits = ping_limits
        self._look: asyncio.TimerHandle | None = None  # the timer of `_look_again`
        self._warnings_of_full = LogLimit()
        self._warnings_of_limits = LogLimit()
        self._has_warned_of_alpn = False

    # ---------------------------------------------------------------- one connection

    def maker(self, accept: Callable[[Stream], None]) -> Callable[[], ServerConnection]:
        """Return a factory of connections, which share their settings, keep-alive and header cache.

        Args:
            accept: gets each new request.
        """
        config = self._attributes.config
        settings = ConnectionSettings(
            client=False,
            http2=self.http2,
            keep_alive_interval=config.keep_alive_interval,
            keep_alive_timeout=config.keep_alive_timeout,
            ping_limits=self._ping_limits,
            tcp_keepalive=config.tcp_keepalive,
            stall_timeout=config.stall_timeout,
            quota=self._attributes.queue.quota,
            on_limit=self._warn_of_limit,
            receive_timeout=config.receive_timeout,
            max_unsent=config.max_unsent,
        )
        keep_alive = None
        if (interval := config.keep_alive_interval) is not None:
            loop = asyncio.get_running_loop()
            keep_alive = KeepAlive(loop, interval=interval, timeout=config.keep_alive_timeout)
        return partial(
            ServerConnection,
            settings,
            accept=accept,
            on_start=self._started,
            on_end=self._forget,
            keep_alive=keep_alive,
            memory=HeaderMemory(self.http2.max_header_list_size, self.http2.max_header_fields),
            load=self._gate.load,
        )

    def room_for_handshakes(self) -> int:
        """Return how many TLS handshakes may be open now."""
        return self.upkeep.room_for_handshakes(len(self.open))

    def _started(self, connection: ServerConnection) -> None:
        self.open.add(connection)
        self._make_room(connection)
        if connection._lacks_alpn and not self._has_warned_of_alpn:
            self._has_warned_of_alpn = True
            log.warning(
                "dropped the TLS client %s, which did not offer h2 by ALPN. If it uses grpclib, call "
                "set_alpn_protocols(['h2']) on its SSLContext. Further such clients are dropped without a warning",
                connection.peer,
            )
        if self._look is None:
            self._look_again()
        if self._gate.is_closed:  # the server closed during this connection's TLS handshake
            connection.close("the server was closed")
        elif self._gate.is_draining:
            connection.go_away(final=False)

    def _forget(self, connection: ServerConnection) -> None:
        self.open.discard(connection)
        self._lasting.forget(connection)

    def _make_room(self, new: ServerConnection) -> None:
        """Close an idle connection, or else the new connection, if the server has too many."""
        upkeep = self.upkeep
        count = len(self.open)
        problem = ""
        if upkeep.make_room(self.open, new, count):
            problem = f"{upkeep.max_connections} connections are open, and this server takes no more"
        if new.is_known and upkeep.is_crowded(count) and upkeep.limit_owner(self.open, new):
            problem = f"this server is almost full, and {new.peer.identity} has its share of the connections"
        if problem and self._warnings_of_full.allows(new.made_at):
            log.warning(
                "%s: each new one closes an idle one, or is refused. "
                "Allow the process more open files (ulimit -n), or set max_connections",
                problem,
            )

    def _warn_of_limit(self, peer: object, reason: str) -> None:
        if self._warnings_of_limits.allows(monotonic()):
            log.warning("the client %s has exceeded a limit: %s", peer, reason)

    # ---------------------------------------------------------------- all connections

    def _look_again(self) -> None:
        """Close idle and old connections, and repeat this while there are connections."""
        self._look = None
        loop = asyncio.get_running_loop()
        spared = self._lasting.connections if self._gate.is_draining else set()  # their peers could not reconnect
        self.upkeep.look(self.open - spared, loop.time())
        if self.open and not self._gate.is_closed:
            self._look = loop.call_later(self.upkeep.interval, self._look_again)

    def drop(self, is_refused: Callable[[Peer], bool], grace: float) -> None:
        """Take no more calls from the peers that `is_refused` selects, and close their connections after `grace`."""
        loop = asyncio.get_running_loop()
        for connection in list(self.open):
            if is_refused(connection.peer):
                connection.go_away(final=True)
                loop.call_later(grace, connection.close, "the peer is not allowed any more")

    def disown(self) -> None:
        """In a forked child, give the connections up without a word to their peers."""
        while self.open:
            self.open.pop().disown()

    def go_away(self, *, final: bool) -> None:
        """Send GOAWAY, or an advance warning if not `final`, to each client that has called no lasting service."""
        for connection in self.open - self._lasting.connections:
            connection.go_away(final=final)

    async def wait_delivered(self, until: float) -> None:
        """Wait until the clients have received their replies, or until the loop's time `until`."""
        awaited = self.open - self._lasting.exclusive_connections()
        await asyncio.gather(*[connection.wait_delivered(until) for connection in awaited])

    def close(self) -> None:
        """Begin to close all connections."""
        if self._look is not None:
            self._look.cancel()
        for connection in list(self.open):
            connection.close("the server was closed")
        for exclusive in self._lasting.exclusive_connections():
            exclusive.abort()  # TLS would wait for the peer's goodbye

    async def wait_closed(self, grace: float) -> None:
        """Wait until all connections are closed. Abort those that take longer than `grace` seconds."""
        if not self.open:
            return
        waits = [create_task(connection.wait_closed()) for connection in self.open]
        await asyncio.wait(waits, timeout=grace)
        for connection in list(self.open):
            connection.abort()
        await asyncio.wait(waits)
