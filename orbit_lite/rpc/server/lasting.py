"""Services that go on during a drain, because the server's running calls depend on them, as writes depend on Raft."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from orbit_lite.rpc.link.connection import Connection


class PortWatcher(Protocol):
    """Learns when a server begins and ceases to listen."""

    def opened(self, server: object) -> None:
        """Note that the server listens."""

    async def closing(self, server: object, grace: float) -> None:
        """Prepare for the server's drain. Its port stays open until this returns, which it must within `grace`."""

    def closed(self, server: object) -> None:
        """Note that the server was closed."""


class LastingService:
    """A base class of services whose methods a draining server still serves, on the connections that are open.

    Args:
        port_watcher: None lets the service drain as any other.
    """

    def __init__(self, port_watcher: PortWatcher | None) -> None:
        self._port_watcher = port_watcher

    def __mapping__(self) -> Mapping[str, Any]:
        raise NotImplementedError


class Lasting:
    """The lasting services of one server, and the connections that call them.

    Attributes:
        paths: the methods of these services.
        watchers: their port watchers, each only once.
        connections: the open connections that have called such a method.
    """

    def __init__(self, services: Iterable[object]) -> None:
        self.paths: set[str] = set()
        self.watchers: set[PortWatcher] = set()
        self.connections: set[Connection] = set()
        self._ordinary: set[Connection] = set()  # those that have called another method; a proxy's are in both sets
        for service in services:
            if isinstance(service, LastingService) and service._port_watcher is not None:
                self.paths.update(service.__mapping__())
                self.watchers.add(service._port_watcher)

    def note_call(self, connection: Connection, path: str) -> bool:
        """Record a new call, and return whether it is for a lasting service."""
        is_lasting = path in self.paths
        if connection.ended is None:
            (self.connections if is_lasting else self._ordinary).add(connection)
        return is_lasting

    def forget(self, connection: Connection) -> None:
        """Forget a connection that has ended."""
        self.connections.discard(connection)
        self._ordinary.discard(connection)

    def exclusive_connections(self) -> set[Connection]:
        """Return the connections that have called only lasting services.

        A server that stops does not wait for their peers, which may be frozen, and which repeat what gets lost.
        """
        return self.connections - self._ordinary
