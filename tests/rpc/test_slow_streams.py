"""An unread stream blocks only itself, nothing ends for being slow, and one budget bounds the memory. Virtual time."""

from __future__ import annotations

import asyncio
import gc
from contextlib import AsyncExitStack, suppress
from typing import NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from orbit_lite._base.runtime import finalizers
from orbit_lite.errors import Executed
from orbit_lite.http2 import Http2Config
from orbit_lite.rpc import ConnectionPool, ResourceExhausted, TransportConfig
from orbit_lite.testing.clock import run, virtual_time
from tests.rpc.rows import DAY, KIB, MIB, URL, Rows, connected, get, request, serving


class Flow(NamedTuple):
    """One stream. Its client makes a small call for each row. waits: after one row, until the flow before has ended."""

    is_upload: bool
    count: int
    size: int
    reader_pause: int = 0
    writer_pause: int = 0
    waits: bool = False

    async def run(self, channel, for_small_calls=None, before=None):
        async def between_rows(pause):
            if self.waits and before is not None:
                await before
            await asyncio.sleep(pause)
            async with asyncio.timeout(10):
                assert await get(for_small_calls or channel) == 1

        if self.is_upload:
            async with request(channel, "Up") as call:
                await call.send_message(b"%d" % self.reader_pause)
                for _ in range(self.count):
                    await call.send_message(bytes(self.size))
                    await between_rows(self.writer_pause)
                await call.end()
                return int(await call.recv_message())
        async with request(channel, "Down") as call:
            await call.send_message(b"%d %d %d" % (self.count, self.size, self.writer_pause), end=True)
            number = 0
            async for row in call:
                assert row == bytes([number % 256]) * self.size
                number += 1
                await between_rows(self.reader_pause)
            return number * self.size


PAUSES = st.sampled_from([0, 1, 45, 700])
SIZES = st.integers(0, 3 * MIB) | st.sampled_from([64 * KIB - 6, 128 * KIB - 5, MIB, 2 * MIB])
FLOWS = st.builds(Flow, st.booleans(), st.integers(0, 5), SIZES, PAUSES, PAUSES, st.booleans())


@pytest.mark.slow
@settings(max_examples=50)
@given(st.lists(FLOWS, min_size=1, max_size=8), st.sampled_from(["channel", "pool"]))
@example([Flow(False, 4, 500_000, 1, waits=True)] * 8, "channel")
@example([Flow(False, 3, 2 * MIB, 45)], "pool")
@example([Flow(True, 1, 200_000, 700)] * 40 + [Flow(False, 2, 1, 1)], "channel")
def test_a_program_that_ends_with_a_connection_for_each_call_ends_on_one_connection(flows, kind):
    async def program(is_shared):
        async with serving(), AsyncExitStack() as stack, asyncio.timeout(DAY):
            first = await stack.enter_async_context(connected(kind))
            tasks = [None]
            for flow in flows:
                channel = first if is_shared else await stack.enter_async_context(connected(kind))
                tasks.append(asyncio.create_task(flow.run(channel, first, tasks[-1])))
            return await asyncio.gather(*tasks[1:])

    assert run(program(True)) == run(program(False)) == [flow.count * flow.size for flow in flows]


@virtual_time
async def test_a_stream_that_fills_the_link_leaves_other_calls_their_turn():
    async with serving(delay=0.05), connected() as channel, request(channel, "Down") as call:
        await call.send_message(b"2 12000000 0", end=True)
        reading = asyncio.create_task(call.recv_trailing_metadata())
        await asyncio.sleep(1)
        async with asyncio.timeout(0.5):
            assert await get(channel, 1000) == 1000
        assert not reading.done()
        await reading


@virtual_time
async def test_a_handler_that_stops_reading_inside_a_message_delays_no_other_message():
    class Impatient(Rows):
        async def get(self, call):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.0005):
                    await call.recv_message()
            await asyncio.sleep(DAY)

    async with serving(Impatient(), max_unfinished=MIB), connected() as channel, request(channel, "Get") as unread:
        await unread.send_message(bytes(2 * MIB), end=True)
        async with asyncio.timeout(10), request(channel, "Up") as call:
            await call.send_all([b"0", bytes(2 * MIB)])
            assert int(await call.recv_message()) == 2 * MIB
        await unread.cancel()


@virtual_time
async def test_a_sender_that_stops_waiting_leaves_another_sender_of_its_stream_waiting():
    class TwoSenders(Rows):
        async def down(self, call):
            await call.send_message(bytes(200_000))
            first = asyncio.create_task(call.send_message(bytes(200_000)))  # fills the link
            asyncio.get_running_loop().call_later(0.1, first.cancel)
            await asyncio.sleep(0.05)
            await call.send_message(b"last")

    async with serving(TwoSenders(), delay=0.4), connected() as channel, request(channel, "Down") as call:
        await call.send_message(b"", end=True)
        async with asyncio.timeout(10):
            assert [len(row) async for row in call] == [200_000, 200_000, 4]


# ---------------------------------------------------------------- the budget


async def outcomes(flows, channel):
    return await asyncio.gather(*[flow.run(channel) for flow in flows], return_exceptions=True)


@pytest.mark.parametrize("kind", ["channel", "pool"])
@virtual_time
async def test_windows_shrink_so_that_slow_streams_fit_the_budget_and_then_grow_again(kind):
    async with serving() as server, connected(kind, max_waiting=4 * MIB) as channel:
        assert await outcomes([Flow(False, 12, 100_000, 1)] * 16, channel) == [1_200_000] * 16
        await Flow(False, 2, 1, writer_pause=10).run(channel)
        (connection,) = server._connections.open
        assert connection.h2.peer.initial_window_size >= MIB


@pytest.mark.parametrize("kind", ["channel", "pool"])
@virtual_time
async def test_above_a_clients_budget_its_largest_stream_ends(kind):
    async with serving(), connected(kind, max_waiting=100_000) as channel:
        small, large = await outcomes([Flow(False, 5, 1000, 45), Flow(False, 100, 10_000, 45)], channel)
        assert small == 5000
        assert isinstance(large, ResourceExhausted)
        assert "the client's max_waiting" in str(large)


@virtual_time
async def test_all_connections_of_a_pool_share_its_budget():
    async with serving(), ConnectionPool(TransportConfig(max_waiting=100_000)) as pool:
        channels = [pool.channel(URL), pool.channel("http://127.0.0.1:2"), pool.reserve(URL)]
        flow = Flow(False, 5, 10_000, 45, 1)
        ends = await asyncio.gather(*[flow.run(channel) for channel in channels], return_exceptions=True)
        assert ends.count(50_000) == 2


@pytest.mark.parametrize(
    ("flow", "budget"), [(Flow(False, 4, MIB, 45), 9 * MIB), (Flow(True, 1, 100_000, 45), 450_000)]
)
@virtual_time
async def test_above_a_servers_budget_streams_end_on_the_connection_that_holds_most(flow, budget):
    async with serving(max_waiting=budget), connected() as greedy, connected() as modest:
        many = asyncio.create_task(outcomes([flow] * 4, greedy))
        await asyncio.sleep(5)
        assert await flow.run(modest) == flow.count * flow.size
        (error,) = [end for end in await many if end != flow.count * flow.size]
        assert isinstance(error, ResourceExhausted)
        assert "the server's max_waiting" in str(error)
        assert error.executed is not Executed.NO


@virtual_time
async def test_a_burst_of_unary_calls_waits_for_the_budget_and_one_message_may_exceed_it():
    async with serving(max_waiting=4 * MIB), connected() as channel:
        assert await asyncio.gather(*[get(channel, MIB) for _ in range(20)]) == [MIB] * 20
        assert await get(channel, 8 * MIB) == 8 * MIB
        assert await Flow(True, 1, 8 * MIB).run(channel) == 8 * MIB


class LateRows(Rows):
    """All handlers have begun before the first reply."""

    async def down(self, call):
        await asyncio.sleep(0.5)
        await super().down(call)


async def transfer(channel, name, size):
    """Move one message as fast as the link allows, and return its size."""
    async with request(channel, name) as call:
        await call.send_all({"Up": [b"0", bytes(size)], "Down": [b"1 %d 0" % size], "Get": [b"%d" % size]}[name])
        (reply,) = [reply async for reply in call]
        return int(reply) if name == "Up" else len(reply)


@pytest.mark.parametrize(
    ("service", "name", "connections", "calls"),
    [(Rows, "Up", 8, 2), (Rows, "Get", 8, 2), (Rows, "Down", 8, 2), (Rows, "Down", 1, 16), (LateRows, "Down", 1, 3)],
)
@virtual_time
async def test_parallel_transfers_of_prompt_peers_outlast_the_budget(service, name, connections, calls):
    async with serving(service(), delay=0.4, max_waiting=8 * MIB), AsyncExitStack() as stack:
        channels = [await stack.enter_async_context(connected()) for _ in range(connections)] * calls
        sizes = await asyncio.gather(*[transfer(channel, name, 2 * MIB) for channel in channels])
        assert sizes == [2 * MIB] * len(channels)


@pytest.mark.parametrize("is_read", [False, True])
@virtual_time
async def test_endless_streams_of_large_rows_all_begin_if_they_fit_the_budget(is_read):
    async def follow(begun):
        async with request(channel, "Down") as call:
            await call.send_message(b"1000000 500000 0", end=True)
            async for _ in call:
                begun.set()
                await asyncio.sleep(1 if is_read else DAY)

    async with serving(max_waiting=8 * MIB), connected() as channel, asyncio.timeout(15), asyncio.TaskGroup() as group:
        events = [asyncio.Event() for _ in range(6)]
        readers = [group.create_task(follow(begun)) for begun in events]
        await asyncio.gather(*[begun.wait() for begun in events])
        assert all([reader.cancel() for reader in readers])  # noqa: C419  # cancels each


@virtual_time
async def test_a_connection_window_that_is_set_bounds_the_unread_bytes():
    async def upload():
        async with request(channel, "Up") as call:
            await call.send_all([b"45", bytes(100_000)])
            return int(await call.recv_message())

    http2 = Http2Config(connection_window=200_000, adaptive_window=False)
    async with serving(http2=http2) as server, connected() as channel, asyncio.timeout(DAY):
        for is_cancelled in (True, False):
            uploads = asyncio.gather(*[upload() for _ in range(10)], return_exceptions=True)
            await asyncio.sleep(10)
            assert 0 < server._gate.load.size <= 200_000
            if is_cancelled:
                uploads.cancel()
                await asyncio.wait([uploads])
                uploads.exception()
        assert await uploads == [100_000] * 10


# ---------------------------------------------------------------- endings


@virtual_time
async def test_a_graceful_stop_delivers_what_handlers_have_sent():
    async with serving(delay=0.4) as server, connected() as channel, request(channel, "Down") as call:
        await get(channel)
        await call.send_message(b"3 50000 0", end=True)
        server.clients[0].pause_reading()
        asyncio.get_running_loop().call_later(20, server.clients[0].resume_reading)
        await asyncio.sleep(1)
        assert server.in_flight == 0
        async with asyncio.timeout(25):
            await server.drain(60)
        server.close()
        await asyncio.sleep(100)
        assert [len(row) async for row in call] == [50_000] * 3


@pytest.mark.parametrize(
    ("received", "lacking", "seconds"),
    [
        ([1], 0, 1),
        ([MIB], 0, 1),
        ([10_000] * 40, 0, 1),
        ([1000] * 100, 0, 2),
        ([MIB], 40 * KIB, 11),
        ([1], 250_000, 60),
    ],
)
@virtual_time
async def test_a_silent_client_delays_a_stop_by_what_it_may_lack_and_at_most_by_the_grace(received, lacking, seconds):
    async with serving() as server, connected(keep_alive_interval=None) as channel:
        for size in received:
            await get(channel, size)
        server.clients[0].pause_reading()
        with suppress(TimeoutError):
            await asyncio.wait_for(get(channel, lacking), 0.01)
        await server.drain(60)
        assert round(asyncio.get_running_loop().time()) == seconds


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["channel", "pool"])
@virtual_time
async def test_loops_that_were_left_by_break_never_hang_a_channel(kind, monkeypatch):
    """On CPython, a cycle keeps each iterator as PyPy does."""

    async def rows():
        async with request(channel, "Down") as call:
            await call.send_message(b"2 1 %d" % DAY, end=True)
            async for row in call:
                yield row

    monkeypatch.setattr(finalizers, "FINALIZES_LATE", True)
    monkeypatch.setattr(finalizers, "_REST", 0)
    gc.disable()
    try:
        async with serving(max_concurrent_streams=3), connected(kind) as channel, asyncio.timeout(10):
            for _ in range(3):
                cycle = [rows()]
                cycle.append(cycle)
                assert await anext(cycle[0]) == b"\0"
            del cycle
            assert await get(channel) == 1
    finally:
        gc.enable()
