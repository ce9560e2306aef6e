"""A pool forgets the endpoints that nobody uses, and their channels keep working."""

import asyncio
import gc
import weakref
from datetime import timedelta

import pytest

from orbit_lite.errors import ConnectError, OrbitError
from orbit_lite.rpc import BalancedChannel, ConnectionPool, PoolConfig
from orbit_lite.testing.clock import virtual_time
from tests.rpc.rows import URL, get, request, serving


def known(pool):
    return [endpoint.endpoint for endpoint in pool.stats.endpoints]


async def clean(pool):
    for _ in range(2):  # the first closes the connections
        await pool.cleanup_idle_connections(0)
        await asyncio.sleep(1)


@virtual_time
async def test_an_unused_endpoint_is_freed_and_stays_in_the_totals():
    async with serving() as server, ConnectionPool() as pool:
        await get(pool.channel(URL))
        with pytest.raises(OrbitError):
            await pool.channel(URL).unary_unary("/test.Rows/Missing", b"", bytes)
        endpoint = weakref.ref(pool._endpoints[URL])
        await clean(pool)
        assert (known(pool), list(pool.samples())) == ([], [])
        assert (pool.stats.total_requests, pool.stats.total_errors) == (2, 1)
        server.clients.clear()
        gc.collect()
        assert endpoint() is None


@pytest.mark.parametrize("is_new", [False, True])
@virtual_time
async def test_a_call_brings_a_forgotten_endpoint_back(is_new):
    async with serving(), ConnectionPool() as pool:
        await get(channel := pool.channel(URL))
        await clean(pool)
        await get(pool.channel(URL) if is_new else channel)
        await get(channel)
        assert (known(pool), pool.stats.total_requests, pool.stats.total_connections) == ([URL], 3, 1)
        await clean(pool)
    with pytest.raises(ConnectError, match="the pool is closed"):
        await get(channel)


@virtual_time
async def test_an_endpoint_stays_while_it_is_new_or_has_a_call_or_a_balancer():
    async with serving(), ConnectionPool() as pool, request(pool.channel(URL), "Up") as call:
        await pool.cleanup_idle_connections()
        assert known(pool) == [URL]
        await call.send_request()
        await get(BalancedChannel("http://127.0.0.1:2", pool=pool))
        await clean(pool)
        assert len(known(pool)) == 2


async def test_a_pool_without_background_tasks_forgets_as_it_meets_new_endpoints():
    pool = ConnectionPool(pool=PoolConfig(max_idle=0.001, cleanup_interval=0.001))
    pool.channel("http://127.0.0.1:2")
    await asyncio.sleep(0.05)
    pool.channel(URL)
    assert known(pool) == [URL]
    await pool.close()


@virtual_time
async def test_a_balancer_that_closes_leaves_an_endpoint_to_its_own_channel():
    async with serving(), ConnectionPool() as pool:
        channel = pool.channel(URL)
        async with BalancedChannel(URL, pool=pool) as balanced:
            await get(balanced)
        await asyncio.sleep(10)
        assert await get(channel) == 1


@virtual_time
async def test_an_endpoint_that_was_given_up_serves_the_next_call_if_it_answers_soon():
    async with serving(), ConnectionPool() as pool:
        await get(channel := pool.channel(URL, retry=False))
        pool.give_up(URL, "it seems gone")
        assert await get(channel) == 1


@pytest.mark.parametrize("spelling", [URL, URL.removeprefix("http://"), URL.replace("http", "GRPC") + "/"])
@pytest.mark.parametrize("method", ["forget", "unpin", "give_up"])
@virtual_time
async def test_each_method_takes_every_spelling_of_an_address(method, spelling):
    async with serving(), ConnectionPool() as pool:
        await pool.get_connection(spelling)
        for address, connections in ("no address", 1), ("other:1", 1), (spelling, 0):
            if method == "forget":
                await pool.forget(address)
            elif method == "unpin":
                pool.unpin(address)
            else:
                pool.give_up(address, "it is gone")
            await asyncio.sleep(2)
            assert pool.stats.total_connections == connections


@virtual_time
async def test_the_cleanup_takes_a_timedelta(virtual_monotonic):
    async with serving(), ConnectionPool() as pool:
        await pool.get_connection(URL)
        for connections in 1, 0:
            await asyncio.sleep(40)
            await pool.cleanup_idle_connections(timedelta(minutes=1))
            assert pool.stats.total_connections == connections
