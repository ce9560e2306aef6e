"""Leaving the block of a two-way call waits for the status only if the block's last act was to end the requests."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
from grpclib.const import Cardinality

from orbit_lite import rpc
from orbit_lite.testing.clock import virtual_time
from tests.helpers.echo import Service
from tests.rpc.virtual import route_to

PATH = "/test.Table/Load"


class Table(Service):
    """Acknowledges each row, and stores the rows some seconds after the last."""

    def __init__(self, seconds=1, last_replies=()):
        super().__init__(self.load, Cardinality.STREAM_STREAM, message=bytes, path=PATH)
        self.stored = []
        self._seconds = seconds
        self._last_replies = last_replies

    async def load(self, call):
        rows = []
        async for row in call:
            rows.append(row)
            await call.send_message(row)
        await asyncio.sleep(self._seconds)
        for reply in self._last_replies:
            await call.send_message(reply)
        if b"bad" in rows:
            raise rpc.NotFound("no such table")
        self.stored += rows


@pytest.fixture(params=["channel", "listeners", "pool", "balanced"])
def loading(request):
    @asynccontextmanager
    async def loading(table, *, leaves_after, timeout=None):
        loop = asyncio.get_running_loop()
        async with rpc.Server([table]) as server, rpc.ConnectionPool() as pool:
            route_to(server._maker())
            makers = {"pool": pool.channel, "balanced": lambda address: rpc.BalancedChannel(address, pool=pool)}
            channel = makers.get(request.param, pool.reserve)("127.0.0.1:7001")
            if request.param == "listeners":
                assert channel.__dispatch__ is not None
            began = loop.time()
            try:
                async with channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes, timeout=timeout) as call:
                    yield call
            finally:
                assert loop.time() - began == pytest.approx(leaves_after, abs=0.3)
                await asyncio.sleep(20)  # a handler that was not cancelled stores its rows

    return loading


async def send_and_end(call, row):
    await call.send_message(row)
    assert await call.recv_message() == row
    await call.end()


@pytest.mark.parametrize(
    "send", [send_and_end, lambda call, row: call.send_message(row, end=True), lambda call, row: call.send_all([row])]
)
@virtual_time
async def test_the_handler_finishes_and_its_error_is_raised(loading, send):
    table = Table(last_replies=[bytes(600_000)] * 3)  # more than the stream's window
    async with loading(table, leaves_after=1) as call:
        await send(call, b"good")
    with pytest.raises(rpc.NotFound):
        async with loading(table, leaves_after=1) as call:
            await send(call, b"bad")
    assert table.stored == [b"good"]


@virtual_time
async def test_after_five_seconds_the_call_is_cancelled_with_an_error_whose_advice_works(loading):
    table = Table(seconds=8)
    for _ in range(2):
        with pytest.raises(rpc.Cancelled) as caught:
            async with loading(table, leaves_after=5) as call:
                await send_and_end(call, b"late")
        assert all(words in str(caught.value) for words in (PATH, "recv_trailing_metadata()", "cancel()"))
    async with loading(table, leaves_after=8) as call:
        await send_and_end(call, b"awaited")
        await call.recv_trailing_metadata()
    async with loading(table, leaves_after=0) as call:
        await send_and_end(call, b"cancelled")
        await call.cancel()
    assert table.stored == [b"awaited"]


@virtual_time
async def test_a_block_that_has_only_sent_gets_the_status_that_has_arrived(loading):
    class Closed(Table):
        async def load(self, call):
            if await call.recv_message() == b"bad":
                raise rpc.NotFound("no such table")

    async def send(row):
        async with loading(Closed(), leaves_after=1) as call:
            await call.send_message(row)
            await asyncio.sleep(1)

    await send(b"good")
    with pytest.raises(rpc.NotFound):
        await send(b"bad")


@pytest.mark.parametrize("pause", [0, 3])
@virtual_time
async def test_the_deadline_ends_the_wait(loading, pause, virtual_monotonic):
    with pytest.raises(rpc.DeadlineExceeded):  # noqa: PT012
        async with loading(Table(seconds=8), leaves_after=max(2, pause), timeout=2) as call:
            await send_and_end(call, b"row")
            await asyncio.sleep(pause)


async def break_after_the_end(call):
    await call.send_all([b"row"])
    async for _ in call:
        break


async def break_after_another_task_has_ended(call):
    await call.send_message(b"row")
    async for _ in call:
        await asyncio.create_task(call.end())
        break


async def break_in_another_task(call):
    await call.send_all([b"row"])
    await asyncio.create_task(call.recv_message())


async def raise_after_the_end(call):
    await send_and_end(call, b"row")
    raise KeyError


@pytest.mark.parametrize(
    "block", [break_after_the_end, break_after_another_task_has_ended, break_in_another_task, raise_after_the_end]
)
@virtual_time
async def test_a_break_or_an_exception_cancels_at_once(loading, block):
    table = Table()
    with suppress(KeyError):
        async with loading(table, leaves_after=0) as call:
            await block(call)
    assert table.stored == []


@virtual_time
async def test_an_error_that_the_block_has_caught_is_not_raised_again(loading):
    async with loading(Table(), leaves_after=1) as call:
        await send_and_end(call, b"bad")
        with pytest.raises(rpc.NotFound):
            await call.recv_message()
        await call.end()


@virtual_time
async def test_the_wait_takes_no_reply_from_a_task_that_reads_slowly(loading):
    async def read():
        replies = [await asyncio.sleep(0.5, reply) async for reply in call]
        return await asyncio.sleep(10, replies)

    async with loading(Table(last_replies=[b"a", b"b"]), leaves_after=1.5) as call:
        await call.send_message(b"row")
        await call.recv_message()
        reading = asyncio.create_task(read())
        await call.end()
    assert await reading == [b"a", b"b"]


@virtual_time
async def test_a_task_that_is_still_reading_does_not_undo_the_end(loading):
    async def read():
        return [reply async for reply in call]

    table = Table()
    async with loading(table, leaves_after=1) as call:
        reading = asyncio.create_task(read())
        await call.send_all([b"row"])
        await asyncio.sleep(0.1)
    assert await reading == table.stored == [b"row"]


@virtual_time
async def test_a_task_that_has_read_and_goes_on_does_not_prolong_the_wait(loading):
    async def work():
        await call.recv_message()
        await asyncio.sleep(10)

    table = Table()
    async with loading(table, leaves_after=1) as call:
        worker = asyncio.create_task(work())
        await call.send_all([b"row"])
    await worker
    assert table.stored == [b"row"]


@virtual_time
async def test_one_task_may_enter_the_block_and_another_may_end_and_leave_it(loading):
    table = Table()
    async with AsyncExitStack() as stack:
        call = await asyncio.create_task(stack.enter_async_context(loading(table, leaves_after=1)))
        await send_and_end(call, b"row")
    assert table.stored == [b"row"]


@pytest.mark.parametrize("delay", [0, 0.5, 3])
@virtual_time
async def test_a_reader_gets_an_error_if_the_wait_has_dropped_its_replies(loading, delay):
    async def read():
        await asyncio.sleep(delay)
        for _ in range(4):
            await asyncio.create_task(call.recv_message())  # as `wait_for` does on Python 3.11
            await asyncio.sleep(0.1)

    table = Table(last_replies=[b"a", b"b"])
    async with loading(table, leaves_after=1) as call:
        reading = asyncio.create_task(read())
        await call.send_all([b"row"])
    with pytest.raises(rpc.Cancelled, match="dropped"):
        await reading
    assert table.stored == [b"row"]
