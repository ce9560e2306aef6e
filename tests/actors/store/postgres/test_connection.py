"""A connection to the database leaves nothing behind when it fails, and says whether a statement may have run."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.errors import Executed, StateUnavailable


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


@pytest.mark.parametrize(
    ("statement", "code", "executed"),
    [
        ("SELECT no_such_column", "42703", Executed.NO),
        ("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(3)", "57014", Executed.MAYBE),
    ],
)
async def test_a_refused_statement_did_not_run_but_a_cancelled_one_may_have(
    database_url: str, statement: str, code: str, executed: Executed
) -> None:
    connection = Connection(Address.parse(database_url, {}), "orbit", lambda _: None, timeout=30.0)
    with closing(connection), pytest.raises(StateUnavailable, match=code) as caught:
        await connection.run(statement)
    assert caught.value.executed is executed
