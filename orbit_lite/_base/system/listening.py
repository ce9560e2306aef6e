"""Listens for connections in a way that a client cannot break by resetting its connection.

asyncio's default loop on Windows, the proactor, closes a listening socket for good if a client resets its connection
before it is accepted (CPython issue 93821). It also ties the socket to one process. So on that loop, a thread accepts,
and hands each connection to the loop.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import select
import socket
import threading
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Callable, Sequence
from contextvars import copy_context
from typing import Any, Final

from orbit_lite._base.background import create_task, report_failure, start_thread
from orbit_lite._base.system import IS_WINDOWS, forgive_resets

#: Connections that we accept in one turn of the event loop. Each holds a file for some turns before the server can
#: count and close it, so the reserve of files must have room for them.
MAX_ACCEPTED: Final = 16
#: Seconds until a thread accepts again after the system had no room for a connection.
_RETRY: Final = 1.0
#: Seconds after which a thread that waits for the loop looks whether it should end.
_POLL: Final = 0.05
#: Most seconds that closing waits for the thread.
_MAX_JOIN: Final = 1.0

_log = logging.getLogger("orbit_lite.rpc")


async def create_server(
    make: Callable[[], asyncio.BaseProtocol], *address: Any, backlog: int, **options: Any
) -> asyncio.Server | ThreadListener:
    """Start listening, as `loop.create_server` does. Raises OSError.

    Args:
        make: creates the protocol of each connection.
        backlog: how many connections the system queues.
    """
    loop = asyncio.get_running_loop()
    if isinstance(loop, BaseProactorEventLoop):
        bound = await loop.create_server(make, *address, start_serving=False, **options)
        tls = {name: value for name, value in options.items() if name.startswith("ssl")}
        return ThreadListener(bound, make, backlog, **tls)
    # asyncio has one number for the queue and for the connections of a turn. Windows keeps the first that it is told.
    server = await loop.create_server(make, *address, backlog=backlog if IS_WINDOWS else MAX_ACCEPTED, **options)
    set_backlog(server, backlog)
    return server


def set_backlog(server: asyncio.Server, backlog: int) -> None:
    """Set how many connections the system queues for a server until the server accepts them."""
    for bound in server.sockets:
        with bound.dup() as same:
            same.listen(backlog)


class ThreadListener:
    """Accepts connections in a thread, on the sockets of an `asyncio.Server` that has not started serving.

    It stands in for that server, and offers the methods of `asyncio.Server` that orbit-lite uses.
    """

    def __init__(
        self,
        server: asyncio.Server,
        make: Callable[[], asyncio.BaseProtocol],
        backlog: int,
        **tls: Any,
    ) -> None:
        self._server = server
        self._tls = tls
        self._make = make
        self._loop = server.get_loop()
        self._context = copy_context()
        self._is_closed = threading.Event()
        self._places = threading.Semaphore(MAX_ACCEPTED)
        self._starting: set[asyncio.Task[None]] = set()
        self._listeners = [bound.dup() for bound in server.sockets]
        self._wake, self._waker = socket.socketpair()
        try:
            for listener in self._listeners:
                listener.setblocking(False)
                listener.listen(backlog)
            self._thread = start_thread(self._accept_all, "accept", _stop=self._stop_thread)
        except BaseException:
            self._close_sockets()
            raise

    @property
    def sockets(self) -> Sequence[Any]:
        return self._server.sockets

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def close(self) -> None:
        """Stop accepting. The port is free when this returns."""
        if not self._is_closed.is_set():
            self._stop_thread()
            self._thread.join(_MAX_JOIN)
            self._close_sockets()

    def _stop_thread(self) -> None:
        self._is_closed.set()
        self._waker.close()

    async def wait_closed(self) -> None:
        """Wait until each accepted connection has been attached to its asyncio protocol object, or has been closed."""
        await asyncio.sleep(0)  # for those that the thread has just handed over
        if self._starting:
            await asyncio.wait(self._starting)

    def _close_sockets(self) -> None:
        for sock in (*self._listeners, self._wake, self._waker):
            sock.close()
        self._server.close()

    def _accept_all(self) -> None:
        while not self._is_closed.is_set():
            ready, _, _ = select.select([self._wake, *self._listeners], [], [])
            for listener in ready:
                if not self._is_closed.is_set() and self._places.acquire(timeout=_POLL):
                    self._accept(listener)
            if self._loop.is_closed():
                return

    def _accept(self, listener: socket.socket) -> None:
        try:
            connection, _ = listener.accept()
        except OSError as error:
            self._places.release()
            # Another worker may have taken it, or its client has left.
            is_gone = isinstance(error, BlockingIOError | ConnectionError) or error.errno == errno.ENOTCONN
            if not is_gone and not self._is_closed.is_set():
                _log.warning("cannot accept a connection, next attempt in %g s: %s", _RETRY, error)
                self._is_closed.wait(_RETRY)
            return
        try:
            self._loop.call_soon_threadsafe(self._adopt, connection, context=self._context)
        except RuntimeError:  # the loop is closed
            connection.close()

    def _adopt(self, connection: socket.socket) -> None:
        if self._is_closed.is_set():
            connection.close()
            return
        forgive_resets(connection)
        task = create_task(self._start(connection), name="accept")
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)
        task.add_done_callback(report_failure)

    async def _start(self, connection: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._make, connection, **self._tls)
        except OSError:  # its client has left
            connection.close()
        finally:
            self._places.release()
