"""Windows grow with the link in both directions, within the budgets. Virtual time, and no limit of rate."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from orbit_lite.http2 import Http2Config
from orbit_lite.testing.clock import virtual_time
from tests.rpc.rows import KIB, MIB, connected, get, request, serving

ROUND_TRIP = 0.2


@pytest.fixture(autouse=True)
def _wide_link(monkeypatch):
    monkeypatch.setattr("tests.rpc.virtual.CAPACITY", 1 << 30)


async def upload(channel, count, size, pause=0):
    async with request(channel, "Up") as call:
        await call.send_all([b"%d" % pause, *[bytes(size)] * count])
        assert int(await call.recv_message()) == count * size


async def download(channel, count, size, pause=0):
    async with request(channel, "Down") as call:
        await call.send_message(b"%d %d 0" % (count, size), end=True)
        assert [await asyncio.sleep(pause, len(row)) async for row in call] == [size] * count


async def round_trips(work):
    began = asyncio.get_running_loop().time()
    await work
    return round((asyncio.get_running_loop().time() - began) / ROUND_TRIP)


@pytest.mark.parametrize("size", [4000, 48 * KIB, 64 * KIB, 100_000, 128 * KIB, MIB, 8 * MIB])
@pytest.mark.parametrize("transfer", [upload, download])
@virtual_time
async def test_8_mib_take_two_round_trips_in_messages_of_any_size(transfer, size):
    async with serving(delay=ROUND_TRIP / 2) as server, connected() as channel:
        await get(channel)
        assert await round_trips(transfer(channel, 8 * MIB // size, size)) == 2
        assert server._gate.load.reserve.free == channel._orbit_connector.dialer.load.reserve.free == 128 * MIB


@pytest.mark.parametrize("transfer", [upload, download])
@virtual_time
async def test_parallel_transfers_share_a_connections_budget(transfer):
    async with serving(delay=ROUND_TRIP / 2), connected() as channel:
        await get(channel)
        assert await round_trips(asyncio.gather(*[transfer(channel, 32, 64 * KIB) for _ in range(12)])) <= 5


@pytest.mark.parametrize(("transfer", "least"), [(upload, 32), (download, 4)])
@virtual_time
async def test_windows_that_are_not_adaptive_stay_as_they_are(transfer, least):
    fixed = Http2Config(adaptive_window=False)
    async with serving(delay=ROUND_TRIP / 2, http2=fixed), connected(http2_adaptive_window=False) as channel:
        await get(channel)
        assert await round_trips(transfer(channel, 256, 16 * KIB)) >= least


@virtual_time
async def test_slow_handlers_of_many_distant_clients_fit_the_servers_budget():
    async with serving(delay=ROUND_TRIP / 2, max_waiting=8 * MIB) as server, AsyncExitStack() as stack:
        channels = [await stack.enter_async_context(connected()) for _ in range(12)]
        await asyncio.gather(*[upload(channel, 30, 64 * KIB, pause=1) for channel in channels])
        assert server._gate.load.reserve.free == 4 * MIB


@virtual_time
async def test_a_slow_reader_of_a_distant_server_fits_the_clients_budget():
    async with serving(delay=ROUND_TRIP / 2), connected(max_waiting=6 * MIB) as channel:
        await download(channel, 20, 600_000, pause=1)
        assert channel._orbit_connector.dialer.load.reserve.free == 3 * MIB


@pytest.mark.parametrize("size", [64 * KIB, 8 * MIB])
@pytest.mark.parametrize("transfer", [upload, download])
@virtual_time
async def test_a_new_call_does_not_wait_for_the_end_of_a_transfer_that_fills_the_link(transfer, size, monkeypatch):
    monkeypatch.setattr("tests.rpc.virtual.CAPACITY", 100 * KIB)
    async with serving(delay=ROUND_TRIP / 2), connected() as channel:
        long = asyncio.create_task(transfer(channel, 8 * MIB // size, size))
        await asyncio.sleep(3.1 * ROUND_TRIP)
        assert await round_trips(get(channel)) <= 3
        assert not long.done()
        await long


@virtual_time
async def test_new_calls_that_fill_the_link_do_not_stop_an_upload(monkeypatch):
    monkeypatch.setattr("tests.rpc.virtual.CAPACITY", 50 * KIB)
    async with serving(delay=ROUND_TRIP / 2), connected() as channel:
        long = asyncio.create_task(upload(channel, 1, 2 * MIB))
        await asyncio.sleep(3.1 * ROUND_TRIP)
        short = asyncio.gather(*[upload(channel, 1, 64 * KIB) for _ in range(90)])
        assert await round_trips(long) <= 20
        await short
