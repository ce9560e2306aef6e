"""Channels to grpc-web+http(s) addresses: at uvicorn, and at scripted servers for what uvicorn never does."""

import asyncio
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite.errors import ConfigurationError, ConnectError, Executed, OrbitError, ParseError, Status
from orbit_lite.rpc import (
    AsgiServer,
    BalancedChannel,
    BlockingChannel,
    Cancelled,
    Channel,
    ConnectionPool,
    DeadlineExceeded,
    Endpoint,
    NotFound,
    ResourceExhausted,
    Server,
    ServerConfig,
    Unavailable,
    Unimplemented,
)
from orbit_lite.rpc.client.web import connection, http1
from orbit_lite.rpc.tls import client_context
from tests import needs
from tests.helpers.tls import PEM, server_context
from tests.helpers.waiting import until
from tests.rpc.web.hosting import hosted
from tests.rpc.web.service import CALL, LIST, SUM, Shop, ask, frame


def speaking(*protocols):
    context = server_context()
    context.set_alpn_protocols(protocols)
    return context


@pytest.fixture
def shop():
    return Shop()


@pytest.fixture
async def host(shop):
    async with hosted(AsgiServer([shop])) as host:
        yield host


@pytest.fixture
async def channel(host):
    async with Channel.from_url(host.url) as channel:
        yield channel


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("grpc-web+http://Shop", "grpc-web+http://shop:80"),
        ("GRPC-Web+https://[::1]/Api/v%201/", "grpc-web+https://[::1]:443/Api/v%201"),
        ("grpc-web+https://10.0.0.1:8/a (shop)", "grpc-web+https://10.0.0.1:8/a (shop)"),
    ],
)
def test_an_address_has_one_form(text, url):
    assert Endpoint.parse(text).url == url
    assert Endpoint.parse(text) == Endpoint.parse(url)


@pytest.mark.parametrize("rest", ["", "/a", "shop/a?b", "shop?b", "shop/a b", "shop/é", "ann@shop", "shop:0"])
def test_a_malformed_address_is_refused(rest):
    with pytest.raises(ParseError):
        Endpoint.parse(f"grpc-web+http://{rest}")


@pytest.mark.quick
async def test_every_kind_of_channel_calls(host, channel):
    def call_blocking():
        with BlockingChannel.from_url(host.url, compression="gzip") as blocking:
            return blocking.unary_unary(CALL, bytes, StringValue.FromString)(StringValue("x" * 500)).value

    assert await asyncio.to_thread(call_blocking) == "x" * 500
    async with ConnectionPool() as pool, BalancedChannel([host.url], pool=pool) as balanced:
        for each in (channel, pool.channel(host.url), pool.reserve(host.url), balanced):
            assert await asyncio.gather(*[ask(each, text) for text in "abc"]) == ["a", "b", "c"]
            with pytest.raises(NotFound, match="no café") as caught:
                await ask(each, "fail")
            assert [bytes(detail) for detail in caught.value.details] == [bytes(StringValue("x"))]
            with pytest.raises(DeadlineExceeded):
                await ask(each, "wait", timeout=0.01)


async def test_a_retry_policy_retries_an_immediate_error():
    def guard(call) -> bool:
        if "grpc-previous-rpc-attempts" not in call.metadata:
            raise Unavailable("not yet")
        return True

    backoff = {"initialBackoff": "0.001s", "maxBackoff": "1s", "backoffMultiplier": 1}
    policy = {"maxAttempts": 2, "retryableStatusCodes": ["UNAVAILABLE"], **backoff}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": policy}]}
    async with (
        hosted(AsgiServer([Shop()], guard=guard)) as host,
        BalancedChannel(host.url, service_config=config) as channel,
    ):
        assert await ask(channel) == "hi"


@pytest.mark.parametrize("kind", [Cardinality.STREAM_UNARY, Cardinality.STREAM_STREAM])
async def test_a_stream_of_requests_is_refused_without_a_dial(host, channel, kind):
    async with ConnectionPool() as pool:
        for each in (channel, pool.channel(host.url)):
            with pytest.raises(Unimplemented, match="HTTP/2") as caught:
                async with each.request(SUM, kind, StringValue, StringValue) as call:
                    await call.send_message(StringValue("a"))
            assert caught.value.executed is Executed.NO
        assert not host.connections


# ---------------------------------------------------------------- sockets


async def test_calls_in_a_row_share_a_socket_which_closes_when_it_is_idle(shop, host, channel, monkeypatch):
    monkeypatch.setattr(connection, "SWEEP", 0.01)
    monkeypatch.setattr(http1, "MAX_IDLE", 600)
    for text in ("a", "fail", "large", "long failure", "b"):
        with suppress(NotFound):
            await ask(channel, text)
        await until(lambda: channel._orbit_connector.connection._idle)  # the end of a response may follow its trailers
    assert len({call.peer.port for call in shop.calls}) == 1
    monkeypatch.setattr(http1, "MAX_IDLE", 0)
    await until(lambda: not host.connections)
    monkeypatch.undo()
    assert await ask(channel) == "hi"


async def test_a_socket_that_gunicorn_is_about_to_close_is_not_used_again(shop, channel):
    await ask(channel)
    await until(lambda: channel._orbit_connector.connection._idle)
    channel._orbit_connector.connection._idle[0]._idle_since -= 1.7
    await ask(channel)
    assert len({call.peer.port for call in shop.calls}) == 2


async def test_calls_beyond_the_limit_wait_for_a_socket(shop, host, channel, monkeypatch):
    monkeypatch.setattr(connection, "MAX_POSTERS", 3)
    calls = [asyncio.create_task(ask(channel, "wait")) for _ in range(9)]
    await until(lambda: len(shop.calls) == 3)
    with pytest.raises(DeadlineExceeded, match="before it was sent"):
        await ask(channel, timeout=0.02)
    assert len(host.connections) == 3
    calls.pop(0).cancel()
    await until(lambda: len(shop.calls) == 4)
    shop.go.set()
    assert await asyncio.gather(*calls) == ["wait"] * 8


async def test_closing_ends_running_and_waiting_calls_and_all_sockets(shop, host, channel):
    running = asyncio.create_task(ask(channel, "wait"))
    await until(lambda: shop.calls)
    waiting = asyncio.create_task(ask(channel, "wait"))
    await asyncio.sleep(0)
    channel.close()
    errors = await asyncio.gather(running, waiting, return_exceptions=True)
    assert list(map(isinstance, errors, [Cancelled, ConnectError])) == [True, True]
    await until(lambda: not host.connections)


async def test_a_channel_outlives_a_restart_and_knows_that_a_stopped_server_ran_nothing(reserve_port):
    port = reserve_port()
    async with Channel.from_url(f"grpc-web+http://127.0.0.1:{port}") as channel:
        for _ in range(2):
            async with hosted(AsgiServer([Shop()]), port=port):
                assert await ask(channel) == "hi"
        with pytest.raises(ConnectError, match="refused") as caught:
            await ask(channel)
        assert caught.value.executed is Executed.NO


async def test_a_stream_that_is_not_read_holds_up_only_its_own_handler(shop, channel):
    async with channel.request(LIST, Cardinality.UNARY_STREAM, StringValue, StringValue) as call:
        await call.send_message(StringValue("flood"))
        await call.recv_message()
        before = -1
        while before < shop.sent < 200:
            before = shop.sent
            await asyncio.sleep(0.05)
        assert shop.sent < 200
        assert await ask(channel) == "hi"
        for _ in range(before + 2):
            assert len((await call.recv_message()).value) == 300_000


async def test_a_refusal_in_the_middle_of_a_large_request_reaches_its_caller():
    app = AsgiServer([Shop()], config=ServerConfig(max_message_size=2000))
    async with hosted(app) as host, Channel.from_url(host.url) as channel:
        with pytest.raises(ResourceExhausted, match="limit of 2000 bytes"):
            await ask(channel, "x" * 4_000_000)
        assert await ask(channel) == "hi"


async def test_a_channel_serves_one_event_loop_after_the_other_but_not_two_at_once(host, channel):
    for _ in range(2):
        assert await asyncio.to_thread(asyncio.run, ask(channel)) == "hi"
        await until(lambda: not host.connections)
    assert await ask(channel) == "hi"
    with pytest.raises(ConfigurationError, match="loop"):
        await asyncio.to_thread(asyncio.run, ask(channel))


FORK = f"""
import asyncio, os, sys
from orbit_lite.rpc import Channel
channel = Channel.from_url(sys.argv[1])
with asyncio.Runner() as runner:
    runner.run(channel.unary_unary({CALL!r}, b"", bytes))
    if not os.fork():
        asyncio.run(channel.unary_unary({CALL!r}, b"", bytes))
        os._exit(0)
    assert os.wait()[1] == 0
    runner.run(channel.unary_unary({CALL!r}, b"", bytes))
"""


@pytest.mark.slow
@needs.fork
async def test_a_forked_child_leaves_the_sockets_to_its_parent(shop, host):
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", FORK, host.url], check=True)
    before, child, after = [call.peer.port for call in shop.calls]
    assert child not in (before, after)


# ---------------------------------------------------------------- TLS, and the wrong kind of server


async def test_one_tls_context_serves_both_kinds_of_channel():
    async with AsgiServer([Shop()]) as app, hosted(app, ssl=speaking("h2", "http/1.1")) as host:
        await app.start("127.0.0.1", 0, ssl=server_context())
        async with ConnectionPool(ssl=client_context(PEM)) as pool:
            assert await ask(pool.channel(host.url)) == await ask(pool.channel(f"https://localhost:{app.port}"))
            sockets = [each.transport.get_extra_info("ssl_object") for each in host.connections]
            assert {tls.selected_alpn_protocol() for tls in sockets} == {"http/1.1"}
        async with Channel.from_url(host.url, ssl=client_context(PEM), server_hostname="other") as channel:
            with pytest.raises(ConnectError, match="not trusted"):
                await ask(channel)


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_an_address_of_the_wrong_kind_says_what_to_write(scheme):
    contexts = [server_context() if scheme == "https" else None for _ in range(2)]
    async with Server([Shop()]) as server, hosted(AsgiServer([Shop()]), ssl=contexts[0]) as host:
        await server.start("127.0.0.1", 0, ssl=contexts[1])
        for url, advice in (
            (f"{scheme}://localhost:{host.port}", rf"begin the address with grpc-web\+{scheme}://"),
            (f"grpc-web+{scheme}://localhost:{server.port}", r"HTTP/2.*remove grpc-web\+"),
            (f"{host.url}/wrong", "no method at /wrong/"),
        ):
            async with Channel.from_url(url, ssl=client_context(PEM)) as channel:
                with pytest.raises(OrbitError, match=advice):
                    await ask(channel)


@pytest.mark.parametrize("prefix", ["", "/api"])
@pytest.mark.parametrize(
    ("has_files", "http", "status"), [(False, 404, Status.UNIMPLEMENTED), (True, 405, Status.UNKNOWN)]
)
async def test_a_wrong_prefix_shows_the_url_and_says_what_to_check(prefix, has_files, http, status, tmp_path):
    app = pytest.importorskip("fastapi").FastAPI()
    app.mount("/rpc", AsgiServer([Shop()]))
    if has_files:
        app.mount("/", pytest.importorskip("fastapi.staticfiles").StaticFiles(directory=tmp_path))
    async with hosted(app) as host, Channel.from_url(host.url + prefix) as channel:
        with pytest.raises(OrbitError, match=f"HTTP status {http} .* check that .* prefix") as caught:
            await ask(channel)
    assert f"POST http://127.0.0.1:{host.port}{prefix}{CALL}" in caught.value.message
    assert caught.value.code is status


def demanding_context():
    """Return a server's context that demands a certificate, and trusts none."""
    context = server_context()
    context.verify_mode = ssl.CERT_REQUIRED
    return context


@pytest.mark.parametrize(("has_certificate", "alert"), [(False, "certificate required"), (True, "unknown ca")])
async def test_an_alert_about_the_certificate_fails_the_call_as_not_executed(has_certificate, alert):
    context = client_context(PEM)
    if has_certificate:
        context.load_cert_chain(PEM)
    async with Server([Shop()]) as server:  # unlike asyncio's TLS, it sends its alerts
        await server.start("127.0.0.1", 0, ssl=demanding_context())
        async with Channel.from_url(f"grpc-web+https://localhost:{server.port}", ssl=context) as channel:
            with pytest.raises(OrbitError, match=f"cannot connect: .*{alert}") as caught:
                await ask(channel)
    assert "HTTP/2" not in caught.value.message
    assert (caught.value.code, caught.value.executed) == (Status.UNAVAILABLE, Executed.NO)


async def test_a_server_that_refuses_without_an_alert_makes_the_certificate_a_suspect():
    async with (
        hosted(AsgiServer([Shop()]), ssl=demanding_context()) as host,
        Channel.from_url(host.url, ssl=client_context(PEM)) as channel,
    ):
        with pytest.raises(OrbitError, match="certificate"):
            await ask(channel)


def test_a_native_address_on_a_loop_without_sockets_names_grpc_web():
    class WithoutSockets(asyncio.SelectorEventLoop):
        create_connection = asyncio.AbstractEventLoop.create_connection

    with asyncio.Runner(loop_factory=WithoutSockets) as runner, pytest.raises(ConnectError, match=r"grpc-web\+http"):
        runner.run(ask(Channel.from_url("http://127.0.0.1:1")))


# ---------------------------------------------------------------- other servers


@asynccontextmanager
async def answering(response):
    """Yield a channel to a server that sends `response` and closes the socket."""

    async def answer(reader, writer):
        with closing(writer):
            await reader.readuntil(REPLY)
            writer.write(response)

    async with (
        await asyncio.start_server(answer, "127.0.0.1", 0) as server,
        Channel.from_url(f"grpc-web+http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as channel,
    ):
        yield channel


HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: application/grpc-web\r\nConnection: close\r\n"
REPLY = frame(StringValue("hi"))
BODY = b"\r\n" + REPLY + frame(b"grpc-status:0", 128)


@pytest.mark.parametrize("start", [HEAD, b"HTTP/1.1 103 Early Hints\r\n\r\n" + HEAD, HEAD + b"grpc-status: 9\r\n"])
async def test_a_server_may_close_after_each_response(start):
    async with answering(start + BODY) as channel:
        assert [await ask(channel) for _ in range(3)] == ["hi"] * 3


@pytest.mark.parametrize(
    ("response", "status", "text"),
    [
        (b"", Status.UNAVAILABLE, "closed the connection"),
        (b"SSH-2.0\r\n\r\n", Status.UNAVAILABLE, "broke the HTTP/1.1 protocol"),
        (b"HTTP/1.1 502 Bad Gateway\r\n\r\n<html>", Status.UNAVAILABLE, r"HTTP status 502 .*/Call \("),
        (b"HTTP/1.1 307 Moved\r\nlocation: /a\r\n\r\n", Status.UNKNOWN, "HTTP status 307"),
        (b"HTTP/1.1 200 OK\r\ncontent-type: text/html\r\n\r\n<html>", Status.UNKNOWN, "text/html.* prefix"),
        (HEAD + b"\r\n" + REPLY, Status.UNKNOWN, "without grpc-status"),
        (HEAD + BODY[:-1], Status.UNKNOWN, "without grpc-status"),
        (HEAD + b"content-length: 99\r\n\r\n" + REPLY, Status.UNAVAILABLE, "closed the connection"),
        (HEAD + b"\r\n" + REPLY + frame(b"?", 128), Status.INTERNAL, "the trailers"),
        (HEAD + b"\r\n\0\x7f\0\0\0", Status.RESOURCE_EXHAUSTED, "max_message_size"),
    ],
)
async def test_a_broken_response_fails_its_call_which_may_have_run(response, status, text):
    async with answering(response) as channel:
        with pytest.raises(OrbitError, match=text) as caught:
            await ask(channel)
    assert caught.value.code is status
    assert caught.value.executed is not Executed.NO
