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
    """Reserve a port for a server that starts later, and return the listening socket. Raises OSError.

    When the server starts, pass this socket to `take_over`, and serve on the socket that it returns.
    """
    listener = socket.create_server(address, family=family, reuse_port=reuse_port)
    if reuse_port:
        _held.add(listener)
    return listener


def take_over(listener: socket.socket) -> socket.socket:
    """Return the socket on which to serve a port that `hold_port` has reserved: `listener` itself, or a replacement.

    If the process has forked since, each process has a copy of `listener`. The copy in a process that never serves
    would keep the port open after the server has stopped. So this function opens a new socket on the same port, and
    shuts down `listener`, which also ends its copies. That is possible only if the port was reserved with `reuse_port`.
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
    """Return a TCP socket that is bound but does not listen. Raises OSError.

    Lingering connections of an earlier server on the port do not prevent the bind.
    """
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
    """Raise OSError if another server uses this port on an overlapping address.

    That is a server on all interfaces, or a server on loopback while `address` means all interfaces. Linux refuses such
    a bind. macOS and Windows allow it, and then one server gets connections meant for the other.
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


def has_listener(family: socket.AddressFamily, address: Any) -> bool:
    """Return whether a socket listens at this address, even one that is willing to share its port."""
    try:
        bound_socket(family, address).close()
    except OSError as error:
        return is_port_taken(error)
    return False


def is_port_taken(error: BaseException | None) -> bool:
    """Return whether a bind has failed because another program has the port, or Windows has set it aside."""
    is_set_aside = IS_WINDOWS and isinstance(error, PermissionError)
    return is_set_aside or (isinstance(error, OSError) and error.errno == errno.EADDRINUSE)


def connect(host: str | None, port: int, timeout: float) -> socket.socket:
    """Return a connection, as `socket.create_connection` does. Raises OSError.

    For `localhost` on Windows, try 127.0.0.1 first, where nodes listen by default. Windows itself would try ::1 first,
    and take two seconds to report a refusal.
    """
    if IS_WINDOWS and host == "localhost":
        with suppress(OSError):
            return socket.create_connection(("127.0.0.1", port), timeout)
        host = "::1"
    return socket.create_connection((host, port), timeout)
