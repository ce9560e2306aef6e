"""Binding and connecting blocking sockets."""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final
from weakref import WeakSet

from orbit_lite._base.system import IS_WINDOWS

#: Whether sockets can share a port.
CAN_REUSE_PORT: Final = hasattr(socket, "SO_REUSEPORT")
#: Whether the system spreads connections over such sockets. macOS gives all to one, even if that does not listen.
BALANCES_PORTS: Final = CAN_REUSE_PORT and sys.platform == "linux"
#: Connections that the system queues for a listener.
BACKLOG: Final = 1024
#: How many free ports are tried until one is free at all addresses of a host.
_PORT_ATTEMPTS: Final = 20
#: The errors by which a machine says that it lacks an address, or its whole family.
_NO_SUCH_ADDRESS: Final = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EADDRNOTAVAIL)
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
    listener = bound_socket(family, address, backlog=BACKLOG, reuse_port=reuse_port, ipv6_only=True)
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
        fresh = bound_socket(listener.family, listener.getsockname(), backlog=BACKLOG, reuse_port=True, ipv6_only=True)
    except OSError:  # the process has given up the right to bind it
        return listener
    with listener, suppress(OSError):  # another process has ended it
        listener.shutdown(socket.SHUT_RDWR)
    return fresh


def bound_socket(
    family: socket.AddressFamily,
    address: Any,
    *,
    backlog: int | None = None,
    reuse_address: bool = True,
    reuse_port: bool = False,
    ipv6_only: bool = False,
) -> socket.socket:
    """Return a TCP socket for a server. Every port of the library is made here. Raises OSError.

    Args:
        backlog: how many connections the system queues. With None, the socket does not listen yet.
        reuse_address: bind although connections of an earlier server linger on the port.
        reuse_port: share the port with other sockets. Raises ValueError if the system cannot.
        ipv6_only: leave IPv4 to another socket. Otherwise the address `::` takes both families.
    """
    if reuse_port and not CAN_REUSE_PORT:
        raise ValueError("this system does not support reuse_port")
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        if sys.platform != "win32":  # there, the first option would let others take the port
            if reuse_address:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            with suppress(OSError):  # the system has no sockets for both families
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, ipv6_only)
        sock.bind(address)
        if backlog is not None:
            sock.listen(backlog)
    except BaseException:
        sock.close()
        raise
    return sock


def bind_all(found: Sequence[Any], port: int, bind: Callable[..., socket.socket]) -> list[socket.socket]:
    """Bind the same port at each address that this machine has, and return the sockets. Raises OSError.

    Args:
        found: results of `getaddrinfo`.
        port: 0 chooses a port that is free at all addresses.
        bind: makes a socket from a family and an address.
    """
    for _ in range(_PORT_ATTEMPTS):
        try:
            return _bind_each(found, port, bind)
        except OSError as error:
            if port or not is_port_taken(error):
                raise
    raise OSError("no port is free at all of its addresses")


def _bind_each(found: Sequence[Any], port: int, bind: Callable[..., socket.socket]) -> list[socket.socket]:
    bound = []
    with ExitStack() as undo:
        for family, _, _, _, (ip, _, *scope) in dict.fromkeys(found):
            try:
                bound.append(undo.enter_context(bind(family, (ip, port, *scope))))
                port = bound[0].getsockname()[1]
            except OSError as error:
                if error.errno not in _NO_SUCH_ADDRESS and not (family == socket.AF_INET6 and _is_ipv6_forbidden()):
                    raise
        undo.pop_all()
    if not bound:
        raise OSError(errno.EADDRNOTAVAIL, "this machine does not have that address")
    return bound


def _is_ipv6_forbidden() -> bool:
    """Return whether a sandbox refuses all sockets of IPv6. A bind to a forbidden port gives the same error."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def check_unshadowed(family: socket.AddressFamily, address: Any) -> None:
    """Raise OSError if another server uses this port on an overlapping address.

    That is a server on all interfaces, or a server on loopback while `address` means all interfaces. Linux refuses such
    a bind. macOS and Windows allow it, and then one server gets connections meant for the other.
    """
    host, port = address[:2]
    if sys.platform != "linux" and port:
        everywhere, loopback = _OVERLAPPING[family]
        others = [(family, loopback if host == everywhere else everywhere)]
        if host == "::":
            others += [(socket.AF_INET, other) for other in _OVERLAPPING[socket.AF_INET]]
        for other_family, other in others:
            try:
                bound_socket(other_family, (other, port), ipv6_only=True).close()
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
