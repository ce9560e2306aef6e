"""A bad minute ends when its cause ends, and a call avoids what has failed it."""

import asyncio
import logging
import random
import time
from collections import Counter
from contextlib import nullcontext
from functools import partial
from math import inf

import pytest
from grpclib import GRPCError, Status
from grpclib.const import Cardinality

from orbit_lite import AddressableReference, NodeId, TransactionId, rpc
from orbit_lite.errors import BreakerOpen
from orbit_lite.model import Commit
from orbit_lite.services.transactions.sender import TwoPhaseSender
from tests.laws.bad_days.stage import CLIENTS, READ, RETRY, WATCH, Stock, call_on, errors_of, pool_for

slow = partial(pytest.param, marks=pytest.mark.slow)
#: The first attempt, and eight retries that take about 28 s together.
PATIENT = rpc.TransportConfig(retry_attempts=8, retry_backoff_initial=0.5)


def retry_policy(attempts, delay):
    policy = {"maxAttempts": attempts, "initialBackoff": delay, "maxBackoff": "5s", "backoffMultiplier": 2}
    return {"methodConfig": [{"name": [{}], "retryPolicy": policy | {"retryableStatusCodes": ["UNAVAILABLE"]}}]}


async def request_on(channel, path, name):
    """Make a unary call as the stubs of betterproto and grpclib do."""
    async with channel.request(path, Cardinality.UNARY_UNARY, bytes, bytes) as call:
        await call.send_message(name.encode(), end=True)
        return await call.recv_message()


class Backends(Stock):
    """A service whose servers and connections can fail one by one, as the backends behind a proxy do.

    Attributes:
        peers: how many attempts each connection has brought.
        broken: the connections on which each attempt gets UNAVAILABLE.
        frozen: the connections on which no attempt is answered.
        workers: limits how many handlers run at a time.
    """

    def __init__(self, ports):
        super().__init__(ports)
        self.peers = Counter()
        self.broken = set()
        self.frozen = set()
        self.workers = nullcontext()

    async def answer(self, call):
        peer = call.peer.addr()
        self.peers[peer] += 1
        if peer in self.frozen:
            await asyncio.Event().wait()
        if peer in self.broken:
            await asyncio.sleep(self.seconds)
            raise GRPCError(Status.UNAVAILABLE, "this backend has lost its database")
        name = await call.recv_message()
        self.attempts[name] += 1
        async with self.workers:
            await asyncio.sleep(self.seconds)
        if self.refusals:
            raise GRPCError(Status.UNAVAILABLE, "try again")
        await call.send_message(b"7")


@pytest.fixture
async def serve(reserve_port):
    async with Stock([]) as stack:

        async def serve(servers=1, config=None):
            stock = await stack.enter_async_context(Backends([reserve_port() for _ in range(servers)]))
            stock.config = config
            await stock.start()
            return stock

        yield serve


@pytest.fixture
def connect(serve):
    async def connect(client, config=None):
        make, servers = CLIENTS[client]
        stock = await serve(servers, config)
        stock.call = await make(stock)
        assert await errors_of(partial(stock.call, READ), 6, 0.1) == []
        return stock

    return connect


async def assert_first_attempts_succeed(stock, path, gap):
    names = [f"later {number}" for number in range(20)]

    async def call(number):
        await asyncio.sleep(number * gap)
        began = time.monotonic()
        await stock.call(path, names[number])
        return time.monotonic() - began

    seconds = await asyncio.gather(*map(call, range(len(names))))
    attempts = [stock.attempts[name.encode()] or stock.attempts[name] for name in names]  # a Commit's name is text
    assert attempts == [1] * len(names)
    return max(seconds)


# ---------------------------------------------------------------- the breaker

#: Transaction messages are exempt from breakers.
WITH_BREAKER = ["pool_channel", slow("pool_call"), "balanced", slow("balanced_on_three")]
PATHS = [pytest.param(READ, id="unary"), slow(WATCH, id="stream")]


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("client", [*WITH_BREAKER, slow("sender")])
async def test_two_seconds_after_a_long_outage_calls_succeed_at_their_first_attempt(connect, client, path):
    if client == "sender" and path == WATCH:
        pytest.skip("transaction messages are unary")
    stock = await connect(client)
    stock.refusals = inf
    await errors_of(partial(stock.call, path), 75, 0.2)
    attempts = stock.attempts.total()
    while stock.attempts.total() == attempts:  # the worst moment for the end is just after a probe
        await errors_of(partial(stock.call, path), 1)
        await asyncio.sleep(0.1)
    stock.refusals = 0
    await asyncio.sleep(2)
    assert await assert_first_attempts_succeed(stock, path, 0.05) < 0.05


async def test_after_an_outage_of_all_servers_no_server_gets_all_calls_for_long(serve):
    stocks = [await serve() for _ in range(3)]
    addresses = [stock.addresses[0] for stock in stocks]
    channel = rpc.BalancedChannel(addresses, pool=await pool_for(stocks[0]), policy="round_robin")
    for stock in stocks:
        stock.refusals = inf
    await errors_of(partial(call_on, channel, READ), 60, 0.2)
    for stock in stocks:
        stock.refusals = 0
        stock.attempts.clear()
    await errors_of(partial(call_on, channel, READ), 40, 0.1)
    assert all(stock.attempts for stock in stocks)


async def patient_calls_beside_short_ones(stock, call):
    """Let calls without time for a retry open the breakers in an outage of 2 s. Return the patient calls' errors."""

    async def call_briefly(name):
        with rpc.deadline_scope(rpc.Deadline.after(0.35)):
            await call(name)

    stock.refusals = inf
    asyncio.get_running_loop().call_later(2, setattr, stock, "refusals", 0)
    patient, short = await asyncio.gather(errors_of(call, 20, 0.06), errors_of(call_briefly, 20, 0.05))
    assert any(isinstance(error, BreakerOpen) for error in short)
    return patient


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("client", WITH_BREAKER)
async def test_short_calls_that_open_the_breaker_cost_no_patient_call(connect, client, path, caplog):
    caplog.set_level(logging.INFO)
    stock = await connect(client, PATIENT)
    assert await patient_calls_beside_short_ones(stock, partial(stock.call, path)) == []
    assert "the breaker is open" not in caplog.text


async def test_a_retry_policy_outlasts_the_breaker_too(serve):
    stock = await serve()
    channel = rpc.BalancedChannel(stock.addresses, pool=await pool_for(stock), service_config=retry_policy(5, "0.5s"))
    assert await patient_calls_beside_short_ones(stock, partial(call_on, channel, READ)) == []


async def open_breaker(pool, address):
    errors = await errors_of(partial(call_on, pool.channel(address, retry=False), READ), 6, 0.01)
    assert isinstance(errors[-1], BreakerOpen)


@pytest.mark.parametrize("client", ["pool", "balanced", "policy"])
async def test_the_refusals_of_a_breaker_cost_no_token(serve, client):
    stock = await serve()
    retry = rpc.RetryConfig(idempotent_methods={READ}, budget_tokens=4, budget_ratio=0)
    pool = await stock.enter_async_context(rpc.ConnectionPool(PATIENT, retry=retry))
    throttled = retry_policy(5, "0.5s") | {"retryThrottling": {"maxTokens": 4, "tokenRatio": 0.001}}
    channel = rpc.BalancedChannel(stock.addresses, pool=pool, service_config=throttled if client == "policy" else None)
    call = partial(call_on, pool.channel(stock.addresses[0]) if client == "pool" else channel, READ)
    stock.refusals = inf
    await open_breaker(pool, stock.addresses[0])
    stock.refusals = 0
    assert await errors_of(call, 10) == []
    stock.refusals = inf
    asyncio.get_running_loop().call_later(0.1, setattr, stock, "refusals", 0)
    await call("needs a token")


@pytest.mark.parametrize(("config", "timeout"), [(None, 30), (PATIENT, 0.6)], ids=["delays", "deadline"])
@pytest.mark.parametrize("client", ["pool", "balanced"])
async def test_a_call_that_cannot_outlast_the_pause_fails_at_once(serve, client, config, timeout):
    stock = await serve(config=config)
    pool = await pool_for(stock)
    stock.refusals = inf
    await open_breaker(pool, stock.addresses[0])
    channel = pool.channel(stock.addresses[0]) if client == "pool" else rpc.BalancedChannel(stock.addresses, pool=pool)
    began = time.monotonic()
    with pytest.raises(BreakerOpen):
        await channel.unary_unary(READ, b"", bytes, timeout=timeout)
    assert time.monotonic() - began < 0.05


async def test_a_balanced_call_waits_for_the_breaker_whose_pause_ends_first(serve):
    stock = await serve(2)
    breaker = rpc.BreakerConfig(open_time=5)
    pool = await stock.enter_async_context(rpc.ConnectionPool(breaker=breaker, config=PATIENT))
    channel = rpc.BalancedChannel(stock.addresses, pool=pool)
    await errors_of(partial(call_on, channel, READ), 4, 0.01)
    stock.refusals = inf
    await open_breaker(pool, stock.addresses[1])
    await asyncio.sleep(3.5)
    await open_breaker(pool, stock.addresses[0])
    stock.refusals = 0
    assert await channel.unary_unary(READ, b"", bytes, timeout=3.9) == b"7"


@pytest.mark.parametrize(
    ("has_other", "breaker", "probes"),
    [
        (False, rpc.BreakerConfig(), range(13, 17)),
        (True, rpc.BreakerConfig(), range(3, 5)),
        (False, rpc.BreakerConfig(open_time=1), range(3, 5)),
        (False, rpc.BreakerConfig(max_open_time=10), range(3, 5)),
    ],
)
@pytest.mark.parametrize("waits", [False, slow(True)])
async def test_the_default_pause_doubles_only_beside_another_server(serve, has_other, breaker, probes, waits):
    stock = await serve()
    others = (await serve()).addresses if has_other else []
    pool = await stock.enter_async_context(rpc.ConnectionPool(breaker=breaker))
    config = {"methodConfig": [{"name": [{}], "waitForReady": waits, "timeout": "0.1s"}]}
    channel = rpc.BalancedChannel(stock.addresses + others, pool=pool, policy="round_robin", service_config=config)
    stock.refusals = inf
    await open_breaker(pool, stock.addresses[0])
    stock.attempts.clear()
    await errors_of(partial(call_on, channel, READ), 100, 0.16)
    assert stock.attempts.total() in probes


# ---------------------------------------------------------------- attempt_timeout


def limited(retries):
    """Return settings with the `attempt_timeout` that the manual advises for calls of 0.2 s."""
    return rpc.TransportConfig(retry_attempts=retries, attempt_timeout=0.6)


async def slow_for_a_while(stock, rate):
    """Make calls for 20 s to two workers that need 0.2 s for a call, but 1 s at first. Return the last calls' time."""
    stock.workers = asyncio.Semaphore(2)
    stock.seconds = 1
    asyncio.get_running_loop().call_later(3, setattr, stock, "seconds", 0.2)
    errors = asyncio.create_task(errors_of(partial(stock.call, READ), int(20 * rate), 1 / rate))
    await asyncio.sleep(20)  # the workers need some of this time for their backlog
    seconds = await assert_first_attempts_succeed(stock, READ, 1 / rate)
    assert await errors == []
    return seconds


@pytest.mark.parametrize("rate", [slow(6), 7.5])
@pytest.mark.parametrize("retries", [slow(1), slow(3), 8])
@pytest.mark.parametrize("client", WITH_BREAKER)
async def test_attempt_timeout_keeps_no_server_overloaded_that_was_slow(connect, client, retries, rate):
    assert await slow_for_a_while(await connect(client, limited(retries)), rate) < 0.6


@pytest.mark.slow
@pytest.mark.parametrize("retry", [RETRY, rpc.RetryConfig(idempotent_methods={READ}, budget_tokens=0)])
@pytest.mark.parametrize("client", ["pool", "balanced"])
async def test_the_same_holds_for_other_stubs_and_with_the_budget_turned_off(serve, client, retry):
    stock = await serve()
    pool = await stock.enter_async_context(rpc.ConnectionPool(limited(8), retry=retry))
    channel = pool.channel(stock.addresses[0]) if client == "pool" else rpc.BalancedChannel(stock.addresses, pool=pool)
    stock.call = partial(request_on, channel)
    assert await slow_for_a_while(stock, 7.5) < 0.6


async def test_two_phase_commit_keeps_its_limit_since_it_has_other_nodes(serve):
    stock = await serve()
    retry = rpc.RetryConfig(budget_tokens=0)
    pool = await stock.enter_async_context(rpc.ConnectionPool(limited(3), retry=retry))
    me = NodeId("coordinator")
    sender = TwoPhaseSender(me, stock, pool=pool)
    stock.seconds = 1

    def send(name):
        return sender.send_message(AddressableReference.of("Account", name), Commit(TransactionId.new(me)))

    assert await errors_of(send, 5) == []
    await send("last")
    assert stock.attempts["last"] == 4


async def longest_of(call, count, gap):
    seconds = []

    async def timed(name):
        began = time.monotonic()
        await call(name)
        seconds.append(time.monotonic() - began)

    assert await errors_of(timed, count, gap) == []
    return max(seconds)


@pytest.mark.parametrize("retries", [1, slow(3), slow(8)])
async def test_one_frozen_server_is_left_in_time(serve, retries):
    stock = await serve(3, limited(retries))
    channel = rpc.BalancedChannel(stock.addresses, pool=await pool_for(stock), policy="round_robin")
    await errors_of(partial(call_on, channel, READ), 6, 0.1)
    stock.frozen = {next(iter(stock.peers))}
    assert await longest_of(partial(call_on, channel, READ), 60, 0.1) < 0.8


@pytest.mark.parametrize("client", ["pool_channel", slow("pool_call"), slow("balanced")])
async def test_one_frozen_server_behind_a_proxy_is_left_in_time(connect, client):
    stock = await connect(client, limited(8))
    draws = random.Random(1)

    class Proxy:
        """Sends each attempt to any of three backends, so a retry may meet the frozen backend again."""

        async def __aenter__(self):
            if draws.randrange(3) == 0:
                await asyncio.Event().wait()

        async def __aexit__(self, *error):
            pass

    stock.workers = Proxy()
    assert await errors_of(partial(stock.call, READ), 200, 0.05) == []


@pytest.mark.parametrize("client", ["pool_channel", slow("pool_call"), slow("balanced")])
async def test_calls_survive_a_proxy_that_fails_over_from_a_frozen_server(connect, client):
    stock = await connect(client, rpc.TransportConfig(retry_attempts=8, attempt_timeout=2, request_timeout=20))
    fails_over_at = time.monotonic() + 10

    class Proxy(nullcontext):
        async def __aenter__(self):
            if time.monotonic() < fails_over_at:
                await asyncio.Event().wait()

    stock.workers = Proxy()
    assert await errors_of(partial(stock.call, READ), 40, 0.25) == []


@pytest.mark.parametrize("end", ["quick calls", "time"])
@pytest.mark.parametrize("client", ["pool_channel", slow("pool_call"), slow("balanced")])
async def test_attempt_timeout_applies_again_after_its_pause(connect, client, end):
    async def attempts_of_a_slow_call(name):
        stock.seconds = 1
        await stock.call(READ, name)
        return stock.attempts[name.encode()]

    stock = await connect(client, limited(3))
    assert await attempts_of_a_slow_call("first") == 4
    await errors_of(partial(stock.call, READ), 5)
    assert await attempts_of_a_slow_call("paused") == 1
    if end == "time":
        await asyncio.sleep(20 * 0.6)
    else:
        stock.seconds = 0
        await errors_of(partial(stock.call, READ), 60)
    assert await attempts_of_a_slow_call("last") > 1


# ---------------------------------------------------------------- connections


def through_pool_call(pool, address):
    return lambda name: pool.call(address, partial(call_on, path=READ, name=name), method=READ)


def through_pool(make_call, path):
    return lambda pool, address: partial(make_call, pool.channel(address), path)


def through_balancer(make_call, path, **options):
    return lambda pool, address: partial(make_call, rpc.BalancedChannel(address, pool=pool, **options), path)


HEDGING = {"maxAttempts": 2, "hedgingDelay": "10s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
HEDGED = {"methodConfig": [{"name": [{}], "hedgingPolicy": HEDGING}]}
WAYS = {
    "pool_call": through_pool_call,
    "pool_stub": through_pool(call_on, READ),
    "pool_request": through_pool(request_on, READ),
    "pool_stream": through_pool(call_on, WATCH),
    "balanced_stub": through_balancer(call_on, READ),
    "balanced_request": through_balancer(request_on, READ),
    "balanced_stream": through_balancer(call_on, WATCH),
    "retry_policy": through_balancer(call_on, READ, service_config=retry_policy(2, "0.1s")),
    "hedged_stub": through_balancer(call_on, READ, service_config=HEDGED),
    "hedged_request": through_balancer(request_on, READ, service_config=HEDGED),
}


async def two_connections(stock, config):
    """Return a pool that has two connections to the only server."""
    pool = rpc.ConnectionPool(config, retry=RETRY, pool=rpc.PoolConfig(soft_stream_limit=12))
    await stock.enter_async_context(pool)
    stock.seconds = 0.05
    for burst in (16, 4):
        await errors_of(partial(call_on, pool.channel(stock.addresses[0]), READ), burst)
    assert len(stock.peers) == 2
    return pool


@pytest.mark.parametrize("broken", [0, 1])
@pytest.mark.parametrize("way", WAYS)
async def test_a_retry_avoids_the_connection_on_which_its_own_call_has_failed(serve, way, broken):
    stock = await serve()
    pool = await two_connections(stock, rpc.TransportConfig(retry_attempts=1))
    peer = list(stock.peers)[broken]
    stock.broken = {peer}
    stock.peers.clear()
    assert await errors_of(WAYS[way](pool, stock.addresses[0]), 10) == []
    assert stock.peers[peer] == 5


async def test_pool_call_avoids_the_connection_whose_reply_its_function_has_rejected(serve):
    stock = await serve()
    pool = await two_connections(stock, rpc.TransportConfig(retry_attempts=1))
    stock.peers.clear()

    async def reject(channel):
        await call_on(channel, READ, "call")
        raise rpc.Unavailable("the reply is stale")

    with pytest.raises(rpc.Unavailable):
        await pool.call(stock.addresses[0], reject, method=READ)
    assert list(stock.peers.values()) == [1, 1]


@pytest.mark.parametrize("retries", [1, slow(8)])
@pytest.mark.parametrize("way", ["pool_call", "pool_stub", "pool_request", "balanced_stub", "balanced_request"])
async def test_one_frozen_connection_is_left_in_time(serve, way, retries):
    stock = await serve()
    pool = await two_connections(stock, limited(retries))
    stock.frozen = {next(iter(stock.peers))}
    assert await longest_of(WAYS[way](pool, stock.addresses[0]), 30, 0.2) < 0.8
