"""Host names: slow lookups, and addresses that refuse or do not answer."""

import asyncio
import socket

import pytest

from orbit_lite.rpc import BalancedChannel, ConnectionPool, RetryConfig, Server, TransportConfig
from orbit_lite.rpc.client.names import KEPT_TIME, SocketAddress, _alternate_families, addresses_of, connect_to_any
from orbit_lite.testing.clock import virtual_time
from tests import needs
from tests.rpc.rows import Rows, get


def slow_lookups(seconds, *failures):
    """Let each lookup of the running loop take so long, and find loopback. Return the names that were asked for."""
    asked = []

    async def look_up(host, port, **_):
        if host != "127.0.0.1":  # uvloop asks for numbers, too
            asked.append(host)
            await asyncio.sleep(seconds)
        if len(asked) <= len(failures):
            raise failures[len(asked) - 1]
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    asyncio.get_running_loop().getaddrinfo = look_up
    return asked


@pytest.mark.usefixtures("idle_time")
@needs.asyncio_loop
@pytest.mark.parametrize("is_balanced", [False, True])
async def test_a_name_whose_lookups_outlast_a_dial_connects_on_a_retry(is_balanced):
    config = TransportConfig(connect_timeout=0.2, retry_backoff_initial=0.2)
    async with Server([Rows()]) as server, ConnectionPool(config, retry=RetryConfig(jitter=0), proxy=False) as pool:
        await server.start("127.0.0.1", 0)
        asked = slow_lookups(0.25)
        name = f"localhost:{server.port}"
        assert await get(BalancedChannel(f"dns:///{name}", pool=pool) if is_balanced else pool.channel(name)) == 1
        assert asked == ["localhost"]


@pytest.mark.parametrize(
    ("pause", "failures", "lookups"), [(0, [], 1), (140, [], 1), (KEPT_TIME, [], 2), (2, [OSError()], 2)]
)
@virtual_time
async def test_an_abandoned_lookup_serves_only_the_next_caller_unless_it_is_old_or_has_failed(pause, failures, lookups):
    asked = slow_lookups(6, *failures)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(addresses_of("localhost", 1), 5)
    await asyncio.sleep(pause)
    for more in (0, 1):
        assert await addresses_of("localhost", 1) == [(socket.AF_INET, ("127.0.0.1", 1))]
        assert len(asked) == lookups + more


@needs.linux
async def test_addresses_that_refuse_or_are_silent_are_passed_over():
    with (
        socket.socket() as refusing,
        socket.create_server(("127.0.0.1", 0), backlog=1) as silent,  # PyPy allows no less
        socket.create_connection(silent.getsockname()),
        socket.create_connection(silent.getsockname()),  # Linux queues one more than the backlog
        socket.create_server(("127.0.0.1", 0)) as listening,
    ):
        refusing.bind(("127.0.0.1", 0))
        addresses = [SocketAddress(socket.AF_INET, end.getsockname()) for end in (refusing, silent, listening)]
        with await asyncio.wait_for(connect_to_any(addresses), 60) as connected:
            assert connected.getpeername() == listening.getsockname()
        with pytest.raises(TimeoutError):  # the silent address may still answer
            await asyncio.wait_for(connect_to_any([addresses[1], addresses[0]]), 0.5)
        with pytest.raises(ConnectionRefusedError):
            await connect_to_any(addresses[:1] * 2)


def test_the_families_of_addresses_take_turns():
    addresses = [SocketAddress(family, (name,)) for family, name in zip([6, 6, 6, 4], "abcd", strict=True)]
    assert [address.target[0] for address in _alternate_families(addresses)] == list("adbc")
