"""One connection to an `HttpPort`: uvicorn's HTTP/1.1 protocol, with a limit on how long a client may stay idle."""

from __future__ import annotations

import asyncio
import logging
import time
import weakref
from collections.abc import Callable
from typing import Any

from uvicorn.protocols.http.h11_impl import H11Protocol

from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite._base.system import time_since_progress
from orbit_lite.rpc.link.budget import PATIENCE
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.sockets import disconnect, tune, unmapped
from orbit_lite.rpc.server.http1 import CERTIFICATE, CONNECTION

_log = logging.getLogger("orbit_lite.web.connection")

#: Seconds for sending the end of a response over TLS. asyncio does not tell how many encrypted bytes wait.
_TLS_LINGER = 2.0
#: Fewest seconds between two checks of the idle time. A loop may round a shorter wait to 0.
_SHORTEST_WAIT = 0.01


class Connection(H11Protocol):
    """An HTTP/1.1 connection of uvicorn's, with a deadline by which each request must arrive.

    uvicorn's own timer is not enough, because it stops at a request's first byte.

    A connection is idle while it runs no call and waits only for its client: for a request, or for the client to read.

    Args:
        most: the port's connection limit. A connection beyond it evicts the connection that has waited longest for a
            request.
        tcp: has the options of the socket.

    Attributes:
        has_running_call: while the request is a call, a function that tells whether that call still runs.
    """

    def __init__(self, *settings: Any, most: int, tcp: ConnectionSettings | None = None, **more: Any) -> None:
        super().__init__(*settings, **more)
        self.logger = _log  # `uvicorn.error` belongs to the user's own uvicorn, if there is one
        self.access_log = False
        self.app_state = {**self.app_state, CONNECTION: weakref.ref(self)}
        self.has_running_call: Callable[[], bool] | None = None
        self._most = most
        self._tcp = tcp or ConnectionSettings(client=False)
        self._waiting: asyncio.TimerHandle | None = None
        self._since = time.monotonic()  # uvloop's clock has only milliseconds, too few to order connections

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._socket = transport.get_extra_info("socket")  # a TLS transport forgets it while it closes
        self.app_state[CERTIFICATE] = transport.get_extra_info("peercert")
        tune(self._socket, self._tcp)
        if self.client is not None:
            self.client = unmapped(self.client[0]), self.client[1]
        reset_after_fork[self] = Connection._disown
        self._since = time.monotonic()
        self._waiting = self.loop.call_later(self.timeout_keep_alive, self._check_idle_time)
        if len(self.connections) > self._most:
            self._make_room()

    def _make_room(self) -> None:
        """Close the connection that has been idle longest, which may be this new connection. Spare those being read."""
        idle = [other for other in self.connections if isinstance(other, Connection) and other._is_idle]
        idle.sort(key=lambda other: other._since)
        next((other for other in idle if time_since_progress(other._socket) > PATIENCE), self).abort()

    def _disown(self) -> None:
        if not self.transport.is_closing():
            disconnect(self.transport.get_extra_info("socket"))

    def on_response_complete(self) -> None:
        self._since = time.monotonic()
        self.has_running_call = None
        super().on_response_complete()

    def pause_writing(self) -> None:
        self._since = time.monotonic()
        super().pause_writing()

    @property
    def _is_idle(self) -> bool:
        if getattr(self.cycle, "response_complete", True):  # there is no cycle before the first request
            return True
        return self.flow.write_paused and (self.has_running_call is None or not self.has_running_call())

    @property
    def quiet_time(self) -> float:
        """The seconds for which the connection has waited for its client, without seeing the client read."""
        return min(time.monotonic() - self._since, time_since_progress(self._socket))

    @property
    def is_sending(self) -> bool:
        """Whether a part of a response may still wait in this process."""
        if self.scheme == "https" and time.monotonic() - self._since < _TLS_LINGER:
            return True
        return self.transport.get_write_buffer_size() > 0

    def _check_idle_time(self) -> None:
        left = self.timeout_keep_alive - (self.quiet_time if self._is_idle else 0)
        if left > 0:
            self._waiting = self.loop.call_later(max(left, _SHORTEST_WAIT), self._check_idle_time)
        else:
            self.abort()

    def timeout_keep_alive_handler(self) -> None:
        """Ignore uvicorn's timer, which would close the connection while its client still reads."""

    def shutdown(self) -> None:
        if not self.transport.is_closing():  # a TLS transport that is closed twice can neither be asked nor aborted
            super().shutdown()

    def abort(self) -> None:
        """Close the socket, drop the unsent output, and free the connection's place at once."""
        self.connections.discard(self)
        if not getattr(self.cycle, "response_complete", True):
            self.cycle.disconnected = True  # else uvicorn blames the application for the incomplete response
        self.transport.abort()

    def _unsupported_upgrade_warning(self) -> None:
        """Ignore a request to upgrade the protocol. uvicorn would log advice to install a WebSocket library."""

    def connection_lost(self, exc: Exception | None) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        self._unset_keepalive_if_required()  # after a reset, uvicorn would leave its timer, which holds this object
        super().connection_lost(exc)
