"""The one connection of a `Channel`: dials it on the first call, and again after a loss."""

from __future__ import annotations

import asyncio
import logging
import random
import warnings
from collections.abc import Awaitable, Callable
from contextvars import Context

from orbit_lite._base.backoff import Backoff, Redial
from orbit_lite._base.runtime.loop_hooks import News, cancel_before_close
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.errors import ConnectError, OrbitError
from orbit_lite.rpc.client._dial_errors import DialFailure
from orbit_lite.rpc.client.calls.caller import Caller
from orbit_lite.rpc.client.dial import Dialer
from orbit_lite.rpc.client.options import ChannelOptions
from orbit_lite.rpc.client.outage import Outage
from orbit_lite.rpc.client.target import Target
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.rpc_config import TransportConfig, connect_timeout_of
from orbit_lite.rpc.wire.framing import Framed
from orbit_lite.rpc.wire.metadata import Headers

log = logging.getLogger("orbit_lite.rpc")


class Connector(Caller):
    """Keeps one connection to a server, and opens the streams of all calls of a `Channel` on it.

    Attributes:
        connection: the connection for new calls.
        connections_made: how many there have been. While it stays the same, all answers come from the same peer.
        dialling: the dial that is under way.
    """

    def __init__(self, dialer: Dialer, target: Target, config: TransportConfig, options: ChannelOptions) -> None:
        self.dialer = dialer
        self.target = target
        self.config = config
        self.endpoint = dialer.endpoint
        self.waits_for_ready = options.get("wait_for_ready", False)
        self.connection: Connection | None = None
        self.connections_made = 0
        self.dialling: asyncio.Future[Connection] | None = None
        self.is_closed = False
        self._claim = dialer.claim
        self._redial = Redial(Backoff(options.get("redial_initial", 1.0)))
        self._has_to_last = 0.0  # if the connection ends before this loop time, that counts as a failed dial
        self._failure = ""  # why there is no connection now
        self._dial_failure = DialFailure()  # of the last dial
        self._is_reachable = True
        self._dial_ended = News()
        self._outage = Outage()

    @property
    def is_connected(self) -> bool:
        """Whether there is an open connection that accepts new calls."""
        return self.connection is not None and not self.connection.has_left

    # ---------------------------------------------------------------- for calls

    def open_at_once(self, headers: Headers, data: Framed, now: float, expires: float) -> Exchange | None:
        connection = self.connection
        if connection is None or not self._claim.is_here():
            return None
        return connection.open_at_once(headers, data, expires, self.target.max_reply_size)

    def catching_up(self, now: float, expires: float) -> Awaitable[None] | None:
        connection = self.connection
        if connection is None or not self._claim.is_here():
            return None
        return connection._catch_up.wait(expires)

    async def open_stream(self, headers: Callable[[], Headers], *, end: bool) -> Stream:
        self._claim_loop()
        connection = self.connection or await self._next_connection()
        return await connection.open_stream(headers, end=end)

    async def wait_for_server(self) -> None:
        loop = asyncio.get_running_loop()
        await self._outage.wait(
            is_over=lambda: self.connection is not None or self.is_closed,
            pause=lambda: self._redial.next_dial - loop.time(),
            dial=self._redial_in_outage,
        )

    async def _redial_in_outage(self) -> None:
        self._claim_loop()
        if self.connection is None:
            await self._next_connection()

    def explain_wait(self) -> str:
        if self.connection is None:
            return self._failure and f"a connection; last failure: {self._failure}"
        if self.endpoint.web_prefix is not None or not self.connection._lacks_streams:
            return ""
        limit = self.connection.stream_limit
        return f"a free stream, and the server allows {limit} calls at once (max_concurrent_streams)"

    # ---------------------------------------------------------------- connecting

    async def connect(self) -> None:
        """Dial now unless there is an open connection. Raises ConnectError."""
        self._claim_loop()
        if not self.is_connected:
            await self._connect()

    def _claim_loop(self) -> None:
        """Prepare the channel for the running event loop. Raises ConfigurationError if another open loop uses it."""
        if not self.is_closed and self._claim.take():
            self._drop_remains()
        if self.connection is not None and self.connection.has_left:  # it belongs to the parent of this process
            self._left(self.connection)

    def _drop_remains(self) -> None:
        self.dialer.drop_remains()
        self.connection = None
        self.dialling = None
        self._dial_ended = News()

    async def _next_connection(self) -> Connection:
        """Wait out the backoff delay after the last dial, then dial and return the new connection.

        In two cases this raises ConnectError at once instead of waiting:

        - The last dial could not reach the server, and the delay has not passed yet.
        - The rest of the delay is longer than `connect_timeout`.
        """
        wait = self._redial.next_dial - asyncio.get_running_loop().time()
        patience = connect_timeout_of(self.config) if self._is_reachable else 0.0
        if wait > patience and self.dialling is None and not self.is_closed:
            raise self._dial_error(f"{self._failure}; next attempt in {wait:.1f} s")
        return await self._connect(wait)

    async def _connect(self, delay: float = 0.0) -> Connection:
        """Return a new connection. All waiting calls share one dial, which goes on even if some of them give up.

        Args:
            delay: the seconds before the dial begins.
        """
        if self.is_closed:
            raise self._closed_error()
        if self.dialling is None:
            # The dial runs in its own context, since the connection outlives the call that caused it.
            self.dialling = future_of(self._dial(delay), name=f"dial {self.endpoint}", context=Context())
            cancel_before_close(self.dialling).add_done_callback(self._dialled)
            self._claim.keep_during(self.dialling)
        dialling = self.dialling
        await self._dial_ended.wait()  # cancelling this wait does not cancel the dial, which others may need
        if dialling.cancelled():  # by `close`, or by `asyncio.run`, whose cancelled tasks may still make calls
            self._claim_loop()
            return self.connection or await self._connect()
        if isinstance(failure := dialling.exception(), ConnectError):
            raise self._dial_error(failure.message) from failure  # a new one for each waiting call
        return dialling.result()

    def _dial_error(self, message: str) -> ConnectError:
        return self._dial_failure.error(message, self.endpoint.url)

    def _closed_error(self) -> ConnectError:
        return ConnectError("the channel is closed", peer=self.endpoint.url, retryable=False)

    def _dialled(self, task: asyncio.Future[Connection]) -> None:
        self.dialling = None
        self._dial_failure = DialFailure()
        self._dial_ended.wake()
        if task.cancelled():
            return
        if (error := task.exception()) is None:
            self._outage.wake_all()
            return
        log.debug("dial of %s failed: %s", self.endpoint, error)
        self._failure = error.message if isinstance(error, OrbitError) else "cannot connect"
        self._dial_failure = DialFailure.caused_by(error.__cause__)
        self._is_reachable = False
        self._redial.failed(asyncio.get_running_loop().time(), random.random())

    async def _dial(self, delay: float) -> Connection:
        if delay > 0.0:
            await asyncio.sleep(delay)
        connection = self.connection = await self.dialer.dial(self._left)
        self.connections_made += 1
        self._is_reachable = True
        self._has_to_last = self._redial.opened(connection.loop.time(), random.random())
        if connection.has_left:  # it ended before any call could use it
            self._left(connection)
        return connection

    def _left(self, connection: Connection) -> None:
        """Stop using a connection that accepts no more calls, and compute the backoff before the next dial."""
        if connection is self.connection:  # otherwise `_dial` will handle it
            self.connection = None
            self._failure = connection.departure().reason
            self._redial.ended(connection.loop.time(), self._has_to_last, well=connection.ended_well)

    # ---------------------------------------------------------------- closing

    def close(self) -> None:
        """Begin to close the connection. Running calls fail with Cancelled, later ones with ConnectError."""
        self.is_closed = True
        if self._claim.has_remains:
            self._drop_remains()
        if self.dialling is not None:
            self.dialling.cancel()
        self._outage.wake_all()
        self.dialer.close("the channel was closed")

    async def wait_closed(self) -> None:
        """Wait until all connections are closed."""
        if self.dialling is not None:
            await asyncio.wait([self.dialling])
        await self.dialer.wait_closed()

    def __del__(self) -> None:
        if (dialer := getattr(self, "dialer", None)) is not None and dialer.connections:
            warnings.warn(f"channel to {dialer.endpoint} was not closed", ResourceWarning, source=self, stacklevel=1)
