"""Binds the port of a node, a command or its workers, before a server starts on it."""

from __future__ import annotations

import logging
import socket
from typing import Any

from orbit_lite._base.system.sockets import (
    BACKLOG,
    BALANCES_PORTS,
    bound_socket,
    check_unshadowed,
    has_listener,
    is_port_taken,
)
from orbit_lite._base.text import ip_of
from orbit_lite.errors import IoError
from orbit_lite.rpc.link.sockets import keep_from_children

#: Number of ports that `listen_near` tries, starting at the requested one, before it takes any free port.
_NEAR = 20

_log = logging.getLogger("orbit_lite.rpc")


class ListenError(IoError, OSError):
    """An IoError that is also an OSError, so that programs for asyncio and grpclib catch it and read its `errno`."""

    @classmethod
    def of(cls, error: OSError, where: str, hint: str = "") -> ListenError:
        """Return the error for an address at which the system has refused to listen."""
        failure = cls(f"cannot listen on {where}: {error.strerror or error}{hint}")
        failure.errno = error.errno
        failure.strerror = error.strerror
        return failure

    def __reduce__(self) -> tuple[Any, ...]:
        make, arguments, state = super().__reduce__()
        return make, arguments, {**state, "errno": self.errno, "strerror": self.strerror}

    def __setstate__(self, state: dict[str, Any] | None) -> None:
        for name, value in (state or {}).items():  # PyPy would put `errno` into `__dict__`, where it has no effect
            setattr(self, name, value)


ListenError.__name__ = IoError.__name__  # for logs, and for programs that compare it


def listen_near(host: str, port: int) -> socket.socket:
    """Return a socket that listens on `port` or, if that is taken, on the next higher free port. Raises IoError.

    Several nodes on one machine thus get consecutive ports, which are easy to guess. If 20 ports in a row are
    taken, the system chooses any free port.
    """
    for candidate in range(port, port + _NEAR):
        try:
            return listen(host, candidate)
        except IoError as error:
            if not is_port_taken(error.__cause__):
                raise
    return listen(host, 0)


def listen(host: str, port: int, *, option: str = "--grpc-port") -> socket.socket:
    """Return a listening socket, so that the port is known before the server starts. Raises IoError.

    Args:
        option: the command-line option that sets the port, for the error's message.
    """
    try:
        return keep_from_children(bound_socket(*_address_of(host, port), backlog=BACKLOG))
    except OSError as error:
        hint = f"; another process has it, choose a port with {option}" if is_port_taken(error) else ""
        raise ListenError.of(error, f"{host}:{port}", hint) from error


def bind_for_workers(host: str | None, port: int) -> socket.socket:
    """Bind the port on which worker processes will serve, and return the socket. Raises IoError.

    If the system can spread a port's connections over several sockets (SO_REUSEPORT), each worker listens on a
    socket of its own. The returned socket then only reserves the port. On other systems the returned socket
    listens, and all workers accept connections from it.
    """
    try:
        family, address = _address_of(host or "0.0.0.0", port)  # noqa: S104  # None means all IPv4 interfaces
        if not BALANCES_PORTS:
            return bound_socket(family, address, backlog=socket.SOMAXCONN)
        is_shared = has_listener(family, address)
        reserved = bound_socket(family, address, reuse_port=True)
    except OSError as error:
        raise ListenError.of(error, f"{host or '*'}:{port}") from error
    if is_shared:
        _log.warning("another program serves port %d, too: it gets some of the connections until it stops", port)
    return reserved


def _address_of(host: str, port: int) -> tuple[socket.AddressFamily, Any]:
    """Return a host's first address, with its family. Raises OSError, also if it overlaps another server's address."""
    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    check_unshadowed(family, address)
    return family, address


def is_wildcard(host: str) -> bool:
    """Return whether `host` stands for all network interfaces, as `0.0.0.0`, `::` and `*` do.

    A node can listen on such an address, but other machines cannot use it to reach the node.
    """
    address = ip_of(host)
    return host == "*" if address is None else address.is_unspecified
