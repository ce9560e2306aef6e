"""Ports, and connections that are reset or refused."""

import asyncio
import errno
import socket
import struct
import sys
from asyncio import BaseEventLoop
from types import SimpleNamespace

import pytest

from orbit_lite import Channel, OrbitNode
from orbit_lite._base import system
from orbit_lite._base.system import listening, sockets
from orbit_lite.errors import IoError
from orbit_lite.rpc.server.binding import listen, listen_near
from orbit_lite.testing.ports import reserve
from orbit_proto.orbit.shared import HealthCheckRequest, HealthServiceStub

pytestmark = pytest.mark.quick


@pytest.fixture(autouse=True)
def _threads_accept(monkeypatch):
    """Accept on every loop as on the default one of Windows."""
    monkeypatch.setattr(listening, "BaseProactorEventLoop", BaseEventLoop)


def reset(client):
    linger = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    client.close()


async def test_resets_before_accept_close_no_port_of_a_node(caplog):
    async with OrbitNode(port=0, http_port=0) as node:
        admin_port = int(node.http_url.rstrip("/").rpartition(":")[2])
        for port in (node.port, admin_port) * (2 * listening.MAX_ACCEPTED):  # the loop does not run meanwhile
            reset(socket.create_connection(("127.0.0.1", port)))
        async with Channel("127.0.0.1", node.port) as channel:
            await HealthServiceStub(channel).check(HealthCheckRequest())
        reader, writer = await asyncio.open_connection("127.0.0.1", admin_port)
        writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        assert b"orbit_build_info" in await reader.read()
        writer.close()
    assert [record for record in caplog.records if record.levelname in ("WARNING", "ERROR")] == []


async def test_a_listener_outlasts_a_lack_of_files_and_frees_its_port_at_once(monkeypatch, caplog):
    errors = [OSError(errno.EMFILE, "Too many open files"), ConnectionResetError()]
    made = asyncio.Queue()

    class Noting(asyncio.Protocol):
        connection_made = made.put_nowait

    def accept(self, real=socket.socket.accept):
        if errors:
            raise errors.pop()
        return real(self)

    listener = await listening.create_server(Noting, "127.0.0.1", 0, backlog=10)
    monkeypatch.setattr(listening, "_RETRY", 0.0)
    monkeypatch.setattr(socket.socket, "accept", accept)
    address = listener.sockets[0].getsockname()
    with socket.create_connection(address):
        (await made.get()).close()
    listener.close()
    socket.create_server(address).close()
    await listener.wait_closed()
    assert ["Too many open files" in message for message in caplog.messages] == [True]


def test_on_windows_a_socket_without_a_peer_can_be_shut_down(monkeypatch):
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    with socket.socket() as sock:
        with pytest.raises(OSError, match=r"\d"):
            sock.shutdown(socket.SHUT_RDWR)
        system.forgive_resets(sock)
        sock.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("is_imitated", [False, True])
async def test_a_refused_dial_is_a_refusal_whatever_its_number(is_imitated, monkeypatch):
    async def refuse(*_):
        raise ConnectionRefusedError(errno.EINVAL, "The remote computer refused the network connection")

    if is_imitated:
        monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", refuse)
    with reserve() as reserved:
        async with Channel(*reserved.getsockname()) as channel:
            with pytest.raises(ConnectionRefusedError, match="Connection refused") as raised:
                await channel.connect()
    assert raised.value.errno == errno.ECONNREFUSED


@pytest.mark.parametrize(("first", "second"), [("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "0.0.0.0")])  # noqa: S104
def test_a_node_takes_no_connections_from_a_server_on_an_overlapping_address(first, second, monkeypatch):
    if sockets.sys.platform == "linux":  # the other systems make the check themselves
        monkeypatch.setattr(sockets, "sys", SimpleNamespace(platform="darwin"))
    with listen(first, 0) as other:
        port = other.getsockname()[1]
        with pytest.raises(OSError, match=str(errno.EADDRINUSE)):
            sockets.check_unshadowed(socket.AF_INET, (second, port))
        with pytest.raises(IoError, match="another process has it"):
            listen(second, port)


def test_a_port_that_windows_has_set_aside_is_passed_over(monkeypatch):
    def bind(sock, address, real=socket.socket.bind):
        if address[1]:
            raise PermissionError(errno.EACCES, "forbidden by its access permissions")
        return real(sock, address)

    monkeypatch.setattr(sockets, "IS_WINDOWS", True)
    with reserve() as reserved:
        monkeypatch.setattr(socket.socket, "bind", bind)
        with listen_near("127.0.0.1", reserved.port) as listener:
            assert listener.getsockname()[1] != reserved.port


def test_on_windows_localhost_does_not_wait_for_a_refusal_from_ipv6(monkeypatch):
    hosts = []

    def create_connection(address, timeout):
        hosts.append(address[0])
        raise ConnectionRefusedError

    monkeypatch.setattr(sockets, "IS_WINDOWS", True)
    monkeypatch.setattr(socket, "create_connection", create_connection)
    with pytest.raises(ConnectionRefusedError):
        sockets.connect("localhost", 1, 1.0)
    assert hosts == ["127.0.0.1", "::1"]
