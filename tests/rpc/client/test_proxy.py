"""Calls through an HTTP proxy: tinyproxy, and a scripted one for what tinyproxy never does."""

import asyncio
import os
import shutil
import socket
import subprocess
import time
import traceback
from contextlib import asynccontextmanager, closing, suppress

import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import ConfigurationError, ConnectError
from orbit_lite.rpc import (
    AsgiServer,
    BalancedChannel,
    BlockingChannel,
    Channel,
    ConnectionPool,
    Endpoint,
    Server,
    TransportConfig,
)
from orbit_lite.rpc.client.proxy import proxy_of
from orbit_lite.rpc.tls import client_context
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub
from tests.helpers.loopback import listening
from tests.helpers.tls import PEM, server_context
from tests.rpc.web.hosting import hosted

OK = b"HTTP/1.1 200 OK\r\n\r\n"


class Health(HealthBase):
    async def check(self, request):
        return HealthCheckResponse(status=1)


async def check(channel):
    assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    for name in [name for name in os.environ if name.endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture
async def port():
    async with listening(Server([Health()])) as server:
        yield server.port


@pytest.fixture
def tinyproxy(tmp_path, reserve_port):
    if shutil.which("tinyproxy") is None:
        pytest.skip("tinyproxy is not installed")
    port, config = reserve_port(), tmp_path / "tinyproxy.conf"
    config.write_text(f"Listen 127.0.0.1\nPort {port}\nTimeout 60\nBasicAuth ann sesame\n")
    with subprocess.Popen(["tinyproxy", "-d", "-c", config]) as process:
        while process.poll() is None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                break
            time.sleep(0.01)
        yield port
        process.kill()


@asynccontextmanager
async def scripted(answer, port=None):
    """Yield a proxy's URL and its requests. It sends its answer together with the first bytes of the server."""
    requests, tasks = [], []

    async def copy(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        with closing(writer):
            requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
            if answer is None:
                await reader.read()
            elif port is None:
                writer.write(answer)
            else:
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(answer + await far_reader.read(65536))
                await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", requests
        await asyncio.gather(*tasks)  # so the client has left no socket open


@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_call_goes_through_a_real_proxy_with_a_password(tinyproxy, has_tls):
    context = server_context()
    async with listening(Server([Health()]), ssl=context if has_tls else None) as server:
        proxy = f"http://ann:s%65same@localhost:{tinyproxy}/"
        async with Channel("localhost", server.port, ssl=has_tls and client_context(PEM), proxy=proxy) as channel:
            await check(channel)
            assert channel.peer.port == tinyproxy


@pytest.mark.parametrize("has_tls", [False, True])
async def test_calls_by_grpc_web_go_through_the_proxy_too(tinyproxy, has_tls):
    context = server_context()
    proxy = f"http://ann:sesame@127.0.0.1:{tinyproxy}"
    async with (
        hosted(AsgiServer([Health()]), ssl=context if has_tls else None) as host,
        Channel.from_url(host.url, ssl=client_context(PEM), proxy=proxy) as channel,
    ):
        await asyncio.gather(check(channel), check(channel))
        assert channel.peer.port == tinyproxy


@pytest.mark.parametrize("login", ["", "ann:wrong@"])
async def test_a_refusal_names_the_proxy_and_its_variable_but_no_password(tinyproxy, port, monkeypatch, login):
    monkeypatch.setenv("grpc_proxy", f"http://{login}127.0.0.1:{tinyproxy}")
    async with Channel("127.0.0.1", port) as channel:
        with pytest.raises(ConnectError, match=rf":{tinyproxy} \(set by grpc_proxy\): it answered 40.*USER") as caught:
            await check(channel)
    assert "wrong" not in str(caught.value)


async def test_each_kind_of_channel_leaves_the_name_to_the_proxy(port):
    def call_blocking():
        with BlockingChannel.from_url("localhost:4", proxy=url) as channel:
            channel.stub(HealthStub).check(HealthCheckRequest())

    answer = b"HTTP/1.1 100 Continue\r\n\r\n" + OK
    async with scripted(answer, port) as (url, requests), ConnectionPool(proxy=url) as pool:
        await check(pool.channel("[::1]:1"))
        await check(pool.reserve("localhost:2"))
        await check(BalancedChannel("dns:///localhost:3", pool=pool))
        await asyncio.to_thread(call_blocking)
    targets = ["[::1]:1", "localhost:2", "localhost:3", "localhost:4"]
    assert requests == [f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n" for target in targets]


async def test_a_client_of_actors_takes_a_proxy():
    from orbit_lite import OrbitClient, OrbitNode, actor

    @actor("Bell")
    class Bell:
        async def ring(self) -> int:
            return 7

    async with (
        OrbitNode(port=0, actors=[Bell]) as node,
        scripted(OK, node.port) as (url, _),
        OrbitClient("localhost:1", proxy=url) as client,
    ):
        assert await client.actor(Bell, "a").ring() == 7


@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (b"HTTP/1.0 403 Forbidden\r\n\r\n", "it answered 403 Forbidden"),
        (b"HTTP/1.1 2", "it closed the connection"),
        (b"SSH-2.0\r\n\r\n", "invalid HTTP"),
        (b"x" * 20_000, "invalid HTTP"),
        (None, "no answer within"),
    ],
    ids=range(5),
)
async def test_a_bad_answer_fails_the_dial(answer, problem):
    config = TransportConfig(connect_timeout=30 if answer else 0.5)
    async with scripted(answer) as (url, _), Channel("localhost", 1, proxy=url, config=config) as channel:
        with pytest.raises(ConnectError, match=f"through the proxy .*: {problem}"):
            await channel.connect()


@pytest.mark.parametrize(
    ("given", "variables", "expected"),
    [
        (None, {"https_proxy": "http://s:2", "http_proxy": "http://h:3"}, None),
        (True, {"https_proxy": "http://s:2", "http_proxy": "http://h:3"}, "s:2"),
        (True, {"http_proxy": "http://h"}, "h:443"),
        (True, {"grpc_proxy": "g:1", "https_proxy": "http://s:2"}, "g:1"),
        (True, {"grpc_proxy": "", "https_proxy": "http://s:2"}, None),
        (False, {"grpc_proxy": "http://g:1"}, None),
        ("http://a:4", {"grpc_proxy": "socks5://g:1"}, "a:4"),
    ],
)
def test_the_argument_decides_which_variables_count(given, variables, expected):
    proxy = proxy_of(given, variables)
    assert (proxy and proxy.proxy.endpoint.authority) == expected


@pytest.mark.parametrize(
    ("entry", "direct", "proxied"),
    [
        ("Shop.test", "shop.test:1", "workshop.test:1"),
        ("x, .shop.test", "a.shop.test:1", "shop.test.b:1"),
        ("shop.test:1", "shop.test:1", "shop.test:2"),
        ("10.1.0.0/16", "10.1.2.3:1", "10.2.0.1:1"),
        ("::1", "[::1]:1", "127.0.0.1:1"),
        ("shop.test", "http://10.0.0.1:1 (shop.test)", "10.0.0.1:1"),
        ("", "unix:/socket", "localhost:1"),
    ],
)
def test_listed_hosts_need_no_proxy(entry, direct, proxied):
    for variables in ({"no_proxy": entry}, {"no_grpc_proxy": entry, "no_proxy": "*"}):
        proxy = proxy_of("http://p:1", variables)
        assert [proxy.is_for(Endpoint.parse(url)) for url in (direct, proxied)] == [False, True]


@pytest.mark.parametrize("url", ["socks5://p:1", "https://ann:sesame@p:1", "http://ann:sesame", "http://p:1/path"])
def test_a_bad_url_is_refused_at_once_without_its_password(url):
    with pytest.raises(ConfigurationError, match="proxy=: must be http://") as caught:
        Channel(proxy=url)
    assert "sesame" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("url", ["socks5://127.0.0.1:1", "https://127.0.0.1:1"])
async def test_a_variable_matters_only_where_a_proxy_is_used(monkeypatch, port, url):
    monkeypatch.setenv("grpc_proxy", url)
    monkeypatch.setenv("no_grpc_proxy", "127.0.0.1")
    Channel("unix:/socket").close()
    async with ConnectionPool() as pool:
        await pool.get_connection(f"127.0.0.1:{port}")
        for make in Channel, pool.channel, BalancedChannel, grpc.insecure_channel:
            with pytest.raises(ConfigurationError, match="grpc_proxy: must be http://"):
                make("127.0.0.2:1")
        with pytest.raises(ConnectError, match="grpc_proxy: must be http://"):
            await BalancedChannel(lambda: ["127.0.0.2:1"], pool=pool).pick()
