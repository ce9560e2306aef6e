"""How a program gives `orbit-lite run` the arguments of its server."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass

from orbit_lite.rpc.interceptors import Interceptor
from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.routes import Guard, Servable
from orbit_lite.rpc.tracing import CallTracing

__all__ = ["ServerApp"]


@dataclass(frozen=True, slots=True)
class ServerApp:
    """Services for `orbit-lite run`, with the arguments for their `Server`.

    Health checks bypass `guard` and `interceptors`, because an orchestrator's probe has no credentials.

    Attributes:
        services: the services to serve.
        config: the server's limits and timeouts.
        guard: checks each call before its handler runs, and refuses it by raising an error.
        interceptors: run around every handler. The first is the outermost.
        tracing: makes a span for each call.
    """

    services: Sequence[Servable]
    _: KW_ONLY
    config: ServerConfig | None = None
    guard: Guard | None = None
    interceptors: Sequence[Interceptor] = ()
    tracing: CallTracing | None = None
