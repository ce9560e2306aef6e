"""A connection to the database leaves nothing behind when it fails."""

from __future__ import annotations

import socket

import pytest

from orbit_lite.errors import StateUnavailable
from orbit_lite.records.postgres.address import Address
from orbit_lite.records.postgres.connection import Connection


async def test_a_socket_that_breaks_before_the_login_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    copies: list[socket.socket] = []
    duplicate = socket.socket.dup

    def broken(original: socket.socket) -> socket.socket:
        original.shutdown(socket.SHUT_RDWR)  # as `Connection.close` does from another thread
        copies.append(duplicate(original))
        return copies[-1]

    monkeypatch.setattr(socket.socket, "dup", broken)
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = Address.parse(f"postgresql://me@127.0.0.1:{server.getsockname()[1]}/db?sslmode=disable", {})
        connection = Connection(address, "orbit", lambda _: None, timeout=5.0)
        with pytest.raises(StateUnavailable):
            await connection.run("SELECT 1")
        connection.close()
    assert [copy.fileno() for copy in copies] == [-1]
