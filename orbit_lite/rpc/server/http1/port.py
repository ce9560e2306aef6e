"""uvicorn's HTTP/1.1 inside an event loop that has other work, too.

uvicorn's own `Server` would take over the process's signals. So only its protocol is used here.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any

from orbit_lite._base.runtime.host import need_ssl
from orbit_lite._base.system.listening import ThreadListener, create_server
from orbit_lite._base.system.sockets import BACKLOG
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.rpc_config import ServerConfig

if TYPE_CHECKING:
    from ssl import SSLContext

    from uvicorn.server import ServerState

_MOST_HEADER_BYTES = 16 << 10
#: Seconds between two looks whether the last responses have been sent.
_POLL = 0.02
#: Seconds after which asyncio drops the unsent output of a closed TLS connection. `max_idle` ends a stalled reader.
_TLS_SHUTDOWN = 86_400.0


@dataclass(eq=False, repr=False)
class HttpPort:
    """Serves an ASGI application on a listening socket.

    Attributes:
        name: what errors call the port.
        max_connections: a connection beyond this number evicts the connection that has been idle longest.
        max_idle: the seconds in which a new connection must send its first request, and an old connection the next.
        grace: the seconds for unfinished responses when the port closes.
        config: has the options of accepted sockets, and the limits of headers and of TLS handshakes.
    """

    application: Callable[[Any, Any, Any], Awaitable[None]]
    name: str
    _: KW_ONLY
    max_connections: int
    max_idle: int
    grace: float
    config: ServerConfig = field(default_factory=ServerConfig)
    ssl: SSLContext | None = None

    def __post_init__(self) -> None:
        self._server: asyncio.Server | ThreadListener | None = None
        self._state: ServerState | None = None

    @property
    def connections(self) -> int:
        """Number of open connections."""
        return 0 if self._state is None else len(self._state.connections)

    async def start(self, listener: socket.socket) -> None:
        """Start serving HTTP on the socket `listener`. The method `close` later closes that socket, too."""
        need_ssl(self.name)  # uvicorn imports it
        # Importing uvicorn takes a tenth of a second, which only programs with this port spend.
        from uvicorn.config import Config  # noqa: PLC0415
        from uvicorn.server import ServerState  # noqa: PLC0415

        from orbit_lite.rpc.server.http1.connection import Connection  # noqa: PLC0415

        config = Config(
            self.application,
            loop="none",
            http=Connection,
            ws="none",
            interface="asgi3",
            lifespan="off",
            log_config=None,
            proxy_headers=False,
            forwarded_allow_ips="",
            workers=1,
            h11_max_incomplete_event_size=max(_MOST_HEADER_BYTES, self.config.http2.max_header_list_size),
            timeout_keep_alive=self.max_idle,
        )
        config.load()
        state = self._state = ServerState()
        tcp = ConnectionSettings(
            client=False, keep_alive_timeout=self.config.keep_alive_timeout, tcp_keepalive=self.config.tcp_keepalive
        )

        def connect() -> asyncio.Protocol:
            return Connection(config, state, {}, most=self.max_connections, tcp=tcp)

        self._server = await create_server(
            connect,
            sock=listener,
            backlog=min(self.max_connections, BACKLOG),
            ssl=self.ssl,
            ssl_handshake_timeout=None if self.ssl is None else self.config.handshake_timeout,
            ssl_shutdown_timeout=None if self.ssl is None else _TLS_SHUTDOWN,
        )

    async def close(self) -> None:
        """Stop accepting connections, wait up to `grace` for unfinished responses, and then abort all connections."""
        if self._server is None or self._state is None:
            return
        self._server.close()
        connections: set[Any] = self._state.connections
        for connection in list(connections):
            connection.shutdown()
        with suppress(TimeoutError):
            async with asyncio.timeout(self.grace):
                while self._state.tasks or any(connection.is_sending for connection in connections):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL)
        for connection in list(connections):
            connection.transport.abort()
        await self._server.wait_closed()
