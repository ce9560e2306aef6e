"""The client keeps to what its server has announced, and to the specifications of hedging and of addresses."""

import asyncio
import random
import socket

import pytest
from grpclib.const import Cardinality

import orbit_lite.grpcio as grpc
from orbit_lite.errors import Executed
from orbit_lite.http2.http2_config import Http2Config
from orbit_lite.rpc import (
    BalancedChannel,
    Channel,
    ConnectionPool,
    Endpoint,
    ResourceExhausted,
    RetryConfig,
    ServerConfig,
    Unavailable,
)
from orbit_lite.rpc.client.balance.attempts import Hedges
from orbit_lite.rpc.client.balance.resolve import look_up
from orbit_lite.rpc.client.balance.rules import Hedging
from orbit_lite.rpc.client.retry import RetryBudget
from orbit_lite.rpc.link.sockets import peer_of
from orbit_lite.rpc.wire.metadata import NOTHING
from tests.helpers.echo import Service, exchange
from tests.rpc.client.flaky import serve

__all__ = ["serve"]  # fixtures

PATH = "/test.Shop/Buy"
PATIENCE = 20.0


class Shop(Service):
    """Runs one script for each call, in the order of their arrival. The last script also serves all later calls."""

    def __init__(self, *scripts):
        super().__init__(self.buy, message=bytes, path=PATH)
        self.scripts = scripts
        self.calls = []

    async def buy(self, call):
        script = self.scripts[min(len(self.calls), len(self.scripts) - 1)]
        self.calls.append(call)
        await call.recv_message()
        await script(call)


async def answer(call):
    await call.send_message(b"bought")


async def by_stub(channel, request=b"", **options):
    return await channel.unary_unary(PATH, request, bytes, timeout=PATIENCE, **options)


async def by_request(channel, request=b"", cardinality=Cardinality.UNARY_UNARY, **options):
    return await exchange(channel, request, cardinality, path=PATH, timeout=PATIENCE, **options)


async def by_stream(channel, **options):
    return await by_request(channel, cardinality=Cardinality.UNARY_STREAM, **options)


async def by_large_request(channel, **options):
    return await by_stub(channel, bytes(20_000), **options)


# ---------------------------------------------------------------- the limit on metadata

HUGE = {"note": random.Random(1).randbytes(35_000).hex()}


@pytest.mark.parametrize("ask", [by_stub, by_request, by_stream, by_large_request])
@pytest.mark.parametrize("kind", ["channel", "pool", "balanced"])
async def test_metadata_above_the_servers_limit_fails_only_its_own_call(serve, kind, ask):
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def wait(call):
        has_begun.set()
        await may_end.wait()
        await answer(call)

    shop = Shop(wait, answer)
    address = await serve(shop)
    async with ConnectionPool() as pool:
        channel = {"channel": pool.reserve, "pool": pool.channel}.get(kind, lambda _: None)(address)
        channel = channel or BalancedChannel(address, pool=pool)
        running = asyncio.create_task(by_stub(channel))
        await has_begun.wait()
        with pytest.raises(ResourceExhausted, match="the server takes 16384") as caught:
            await ask(channel, metadata=HUGE)
        assert (caught.value.executed, caught.value.attempt) == (Executed.NO, None)
        assert await ask(channel) == b"bought"
        may_end.set()
        assert await running == b"bought"
    assert len(shop.calls) == 2


async def test_the_drop_in_refuses_such_metadata_too(serve):
    shop = Shop(answer)
    async with grpc.aio.insecure_channel(await serve(shop)) as channel:
        buy = channel.unary_unary(PATH)
        for _ in "before the connection", "with it":
            with pytest.raises(grpc.RpcError, match="the server takes 16384") as caught:
                await buy(b"", metadata=list(HUGE.items()))
            assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert await buy(b"") == b"bought"
    assert len({call.peer for call in shop.calls}) == 1


async def test_metadata_may_fill_the_limit_that_the_server_has_set(serve):
    shop = Shop(answer)
    config = ServerConfig(http2=Http2Config(max_header_list_size=100_000))
    async with Channel(await serve(shop, config=config)) as channel:
        await by_stub(channel, metadata={"note": ""})
        room = 100_000 - sum(len(name) + len(value) + 32 for name, value in shop.calls[0].stream.head.fields)
        assert await by_stub(channel, metadata={"note": "a" * room}) == b"bought"
        with pytest.raises(ResourceExhausted, match="have 100001 bytes"):
            await by_stub(channel, metadata={"note": "a" * (room + 1)})


# ---------------------------------------------------------------- response headers end hedging (gRFC A6)


def hedging(delay):
    policy = {"maxAttempts": 3, "hedgingDelay": f"{delay}s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
    return {"service_config": {"methodConfig": [{"name": [{}], "hedgingPolicy": policy}]}}


def own_hedging(delay):
    return {"retry": RetryConfig(idempotent_methods={PATH}, hedging_delay=delay)}


async def fail_after_headers(call):
    await call.send_initial_metadata()
    raise Unavailable("the printer is off")


@pytest.mark.parametrize("ask", [by_stub, by_request, by_stream])
async def test_a_failure_after_the_headers_ends_a_hedged_call(serve, ask):
    shop = Shop(fail_after_headers, answer)
    async with BalancedChannel(await serve(shop), **hedging(600)) as channel:
        with pytest.raises(Unavailable, match="printer"):
            await ask(channel)
    assert len(shop.calls) == 1


async def test_hedging_delay_still_replaces_a_failed_attempt_as_a_retry_would(serve):
    async with BalancedChannel(await serve(Shop(fail_after_headers, answer)), **own_hedging(600)) as channel:
        assert await by_stub(channel) == b"bought"


@pytest.mark.parametrize("commits", [True, False], ids=["hedgingPolicy", "hedging_delay"])
def test_no_hedge_becomes_due_after_the_headers(commits):
    hedges = Hedges(Hedging(3, 2.0, frozenset(), commits), RetryBudget(RetryConfig()))
    assert hedges.begin(0.0)
    assert hedges.got_headers() is commits
    assert not hedges.begin(1000.0)


@pytest.mark.parametrize("ask", [by_stub, by_request])
async def test_the_first_headers_cancel_the_other_attempts(serve, ask):
    cancelled = asyncio.Queue()
    has_three = asyncio.Event()

    async def stall(call):
        if len(shop.calls) == 3:
            has_three.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.put_nowait(call)

    async def outlast(call):
        await has_three.wait()
        await call.send_initial_metadata()
        await cancelled.get()
        await cancelled.get()
        await answer(call)

    shop = Shop(stall, outlast, stall)
    async with BalancedChannel(await serve(shop), **hedging(0)) as channel:
        assert await ask(channel) == b"bought"


# ---------------------------------------------------------------- the interface of a link-local address


@pytest.mark.parametrize(
    ("text", "host"),
    [("%eth0", "fe80::1%eth0"), ("%25eth0", "fe80::1%eth0"), ("%25", "fe80::1%25"), ("%251", "fe80::1%251")],
)
def test_a_url_may_encode_the_sign_before_an_interfaces_name(text, host):
    assert Endpoint.parse(f"http://[fe80::1{text}]:1").host == host


async def test_a_lookup_keeps_the_interface(monkeypatch):
    found = [(socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("fe80::1", 1, 0, scope)) for scope in (3, 251)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    loop = asyncio.get_running_loop()  # uvloop has a resolver of its own
    monkeypatch.setattr(loop, "getaddrinfo", lambda *_, **__: asyncio.sleep(0, found))
    by_name = [address.url for address in await look_up(Endpoint("printer.local", 1))]
    assert [endpoint.host for endpoint in by_name] == ["fe80::1%3", "fe80::1%251"]
    assert [Endpoint.parse(endpoint.url) for endpoint in by_name] == by_name
    literal = Endpoint("fe80::1%eth0", 1)
    assert [address.url for address in await look_up(literal)] == [literal]


def test_a_peer_has_its_interface():
    def host_of(*address):
        return peer_of(asyncio.BaseTransport({"peername": address})).host

    assert [host_of("fe80::1", 1, 0, 3), host_of("fe80::1%lo", 1, 0, 1), host_of("::1", 1, 0, 0)] == [
        "fe80::1%3",
        "fe80::1%lo",
        "::1",
    ]


def test_no_request_names_the_interface():
    """It means something only on this machine (RFC 6874 §4)."""
    headers = Channel("[fe80::1%eth0]:1").target.request_headers(PATH, None, NOTHING)
    assert dict(headers)[":authority"] == "[fe80::1]:1"


# ---------------------------------------------------------------- the drop-in's headers


@pytest.mark.parametrize("agent", ["café", "日本"])
async def test_the_drop_in_sends_its_user_agent_in_utf_8(serve, agent):
    shop = Shop(answer)
    async with grpc.aio.insecure_channel(await serve(shop), [("grpc.primary_user_agent", agent)]) as channel:
        await channel.unary_unary(PATH)(b"")
    assert dict(shop.calls[0].stream.head.fields)["user-agent"].encode("latin-1").startswith(agent.encode())


async def test_the_drop_in_reads_headers_as_utf_8_or_else_as_latin_1(serve):
    async def label(call):
        call.add_trailing_metadata({"new": "日本".encode().decode("latin-1"), "old": "café", "raw-bin": "é".encode()})
        await answer(call)

    async with grpc.aio.insecure_channel(await serve(Shop(label))) as channel:
        trailers = await channel.unary_unary(PATH)(b"").trailing_metadata()
    assert list(trailers) == [("new", "日本"), ("old", "café"), ("raw-bin", "é".encode())]
