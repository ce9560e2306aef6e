"""`rpc.client.call.duration` has one value for each call, with its final status, on every client that has metrics.

The transport's metrics count the attempts.
"""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager, suppress

import pytest
from grpclib.const import Cardinality, Handler
from grpclib.events import SendRequest, listen

from orbit_lite.errors import OrbitError
from orbit_lite.rpc import (
    BalancedChannel,
    ConnectionPool,
    NotFound,
    RetryConfig,
    Server,
    TransportConfig,
    Unavailable,
)
from orbit_lite.rpc.tracing import CallTracing
from tests.helpers.loopback import listening

DURATION = "rpc_client_call_duration_seconds"
RETRY = RetryConfig(idempotent_methods={"/law.Counted/*"})
SETTINGS = {"retry_attempts": 2, "retry_backoff_initial": 0.001, "max_send_size": 1000}
HEDGING = {"maxAttempts": 3, "hedgingDelay": "60s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
#: Seconds that the failed first attempt of the request b"flaky" takes.
SLOW_FAILURE = 0.02


class Service:
    """Each request says what happens to its call."""

    def __init__(self):
        self.attempts = 0
        self.hangs = asyncio.Event()

    async def handle(self, call):
        request = await call.recv_message()
        self.attempts += 1
        if request == b"flaky" and self.attempts == 1:
            await asyncio.sleep(SLOW_FAILURE)
            raise Unavailable("try again")
        if request == b"down":
            raise Unavailable("try again")
        if request == b"missing":
            raise NotFound("no such row")
        if request == b"hang" or (request == b"stuck" and self.attempts == 1):
            self.hangs.set()
            await asyncio.Event().wait()
        await call.send_message(request)

    def __mapping__(self):
        return {f"/law.Counted/{shape.name}": Handler(self.handle, shape, bytes, bytes) for shape in Cardinality}


@asynccontextmanager
async def passing(call):
    yield


def pooled(address, *, attempt_timeout=None, **options):
    pool = ConnectionPool(TransportConfig(attempt_timeout=attempt_timeout, **SETTINGS), retry=RETRY, **options)
    return pool.channel(address), pool


def balanced(target, **options):
    channel = BalancedChannel(target, config=TransportConfig(**SETTINGS), retry=RETRY, **options)
    return channel, channel.pool


def hedged(address, **changes):
    rule = {"name": [{"service": "law.Counted"}], "hedgingPolicy": HEDGING | changes}
    return balanced(address, service_config=json.dumps({"methodConfig": [rule]}))


def listened(channel, pool):
    async def listener(event):
        pass

    listen(channel, SendRequest, listener)
    return channel, pool


def traced():
    pytest.importorskip("opentelemetry.trace")
    return CallTracing(1.0)


CLIENTS = {
    "pool": pooled,
    "pool_intercepted": lambda address: pooled(address, interceptors=[passing]),
    "pool_listened": lambda address: listened(*pooled(address)),
    "pool_traced": lambda address: pooled(address, tracing=traced()),
    "pool_attempt_timeout": lambda address: pooled(address, attempt_timeout=60),
    "balanced": balanced,
    "balanced_listened": lambda address: listened(*balanced(address)),
    "balanced_traced": lambda address: balanced(address, tracing=traced()),
    "hedged": hedged,
}
#: None stands for a stub's unary call. The others run in a block.
SHAPES = [None, *Cardinality]


async def call(channel, shape, request):
    if shape is None:
        await channel.unary_unary("/law.Counted/UNARY_UNARY", request, bytes)
        return
    async with channel.request(f"/law.Counted/{shape.name}", shape, bytes, bytes) as stream:
        await stream.send_message(request, end=True)
        async for _ in stream:
            pass


def durations(pool):
    return [sample for sample in pool.samples() if sample.name == DURATION]


def statuses(pool):
    counts = Counter()
    for sample in durations(pool):
        status = sample.labels["rpc_status_code"]
        assert sample.labels.get("error_type", "OK") == status
        counts[status] += sample.value.count
    return counts


def attempts(pool):
    return sum(sample.value for sample in pool.samples() if sample.name == "orbit_transport_requests_total")


@pytest.fixture
def service():
    return Service()


@pytest.fixture
async def server(service):
    async with listening(Server([service])) as server:
        yield server


@pytest.fixture
def address(server):
    return f"127.0.0.1:{server.port}"


@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: "stub" if shape is None else shape.name)
@pytest.mark.parametrize("client", CLIENTS)
async def test_each_call_counts_once_with_its_final_status(client, shape, service, address):
    channel, pool = CLIENTS[client](address)
    async with pool:
        await call(channel, shape, b"flaky")
        assert (statuses(pool), attempts(pool)) == ({"OK": 1}, 2)
        assert durations(pool)[0].value.total >= SLOW_FAILURE / 2  # a timer may fire a little early

        await call(channel, shape, b"fine")
        for request in b"missing", b"down", b"too large" * 1000:
            with pytest.raises(OrbitError):
                await call(channel, shape, request)
        hanging = asyncio.create_task(call(channel, shape, b"hang"))
        await service.hangs.wait()
        hanging.cancel()
        await asyncio.wait([hanging])
        assert statuses(pool) == {"OK": 2, "NOT_FOUND": 1, "UNAVAILABLE": 1, "RESOURCE_EXHAUSTED": 1, "CANCELLED": 1}


@pytest.mark.parametrize("shape", [None, Cardinality.UNARY_UNARY, Cardinality.STREAM_STREAM])
@pytest.mark.parametrize("client", ["pool", "balanced"])
async def test_a_call_that_reaches_no_server_counts(client, shape, reserve_port):
    channel, pool = CLIENTS[client](f"127.0.0.1:{reserve_port()}")
    async with pool:
        with pytest.raises(OrbitError):
            await call(channel, shape, b"fine")
        assert statuses(pool) == {"UNAVAILABLE": 1}


@pytest.mark.parametrize("shape", [None, Cardinality.UNARY_UNARY])
async def test_the_loser_of_a_hedged_call_is_no_call(shape, address):
    channel, pool = hedged(address, maxAttempts=2, hedgingDelay="0.001s")
    async with pool:
        await call(channel, shape, b"stuck")
        assert (statuses(pool), attempts(pool)) == ({"OK": 1}, 2)


@pytest.mark.parametrize("shape", [None, Cardinality.UNARY_STREAM])
@pytest.mark.parametrize("options", [dict, lambda: {"tracing": traced()}])
async def test_calls_without_retries_count(shape, options, address):
    async with ConnectionPool(**options()) as pool:
        for request in b"fine", b"down":
            with suppress(Unavailable):
                await call(pool.channel(address, retry=False), shape, request)
        assert statuses(pool) == {"OK": 1, "UNAVAILABLE": 1}


async def test_each_run_of_a_pools_function_makes_calls_of_its_own(address):
    _, pool = pooled(address)
    async with pool:
        await pool.call(address, lambda channel: call(channel, None, b"flaky"), idempotent=True)
        assert statuses(pool) == {"UNAVAILABLE": 1, "OK": 1}


async def test_a_balanced_call_has_the_labels_of_its_target(server, address):
    def replicas():
        return [address]

    port = str(server.port)
    targets = {
        address: ("127.0.0.1", port),
        f"dns:///localhost:{port}": ("localhost", port),
        f"{address},localhost:{port}": (f"http://{address}, http://localhost:{port}", None),
        replicas: ("replicas", None),
    }
    for target, expected in targets.items():
        async with BalancedChannel(target) as channel:
            await call(channel, None, b"fine")
        [sample] = durations(channel.pool)
        assert (sample.labels["server_address"], sample.labels.get("server_port")) == expected


async def test_a_targets_counts_outlast_its_channels_until_it_is_idle(address):
    async with ConnectionPool() as pool:
        for count in 1, 2:
            async with BalancedChannel(address, pool=pool) as channel:
                await call(channel, None, b"fine")
                await pool.cleanup_idle_connections(0.0)
            await pool.cleanup_idle_connections(3600.0)
            assert statuses(pool) == {"OK": count}
        await pool.cleanup_idle_connections(0.0)
        assert statuses(pool) == {}


async def test_durations_have_the_buckets_of_grfc_a66_and_the_general_ones(server, address):
    microseconds = [10, 50, 100, 300, 600, 800]
    milliseconds = [1, 2, 3, 4, 5, 6, 8, 10, 13, 16, 20, 25, 30, 40, 50, 65, 80, 100, 130, 160, 200, 250, 300, 400, 500]
    milliseconds += [650, 800, 1000, 2000, 5000, 10_000, 20_000, 50_000, 100_000]
    general = [75, 750, 2500, 7500]
    expected = sorted([bound / 1e6 for bound in microseconds] + [bound / 1e3 for bound in milliseconds + general])
    for client in pooled, balanced:
        channel, pool = client(address)
        async with pool:
            await call(channel, None, b"fine")
            with pytest.raises(NotFound):
                await call(channel, None, b"missing")
            served = server.stats.methods["/law.Counted/UNARY_UNARY"]
            histograms = [sample.value for sample in durations(pool)] + [served.latency, served.failures["NOT_FOUND"]]
        for histogram in histograms:
            assert [bound for bound, _ in histogram.cumulative()][:-1] == expected
