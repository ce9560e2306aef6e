"""A method that its schema calls idempotent is retried by each client that retries. Nothing else changes for it."""

import asyncio

import pytest

from orbit_lite import rpc
from orbit_lite.codec import ServiceStub
from tests.laws.options.scene import CLIENTS, KINDS, RETRYING, Recorder

QUICK = rpc.TransportConfig(retry_backoff_initial=0.001)


class DeclaringStub(ServiceStub):
    """Stands for a generated stub."""

    __idempotent__ = tuple(Recorder("law.Declared").paths.values())


@pytest.mark.parametrize("service", ["law.Declared", "law.Recorder"])
@pytest.mark.parametrize("client", CLIENTS)
async def test_only_a_declared_method_runs_again(client, service):
    async with Recorder(service) as server:
        await server.start()
        channel = await client(server, server.address, config=QUICK)
        server.failures = 1
        for kind in KINDS:
            server.seen.clear()
            if service == "law.Declared" and client in RETRYING:
                assert await server.call(channel, kind) == b"word"
                assert len(server.seen) == 2
            else:
                with pytest.raises(rpc.Unavailable):
                    await server.call(channel, kind)
                assert len(server.seen) == 1


class Slow(Recorder):
    async def answer(self, call):
        self.seen.append(call.metadata)
        await asyncio.sleep(0.15)
        await call.send_message(b"late")


@pytest.mark.parametrize("client", RETRYING)
async def test_a_declared_method_gets_no_hedge_and_no_limit_for_an_attempt(client):
    hasty = {"config": rpc.TransportConfig(attempt_timeout=0.05), "retry": rpc.RetryConfig(hedging_delay=0.01)}
    async with Slow("law.Declared") as server:
        await server.start()
        assert await server.call(await client(server, server.address, **hasty)) == b"late"
    assert len(server.seen) == 1


async def test_a_function_around_a_declared_method_is_not_repeated():
    runs = []

    async def pay(channel):
        runs.append(await server.call(channel))
        raise rpc.Unavailable("after the payment")

    async with Recorder("law.Declared") as server, rpc.ConnectionPool(QUICK) as pool:
        await server.start()
        with pytest.raises(rpc.Unavailable):
            await pool.call(server.address, pay, method=server.paths["unary_unary"])
    assert runs == [b"word"]
