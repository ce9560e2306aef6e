"""Limits when a server listens. tests/rpc/server/test_serving.py has the other tests of addresses."""

from __future__ import annotations

import asyncio
import socket
import sys

import pytest

from orbit_lite.rpc.server.listening import Listeners, most_files
from tests import needs

pytestmark = pytest.mark.quick


async def test_connections_are_accepted_a_few_at_a_time_and_the_system_keeps_the_rest() -> None:
    """Each connection takes a file before the server can count it."""
    made: list[int] = []
    listeners = Listeners(10.0, 10)

    def make() -> asyncio.BufferedProtocol:
        made.append(1)
        return asyncio.BufferedProtocol()

    await listeners.open(make, "127.0.0.1", 0, path=None, ssl=None, sock=None, reuse_port=None)
    assert listeners.port is not None
    count = 64 if sys.platform == "darwin" else 200  # macOS keeps 128 at most, and lets a process open 256 files
    clients = [socket.create_connection(("127.0.0.1", listeners.port), timeout=5) for _ in range(count)]
    most = before = 0
    while len(made) < len(clients):
        await asyncio.sleep(0)
        most, before = max(most, len(made) - before), len(made)
    assert most <= (17 if sys.version_info >= (3, 13) else 16)  # newer asyncio accepts one more than it is asked to
    listeners.stop()
    for client in clients:
        client.close()
    await listeners.wait_closed()


@needs.limits
def test_the_number_of_files_is_the_processes_own(monkeypatch: pytest.MonkeyPatch) -> None:
    import resource

    assert most_files() in {resource.getrlimit(resource.RLIMIT_NOFILE)[0], None}
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert most_files() is None
