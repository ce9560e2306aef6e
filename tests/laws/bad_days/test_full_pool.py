"""A server whose handlers queue for a full pool refuses no call, and keeps answering behind a `CallLimit`."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from itertools import count
from random import Random

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite import rpc
from orbit_lite.errors import OrbitError
from tests.helpers.loopback import listening

BUY, LOOK = "/test.Shop/Buy", "/test.Shop/Look"
CAPACITY, TIMEOUT, SECONDS = 20, 2, 16


class Shop:
    """`Buy` holds one of five connections for a quarter of a second. `Look` needs none."""

    def __init__(self):
        self.pool = asyncio.Semaphore(5)
        self.limit = rpc.CallLimit(5)

    async def buy(self, call):
        async with self.limit, self.pool:
            await asyncio.sleep(5 / CAPACITY)
        await call.send_message(b"")

    async def look(self, call):
        await asyncio.sleep(0.01)
        await call.send_message(b"")

    def __mapping__(self):
        handlers = {BUY: self.buy, LOOK: self.look}
        return {path: Handler(one, Cardinality.UNARY_UNARY, bytes, bytes) for path, one in handlers.items()}


async def overload(channel):
    """Offer twice the capacity. Return the outcome of each call of the second half, by its path and request."""
    loop, dice, numbers, outcomes = asyncio.get_running_loop(), Random(0), count(), {}

    async def call(path, is_counted):
        request, outcome = b"%d" % next(numbers), None
        try:
            await channel.unary_unary(path, request, bytes, timeout=TIMEOUT)
        except OrbitError as error:
            outcome = error
        if is_counted:
            outcomes[path, request] = outcome

    start = loop.time()
    async with asyncio.TaskGroup() as calls:
        for number, when in enumerate(sorted(dice.uniform(0, SECONDS) for _ in range(2 * CAPACITY * SECONDS))):
            await asyncio.sleep(start + when - loop.time())
            for path in (BUY, LOOK) if number % 10 == 0 else (BUY,):
                calls.create_task(call(path, is_counted=when > SECONDS / 2))
    return outcomes


@pytest.fixture
async def shop():
    return Shop()


@pytest.fixture(params=["channel", "pool", "balanced"])
async def channel(request, shop):
    async with listening(rpc.Server([shop])) as server, rpc.ConnectionPool() as pool:
        address = server.addresses[0]
        async with rpc.Channel.from_url(address) as plain, rpc.BalancedChannel([address]) as balanced:
            yield {"channel": plain, "pool": pool.channel(address), "balanced": balanced}[request.param]


@pytest.mark.slow
@pytest.mark.gate
async def test_a_full_pool_answers_at_its_capacity_and_other_methods_go_on(channel):
    outcomes = await overload(channel)
    answered = Counter(path for (path, _), error in outcomes.items() if error is None)
    assert answered[BUY] >= 0.85 * CAPACITY * SECONDS / 2
    assert answered[LOOK] == sum(path == LOOK for path, _ in outcomes)
    assert {type(error) for error in outcomes.values()} == {type(None), rpc.DeadlineExceeded}


@pytest.mark.slow
async def test_a_server_limits_no_method_by_itself(shop, channel):
    shop.limit = nullcontext()
    outcomes = await overload(channel)
    assert {type(error) for error in outcomes.values()} == {type(None), rpc.DeadlineExceeded}
