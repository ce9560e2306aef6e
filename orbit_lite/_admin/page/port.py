"""The socket behind the admin port: uvicorn's HTTP/1.1 inside the event loop of the node.

uvicorn's own `Server` would take over the process's signals, which belong to the node. So only its protocol is used
here.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from orbit_lite._runtime.host import need_ssl
from orbit_lite._system.listening import ThreadListener, create_server

if TYPE_CHECKING:
    from uvicorn.server import ServerState

__all__ = ["AdminPort"]


_MOST_CONNECTIONS = 200
#: Connections that the system queues for us.
_BACKLOG = 100
_MOST_HEADER_BYTES = 16 << 10
#: Seconds in which a new connection must send its first request, and an old one the next.
_PATIENCE = 10
#: Seconds for answers that are under way when the port closes.
_LAST_ANSWERS = 0.5


class AdminPort:
    """Serves an ASGI application on a listening socket."""

    def __init__(self, application: Callable[[Any, Any, Any], Awaitable[None]]) -> None:
        self._application = application
        self._server: asyncio.Server | ThreadListener | None = None
        self._state: ServerState | None = None

    async def start(self, listener: socket.socket) -> None:
        """Start serving HTTP on the socket `listener`. The method `close` later closes that socket, too."""
        need_ssl("the admin port")  # uvicorn imports it
        # Importing uvicorn takes a tenth of a second, which only nodes with this port spend.
        from uvicorn.config import Config  # noqa: PLC0415
        from uvicorn.server import ServerState  # noqa: PLC0415

        from orbit_lite._admin.page.connection import Connection  # noqa: PLC0415

        config = Config(
            self._application,
            loop="none",
            http=Connection,
            ws="none",
            interface="asgi3",
            lifespan="off",
            log_config=None,
            proxy_headers=False,
            forwarded_allow_ips="",
            workers=1,
            h11_max_incomplete_event_size=_MOST_HEADER_BYTES,
            timeout_keep_alive=_PATIENCE,
        )
        config.load()
        state = self._state = ServerState()

        def connect() -> asyncio.Protocol:
            return Connection(config, state, {}, most=_MOST_CONNECTIONS)

        self._server = await create_server(connect, sock=listener, backlog=_BACKLOG)

    async def close(self) -> None:
        """Stop accepting connections, wait a short time for unfinished responses, and then abort all connections."""
        if self._server is None or self._state is None:
            return
        self._server.close()
        connections: set[Any] = self._state.connections
        for connection in list(connections):
            connection.shutdown()
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=_LAST_ANSWERS)
        for connection in list(connections):
            connection.transport.abort()
        await self._server.wait_closed()
