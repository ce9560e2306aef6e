"""The socket that a node listens on."""

from __future__ import annotations

import socket

from orbit_lite._system.sockets import check_unshadowed, is_port_taken
from orbit_lite._text import ip_of
from orbit_lite.errors import IoError
from orbit_lite.rpc.link.sockets import keep_from_children

__all__ = ["is_wildcard", "listen", "listen_near"]

#: Number of ports that `listen_near` tries, starting at the requested one, before it takes any free port.
_NEAR = 20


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
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, _, _, _, address = found[0]
        check_unshadowed(family, address)
        return keep_from_children(socket.create_server(address, family=family, backlog=1024))
    except OSError as error:
        reason = (error.strerror or str(error)).partition(" (while attempting")[0]  # which repeats the address
        hint = f"; another process has it, choose a port with {option}" if is_port_taken(error) else ""
        raise IoError(f"cannot listen on {host}:{port}: {reason}{hint}") from error


def is_wildcard(host: str) -> bool:
    """Return whether `host` stands for all network interfaces, as `0.0.0.0`, `::` and `*` do.

    A node can listen on such an address, but other machines cannot use it to reach the node.
    """
    address = ip_of(host)
    return host == "*" if address is None else address.is_unspecified
