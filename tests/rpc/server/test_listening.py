"""Limits when a server listens. tests/rpc/server/test_serving.py has the other tests of addresses."""

from __future__ import annotations

import asyncio
import errno
import socket
import sys
from uuid import uuid4

import pytest

from orbit_lite._base.system.processes import most_files
from orbit_lite._base.system.sockets import bound_socket
from orbit_lite.rpc import Channel, Server
from orbit_lite.rpc.server.listening import Listeners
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


@needs.ipv6
@pytest.mark.parametrize("is_first_taken", [False, True])
async def test_a_free_port_is_the_same_for_ipv4_and_ipv6(is_first_taken: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    rivals: list[socket.socket] = []

    def bind_after_rival(family, address, **options):
        if address[1] and is_first_taken and not rivals:
            rivals.append(socket.create_server(address, family=family))
        return bound_socket(family, address, **options)

    monkeypatch.setattr("orbit_lite.rpc.server.listening.bound_socket", bind_after_rival)
    async with Server([]) as server:
        await server.start(port=0, flags=0)  # without AI_PASSIVE, no host means both loopback addresses
        for rival in rivals:
            rival.close()
        assert set(server.addresses) == {f"127.0.0.1:{server.port}", f"[::1]:{server.port}"}
        for host in ("127.0.0.1", "::1"):
            async with Channel(host, server.port) as channel:
                await channel.connect()


@needs.ipv6
@pytest.mark.parametrize("hosts", [["::"], ["::", "0.0.0.0"], ["0.0.0.0", "::"], [["::", "0.0.0.0"]]])  # noqa: S104
async def test_the_wildcard_of_ipv6_serves_both_families_alone_and_beside_that_of_ipv4(hosts):
    async with Server([]) as server:
        for host in hosts:
            await server.start(host, server.port or 0)
        for host in ("127.0.0.1", "::1"):
            async with Channel(host, server.port) as channel:
                await channel.connect()


@needs.ipv6
async def test_a_server_that_names_the_family_ipv6_leaves_ipv4_to_others():
    async with Server([]) as first, Server([]) as second:
        await first.start("127.0.0.1", 0)
        await second.start("::", first.port, family=socket.AF_INET6)
        assert second.addresses == (f"[::]:{first.port}",)


@pytest.mark.parametrize("code", [errno.EAFNOSUPPORT, errno.EACCES], ids=["absent", "forbidden"])
async def test_a_host_without_sockets_of_ipv6_serves_ipv4(code, monkeypatch):
    create = socket.socket.__init__

    def create_unless_ipv6(sock, family=-1, *rest, **options):
        if family == socket.AF_INET6:
            raise OSError(code, "no IPv6")
        create(sock, family, *rest, **options)

    monkeypatch.setattr(socket.socket, "__init__", create_unless_ipv6)
    async with Server([]) as server:
        await server.start(port=0, flags=0)
        assert server.addresses == (f"127.0.0.1:{server.port}",)


@needs.linux
async def test_a_server_on_an_abstract_socket_closes_and_removes_the_files_of_its_other_sockets(tmp_path, request):
    name = f"\0orbit-{uuid4()}"
    async with Server([]) as server, Channel(path=name) as channel:
        await server.start(path=name)
        await server.start(path=str(tmp_path / "orbit.sock"))
        if not request.config.option.uvloop:  # uvloop cannot dial an abstract socket
            await channel.connect()
    assert list(tmp_path.iterdir()) == []
    with socket.socket(socket.AF_UNIX) as successor:
        successor.bind(name)  # fails while the name is in use
