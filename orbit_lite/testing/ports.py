"""Ports for servers that stop and start again, or whose address others must know before they run.

Only Linux lets a server listen on a port that another socket holds. So a reserved port stays unbound, and two things
keep it free. It lies below the ports that Linux, macOS and Windows hand out by default. And the reservation holds the
port before it as a lock, against the reservations of all other processes.
"""

from __future__ import annotations

import secrets
import socket
from typing import Self

from orbit_lite.errors import IoError

HOST = "127.0.0.1"
_PORTS = range(20_001, 32_768, 2)  # the even ones between them are the locks
_MAX_ATTEMPTS = 200  # ports to try


class Reservation:
    """A port of loopback that no other reservation gets until `close`. Connections are refused while nobody listens."""

    def __init__(self, port: int) -> None:
        """Reserve a port of loopback. Raises OSError if the port is reserved or in use."""
        self.port = port
        self._lock = socket.socket()
        try:
            self._lock.bind((HOST, port - 1))
            with socket.socket() as probe:
                probe.bind((HOST, port))
        except OSError:
            self._lock.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def getsockname(self) -> tuple[str, int]:
        """Return the address, as a socket does."""
        return HOST, self.port

    def close(self) -> None:
        self._lock.close()


def reserve() -> Reservation:
    """Reserve a free port of loopback; a server may listen on it. Raises IoError if there is none."""
    for _ in range(_MAX_ATTEMPTS):
        try:
            return Reservation(secrets.choice(_PORTS))  # not `random`: tests give all processes the same seed
        except OSError as error:
            reason = error
    raise IoError(f"cannot reserve a port from {_PORTS[0]} to {_PORTS[-1]}: {reason}") from reason
