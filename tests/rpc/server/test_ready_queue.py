"""The connections of an overloaded server wait in the ready queue. That costs their calls nothing but time."""

import asyncio
import socket
import struct
import time
from contextlib import AsyncExitStack, suppress
from contextvars import ContextVar
from itertools import pairwise

import grpclib.client
import pytest
from grpclib.const import Cardinality, Handler
from grpclib.encoding.base import CodecBase
from h2.connection import H2Connection
from hyperframe.frame import DataFrame, PingFrame

from orbit_lite import OrbitError, rpc
from orbit_lite.errors import Executed, LoadShed
from orbit_lite.http2 import Http2Config
from orbit_lite.security import ClusterCredentials
from tests import needs
from tests.helpers.idle_time import idle_time
from tests.helpers.mutual_tls import files
from tests.helpers.waiting import seconds_for, until

pytestmark = [
    needs.fast_paths,  # without them, no handler begins within its connection's visit
    needs.asyncio_loop,  # uvloop's clock cannot be replaced
]

HOST = "127.0.0.1"
WORK, LOOK, DOWNLOAD = "/shop.Stock/Work", "/shop.Stock/Look", "/shop.Stock/Download"
QUERY = "/shop.Stock/Query"
#: A client with these settings keeps its connection, however long the server is silent.
LOYAL = rpc.TransportConfig(keep_alive_interval=None, retry_attempts=0, connect_timeout=60)
#: Seconds for which a busy connection waits for its visit: longer than a retired connection stays open.
ROUND = 6
listener = ContextVar("listener", default=None)


class Shop(AsyncExitStack):
    """A server and its clients. A request begins with the seconds for which its handler holds the loop.

    Attributes:
        begun: for each request, what follows its seconds.
    """

    def __init__(self, block_loop):
        super().__init__()
        self.block_loop = block_loop
        self.begun = []
        self.load = []
        self.ssl = None

    async def work(self, call):
        seconds, _, name = (await call.recv_message()).partition(b" ")
        self.block_loop(float(seconds))
        self.begun.append(name.rstrip())
        await call.send_message(str(listener.get()).encode())

    async def query(self, call):
        """Compute for 50 ms in all, partly between ten queries of a database."""
        await call.recv_message()
        self.block_loop(0.03)
        for _ in range(10):
            await asyncio.sleep(0.01)
            self.block_loop(0.002)
        await call.send_message(b"")

    async def download(self, call):
        await call.recv_message()
        for _ in range(40):
            await call.send_message(bytes(100_000))

    def __mapping__(self):
        return {
            WORK: Handler(self.work, Cardinality.UNARY_UNARY, bytes, bytes),
            LOOK: Handler(self.work, Cardinality.UNARY_UNARY, bytes, bytes),
            QUERY: Handler(self.query, Cardinality.UNARY_UNARY, bytes, bytes),
            DOWNLOAD: Handler(self.download, Cardinality.UNARY_STREAM, bytes, bytes),
        }

    async def start(self, kind=rpc.Server, **settings):
        self.server = await self.enter_async_context(kind([self], config=rpc.ServerConfig(**settings)))
        await self.server.start(HOST, 0, ssl=self.ssl)
        self.port = self.server.port

    async def connect(self, config=LOYAL):
        channel = await self.enter_async_context(rpc.Channel(HOST, self.port, config=config, ssl=self.ssl))
        await channel.connect()
        return channel

    async def overload(self):
        """Keep the server busy until the test ends. Return when its connections wait in the ready queue."""

        async def call_for_ever(channel):
            with suppress(OrbitError):
                while True:
                    await call(channel, ROUND / 40)

        channels = [await self.connect() for _ in range(20)]
        self.load = [asyncio.create_task(call_for_ever(channel)) for channel in channels * 2]
        self.callback(self.end_load)
        await until(lambda: self.server.queue.quota.ready_queue is not None, every=0.01, within=300)
        await asyncio.sleep(ROUND)

    async def start_overloaded(self, kind=rpc.Server, **settings):
        await self.start(kind, **settings)
        await self.overload()

    def end_load(self):
        for task in self.load:
            task.cancel()

    async def busy_channel(self, config=LOYAL):
        channel = await self.connect(config)
        await call(channel, 0.05)
        return channel


def call(channel, seconds, name="", *, size=0, path=WORK, timeout=3000, **options):
    return channel.unary_unary(path, f"{seconds} {name}".encode().ljust(size), bytes, timeout=timeout, **options)


async def send_raw_call(shop):
    """Send a call from a client that never answers, resends or closes. Return its reader and writer."""
    reader, writer = await asyncio.open_connection(HOST, shop.port)
    shop.callback(writer.close)
    client = H2Connection()
    client.initiate_connection()
    headers = {":method": "POST", ":scheme": "http", ":authority": "shop", ":path": WORK}
    client.send_headers(1, [*headers.items(), ("content-type", "application/grpc")])
    client.send_data(1, b"\0\0\0\0\5" + b"0 raw", end_stream=True)
    writer.write(client.data_to_send())
    return reader, writer


async def queued(awaitable):
    """Begin a call on a busy channel, and return its task when the server has read it."""
    task = asyncio.ensure_future(awaitable)
    await asyncio.sleep(1)
    assert not task.done()
    return task


@pytest.fixture
def block_loop():
    with idle_time(speed=20) as block:
        yield block


@pytest.fixture
async def shop(block_loop):
    async with Shop(block_loop) as shop:
        yield shop


@pytest.fixture(params=["plain", "tls"])
def _either_transport(request, shop):
    if request.param == "tls":
        issued = request.getfixturevalue("authority").issue(dns=HOST)
        shop.ssl = ClusterCredentials(files(issued), "shop")


# ---------------------------------------------------------------- who waits


@pytest.mark.parametrize("kind", [rpc.Server, rpc.AsgiServer])
async def test_a_quiet_connection_is_served_at_once_and_a_busy_one_waits(shop, kind):
    await shop.start_overloaded(kind)
    channel = await shop.connect()
    assert await seconds_for(call(channel, 0, path=LOOK)) < 1
    assert await seconds_for(call(channel, 0.05)) < 1
    assert await seconds_for(call(channel, 0)) > ROUND / 2
    assert await seconds_for(call(channel, 0)) < 1


async def test_critical_calls_do_not_wait_after_a_long_visit(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    for _ in range(2):
        assert await seconds_for(call(channel, 0.05, metadata={"orbit-critical": "1"})) < 1


async def test_a_handler_begins_in_the_context_of_its_own_listener(shop, reserve_port):
    await shop.start_overloaded()
    shop.port = reserve_port()
    listener.set("second")
    await shop.server.start(HOST, shop.port)
    assert await call(await shop.connect(), 0) == b"second"


async def test_the_ready_queue_ends_with_the_overload(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    waiting = await queued(asyncio.gather(*(call(channel, 0.05) for _ in range(9))))
    shop.end_load()
    await waiting
    await asyncio.sleep(5)
    assert shop.server.queue.quota.ready_queue is None


@pytest.mark.parametrize("other_work", [0.001, 0.05, 0.4])
async def test_the_share_of_the_ready_queue_does_not_depend_on_other_work(shop, other_work):
    await shop.start()
    channels = [await shop.connect() for _ in range(60)]
    await shop.overload()
    shop.end_load()
    await asyncio.gather(*(call(channel, 0.011) for channel in channels))
    calls = asyncio.gather(*(call(channel, 0.011, "work") for channel in channels))
    begun = [0]
    while not calls.done():
        shop.block_loop(other_work)
        await asyncio.sleep(0)
        begun.append(shop.begun.count(b"work"))
    assert max(after - before for before, after in pairwise(begun)) == pytest.approx(0.03 / 0.011, abs=1.5)


# ---------------------------------------------------------------- callers that leave


@pytest.mark.usefixtures("_either_transport")
async def test_calls_that_are_cancelled_in_the_queue_do_not_run_and_leave_their_place_to_the_next(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    for _ in range(3):
        (await queued(call(channel, 0.05, "cancelled"))).cancel()
    assert await seconds_for(call(channel, 0.05)) < ROUND - 2
    assert b"cancelled" not in shop.begun


async def test_cancelled_calls_get_no_call_refused_for_the_limit_of_streams(shop):
    await shop.start_overloaded(max_concurrent_streams=3)
    channel = await shop.busy_channel()
    for _ in range(3):
        (await queued(call(channel, 0.05))).cancel()
    await call(channel, 0.05, "last")
    assert b"last" in shop.begun


def reset(writer):
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.transport.abort()


def break_protocol(writer):
    writer.write(DataFrame(99, b"on a stream that was never opened").serialize())


@pytest.mark.parametrize("end", [asyncio.StreamWriter.write_eof, reset, break_protocol])
async def test_the_call_of_a_connection_that_ends_in_the_queue_does_not_run(shop, end):
    await shop.start_overloaded(http2=Http2Config(settings_timeout=600))
    _, writer = await send_raw_call(shop)
    await asyncio.sleep(1)
    end(writer)
    await asyncio.sleep(2 * ROUND)
    assert shop.server.connections == 20
    assert b"raw" not in shop.begun


# ---------------------------------------------------------------- order and back pressure


@pytest.mark.usefixtures("_either_transport")
async def test_the_calls_of_a_connection_begin_in_their_order(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    names = [f"call-{number:02}" for number in range(60)]
    options = [{"timeout": 3000}, {"timeout": 300}, {"metadata": {"orbit-critical": "1"}}] * 20
    await asyncio.gather(*(call(channel, 0, name, **option) for name, option in zip(names, options, strict=True)))
    assert [name.decode() for name in shop.begun if name] == names


@pytest.mark.usefixtures("_either_transport")
async def test_the_requests_of_a_waiting_connection_stay_with_their_sender(shop):
    await shop.start_overloaded()
    others = set(shop.server._connections.open)
    channel = await shop.busy_channel()
    (connection,) = shop.server._connections.open - others
    calls = await queued(asyncio.gather(*(call(channel, 0, "large", size=30_000) for _ in range(100))))
    await asyncio.sleep(2)
    assert 0 < connection.h2.held <= 4
    assert connection.h2.budgets.received < 600_000
    shop.end_load()
    await calls
    assert shop.begun.count(b"large") == 100


async def test_a_connection_with_one_waiting_call_is_read_only_up_to_64_kb(shop):
    await shop.start_overloaded()
    others = set(shop.server._connections.open)
    channel = await shop.busy_channel()
    (connection,) = shop.server._connections.open - others
    async with channel.request(WORK, Cardinality.STREAM_UNARY, bytes, bytes, timeout=3000) as upload:
        for _ in range(12):
            await upload.send_message(bytes(10_000))
            await asyncio.sleep(0)
        await asyncio.sleep(1)
        assert 60_000 < connection.h2.budgets.received < 100_000
        await upload.cancel()


class Raw(CodecBase):
    __content_subtype__ = "proto"

    def encode(self, message, message_type):
        return message

    decode = encode


async def test_a_burst_of_grpclib_does_not_reach_the_limit_of_streams(shop):
    await shop.start_overloaded(max_concurrent_streams=8)
    async with grpclib.client.Channel(HOST, shop.port, codec=Raw()) as channel:
        work = grpclib.client.UnaryUnaryMethod(channel, WORK, bytes, bytes)
        await asyncio.gather(*(work(b"0 burst") for _ in range(40)))
    assert shop.begun.count(b"burst") == 40


# ---------------------------------------------------------------- shedding


async def is_shed(awaitable):
    try:
        await awaitable
    except LoadShed:
        return True
    return False


@pytest.mark.parametrize("is_new", [False, True], ids=["kept", "new"])
@pytest.mark.parametrize(("calls", "part", "shed"), [(1, 0.4, False), (1, 0.6, True), (2, 0.2, False), (2, 0.35, True)])
async def test_a_lone_call_may_wait_half_of_its_timeout_and_others_a_quarter(shop, is_new, calls, part, shed):
    await shop.start_overloaded()
    channel = await (shop.connect() if is_new else shop.busy_channel())
    outcomes = await asyncio.gather(*(is_shed(call(channel, 0, timeout=ROUND / part)) for _ in range(calls)))
    assert outcomes == [shed] * calls


@pytest.mark.slow
async def test_handlers_that_compute_between_their_queries_finish_under_twice_the_capacity(shop):
    async def is_answered(timeout=10):
        channel = idle.pop() if idle else await shop.connect()  # a connection to itself, as behind nginx
        with suppress(OrbitError):
            try:
                return await seconds_for(call(channel, 0, path=QUERY, timeout=timeout)) < timeout
            finally:
                idle.append(channel)
        return False

    await shop.start()
    idle, calls = [], []
    began = time.monotonic()
    while (elapsed := time.monotonic() - began) < 36:
        while len(calls) < 40 * elapsed:
            calls.append(asyncio.create_task(is_answered()))
        await asyncio.sleep(0.025)
    later = (await asyncio.gather(*calls))[len(calls) // 2 :]
    assert sum(later) > 0.4 * len(later)  # the server can answer half of them


async def test_each_waiting_call_counts_its_wait_from_its_own_arrival(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    early = await queued(is_shed(call(channel, 0, timeout=3 * ROUND)))
    await asyncio.sleep(ROUND / 2 - 1)
    assert not await is_shed(call(channel, 0, timeout=3 * ROUND))
    assert await early


@pytest.mark.slow
async def test_clients_that_replace_their_waiting_connections_get_no_call_shed(shop):
    async def call_often(channel):
        for _ in range(10):
            await call(channel, ROUND / 40, timeout=30)

    await shop.start()
    channels = [await shop.connect(rpc.TransportConfig(retry_attempts=0)) for _ in range(20)]
    await asyncio.gather(*map(call_often, channels * 2))
    assert shop.server.queue.quota.ready_queue is not None


async def test_the_wait_for_a_first_visit_does_not_count_against_the_calls_behind_it(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    await asyncio.gather(*(call(channel, 0.05, timeout=4 * 1.5 * ROUND) for _ in range(4)))


# ---------------------------------------------------------------- time limits


@pytest.mark.usefixtures("_either_transport")
@pytest.mark.parametrize(
    "settings",
    [{"receive_timeout": 2}, {"keep_alive_interval": 10, "keep_alive_timeout": 1}],
    ids=["receive_timeout", "keep_alive"],
)
async def test_a_large_request_is_not_timed_out_while_the_server_does_not_read(shop, settings):
    await shop.start_overloaded(**settings)
    channel = await shop.busy_channel()
    await asyncio.gather(*(call(channel, 0.05, size=size) for size in [100] * 7 + [400_000] + [100] * 4))
    assert not any(task.done() for task in shop.load)


@pytest.mark.parametrize("limit", ["settings_timeout", "frame_timeout"])
async def test_a_limit_of_http2_runs_only_while_the_server_reads(shop, limit):
    await shop.start_overloaded(handshake_timeout=1, http2=Http2Config(**{"settings_timeout": 600, limit: 2}))
    reader, writer = await send_raw_call(shop)
    writer.write(PingFrame().serialize()[:-1])
    async with asyncio.timeout(ROUND + 10):
        assert b"None" in await reader.read()


async def test_a_stalled_request_times_out_when_the_server_reads_again(shop):
    await shop.start_overloaded(receive_timeout=2)
    channel = await shop.busy_channel()
    with pytest.raises(OrbitError, match="receive_timeout"):  # noqa: PT012
        async with channel.request(WORK, Cardinality.STREAM_UNARY, bytes, bytes, timeout=60) as stalled:
            await stalled.send_request()
            await stalled.recv_message()


async def test_a_download_does_not_count_as_stalled_while_the_server_does_not_read(shop):
    await shop.start_overloaded(stall_timeout=2)
    channel = await shop.busy_channel()
    async with channel.request(DOWNLOAD, Cardinality.UNARY_STREAM, bytes, bytes, timeout=3000) as download:
        await download.send_message(b"", end=True)
        calls = asyncio.gather(*(call(channel, 0.05) for _ in range(6)))
        assert len([message async for message in download]) == 40
    await calls


# ---------------------------------------------------------------- the end of a connection


async def test_a_full_server_does_not_take_a_waiting_connection_for_idle(shop):
    await shop.start_overloaded(max_connections=21)
    waiting = await queued(call(await shop.busy_channel(), 0.05))
    connections = set(shop.server._connections.open)
    _, writer = await asyncio.open_connection(HOST, shop.port)
    shop.callback(writer.close)
    await waiting
    assert shop.server._connections.open == connections


async def test_a_retired_connection_finishes_its_waiting_call_and_is_then_closed(shop):
    await shop.start_overloaded(http2=Http2Config(settings_timeout=600))
    others = set(shop.server._connections.open)
    reader, _ = await send_raw_call(shop)
    await until(
        lambda: any(connection.inbox.is_queued for connection in shop.server._connections.open - others),
        every=0.01,
        within=300,
    )
    (connection,) = shop.server._connections.open - others
    connection.retire()
    await asyncio.sleep(0.6)
    shop.block_loop(ROUND)
    async with asyncio.timeout(60):
        await reader.read()
    assert b"raw" in shop.begun


@pytest.mark.usefixtures("_either_transport")
async def test_a_client_that_leaves_the_ready_queue_frees_its_connection(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    waiting = await queued(asyncio.gather(*(call(channel, 0.05) for _ in range(5)), return_exceptions=True))
    channel.close()
    await waiting
    await until(lambda: shop.server.connections == 20, every=0.01, within=300)
    assert not any(task.done() for task in shop.load)


@pytest.mark.usefixtures("_either_transport")
async def test_a_drain_finishes_the_calls_that_wait_in_the_queue_or_behind_it(shop):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    read = await queued(asyncio.gather(*(call(channel, 0.05) for _ in range(3))))
    unread = await queued(call(channel, 0.05))
    assert await seconds_for(shop.server.drain(60)) < 3 * ROUND
    shop.server.close()
    await read
    await unread


@pytest.mark.parametrize("grace", [None, 0, 2])
async def test_a_server_that_stops_sooner_tells_the_waiting_calls_that_they_have_not_run(shop, grace):
    await shop.start_overloaded()
    channel = await shop.busy_channel()
    calls = (call(channel, 0.05, "late") for _ in range(3))
    waiting = await queued(asyncio.gather(*calls, return_exceptions=True))
    if grace is not None:
        assert await seconds_for(shop.server.drain(grace)) < grace + 1
    shop.server.close()
    assert [error.executed for error in await waiting] == [Executed.NO] * 3
    assert b"late" not in shop.begun


async def call_through_proxy(shop, timeout):
    """Return whether a call is answered in time, if it has a connection of its own as behind nginx."""
    with suppress(OrbitError):
        async with rpc.Channel(HOST, shop.port, config=LOYAL) as channel:
            await channel.connect()
            # This client shares the server's loop, so a late answer may overtake its timer.
            return await seconds_for(call(channel, ROUND / 40, timeout=timeout)) < timeout
    return False


async def test_a_proxy_that_dials_for_each_call_gets_no_call_shed_for_its_wait_in_the_queue(shop):
    await shop.start_overloaded()
    assert all(await asyncio.gather(*[call_through_proxy(shop, 3 * ROUND) for _ in range(10)]))


async def test_a_call_that_expires_in_the_queue_gets_no_call_with_a_longer_timeout_shed(shop):
    await shop.start_overloaded()
    timeouts = [ROUND / 10, *[3 * ROUND] * 10]
    hasty, *patient = await asyncio.gather(*[call_through_proxy(shop, timeout) for timeout in timeouts])
    assert not hasty
    assert all(patient)


@pytest.mark.slow
async def test_a_lasting_overload_through_such_a_proxy_is_shed_before_its_calls_expire(shop):
    await shop.start_overloaded()
    shop.end_load()
    calls = []
    began = time.monotonic()
    while (elapsed := time.monotonic() - began) < 6 * ROUND:
        while len(calls) < 1.5 * 40 * elapsed / ROUND:  # the server can answer two thirds of them
            calls.append(asyncio.create_task(call_through_proxy(shop, 1.5 * ROUND)))
        await asyncio.sleep(ROUND / 40)
    later = (await asyncio.gather(*calls))[len(calls) // 3 :]
    assert sum(later) > len(later) / 3


@pytest.mark.slow
async def test_the_shedding_of_a_batch_job_behind_such_a_proxy_ends_after_a_burst(shop):
    await shop.start_overloaded()
    shop.end_load()
    timeout = 3 * ROUND
    answered = []

    async def call_for_ever():
        while True:
            answered.append(await call_through_proxy(shop, timeout))

    shop.load = [asyncio.create_task(call_for_ever()) for _ in range(60)]
    await until(lambda: len(answered) >= 60, every=0.01, within=300)
    await asyncio.gather(*[call_through_proxy(shop, timeout) for _ in range(100)])
    await asyncio.sleep(2 * ROUND)
    assert shop.server.queue.shed
    answered.clear()
    await until(lambda: len(answered) >= 120, every=0.01, within=300)
    assert all(answered)
