"""The drop-in calls by gRPC-Web. The server is `AsgiServer` under uvicorn, which speaks only HTTP/1.1."""

import asyncio
import json
from concurrent.futures import Future
from queue import Queue

import pytest
from betterproto.lib.google.protobuf import StringValue

import orbit_lite.grpcio as grpc
from orbit_lite.rpc import AsgiServer, Unavailable
from tests.helpers.tls import server_context
from tests.helpers.waiting import until
from tests.rpc.web.hosting import hosted
from tests.rpc.web.service import CALL, CHAT, LIST, SUM, Shop

TEXTS = (lambda text: bytes(StringValue(text))), (lambda data: StringValue().parse(data).value)

each_api = pytest.mark.parametrize("api", [grpc, grpc.aio], ids=["sync", "aio"])


class FlakyShop(Shop):
    failures = 0

    async def call(self, stream):
        if self.failures:
            self.failures -= 1
            raise Unavailable("later")
        await super().call(stream)


@pytest.fixture
def shop():
    return FlakyShop()


def mounted(shop):
    """Return an application that serves calls only below /rpc."""
    server = AsgiServer([shop])

    async def application(scope, receive, send):
        if scope["path"].startswith("/rpc/"):
            await server({**scope, "root_path": "/rpc"}, receive, send)
        else:
            await send({"type": "http.response.start", "status": 404})
            await send({"type": "http.response.body"})

    return application


@pytest.fixture
async def host(shop):
    async with hosted(mounted(shop)) as host:
        host.url += "/rpc"
        yield host


@pytest.fixture
async def secure_host(shop, authority):
    issued = authority.issue()
    async with hosted(mounted(shop), ssl=server_context(issued)) as host:
        host.url += "/rpc"
        yield host


async def use(channel, request, path=CALL, **options):
    """Make one call on a channel of either API, and close the channel. Return the reply, or a list of the replies."""
    shape = {CALL: "unary_unary", LIST: "unary_stream", SUM: "stream_unary", CHAT: "stream_stream"}[path]
    method = getattr(channel, shape)(path, *TEXTS)
    if isinstance(channel, grpc.aio.Channel):
        async with channel:
            call = method(request, **options)
            return [reply async for reply in call] if path in (LIST, CHAT) else await call
    with channel:
        result = await asyncio.to_thread(method, request, **options)
        return await asyncio.to_thread(list, result) if path in (LIST, CHAT) else result


@each_api
async def test_calls_carry_messages_and_metadata(api, host, shop):
    metadata = [("x-user", "ann"), ("x-bin", b"\0\xff")]
    assert await use(api.insecure_channel(host.url), "tea", metadata=metadata) == "tea"
    assert set(metadata) <= set(shop.calls[0].metadata.items())
    assert await use(api.insecure_channel(host.url), "tea", LIST) == ["t", "e", "a"]
    assert await use(api.insecure_channel(host.url, compression=grpc.Compression.Gzip), "x" * 999) == "x" * 999


@each_api
@pytest.mark.parametrize(
    ("path", "text", "timeout", "code", "details"),
    [
        (CALL, "fail", None, "NOT_FOUND", "no café"),
        (LIST, "a!", None, "NOT_FOUND", "no more"),
        (CALL, "wait", 0.05, "DEADLINE_EXCEEDED", "eadline"),
        (CALL, "large", None, "RESOURCE_EXHAUSTED", "Received message larger than max"),
        (SUM, iter("ab"), None, "UNIMPLEMENTED", "HTTP/2"),
        (CHAT, iter("ab"), None, "UNIMPLEMENTED", "HTTP/2"),
    ],
)
async def test_a_failed_call_has_its_status(api, host, *, path, text, timeout, code, details):
    channel = api.insecure_channel(host.url, [("grpc.max_receive_message_length", 1000)])
    with pytest.raises(grpc.RpcError) as caught:
        await use(channel, text, path, timeout=timeout)
    assert caught.value.code().name == code
    assert details in caught.value.details()


async def test_later_calls_of_a_channel_have_their_trailers_errors_and_deadlines(host):
    async with grpc.aio.insecure_channel(host.url) as channel:
        method = channel.unary_unary(CALL, *TEXTS)
        for text, code in [("a", "OK"), ("b", "OK"), ("fail", "NOT_FOUND"), ("large", "OK")]:
            call = method(text)
            assert (await call.code()).name == code
            assert (await call.trailing_metadata())["after"] == "1"
        assert (await method("wait", timeout=0.05).code()).name == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize("earlier_calls", [0, 1])
async def test_cancelling_a_future_reaches_its_callback_and_the_server(host, shop, earlier_calls):
    with grpc.insecure_channel(host.url) as channel:
        method = channel.unary_unary(CALL, *TEXTS)
        for _ in range(earlier_calls):
            assert await asyncio.to_thread(method.future("tea").result) == "tea"
        call = method.future("wait")
        told = Future()
        call.add_done_callback(told.set_result)
        await until(lambda: len(shop.calls) > earlier_calls)
        assert call.cancel()
        assert (await asyncio.wrap_future(told)).cancelled()
        await until(lambda: not host.connections)


async def test_a_refused_stream_leaves_its_requests_unread(host):
    requests = Queue()
    requests.put("a")
    with pytest.raises(grpc.RpcError, match="UNIMPLEMENTED"):
        await use(grpc.insecure_channel(host.url), iter(requests.get_nowait, None), SUM)
    assert not requests.empty()


async def test_interceptors_change_calls(host):
    class Loud(grpc.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, continuation, details, request):
            return continuation(details, request.upper())

    class AioLoud(grpc.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            return await continuation(details, request.upper())

    assert await use(grpc.intercept_channel(grpc.insecure_channel(host.url), Loud()), "tea") == "TEA"
    assert await use(grpc.aio.insecure_channel(host.url, interceptors=[AioLoud()]), "tea") == "TEA"


@each_api
async def test_a_retry_policy_applies(api, host, shop):
    policy = {"maxAttempts": 3, "initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": policy | {"retryableStatusCodes": ["UNAVAILABLE"]}}]}
    shop.failures = 3
    with pytest.raises(grpc.RpcError, match="later"):
        await use(api.insecure_channel(host.url), "tea")
    assert shop.failures == 2
    assert await use(api.insecure_channel(host.url, [("grpc.service_config", json.dumps(config))]), "tea") == "tea"


@pytest.mark.parametrize(("shape", "path"), [("unary_unary", CALL), ("unary_stream", LIST)])
async def test_wait_for_ready_outlasts_a_server_that_has_left_since_the_last_call(shop, reserve_port, shape, path):
    port = reserve_port()
    options = [("grpc.max_reconnect_backoff_ms", 100)]
    async with grpc.aio.insecure_channel(f"grpc-web+http://127.0.0.1:{port}/rpc", options) as channel:
        async with hosted(mounted(shop), port=port):
            await channel.unary_unary(CALL)(b"")
        call = getattr(channel, shape)(path)(b"", wait_for_ready=True)
        await until(lambda: call.done() or channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE)
        async with hosted(mounted(shop), port=port):
            assert await call.code() is grpc.StatusCode.OK


@each_api
async def test_a_secure_channel_sends_call_credentials(api, secure_host, shop, authority):
    channel = api.secure_channel(secure_host.url, grpc.ssl_channel_credentials(authority.roots.read_bytes()))
    assert await use(channel, "tea", credentials=grpc.access_token_call_credentials("secret")) == "tea"
    assert shop.calls[0].metadata["authorization"] == "Bearer secret"


async def test_an_insecure_channel_verifies_the_server_of_an_https_address(secure_host, authority, monkeypatch):
    monkeypatch.setenv("ORBIT_GRPC_WEB", secure_host.url)
    target = f"localhost:{secure_host.port}"
    with pytest.raises(grpc.RpcError, match="certificate"):
        await use(grpc.insecure_channel(target), "tea")
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(authority.roots))
    assert await use(grpc.insecure_channel(target), "tea") == "tea"


@pytest.mark.parametrize("target", ["LocalHost:{}", "dns:///localhost:{}", "ipv4:127.0.0.1:{}"])
async def test_the_variable_applies_to_the_channels_that_are_made_after_it_is_set(host, monkeypatch, target):
    target = target.format(host.port)
    earlier = grpc.insecure_channel(target)
    monkeypatch.setenv("ORBIT_GRPC_WEB", f" {host.url}/ , grpc-web+http://localhost:{host.port}/rpc,\r\n")
    assert await use(grpc.insecure_channel(target), "tea") == "tea"
    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
        await use(earlier, "tea")


async def test_the_variable_changes_neither_other_ports_nor_a_target_with_its_own_prefix(host, ours, monkeypatch):
    monkeypatch.setenv("ORBIT_GRPC_WEB", f"{host.url}/other")
    assert ours.method(lambda request, _: request)(b"tea") == b"tea"
    assert await use(grpc.insecure_channel(host.url), "tea") == "tea"


async def test_a_wrong_prefix_is_explained(host):
    with pytest.raises(grpc.RpcError, match=r"(?s)UNIMPLEMENTED.*404.*prefix"):
        await use(grpc.insecure_channel(host.url.removesuffix("/rpc")), "tea")


@each_api
async def test_a_secure_channel_never_goes_to_plain_http(api, host, monkeypatch):
    monkeypatch.setenv("ORBIT_GRPC_WEB", host.url)
    for target in host.url, f"127.0.0.1:{host.port}":
        with pytest.raises(ValueError, match="insecure channel"):
            api.secure_channel(target, grpc.ssl_channel_credentials())


@each_api
async def test_local_credentials_fail_the_call_and_not_the_making_of_its_channel(api, host, monkeypatch):
    monkeypatch.setenv("ORBIT_GRPC_WEB", host.url)
    for target in host.url, f"127.0.0.1:{host.port}":
        channel = api.secure_channel(target, grpc.local_channel_credentials())
        with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*do not secure gRPC-Web.*insecure channel"):
            await use(channel, "tea")


@pytest.mark.parametrize(
    "value",
    [
        "1",
        "localhost:8000",
        "https://localhost",
        "grpc-web+http://",
        "grpc-web+http://localhost:port",
        "grpc-web+http://localhost/rpc?a=b",
        "grpc-web+http://localhost:1/rpc;grpc-web+http://localhost:2",
        "grpc-web+http://localhost/a,grpc-web+http://localhost:80/b",
    ],
)
async def test_a_malformed_variable_is_named(host, monkeypatch, value):
    monkeypatch.setenv("ORBIT_GRPC_WEB", value)
    with pytest.raises(ValueError, match="ORBIT_GRPC_WEB"):
        grpc.insecure_channel(f"127.0.0.1:{host.port}")


@pytest.mark.parametrize("option", ["grpc.default_authority", "grpc.primary_user_agent"])
async def test_an_option_with_a_line_break_is_refused(host, option):
    with pytest.raises(ValueError, match="printable ASCII"):
        grpc.insecure_channel(host.url, [(option, "shop\r\n")])


@pytest.mark.parametrize("name", ["host", "content-length", "transfer-encoding"])
async def test_metadata_cannot_replace_the_headers_of_http(host, name):
    with pytest.raises(grpc.RpcError, match="Invalid metadata"):
        await use(grpc.insecure_channel(host.url), "tea", metadata=[(name, "1")])
