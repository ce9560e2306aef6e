"""Binding and connecting blocking sockets."""

from __future__ import annotations

import errno
import os
import socket
import sys
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from orbit_lite._system import IS_WINDOWS

#: Whether sockets can share a port.
CAN_REUSE_PORT: Final = hasattr(socket, "SO_REUSEPORT")
#: Whether the system spreads connections over such sockets. macOS gives all to one, even if that does not listen.
BALANCES_PORTS: Final = CAN_REUSE_PORT and sys.platform == "linux"
#: The addresses for all interfaces and for loopback.
_OVERLAPPING: Final = {socket.AF_INET: ("0.0.0.0", "127.0.0.1"), socket.AF_INET6: ("::", "::1")}  # noqa: S104

#: Listeners on which nobody serves yet: those from `hold_port`, and those of them that a fork has copied.
_held: WeakSet[socket.socket] = WeakSet()
_copied: WeakSet[socket.socket] = WeakSet()
if sys.platform == "linux":  # elsewhere, `shutdown` does not end a listener
    os.register_at_fork(before=lambda: _copied.update(_held))


def hold_port(family: socket.AddressFamily, address: Any, *, reuse_port: bool) -> socket.socket:
    """Return a listener for a server that starts later, and calls `take_over` then. Raises OSError."""
    listener = socket.create_server(address, family=family, reuse_port=reuse_port)
    if reuse_port:
        _held.add(listener)
    return listener


def take_over(listener: socket.socket) -> socket.socket:
    """Return the socket to serve on, in place of one from `hold_port`.

    After a fork, any process may start the server, so each has kept the socket. One that never serves would hold the
    port open for good. So each that starts takes a socket of its own, if the port can be shared, and ends the copies.
    """
    if listener not in _copied:
        return listener
    try:
        fresh = socket.create_server(listener.getsockname(), family=listener.family, reuse_port=True)
    except OSError:  # the process has given up the right to bind it
        return listener
    with listener, suppress(OSError):  # another process has ended it
        listener.shutdown(socket.SHUT_RDWR)
    return fresh


def bound_socket(family: socket.AddressFamily, address: Any, *, reuse_port: bool = False) -> socket.socket:
    """Return a TCP socket that is bound, and does not listen. Old connections do not hinder it. Raises OSError."""
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        if sys.platform != "win32":  # there, the first option would let others take the port
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock


def check_unshadowed(family: socket.AddressFamily, address: Any) -> None:
    """Raise OSError if a server has this port on all interfaces, or on loopback while the address means all.

    Linux refuses such a bind. macOS and Windows allow it, and then one server gets connections meant for the other.
    """
    host, port = address[:2]
    if sys.platform != "linux" and port:
        everywhere, loopback = _OVERLAPPING[family]
        try:
            with socket.socket(family) as probe:
                if not IS_WINDOWS:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                probe.bind((loopback if host == everywhere else everywhere, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise


def is_port_taken(error: BaseException | None) -> bool:
    """Return whether a bind has failed because another program has the port, or Windows has set it aside."""
    is_set_aside = IS_WINDOWS and isinstance(error, PermissionError)
    return is_set_aside or (isinstance(error, OSError) and error.errno == errno.EADDRINUSE)


def connect(host: str | None, port: int, timeout: float) -> socket.socket:
    """Return a connection, as `socket.create_connection` does. Raises OSError.

    On Windows, `localhost` means ::1 first, and a refusal takes two seconds. Nodes listen on 127.0.0.1 by default.
    """
    if IS_WINDOWS and host == "localhost":
        with suppress(OSError):
            return socket.create_connection(("127.0.0.1", port), timeout)
        host = "::1"
    return socket.create_connection((host, port), timeout)
