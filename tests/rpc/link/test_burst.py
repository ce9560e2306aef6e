"""A stream that never has to wait yields by time. The clock here advances only by the work that a test pretends."""

import asyncio
import socket
import sys
from itertools import groupby

import pytest

from orbit_lite._base.runtime.wakeup import _IMITATES
from orbit_lite.rpc.link import burst as _burst
from tests.rpc.pairs import REQUEST, opened


class Work:
    """Records who has worked on the loop, in order."""

    def __init__(self):
        self.now = 0.0
        self.order = []

    def do(self, name, seconds):
        self.now += seconds
        self.order.append(name)

    async def send(self, stream, name, count, seconds):
        for _ in range(count):
            self.do(name, seconds)
            await stream.share()

    async def beside(self, streams, seconds):
        """Take a turn of so many seconds again and again, until the streams have ended."""
        running = asyncio.gather(*streams)
        while not running.done():
            self.do("other", seconds)
            await asyncio.sleep(0)
        await running

    def bursts(self, name):
        """Return the lengths of a stream's bursts, without the last, which the end cuts short."""
        return [len(list(run)) for who, run in groupby(self.order) if who == name][:-1]


@pytest.fixture
def work(monkeypatch):
    work = Work()
    monkeypatch.setattr(_burst, "perf_counter", lambda: work.now)
    return work


@pytest.mark.parametrize(
    ("message_time", "other_time", "burst"), [(1e-6, 0, 48), (0.00019, 0, 10), (0.005, 0, 1), (0.001, 0.0205, 20)]
)
async def test_a_burst_lasts_two_milliseconds_or_as_long_as_the_other_tasks(
    pair, work, message_time, other_time, burst
):
    _, stream, _ = await opened(pair)
    await work.beside([work.send(stream, "stream", 300, message_time)], other_time)
    first, _, *later = work.bursts("stream")
    assert first <= burst + _burst.FIRST + 1
    assert set(later) == {burst}


async def test_streams_do_not_lengthen_each_others_bursts(pair, work):
    streams = {name: (await opened(pair))[1] for name in "abcd"}
    await work.beside([work.send(stream, name, 300, 0.00095) for name, stream in streams.items()], 0)
    assert set(work.bursts("a")[5:]) == {2}


async def test_a_stream_that_waits_between_its_messages_yields_rarely(pair, work):
    _, stream, _ = await opened(pair)
    yields = 0
    for _ in range(200):
        await asyncio.sleep(0)
        work.do("pause", 0.04)
        marker = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().call_soon(marker.set_result, None)
        await stream.share()
        yields += marker.done()
    assert yields <= 200 // 48


@pytest.mark.skipif(sys.platform == "win32", reason="its loop has no add_reader")
@pytest.mark.skipif(not _IMITATES, reason="a pause is then `sleep(0)`")
async def test_what_arrives_during_a_burst_is_read_before_the_next_burst(pair, work):
    _, stream, _ = await opened(pair)
    loop = asyncio.get_running_loop()
    ours, theirs = socket.socketpair()
    with ours, theirs:
        loop.add_reader(ours, lambda: work.do(ours.recv(9).decode(), 0))
        await work.send(stream, "before", 100, 0)
        theirs.send(b"call")
        await work.send(stream, "after", 300, 0)
        loop.remove_reader(ours)
    assert work.order[: work.order.index("call")].count("after") <= _burst.BURST


async def test_what_another_call_sends_during_a_pause_leaves_before_the_next_burst(pair, work):
    joined, stream, _ = await opened(pair)
    await work.send(stream, "before", 100, 0)
    written = len(joined.to_server.written)
    calling = asyncio.create_task(joined.client.open_stream(lambda: REQUEST, end=True))
    while not calling.done():
        await stream.share()
    assert len(joined.to_server.written) > written


async def test_a_pause_ends_while_the_clock_stands_still(pair, work, monkeypatch):
    """As with freezegun. The time is so large that the clock's resolution adds nothing to it."""
    _, stream, _ = await opened(pair)
    with monkeypatch.context() as frozen:
        frozen.setattr("time.monotonic", lambda: 1.8e9)
        await work.send(stream, "stream", 300, 0)
