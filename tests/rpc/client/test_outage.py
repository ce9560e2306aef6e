"""Only the oldest waiting call looks for the end of an outage. No other call is left behind."""

import asyncio

import pytest

from orbit_lite import rpc
from orbit_lite.errors import ConnectError
from orbit_lite.testing.clock import virtual_time
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import closed_port
from tests.rpc.virtual import route_to

FOR_READY = {"methodConfig": [{"name": [{}], "waitForReady": True}]}
CHANNELS = {
    "channel": lambda: rpc.Channel("127.0.0.1", 7001, wait_for_ready=True),
    "balanced": lambda: rpc.BalancedChannel("127.0.0.1:7000,127.0.0.1:7001", service_config=FOR_READY),
}


async def echo_or_fail(call):
    request = await call.recv_message()
    if request == b"fail":
        raise rpc.Unavailable("broken")
    await call.send_message(request)


ECHO = Service(echo_or_fail, message=bytes)


def refuse():
    raise ConnectionRefusedError


def start(channel, *timeouts):
    return [asyncio.create_task(channel.unary_unary(PATH, b"x", bytes, timeout=timeout)) for timeout in timeouts]


@pytest.mark.parametrize("kind", CHANNELS)
@virtual_time
async def test_calls_go_on_when_the_server_returns_although_the_oldest_have_left(kind, virtual_monotonic):
    route_to(refuse)
    async with CHANNELS[kind]() as channel, rpc.Server([ECHO]) as server:
        cancelled, expired, *calls = start(channel, 60, 3, 60, 60, 60)
        await asyncio.sleep(2)
        cancelled.cancel()
        with pytest.raises(rpc.DeadlineExceeded):
            await expired
        await asyncio.sleep(1)
        route_to(server._maker())
        assert await asyncio.wait_for(asyncio.gather(*calls), 3) == [b"x"] * 3


@pytest.mark.parametrize("kind", CHANNELS)
@virtual_time
async def test_closing_fails_all_waiting_calls_at_once(kind, virtual_monotonic):
    route_to(refuse)
    async with CHANNELS[kind]() as channel:
        calls = start(channel, 60, 60, 60)
        await asyncio.sleep(20)
    await asyncio.sleep(0.01)
    assert all(isinstance(call.exception(), ConnectError) for call in calls)


@virtual_time
async def test_calls_go_on_when_a_breaker_closes(virtual_monotonic):
    async with rpc.Server([ECHO]) as server, rpc.ConnectionPool(breaker=rpc.BreakerConfig(failures=1)) as pool:
        route_to(server._maker())
        channel = rpc.BalancedChannel("127.0.0.1:7001", pool=pool, service_config=FOR_READY)
        with pytest.raises(rpc.Unavailable):
            await channel.unary_unary(PATH, b"fail", bytes)
        assert await asyncio.wait_for(asyncio.gather(*start(channel, *[60] * 20)), 4) == [b"x"] * 20


@pytest.mark.slow
def test_a_call_does_not_wait_behind_the_call_of_a_resting_loop():
    async def begin():
        (call,) = start(channel, 30)
        while channel._orbit_connector._outage.calls.oldest is None:  # noqa: ASYNC110
            await asyncio.sleep(0)
        return call

    async def finish():
        (call,) = start(channel, 30)
        await asyncio.sleep(0.01)
        async with rpc.Server([ECHO]) as server:
            await server.start(sock=reserved)
            return await call

    with closed_port() as reserved, asyncio.Runner() as resting:
        channel = rpc.Channel(*reserved.getsockname(), wait_for_ready=True)
        left_behind = resting.run(begin())
        assert asyncio.run(finish()) == b"x"
        assert left_behind.cancel()
