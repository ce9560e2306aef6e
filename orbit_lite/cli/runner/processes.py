"""Binds the ports, handles signals, and serves in this process."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, NamedTuple

from orbit_lite._base.runtime.exits import exit_now
from orbit_lite._base.system.signals import (
    TERMINATE,
    handling,
    ignore_same_request_at_exit,
    is_same_request,
    note_stop_request,
    surviving_hang_up,
)
from orbit_lite.cli.runner.serving import Serving
from orbit_lite.cli.runner.settings import HttpSockets, Settings
from orbit_lite.rpc.server.binding import listen
from orbit_lite.services.app.open_calls import listing_on_signal

if TYPE_CHECKING:
    from orbit_lite._base.runtime.reload import Reloader

#: Seconds for running calls after the program has changed.
_RELOAD_DRAIN = 1.0

_log = logging.getLogger("orbit_lite.run")


class Ports(NamedTuple):
    """The numbers of the ports that are bound. A Unix socket has none."""

    grpc: int | None
    http: int | None


#: Is called with the ports and the names of the user's services, once calls succeed.
OnReady = Callable[[Ports, list[str]], None]


def listen_at_ports(settings: Settings, sockets: ExitStack) -> tuple[socket.socket | None, socket.socket | None, Ports]:
    """Return the TCP listeners for gRPC and for HTTP, and their ports. Raises IoError if another program has a port."""
    grpc = http = None
    if settings.path is None:
        grpc = sockets.enter_context(listen(settings.bind, settings.port))
    if settings.http_port is not None:
        http = sockets.enter_context(listen(settings.bind, settings.http_port, option="--http-port"))
    return grpc, http, Ports(_port_of(grpc), _port_of(http))


def _port_of(listener: socket.socket | None) -> int | None:
    return None if listener is None else listener.getsockname()[1]


def exiting_on_sigterm() -> AbstractContextManager[None]:
    """Exit on SIGTERM while nothing serves, as during an import. A container's process 1 would ignore the signal."""
    ignore_same_request_at_exit()
    return handling(TERMINATE, lambda *_: exit_now(0, _log, "a signal arrived while nothing serves: stopping at once"))


def serve_here(settings: Settings, on_ready: OnReady, reloader: Reloader | None = None) -> None:
    """Serve in this process until a signal arrives, or the reloader stops it. Raises OrbitError if the start fails."""
    with surviving_hang_up(), listing_on_signal() as servers, ExitStack() as sockets:
        grpc, http, ports = listen_at_ports(settings, sockets)
        serving = Serving(settings, grpc, None if http is None else HttpSockets(http), servers)
        asyncio.run(_serve_until_signal(serving, partial(on_ready, ports), reloader))


async def _serve_until_signal(
    serving: Serving, on_ready: Callable[[list[str]], None], reloader: Reloader | None
) -> None:
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    is_signalled = False

    def signalled(number: int, frame: FrameType | None) -> None:
        nonlocal is_signalled
        if is_signalled:
            if is_same_request(number):
                return
            exit_now(0, _log, "second signal: stopping at once")
        note_stop_request(number)
        is_signalled = True
        loop.call_soon_threadsafe(stopping.set)
        serving.limit_exit(0)

    def make_way() -> None:
        serving.drain_timeout = _RELOAD_DRAIN
        loop.call_soon_threadsafe(stopping.set)

    if reloader is not None:
        reloader.on_change(make_way)
    with handling((*TERMINATE, signal.SIGINT), signalled):  # not by the loop, which may be blocked
        await serving.run(stopping.wait, on_ready)
