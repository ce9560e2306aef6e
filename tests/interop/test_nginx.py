"""Calls through a real nginx: the guide "Behind a proxy", and uploads.

nginx ends a connection after some calls, and ignores the streams that came later.
"""

import asyncio
import re
import shutil
import ssl
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite import NodeId
from orbit_lite.codec import ServiceStub
from orbit_lite.rpc import BalancedChannel, Channel, ConnectionPool, RpcError, Server
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
from tests import needs
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening
from tests.interop.nginx import NGINX, running_nginx, with_ports
from tests.laws.members.deployment import NO_ELECTIONS, PATIENCE, Member, running

#: As in the guide, nginx has port 50051, and the server has 50052.
UPLOADS = """
upstream service { server 127.0.0.1:50052; keepalive 64; }
server {
    listen 127.0.0.1:50051 http2;
    keepalive_requests %d;
    location / { grpc_pass grpc://service; }
}
"""
WITHOUT_KEEPALIVE = "server { listen 127.0.0.1:50051 http2; location / { grpc_pass grpc://127.0.0.1:50052; } }"
OTHER_SITE = """
server {
    listen 127.0.0.1:50051 default_server;
    ssl_certificate shop.example.crt;
    ssl_certificate_key shop.example.key;
    return 404;
}
"""
GUIDE = Path(__file__).parents[2] / "docs/grpc/proxy.md"
CALLERS = 32

pytestmark = [needs.fork, pytest.mark.skipif(NGINX is None, reason="nginx is not installed")]


@pytest.fixture
def nginx(tmp_path):
    with ExitStack() as stack:
        yield lambda site, port: stack.enter_context(running_nginx(tmp_path, site, port))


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

    async with listening(Server([Service(store, Cardinality.STREAM_UNARY)])) as server, ConnectionPool() as pool:
        url = f"http://127.0.0.1:{nginx(UPLOADS % calls_per_connection, server.port)}"
        channels = {
            "channel": pool.reserve(url),
            "pool": pool.channel(url),
            "balanced": BalancedChannel(url, pool=pool),
        }
        numbers = iter(range(uploads))
        callers = [upload(ServiceStub(channels[name]), numbers) for _ in range(CALLERS)]
        assert await asyncio.gather(*callers, return_exceptions=True) == [None] * CALLERS
    assert sorted(stored) == [(number, 2 * chunk_bytes) for number in range(uploads)]


def block(name):
    """Return the block of the guide whose fence ends with this word."""
    return re.search(rf"^```.*\b{name}\n((?s:.*?))^```", GUIDE.read_text(encoding="utf-8"), re.MULTILINE)[1]


@pytest.mark.slow
@needs.shell
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
async def test_the_guide_serves_and_calls_with_mutual_tls(nginx, reserve_port, tmp_path):
    async def run(*command):
        return await asyncio.create_subprocess_exec(*command, cwd=tmp_path, stdout=subprocess.PIPE)

    async def status(port, *, certificate="till", authority="shop.example", size=0, **options):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(tmp_path / "ca.crt")
        if certificate:
            context.load_cert_chain(tmp_path / f"{certificate}.crt", tmp_path / f"{certificate}.key")
        async with Channel("127.0.0.1", port, ssl=context, authority=authority, **options) as channel:
            try:
                await HealthStub(channel).check(HealthCheckRequest("x" * size), metadata={"x-client": "CN=forged"})
            except RpcError as error:
                return error.code.name
        return "OK"

    assert await (await run("sh", "-ec", block("sh"))).wait() == 0
    behind = reserve_port()
    front = nginx(block("shop.conf") + OTHER_SITE, behind)
    for size in (0, 2_000_000):
        assert await status(front, size=size) == "UNAVAILABLE"
    server = await run(sys.executable, "-c", with_ports(block("backend.py"), front, behind))
    try:
        assert await server.stdout.readline() == b"serving\n"
        assert await (await run(sys.executable, "-c", with_ports(block("till.py"), front, behind))).wait() == 0
        for size in (0, 2_000_000):
            assert await status(front, size=size) == "OK"
            assert await status(front, size=size, certificate=None) == "UNAUTHENTICATED"
        assert await status(behind, authority="backend") == "PERMISSION_DENIED"
        assert await status(front, authority=None, server_hostname="shop.example") == "UNIMPLEMENTED"
    finally:
        server.terminate()
        printed, _ = await server.communicate()
    assert printed.splitlines() == [b"called by CN=till"] * 5


@pytest.mark.slow
async def test_a_draining_raft_leader_finishes_its_write_although_nginx_dials_for_each_call(
    tmp_path, reserve_port, monkeypatch
):
    monkeypatch.setattr("orbit_lite.raft.departure._LIMIT", PATIENCE)  # for a busy machine
    ports, proxies = {NodeId(name): reserve_port() for name in "abc"}, {}
    with ExitStack() as stack:
        for name, port in ports.items():
            (folder := tmp_path / name.key).mkdir()
            proxies[name] = f"127.0.0.1:{stack.enter_context(running_nginx(folder, WITHOUT_KEEPALIVE, port))}"
        members = [Member(name, proxies, NO_ELECTIONS, None) for name in ports]
        for member in members:
            member.address = f"127.0.0.1:{ports[member.name]}"
        async with running(members) as cluster:
            leader = members[0]
            call = await cluster.begin_call(leader)
            await cluster.begin_drain(leader)

            leader.may_propose.set()

            await call
            assert not leader.node.is_leader()
            monkeypatch.undo()  # a follower that stops last waits for its leader up to the limit
