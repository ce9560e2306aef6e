"""Law 12, for calls that wait on a server: waiting costs next to nothing, and leaving costs the same in any crowd.

The cost is the number of lines that the server's thread runs. All ways of serving share these queues.
"""

import asyncio
import gc
import threading
from contextlib import asynccontextmanager, closing

import pytest
from hyperframe.frame import RstStreamFrame

from orbit_lite.http2 import Http2Config
from orbit_lite.rpc import Server, ServerConfig, in_thread
from orbit_lite.rpc.link import budget
from tests.helpers.echo import Service
from tests.helpers.loopback import listening
from tests.helpers.tracing import ComparedFuture, counted_lines
from tests.laws.serving.callers import UNARY
from tests.laws.serving.paced import PacedNative
from tests.laws.serving.ways import PATIENCE

LEAVING = 20
#: For each queue, the settings by which a first call makes all further calls wait.
QUEUES = {
    "a thread": {"max_threads": 1},
    "a thread, with a limit": {"max_threads": 1, "max_thread_wait": 3600},
    "unread replies": {"max_unsent": 1},
    "a turn": {"max_waiting": 60_000_000, "max_unsent": 1 << 30},
}


class Loop(asyncio.SelectorEventLoop):
    def create_future(self):
        return ComparedFuture(loop=self)


async def lines_of(work):
    counts = []
    with counted_lines(counts):
        await work
    return counts[0]


async def until_in_flight(server, calls):
    async with asyncio.timeout(PATIENCE):
        while server.in_flight != calls:  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@asynccontextmanager
async def crowd(queue, size):
    """Yield a server on which `size` calls wait behind a first call, and their client, which reads no reply."""
    release, begun = threading.Event(), []

    @in_thread
    def block(request):
        begun.append(request)
        release.wait()
        return request

    async def flood(call):
        begun.append(await call.recv_message())
        await call.send_message(bytes(16_000_000))

    def send(calls):
        for _ in range(calls):
            client.begin(UNARY, b"", {}, timeout=3600)
            client.send()
            client.h2.streams.clear()  # h2 would count its streams for each new stream

    service = Service(block if "thread" in queue else flood, message=bytes, path="/laws.Probe/UNARY_UNARY")
    http2 = Http2Config(settings_timeout=3600)  # the client acknowledges nothing
    config = ServerConfig(max_concurrent_streams=size + 1, max_queue_time=None, http2=http2, **QUEUES[queue])
    async with listening(Server([service], config=config)) as server:
        try:
            with closing(PacedNative(server.port, "native")) as client:
                send(1)
                await until_in_flight(server, 1)
                await asyncio.to_thread(send, size)
                await until_in_flight(server, 1 + size)
                await asyncio.sleep(0)  # the last handlers begin
                yield server, client
                assert len(begun) <= 1
        finally:
            release.set()


async def costs(queue, size):
    async with crowd(queue, size) as (server, client):
        gc.collect()  # finalizers would count
        waiting = min([await lines_of(asyncio.sleep(0.1)) for _ in range(3)])  # the arrivals leave a few timers
        middle = range(size + 1, size + 1 + 2 * LEAVING, 2)
        client.socket.sendall(b"".join(RstStreamFrame(number, error_code=8).serialize() for number in middle))
        return waiting, await lines_of(until_in_flight(server, 1 + size - LEAVING))


@pytest.mark.parametrize("size", [500, pytest.param(10_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("queue", QUEUES)
def test_waiting_is_free_and_leaving_costs_the_same_in_any_crowd(queue, size, monkeypatch):
    monkeypatch.setattr(budget, "PATIENCE", 3600)  # else this client would count as stalled, and lose its turns
    if queue == "a turn":
        size = min(size, budget.MAX_QUEUED)
    with asyncio.Runner(loop_factory=Loop, debug=False) as runner:
        _, among_few = runner.run(costs(queue, 100))
        waiting, among_many = runner.run(costs(queue, size))
    assert waiting < 1000
    assert among_many < 1.5 * among_few
