"""The socket behind the admin port, and its limits."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from orbit_lite.rpc.server.http1.port import HttpPort

_MOST_CONNECTIONS = 200
#: Seconds in which a new connection must send its first request, and an old one the next.
_PATIENCE = 10
#: Seconds for answers that are under way when the port closes.
_LAST_ANSWERS = 0.5


class AdminPort(HttpPort):
    """Serves an ASGI application on a listening socket."""

    def __init__(self, application: Callable[[Any, Any, Any], Awaitable[None]]) -> None:
        super().__init__(
            application, "the admin port", max_connections=_MOST_CONNECTIONS, max_idle=_PATIENCE, grace=_LAST_ANSWERS
        )
