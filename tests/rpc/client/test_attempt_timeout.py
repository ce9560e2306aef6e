"""`attempt_timeout` on loopback: which attempts it limits, as the server sees them, and what follows a timeout.

A test reads a limit from the deadline that the server gets. Only those that let an attempt stall use a short one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite.errors import Executed, OverloadedError, Status
from orbit_lite.rpc import (
    BalancedChannel,
    BreakerConfig,
    ConnectionPool,
    Deadline,
    DeadlineExceeded,
    RetryConfig,
    TransportConfig,
    Unavailable,
    current_call,
    current_deadline,
    deadline_scope,
)
from tests.helpers.echo import PATH

REQUEST = StringValue("a")
#: Seconds: a limit that a test waits for, one that no test reaches, and the time of a whole call.
SHORT = 0.02
LONG = 100.0
WHOLE = 1000.0

Ask = Callable[[], Awaitable[object]]


@dataclass
class Ends:
    """A pool and its server. times_left: the seconds that each attempt had when it arrived."""

    pool: ConnectionPool
    url: str
    times_left: list[float]

    @property
    def limited(self) -> list[bool]:
        return [seconds < 2 * LONG for seconds in self.times_left]

    def by_channel(self) -> Ask:
        channel = self.pool.channel(self.url)
        return lambda: channel.unary_unary(PATH, REQUEST, StringValue)

    def by_call(self) -> Ask:
        return lambda: self.pool.call(self.url, lambda one: one.unary_unary(PATH, REQUEST, StringValue), method=PATH)

    def by_balancer(self, **options: Any) -> Ask:
        channel = BalancedChannel(self.url, pool=self.pool, **options)
        return lambda: channel.unary_unary(PATH, REQUEST, StringValue)

    def by_balanced_request(self) -> Ask:
        channel = BalancedChannel(self.url, pool=self.pool)
        return lambda: request(channel, Cardinality.UNARY_UNARY)


async def request(channel: Any, cardinality: Cardinality) -> object:
    async with channel.request(PATH, cardinality, StringValue, StringValue, timeout=WHOLE) as call:
        await call.send_message(REQUEST, end=True)
        return await call.recv_message()


@pytest.fixture(params=[Ends.by_channel, Ends.by_call, Ends.by_balancer, Ends.by_balanced_request])
def way(request: pytest.FixtureRequest) -> Any:
    return request.param


async def answer(attempt: int) -> None:
    """Let every attempt succeed."""


async def stall_if_limited(attempt: int) -> None:
    deadline = current_deadline()
    if deadline is None or deadline.remaining() < LONG:
        await asyncio.Event().wait()


async def fail(attempt: int) -> None:
    raise Unavailable("not now")


@pytest.fixture
async def connect(serve: Any) -> AsyncIterator[Callable[..., Awaitable[Ends]]]:
    async def make(
        behave: Callable[[int], Awaitable[None]],
        attempt_timeout: float | None,
        *,
        retries: int = 2,
        cardinality: Cardinality = Cardinality.UNARY_UNARY,
        **retry: Any,
    ) -> Ends:
        times_left: list[float] = []

        async def handle(stream: Any) -> None:
            message = await stream.recv_message()
            times_left.append(stream.deadline.remaining())
            await behave(len(times_left))
            await stream.send_message(message)

        served = await serve(handle, cardinality)
        config = TransportConfig(
            request_timeout=WHOLE, attempt_timeout=attempt_timeout, retry_attempts=retries, retry_backoff_initial=0.0
        )
        retry.setdefault("idempotent_methods", {PATH})
        pool = ConnectionPool(config, retry=RetryConfig(**retry), breaker=BreakerConfig(failures=4))
        await stack.enter_async_context(pool)
        url = f"http://127.0.0.1:{served.server.port}"
        await pool.get_connection(url)
        return Ends(pool, url, times_left)

    async with AsyncExitStack() as stack:
        yield make


async def test_attempts_that_stall_are_retried_and_open_no_breaker(connect: Any, way: Any) -> None:
    ends = await connect(stall_if_limited, SHORT, retries=5)
    assert await way(ends)() == REQUEST
    assert ends.pool.stats.total_requests == 6
    assert ends.pool.stats.total_errors == 5


async def test_the_last_attempt_has_all_the_time_that_is_left(connect: Any, way: Any) -> None:
    ends = await connect(fail, LONG)
    with pytest.raises(Unavailable):
        await way(ends)()
    assert ends.limited == [True, True, False]


@pytest.mark.parametrize(
    ("attempt_timeout", "settings"),
    [
        (None, {}),
        (LONG, {"idempotent_methods": ()}),
        (LONG, {"retries": 0}),
        (LONG, {"retryable_codes": {Status.UNAVAILABLE}}),
    ],
)
async def test_an_attempt_that_no_retry_could_follow_has_no_limit(
    connect: Any, way: Any, attempt_timeout: float | None, settings: dict[str, Any]
) -> None:
    ends = await connect(answer, attempt_timeout, **settings)
    await way(ends)()
    assert ends.limited == [False]


async def test_the_deadline_of_the_caller_still_ends_the_call(connect: Any, way: Any) -> None:
    ends = await connect(stall_if_limited, SHORT, retries=100, budget_tokens=0)
    with deadline_scope(Deadline.after(3 * SHORT)), pytest.raises(DeadlineExceeded):
        await way(ends)()


async def test_calls_that_stall_together_all_succeed_and_spend_the_budget(connect: Any, way: Any) -> None:
    ends = await connect(stall_if_limited, SHORT, retries=100, budget_tokens=10, budget_ratio=0)
    ask = way(ends)
    assert await asyncio.gather(*(ask() for _ in range(20))) == [REQUEST] * 20
    errors = ends.pool.stats.total_errors
    assert 20 <= errors <= 24  # the first four timeouts leave enough tokens for another limited attempt
    assert await ask() == REQUEST
    assert ends.pool.stats.total_errors == errors


async def test_a_call_may_have_run_if_any_attempt_may_have(connect: Any, way: Any) -> None:
    async def time_out_and_refuse(attempt: int) -> None:
        if attempt == 1:
            raise DeadlineExceeded("too slow")
        raise current_call().refuse(OverloadedError("not now"))

    ends = await connect(time_out_and_refuse, LONG, retries=1)
    with pytest.raises(OverloadedError) as caught:
        await way(ends)()
    assert caught.value.executed is Executed.MAYBE


async def test_streams_have_no_limit(connect: Any) -> None:
    ends = await connect(answer, LONG, cardinality=Cardinality.UNARY_STREAM)
    await request(ends.pool.channel(ends.url), Cardinality.UNARY_STREAM)
    await request(BalancedChannel(ends.url, pool=ends.pool), Cardinality.UNARY_STREAM)
    assert ends.limited == [False, False]


async def test_channels_that_do_not_retry_have_no_limit(connect: Any) -> None:
    ends = await connect(answer, LONG)
    await ends.pool.channel(ends.url, retry=False).unary_unary(PATH, REQUEST, StringValue)
    await ends.pool.reserve(ends.url).unary_unary(PATH, REQUEST, StringValue)
    assert ends.limited == [False, False]


async def test_hedging_and_a_retry_policy_take_precedence(connect: Any) -> None:
    policy = {
        "maxAttempts": 3,
        "initialBackoff": "0.1s",
        "maxBackoff": "1s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    ends = await connect(answer, LONG)
    await ends.by_balancer(service_config={"methodConfig": [{"name": [{}], "retryPolicy": policy}]})()
    await ends.by_balancer(retry=RetryConfig(idempotent_methods=frozenset({PATH}), hedging_delay=LONG))()
    assert ends.limited == [False, False]


async def test_actor_calls_have_no_limit() -> None:
    from orbit_lite import OrbitClient, OrbitNode, actor

    @actor("Clock")
    class Clock:
        async def time_left(self) -> float:
            deadline = current_deadline()
            assert deadline is not None
            return deadline.remaining()

    config = TransportConfig(attempt_timeout=0.001)
    retry = RetryConfig(idempotent_methods=frozenset({"/Clock/time_left"}))
    async with OrbitNode(port=0, actors=[Clock]) as node, OrbitClient(node.url, config=config, retry=retry) as client:
        assert await client.actor(Clock, "a").time_left() > 0.001
