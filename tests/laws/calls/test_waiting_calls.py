"""Waiting costs next to no CPU, and cancelling one waiting call costs the same however many others wait.

The tests count Python's function calls. A further way to wait is one more entry of `WAITS`.
"""

import asyncio
import gc
import socket
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
from grpclib.const import Status

import orbit_lite.grpcio as grpc
from orbit_lite import rpc
from orbit_lite.errors import ConnectError, OrbitError
from orbit_lite.rpc.client.assignment import Waiter
from tests.helpers.echo import Service
from tests.helpers.loopback import closed_port, listening
from tests.helpers.tracing import ComparedFuture, counted_calls
from tests.helpers.waiting import cancel

PATH = "/law.Calls/Wait"
FOR_READY = {"methodConfig": [{"name": [{}], "waitForReady": True}]}
PATIENT = rpc.TransportConfig(connect_timeout=600, keep_alive_interval=None, max_connections_per_endpoint=1)


async def wait(call):
    request = await call.recv_message()
    if request == b"shed":
        await call.send_trailing_metadata(status=Status.UNAVAILABLE, metadata={"orbit-queued-ms": "1000"})
        return
    if request == b"fail":
        raise rpc.Unavailable("broken")
    await asyncio.Event().wait()


def address_of(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


async def full(stack):
    config = rpc.ServerConfig(max_concurrent_streams=2, max_queue_time=None)
    service = Service(wait, message=bytes, path=PATH)
    server = await stack.enter_async_context(listening(rpc.Server([service], config=config)))
    return f"127.0.0.1:{server.port}"


async def silent(stack):
    return address_of(stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=200)))


async def down(stack):
    reserved = stack.enter_context(closed_port())
    return address_of(reserved)


async def hanging_up(stack):
    """A TCP proxy whose server is down."""
    proxy = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    stack.callback(proxy.close)
    return address_of(proxy.sockets[0])


def calls_of(channel):
    return lambda request=b"": channel.unary_unary(PATH, request, bytes, timeout=600)


async def channel(stack, address, scheme="http"):
    made = rpc.Channel.from_url(f"{scheme}://{address}", config=PATIENT, wait_for_ready=True)
    return calls_of(await stack.enter_async_context(made))


async def pool(stack, address):
    return calls_of((await stack.enter_async_context(rpc.ConnectionPool(PATIENT))).channel(address, retry=False))


async def balanced(stack, target, breaker=None):
    owner = await stack.enter_async_context(rpc.ConnectionPool(PATIENT, breaker=breaker))
    return calls_of(rpc.BalancedChannel(target, pool=owner, service_config=FOR_READY))


async def resolved(stack, address):
    return await balanced(stack, lambda: address)


async def aio(stack, address):
    made = await stack.enter_async_context(grpc.aio.insecure_channel(address))
    return partial(made.unary_unary(PATH), b"", timeout=600, wait_for_ready=True)


async def limited_pool(stack, address):
    owner = await stack.enter_async_context(rpc.ConnectionPool(PATIENT))
    call = calls_of(owner.channel(address, retry=False))
    with suppress(OrbitError):
        await call(b"shed")
    assert any(sample.name == "orbit_pool_concurrency_limit" for sample in owner.samples())
    return call


async def open_breaker(stack, address):
    call = await balanced(stack, address, rpc.BreakerConfig(failures=1, open_time=600, max_open_time=600))
    with suppress(OrbitError):
        await call(b"fail")
    return call


web = partial(channel, scheme="grpc-web+http")

#: By what the calls wait for: their server, and their client.
WAITS = {
    **{f"stream-{client.__name__}": (full, client) for client in (channel, pool, balanced, aio)},
    "stream-web": (silent, web),
    **{f"connection-{client.__name__}": (silent, client) for client in (channel, pool, balanced, aio)},
    **{f"ready-{client.__name__}": (down, client) for client in (channel, balanced, resolved, aio)},
    "ready-web": (down, web),
    "ready-proxy": (hanging_up, balanced),
    "ready-breaker": (full, open_breaker),
    "limit-pool": (full, limited_pool),
}


async def start(call, count):
    tasks = [asyncio.ensure_future(call()) for _ in range(count)]
    for _ in range(40):  # until the first dial is over, or no longer waited for
        await asyncio.sleep(0.01)
    return tasks


@pytest.fixture(params=WAITS)
async def call(request):
    server, client = WAITS[request.param]
    async with AsyncExitStack() as stack:
        yield await client(stack, await server(stack))


@pytest.mark.slow
async def test_waiting_costs_next_to_nothing(call):
    tasks = await start(call, 2000)
    gc.collect()  # on PyPy, a stuck queue collects garbage, and the finalizers of earlier tests' tasks would count
    with counted_calls() as count:
        await asyncio.sleep(2)
    await cancel(tasks)
    assert count[0] < 15 * len(tasks)  # the dials take less, and to wake each call once takes more


@pytest.mark.slow
async def test_cancelling_costs_the_same_among_many_calls(call, monkeypatch):
    monkeypatch.setattr(asyncio.get_running_loop(), "create_future", ComparedFuture)
    monkeypatch.setattr(Waiter, "__eq__", ComparedFuture.__eq__)
    tasks = await start(call, 100)  # these take the free places
    costs = []
    for more in 100, 9000:
        tasks += await start(call, more)
        batches = []
        for _ in range(4):  # a dial may fall into one of them
            with counted_calls() as count:
                await cancel([tasks.pop() for _ in range(25)])
            batches.append(count[0])
        costs.append(min(batches))
    await cancel(tasks)
    assert costs[1] < 1.5 * costs[0]


@pytest.mark.slow
async def test_a_call_that_fails_with_the_last_dial_sleeps_through_the_other_dials():
    async def cost_of(calls):
        with counted_calls() as count:
            errors = await asyncio.gather(*[made.pick() for _ in range(calls)], return_exceptions=True)
        assert all(isinstance(error, ConnectError) for error in errors)
        return count[0]

    async with AsyncExitStack() as stack:
        servers = [await down(stack) for _ in range(20)]
        made = await stack.enter_async_context(rpc.BalancedChannel(servers))
        for _ in range(4):  # the dials drift apart
            dials = await cost_of(1)
        for_each_call = (await cost_of(200) - dials) / 200
    assert for_each_call < 60 * len(servers)  # one search of the servers takes about 15 for each server
