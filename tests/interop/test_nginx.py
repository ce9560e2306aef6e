"""Uploads through a real nginx, which ends a connection after some calls and ignores the streams that came later."""

import asyncio
import shutil
import socket
import subprocess

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite.codec import ServiceStub
from orbit_lite.rpc import BalancedChannel, ConnectionPool, Server
from tests import needs
from tests.rpc.conftest import PATH, Service

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
CONFIG = """
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    upstream service { server 127.0.0.1:%d; keepalive 64; }
    server {
        listen 127.0.0.1:%d http2;
        keepalive_requests %d;
        location / { grpc_pass grpc://service; }
    }
}
"""
CALLERS = 32

pytestmark = [needs.fork, pytest.mark.skipif(NGINX is None, reason="nginx is not installed")]


@pytest.fixture
def nginx(tmp_path):
    processes = []

    def start(port, calls_per_connection):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            own_port = listener.getsockname()[1]
            (tmp_path / "nginx.conf").write_text(CONFIG % (port, own_port, calls_per_connection), encoding="utf-8")
            command = [NGINX, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]
            inherited = {"NGINX": f"{listener.fileno()};"}  # so the port listens before nginx has started
            processes.append(subprocess.Popen(command, env=inherited, pass_fds=[listener.fileno()]))
        return f"http://127.0.0.1:{own_port}"

    yield start
    for process in processes:
        process.terminate()
        process.wait()


@pytest.mark.parametrize(
    ("name", "uploads", "chunk_bytes", "calls_per_connection"),
    [
        ("channel", 320, 100, 100),
        ("pool", 320, 100, 100),
        ("balanced", 320, 100, 100),
        pytest.param("channel", 320, 300_000, 100, marks=pytest.mark.slow),
        pytest.param("pool", 6400, 1000, 1000, marks=pytest.mark.slow),  # nginx's default
    ],
)
async def test_every_upload_arrives_once(nginx, name, uploads, chunk_bytes, calls_per_connection):
    stored = []

    async def store(call):
        number, *chunks = [request.value async for request in call]
        stored.append((int(number), sum(map(len, chunks))))
        await call.send_message(StringValue(number))

    async def upload(stub, numbers):
        for number in numbers:
            requests = map(StringValue, [str(number), "x" * chunk_bytes, "y" * chunk_bytes])
            await stub._stream_unary(PATH, requests, StringValue, StringValue)

    async with Server([Service(store, Cardinality.STREAM_UNARY)]) as server, ConnectionPool() as pool:
        await server.start("127.0.0.1", 0)
        url = nginx(server.port, calls_per_connection)
        channels = {
            "channel": pool.reserve(url),
            "pool": pool.channel(url),
            "balanced": BalancedChannel(url, pool=pool),
        }
        numbers = iter(range(uploads))
        callers = [upload(ServiceStub(channels[name]), numbers) for _ in range(CALLERS)]
        assert await asyncio.gather(*callers, return_exceptions=True) == [None] * CALLERS
    assert sorted(stored) == [(number, 2 * chunk_bytes) for number in range(uploads)]
