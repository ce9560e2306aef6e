"""Each client through which a handler can pass a call on."""

import asyncio

import pytest

from orbit_lite import BalancedChannel, ConnectionPool, OrbitError
from orbit_lite.rpc import BlockingChannel
from tests.laws.passing.scene import failure_of


async def by_channel(scene, url, service):
    return await failure_of(await scene.channel(url), service)


async def by_pool(scene, url, service):
    pool = await scene.enter_async_context(ConnectionPool())
    return await failure_of(pool.channel(url), service)


async def by_balancer(scene, url, service):
    return await failure_of(await scene.enter_async_context(BalancedChannel(url)), service)


async def by_unary_call(scene, url, service):
    channel = await scene.channel(url)
    with pytest.raises(OrbitError) as raised:
        await channel.unary_unary(service.path, b"", bytes)
    return raised.value


async def by_blocking_channel(scene, url, service):
    def call():
        with BlockingChannel.from_url(url) as channel, pytest.raises(OrbitError) as raised:
            channel.unary_unary(service.path)(b"")
        return raised.value

    return await asyncio.to_thread(call)


RETRYING = [by_pool, by_balancer]
CLIENTS = [by_channel, by_unary_call, by_blocking_channel, *RETRYING]
