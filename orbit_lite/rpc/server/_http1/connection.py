"""One connection to an `HttpPort`: uvicorn's HTTP/1.1 protocol, with a limit on how long a client may stay idle."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Any

from uvicorn.protocols.http.h11_impl import H11Protocol

from orbit_lite._runtime.loop_hooks import reset_after_fork
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.sockets import disconnect, tune, unmapped

__all__ = ["Connection"]

_log = logging.getLogger("orbit_lite.web.connection")

#: Seconds for sending the end of a response over TLS. asyncio does not tell how many encrypted bytes wait.
_TLS_LINGER = 2.0


class Connection(H11Protocol):
    """An HTTP/1.1 connection of uvicorn's, with a deadline by which each request must arrive.

    uvicorn's own timer is not enough, because it stops at a request's first byte.

    Args:
        most: the port's connection limit. A connection beyond it evicts the connection that has waited longest for a
            request.
        tcp: has the options of the socket.
    """

    def __init__(self, *settings: Any, most: int, tcp: ConnectionSettings | None = None, **more: Any) -> None:
        super().__init__(*settings, **more)
        self.logger = _log  # `uvicorn.error` belongs to the user's own uvicorn, if there is one
        self.access_log = False
        self._most = most
        self._tcp = tcp or ConnectionSettings(client=False)
        self._waiting: asyncio.TimerHandle | None = None
        self._since = time.monotonic()  # uvloop's clock has only milliseconds, too few to order connections

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        tune(transport.get_extra_info("socket"), self._tcp)
        if self.client is not None:
            self.client = unmapped(self.client[0]), self.client[1]
        reset_after_fork[self] = Connection._disown
        self._await_request()
        if len(self.connections) > self._most:
            idle = (one for one in self.connections if isinstance(one, Connection) and one._is_idle)
            min(idle, key=lambda one: one._since)._give_up()

    def _disown(self) -> None:
        if not self.transport.is_closing():
            disconnect(self.transport.get_extra_info("socket"))

    def on_response_complete(self) -> None:
        self._await_request()
        super().on_response_complete()

    @property
    def _is_idle(self) -> bool:
        return getattr(self.cycle, "response_complete", True)  # there is no cycle before the first request

    @property
    def is_sending(self) -> bool:
        """Whether a part of a response may still wait in this process."""
        if self.scheme == "https" and time.monotonic() - self._since < _TLS_LINGER:
            return True
        return self.transport.get_write_buffer_size() > 0

    def _await_request(self) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        self._since = time.monotonic()
        self._waiting = self.loop.call_later(self.timeout_keep_alive, self._give_up)

    def _give_up(self) -> None:
        if self._is_idle:
            self.connections.discard(self)
            self.transport.abort()

    def _unsupported_upgrade_warning(self) -> None:
        """Ignore a request to upgrade the protocol. uvicorn would log advice to install a WebSocket library."""

    def connection_lost(self, exc: Exception | None) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        super().connection_lost(exc)
