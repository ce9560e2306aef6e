"""A server whose handlers queue for a full pool keeps answering, sheds the surplus unrun, and says why."""

import asyncio
from collections import Counter
from itertools import count
from random import Random

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite import rpc
from orbit_lite.errors import Executed, LoadShed, OrbitError

BUY, LOOK = "/test.Shop/Buy", "/test.Shop/Look"
CAPACITY, TIMEOUT, SECONDS = 20, 2, 16


class Shop:
    """`Buy` holds one of five connections for a quarter of a second. `Look` needs none."""

    def __init__(self):
        self.pool = asyncio.Semaphore(5)
        self.begun = set()

    async def buy(self, call):
        self.begun.add(await call.recv_message())
        async with self.pool:
            await asyncio.sleep(5 / CAPACITY)
        await call.send_message(b"")

    async def look(self, call):
        await asyncio.sleep(0.01)
        await call.send_message(b"")

    def __mapping__(self):
        handlers = {BUY: self.buy, LOOK: self.look}
        return {path: Handler(one, Cardinality.UNARY_UNARY, bytes, bytes) for path, one in handlers.items()}


async def overload(channel, **options):
    """Offer twice the capacity. Return the outcome of each call of the second half, by its path and request."""
    loop, dice, numbers, outcomes = asyncio.get_running_loop(), Random(0), count(), {}

    async def call(path, is_counted):
        request, outcome = b"%d" % next(numbers), None
        try:
            await channel.unary_unary(path, request, bytes, timeout=TIMEOUT, **options)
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
    async with rpc.Server([shop]) as server, rpc.ConnectionPool() as pool:
        await server.start("127.0.0.1", 0)
        address = server.addresses[0]
        async with rpc.Channel.from_url(address) as plain, rpc.BalancedChannel([address]) as balanced:
            yield {"channel": plain, "pool": pool.channel(address), "balanced": balanced}[request.param]


@pytest.mark.slow
@pytest.mark.gate
async def test_a_full_pool_answers_at_its_capacity_and_other_methods_go_on(shop, channel, caplog):
    outcomes = await overload(channel)
    answered = Counter(path for (path, _), error in outcomes.items() if error is None)
    assert answered[BUY] >= 0.85 * CAPACITY * SECONDS / 2
    assert answered[LOOK] == sum(path == LOOK for path, _ in outcomes)

    shed = {request: error for (_, request), error in outcomes.items() if isinstance(error, LoadShed)}
    assert shed
    assert shop.begun.isdisjoint(shed)
    cause = f"calls of {BUY} have expired in their handlers"
    assert {(error.executed, cause in error.message) for error in shed.values()} == {(Executed.NO, True)}
    assert cause in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "metadata"), [(rpc.ServerConfig(max_queue_time=None), {}), (None, {"orbit-critical": "1"})]
)
async def test_what_is_never_shed_gets_no_limit(shop, config, metadata):
    async with rpc.Server([shop], config=config) as server:
        await server.start("127.0.0.1", 0)
        async with rpc.Channel("127.0.0.1", server.port) as channel:
            outcomes = await overload(channel, metadata=metadata)
    assert {type(error) for error in outcomes.values()} == {type(None), rpc.DeadlineExceeded}
