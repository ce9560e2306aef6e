"""OrbitClient against nodes that refuse, pass on, or are not what they should be."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from typing import Any

import pytest

from orbit_lite._base.backoff import Backoff
from orbit_lite.actors import actor
from orbit_lite.errors import (
    ConfigurationError,
    ConnectError,
    DrainingError,
    Executed,
    LeaseExpired,
    LoadShed,
    OrbitError,
    OverloadedError,
    Status,
)
from orbit_lite.model import Attempt, InvocationRequest, JsonText, NodeId
from orbit_lite.node import OrbitClient, OrbitNode
from orbit_lite.node.client.nodes import Failover
from orbit_lite.rpc import (
    Address,
    BreakerConfig,
    Deadline,
    RetryConfig,
    Server,
    TransportConfig,
    Unavailable,
    deadline_scope,
)
from tests.helpers.loopback import listening
from tests.helpers.waiting import until
from tests.node.client.stand_in import Node

pytestmark = pytest.mark.quick


@pytest.fixture
async def start(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Callable[..., Awaitable[Node]]]:
    monkeypatch.setattr("orbit_lite.rpc.client.balance.member.ATTEMPT_DELAY", 30.0)  # the machine may be slow
    async with AsyncExitStack() as stack:

        async def begin(name: str, **options: Any) -> Node:
            node = Node(name, **options)
            server = node.server = await stack.enter_async_context(listening(Server(node.services)))
            node.url = f"http://127.0.0.1:{server.port}"
            return node

        yield begin


async def call(client: OrbitClient, **options: Any) -> object:
    return await client.actor("Account", "a").invoke("get", **options)


async def test_neither_client_nor_node_retries_if_retries_are_off(start: Any) -> None:
    bad, transport = await start("bad"), TransportConfig(retry_attempts=0)
    bad.error = DrainingError("it stops")
    node = OrbitNode(port=0, transport=transport, placement={"Account": bad.node_id}, seed_nodes={bad.node_id: bad.url})
    async with OrbitClient(bad.url, config=transport) as client, node:
        for calls, caller in enumerate((client, node), 1):
            with pytest.raises(DrainingError):
                await caller.actor("Account", "a").invoke("get", timeout=5.0)
            assert bad.calls == calls


@pytest.mark.parametrize("error", [LeaseExpired("it is cut off", retryable=True), DrainingError("it stops")])
async def test_a_node_that_is_cut_off_or_stops_spoils_no_call(start: Any, error: OrbitError) -> None:
    good, bad = await start("good"), await start("bad")
    bad.error = error
    async with OrbitClient([bad.url, good.url]) as client:
        assert {await call(client) for _ in range(50)} == {"good"}
        assert [value async for value in client.actor("Account", "a").stream("all")] == ["good"]
    assert bad.calls < 10


@actor("Feed")
class Feed:
    async def read(self) -> AsyncIterator[int]:
        yield 1
        yield 2

    async def count(self) -> int:
        return 2


async def test_a_client_that_only_streams_learns_the_home() -> None:
    async with (
        OrbitNode(port=0, actors=[Feed]) as home,
        OrbitNode(port=0, seed_nodes={home.node_id: home.url}) as desk,
        OrbitClient(desk.url) as client,
    ):
        await desk.wait_for_members(2)
        assert desk.server is not None
        forwarded, made = desk.server.stats.method("/orbit.lite.Actors/Stream").requests, 0
        while sum(forwarded.counts) == made:
            assert [value async for value in client.actor(Feed, "news").read()] == [1, 2]
            made += 1
            assert made < 200


async def test_a_client_that_only_runs_transactions_learns_the_home() -> None:
    async with (
        OrbitNode(port=0, actors=[Feed]) as home,
        OrbitNode(port=0, seed_nodes={home.node_id: home.url}) as desk,
        OrbitClient(desk.url) as client,
    ):
        await desk.wait_for_members(2)
        for _ in range(200):
            assert await client.transact(client.actor(Feed, "news").count) == 2
            if home.actors.transactions.tally:
                return
        pytest.fail("the home has coordinated no transaction")


async def test_a_call_that_may_have_run_does_not_run_again(start: Any) -> None:
    good, bad = await start("good"), await start("bad")
    bad.error = DrainingError("it was cut off while it ran", executed=Executed.MAYBE)
    async with OrbitClient([bad.url, good.url]) as client:
        with pytest.raises(DrainingError) as failed:
            await call(client)
    assert failed.value.executed is Executed.MAYBE


async def test_a_durable_actor_gets_a_call_again_that_may_have_run(start: Any) -> None:
    good, bad = await start("good"), await start("bad")
    good.is_durable = True
    bad.error = DrainingError("it was cut off while it ran", executed=Executed.MAYBE)
    async with OrbitClient([bad.url, good.url]) as client:
        assert await call(client) == "good"
        assert bad.ids == good.ids
        await call(client)
    assert len(set(good.ids)) == 2


@pytest.mark.parametrize("stalled", ["_choose", "after"])
async def test_a_retry_that_misses_the_deadline_leaves_the_last_error(start: Any, monkeypatch, stalled: str) -> None:
    node = await start("a")
    step = getattr(Failover, stalled)

    async def stall(failover: Failover, *arguments: Any) -> Any:
        """Lose the rest of the time, as a busy machine may."""
        way = await step(failover, *arguments)
        failover.retries.deadline = time.monotonic()
        deadlines.enter_context(deadline_scope(Deadline(failover.retries.deadline)))
        return way

    async with OrbitClient(node.url) as client:
        assert await call(client) == "a"
        node.error = DrainingError("it is stopping", executed=Executed.NO)
        monkeypatch.setattr(Failover, stalled, stall)
        with ExitStack() as deadlines, pytest.raises(DrainingError):
            await call(client)
    assert node.calls == 2


async def test_a_client_goes_on_trying_until_the_calls_time_is_over(
    start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.rpc.RetryPolicy.failover", Backoff(0.0001, 3600.0, growth=1e8))
    node = await start("n1")
    node.error = DrainingError("it stops")
    async with OrbitClient(node.url) as client:
        with pytest.raises(DrainingError):
            await call(client)
        assert node.calls == 2  # the second pause would end after the deadline


async def test_a_node_that_cannot_be_reached_fails_the_call_at_once() -> None:
    async with OrbitClient("http://127.0.0.1:1") as client:
        with pytest.raises(ConnectError):
            await call(client)


async def test_later_calls_go_to_the_actors_home(start: Any) -> None:
    entrance, home = await start("entrance"), await start("home")
    entrance.home = home
    async with OrbitClient(entrance.url) as client:
        async with asyncio.timeout(20):
            while await call(client) != "home":
                pass  # until the two have met
        entrance.error = Unavailable("it is asked no more")
        assert await call(client) == "home"


async def test_all_actors_of_an_unreachable_home_are_forgotten_at_once(start: Any) -> None:
    """Otherwise a call for each of them waits for another dial."""
    entrance, home = await start("entrance"), await start("home")
    entrance.home = home
    async with OrbitClient(entrance.url) as client:
        for key in "ab":
            while await client.actor("Account", key).invoke("get") != "home":
                pass  # until the two have met
        entrance.home = None
        home.server.close()
        await home.server.wait_closed()
        entrance.is_durable = True  # the call may still be sent on the closed connection
        assert await call(client) == "entrance"
        assert not client._nodes.homes.of_actor


async def test_another_node_at_the_address_of_a_home_gets_no_call(start: Any, caplog: pytest.LogCaptureFixture) -> None:
    entrance, home = await start("entrance"), await start("home")
    entrance.home = home
    home.node_id = NodeId("expected")
    async with OrbitClient(entrance.url) as client:
        while "(default:expected) was expected" not in caplog.text:
            assert await call(client) == "passed on"
        assert await call(client) == "passed on"
    assert not home.calls


async def test_a_home_that_could_not_be_met_is_forgotten_until_it_is_named_again(
    start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.node.client.nodes._MEETINGS", 0)
    entrance, home = await start("entrance"), await start("home")
    entrance.home = home
    async with OrbitClient(entrance.url) as client:
        assert await call(client) == "passed on"
        await asyncio.gather(*client._nodes._tasks.running)
        assert not client._nodes.homes.learned
        assert await call(client) == "passed on"


async def test_a_node_of_orbit_rs_is_called_by_its_stream(start: Any) -> None:
    node = await start("n1", has_actors=False)
    async with OrbitClient(node.url) as client:
        assert [await call(client), await call(client)] == ["n1", "n1"]


def test_a_client_needs_a_node() -> None:
    with pytest.raises(ConfigurationError, match="server_urls"):
        OrbitClient([])


async def test_a_client_finds_nodes_by_dns_and_prefers_its_zone(start: Any) -> None:
    far, near = await start("far"), await start("near")
    named = near.url.replace("http://127.0.0.1", "dns:///localhost")
    async with OrbitClient([Address(far.url, "b"), Address(named, "a")], zone="a") as client:
        while await call(client) != "near":
            pass
        assert {await call(client) for _ in range(10)} == {"near"}


async def test_a_shed_call_is_retried_for_as_long_as_it_has_time(start: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.RetryPolicy.failover", Backoff(0.0))
    busy, other = await start("busy"), await start("other")
    busy.error = other.error = LoadShed("too much")
    async with OrbitClient([busy.url, other.url], policy="round_robin") as client:
        calling = asyncio.create_task(call(client))
        while busy.calls + other.calls < 10 and not calling.done():
            await asyncio.wait([calling], timeout=0.001)
        other.error = None
        assert await calling == "other"


async def test_a_call_waits_for_the_breaker_of_the_only_node(start: Any) -> None:
    node = await start("n1")
    async with OrbitClient(node.url, breaker=BreakerConfig(open_time=0.02)) as client:
        client._nodes.pool._endpoint(node.url).admission.breaker.open(time.monotonic(), 1.0)
        client._nodes.pool._endpoint(node.url).admission.is_active = True
        assert await call(client) == "n1"


async def test_a_node_may_be_replaced_while_a_call_pauses(start: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.client.pool.LINGER", 0.0)
    old, new = await start("old"), await start("new")
    old.error = DrainingError("it stops")
    pausing = asyncio.Event()

    class Announced(Backoff):
        def after(self, failures: int, draw: float) -> float:
            pausing.set()
            return 0.05

    async def nodes() -> AsyncIterator[list[str]]:
        yield [old.url]
        await pausing.wait()
        yield [new.url]
        await asyncio.Event().wait()

    monkeypatch.setattr("orbit_lite.rpc.RetryPolicy.failover", Announced())
    async with OrbitClient(nodes) as client:
        assert await call(client) == "new"


def for_actors(**rules: Any) -> dict[str, Any]:
    return {"methodConfig": [{"name": [{"service": "orbit.lite.Actors"}], **rules}]}


async def test_a_retry_policy_limits_the_attempts(start: Any) -> None:
    node = await start("n1")
    node.error = LoadShed("too much")
    pauses = {"initialBackoff": "0.001s", "maxBackoff": "0.001s", "backoffMultiplier": 1}
    config = for_actors(retryPolicy={"maxAttempts": 3, "retryableStatusCodes": ["UNAVAILABLE"], **pauses})
    async with OrbitClient(node.url, service_config=config) as client:
        with pytest.raises(LoadShed):
            await call(client)
    assert node.calls == 3


@pytest.mark.parametrize(("timeout", "scope"), [("0.02s", 3600), ("3600s", 0.02)])
async def test_the_service_config_or_the_scope_ends_the_wait_for_a_node(timeout: str, scope: float) -> None:
    async with OrbitClient("127.0.0.1:1", service_config=for_actors(timeout=timeout, waitForReady=True)) as client:
        with deadline_scope(Deadline.after(scope)), pytest.raises(ConnectError):
            await call(client, timeout=3600)


@pytest.mark.usefixtures("idle_time")
async def test_errors_of_actors_open_no_breaker(start: Any) -> None:
    node = await start("n1")
    node.error = Unavailable("the actor's database is down", retryable=False, executed=Executed.YES)
    async with OrbitClient(node.url, breaker=BreakerConfig(failures=1)) as client:
        with pytest.raises(OrbitError):
            await call(client, timeout=0.1)
        node.error = None
        assert await call(client) == "n1"


@pytest.mark.usefixtures("idle_time")
async def test_a_client_says_why_none_of_its_nodes_can_be_reached() -> None:
    async with OrbitClient("127.0.0.1:1,127.0.0.1:2", connection_timeout=0.02) as client:
        with pytest.raises(ConnectError, match=r"no endpoint is ready: .*:1: .*:2: "):
            await call(client)


@pytest.mark.parametrize(("field", "calls"), [("maxRequestMessageBytes", 0), ("maxResponseMessageBytes", 1)])
async def test_the_service_config_limits_the_size_of_messages(start: Any, field: str, calls: int) -> None:
    node = await start("n1")
    async with OrbitClient(node.url, service_config=for_actors(**{field: 3})) as client:
        with pytest.raises(OrbitError) as raised:
            await call(client)
    assert (raised.value.code, node.calls) == (Status.RESOURCE_EXHAUSTED, calls)
    assert (raised.value.executed is Executed.NO) == (not calls)


async def test_the_service_config_limits_the_time_of_streams(start: Any) -> None:
    node = await start("n1")
    node.hangs = 1
    async with OrbitClient(node.url, service_config=for_actors(timeout="1s"), request_timeout=3600) as client:
        with pytest.raises(TimeoutError):
            await anext(client.actor("Account", "a").stream("all"))


GET = frozenset({"/Account/get"})
NAMED = {"service": "Account", "method": "get"}
HEDGED = {"maxAttempts": 2, "hedgingDelay": "0.01s"}


@pytest.mark.parametrize(
    "settings",
    [
        {"retry": RetryConfig(idempotent_methods=GET, hedging_delay=0.01)},
        {"retry": RetryConfig(idempotent_methods=GET), "service_config": for_actors(hedgingPolicy=HEDGED)},
        {"service_config": {"methodConfig": [{"name": [NAMED], "hedgingPolicy": HEDGED}]}},
    ],
)
async def test_an_idempotent_call_is_hedged_through_another_node(start: Any, settings: dict[str, Any]) -> None:
    slow, quick = await start("slow"), await start("quick")
    async with OrbitClient([slow.url, quick.url], policy="round_robin", **settings) as client:
        while not slow.calls or not quick.calls:  # both are connected then
            await client.actor("Other", "a").invoke("get")
        slow.hangs = 100
        while slow.hangs == 100:
            assert await call(client) == "quick"
        await slow.was_left.wait()


@pytest.mark.parametrize("name", [{}, {"service": "orbit.lite.Actors"}, {"service": "Account"}])
async def test_a_hedging_policy_that_names_no_method_makes_no_actor_run_a_call_twice(
    start: Any, caplog: pytest.LogCaptureFixture, name: dict[str, str]
) -> None:
    nodes, config = (
        [await start("n1"), await start("n2")],
        {"methodConfig": [{"name": [name], "hedgingPolicy": HEDGED}]},
    )
    async with OrbitClient(
        [node.url for node in nodes], service_config=config, config=TransportConfig(retry_attempts=0)
    ) as client:
        assert await hanging_calls(client, nodes) == 1
    assert "hedges only" in caplog.text


async def hanging_calls(client: OrbitClient, nodes: list[Node], least: int = 1) -> int:
    """Make a call that no node answers. Wait for `least` attempts, and a while for more. Return their number."""
    while not all(node.calls for node in nodes):
        await client.actor("Other", "a").invoke("get")
    for node in nodes:
        node.hangs = 100
    calling = asyncio.create_task(call(client, timeout=60.0))
    await until(lambda: sum(100 - node.hangs for node in nodes) >= least, every=0.001)
    await asyncio.wait([calling], timeout=0.5)
    assert calling.cancel(), "the call has ended"
    await asyncio.wait([calling])
    return sum(100 - node.hangs for node in nodes)


@pytest.mark.parametrize("count", [1, 2])
async def test_a_client_hedges_a_call_only_if_it_has_another_node(start: Any, count: int) -> None:
    nodes = [await start(f"n{number}") for number in range(count)]
    retry, config = RetryConfig(idempotent_methods=GET, hedging_delay=0.01), TransportConfig(retry_attempts=0)
    async with OrbitClient([node.url for node in nodes], retry=retry, config=config) as client:
        assert await hanging_calls(client, nodes, count) == count


async def test_hedging_adds_no_attempts_for_an_overloaded_actor(start: Any) -> None:
    nodes = [await start("n1"), await start("n2")]
    for node in nodes:
        node.error = OverloadedError("its mailbox is full")
    retry = RetryConfig(idempotent_methods=GET, hedging_delay=60.0)
    async with OrbitClient([node.url for node in nodes], retry=retry) as client:
        with pytest.raises(OverloadedError):
            await call(client)
    assert sum(node.calls for node in nodes) == 1


@pytest.mark.parametrize("kind", ["client", "node"])
async def test_only_an_idempotent_call_runs_again_at_an_actor_without_state(start: Any, kind: str) -> None:
    class Fragile(Node):
        async def handle(self, request: InvocationRequest, **options: Any) -> JsonText:
            is_first = request.attempt is Attempt.FIRST
            self.error = LeaseExpired("it ran, perhaps", executed=Executed.MAYBE) if is_first else None
            return await super().handle(request, **options)

    home, retry = Fragile("home"), RetryConfig(idempotent_methods=GET)
    async with listening(Server(home.services)) as server:
        url = f"http://127.0.0.1:{server.port}"
        settings: dict[str, Any] = {"placement": {"Account": home.node_id}, "seed_nodes": {home.node_id: url}}
        caller = OrbitClient(url, retry=retry) if kind == "client" else OrbitNode(port=0, retry=retry, **settings)
        async with caller:
            assert await caller.actor("Account", "a").invoke("get") == "home"
            with pytest.raises(LeaseExpired):
                await caller.actor("Account", "a").invoke("put")


@pytest.mark.usefixtures("idle_time")
async def test_the_pool_forgets_the_ports_of_replaced_shards_and_nodes(
    start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def call_until_the_pool_has(*ports: int) -> None:
        while {int(one.endpoint.rpartition(":")[2]) for one in client._nodes.pool.stats.endpoints} != set(ports):
            await call(client)
            await asyncio.sleep(0.005)

    monkeypatch.setattr("orbit_lite.rpc.client.pool.LINGER", 0.0)
    monkeypatch.setattr("orbit_lite.node.client.sharded_peer.PROBE_INTERVAL", 0.0)
    entrance, home = await start("entrance"), await start("home")
    entrance.home, home.home = home, Node("home/shard-1")
    home.home.url = "http://127.0.0.1:1"
    async with OrbitClient(entrance.url, config=TransportConfig(request_timeout=0.01)) as client:
        for ports in [1, 2], [2, 3]:
            home.shard_ports[:] = ports
            await call_until_the_pool_has(entrance.server.port, home.server.port, *home.shard_ports)
        home.server.close()
        entrance.home = None
        entrance.is_durable = True
        await call_until_the_pool_has(entrance.server.port)
        assert await call(client) == "entrance"
