"""A `BlockingChannel` with the arguments of a pool or of a balanced channel, and the compression of pools."""

import asyncio
import json

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.errors import ConfigurationError, ConnectError
from orbit_lite.rpc import (
    BalancedChannel,
    BlockingChannel,
    Cancelled,
    ConnectionPool,
    PoolConfig,
    RetryConfig,
    Unavailable,
)
from tests.helpers.loopback import closed_port
from tests.rpc.client.blocking_echo import PATIENCE, EchoStub, words
from tests.rpc.client.flaky import IDEMPOTENT, QUICK, Flaky, serve, service_config

__all__ = ["serve"]  # fixtures

RETRY_POLICY = {
    "maxAttempts": 2,
    "initialBackoff": "0.001s",
    "maxBackoff": "0.001s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["UNAVAILABLE"],
}


KINDS = {
    "unary": (lambda stub: stub.say(StringValue("a")).value, "a"),
    "download": (lambda stub: [reply.value for reply in stub.count(StringValue("2"))], ["0", "1"]),
    "upload": (lambda stub: stub.join(words("a", "b")).value, "a b"),
    "two-way": (lambda stub: [reply.value for reply in stub.chat(words("a", "b"))], ["A", "B"]),
}
RETRYING = {
    "pool": lambda address: BlockingChannel(address, config=QUICK, retry=IDEMPOTENT),
    "pool, URL": lambda address: BlockingChannel(f"http://{address}", config=QUICK, retry=IDEMPOTENT),
    "pool, from_url": lambda address: BlockingChannel.from_url(f"http://{address}", config=QUICK, retry=IDEMPOTENT),
    "list": lambda address: BlockingChannel([address], config=QUICK, retry=IDEMPOTENT),
    "resolver": lambda address: BlockingChannel(lambda: [address], config=QUICK, retry=IDEMPOTENT),
    "dns": lambda address: BlockingChannel(f"dns:///{address}", config=QUICK, retry=IDEMPOTENT),
    "dns, from_url": lambda address: BlockingChannel.from_url(f"dns:///{address}", config=QUICK, retry=IDEMPOTENT),
    "service config": lambda address: BlockingChannel(address, service_config=service_config(retryPolicy=RETRY_POLICY)),
    "the pool's service config": lambda address: BlockingChannel(
        [address], pool=PoolConfig(service_config=json.dumps(service_config(retryPolicy=RETRY_POLICY)))
    ),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("form", RETRYING)
async def test_every_kind_of_call_is_retried(serve, form, kind):
    service = Flaky(failures=1)
    call, expected = KINDS[kind]
    async with RETRYING[form](await serve(service)) as channel:
        assert await asyncio.to_thread(call, channel.stub(EchoStub, timeout=PATIENCE)) == expected
    assert service.calls == 2


@pytest.mark.parametrize("arguments", [{}, {"retry": RetryConfig()}])
async def test_a_call_that_may_have_run_is_not_repeated_unless_it_is_idempotent(serve, arguments):
    service = Flaky(failures=1)
    async with BlockingChannel(await serve(service), config=QUICK, **arguments) as channel:
        with pytest.raises(Unavailable):
            await asyncio.to_thread(channel.stub(EchoStub).say, StringValue("a"))
    assert service.calls == 1


async def test_calls_go_to_all_servers_that_are_up(serve):
    services = [Flaky(), Flaky()]
    with closed_port() as down:
        addresses = [f"127.0.0.1:{down.getsockname()[1]}", *[await serve(service) for service in services]]
        async with BlockingChannel(",".join(addresses), policy="round_robin") as channel:
            for _ in range(6):
                await asyncio.to_thread(channel.stub(EchoStub).say, StringValue("a"))
            assert not hasattr(channel, "endpoint")
            assert repr(channel).startswith(f"<BlockingChannel http://{addresses[0]}, ")
    assert all(service.calls for service in services)


@pytest.mark.parametrize("form", ["pool", "list"])
async def test_closing_fails_running_and_later_calls(serve, form):
    service = Flaky()
    async with RETRYING[form](await serve(service)) as channel:
        say = channel.stub(EchoStub).say
        running = asyncio.create_task(asyncio.to_thread(say, StringValue("wait")))
        assert await asyncio.to_thread(service.waiting.wait, PATIENCE)
    with pytest.raises(Cancelled):
        await running
    with pytest.raises(ConnectError, match="closed"):
        await asyncio.to_thread(say, StringValue("a"))
    assert service.calls == 1


def test_several_servers_take_no_separate_port():
    with pytest.raises(ConfigurationError, match="each address has its own"):
        BlockingChannel(["127.0.0.1:1"], 2)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("policy", [None, "pick_first"])
async def test_each_attempt_is_compressed(serve, policy, kind):
    service = Flaky(failures=1)
    call, expected = KINDS[kind]
    options = {"config": QUICK, "retry": IDEMPOTENT, "policy": policy, "compression": "gzip"}
    async with BlockingChannel(await serve(service), **options) as channel:
        assert await asyncio.to_thread(call, channel.stub(EchoStub, timeout=PATIENCE)) == expected
    assert service.encodings == ["gzip", "gzip"]


async def test_all_channels_of_a_pool_compress(serve):
    service = Flaky()
    address = await serve(service)
    request = StringValue("tea " * 10_000)
    async with ConnectionPool(compression="gzip") as pool:
        for channel in pool.channel(address), pool.reserve(address), BalancedChannel(address, pool=pool):
            assert await EchoStub(channel).say(request) == request
    assert service.encodings == ["gzip"] * 3


def test_a_pool_refuses_an_unknown_compression_at_once():
    with pytest.raises(ConfigurationError, match="compression"):
        ConnectionPool(compression="brotli")
