"""A balanced channel with real servers."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite.errors import (
    BreakerOpen,
    ConnectError,
    DrainingError,
    Executed,
    InternalError,
    LoadShed,
    OrbitError,
    ParseError,
)
from orbit_lite.rpc import (
    Address,
    BalancedChannel,
    BreakerConfig,
    Cancelled,
    ConnectionPool,
    DeadlineExceeded,
    Endpoint,
    NotFound,
    PoolConfig,
    ResourceExhausted,
    RetryConfig,
    Server,
    TransportConfig,
    Unavailable,
)
from orbit_lite.rpc.client.balance.backend import Locality
from orbit_lite.rpc.client.balance.resolve import locality_of
from orbit_lite.rpc.wire.overload import shed_reply
from orbit_lite.services import GrpcHealthService, HealthState
from orbit_lite.services.health import ServingStatus
from orbit_lite.testing.clock import virtual_time
from tests import needs
from tests.helpers.tls import server_context, trusting
from tests.helpers.tracing import on_each_call
from tests.helpers.waiting import until

PATH = "/test.Who/UNARY_UNARY"
POLL = "/test.Who/Poll"
NOBODY = "127.0.0.1:1"
IDEMPOTENT = RetryConfig(idempotent_methods=frozenset({PATH}))
RETRY = {
    "maxAttempts": 3,
    "initialBackoff": "0.001s",
    "maxBackoff": "0.001s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["UNAVAILABLE"],
}
HEALTH = {"healthCheckConfig": {"serviceName": ""}}


class Replica:
    """Answers with its name when its gate is open, or raises its error."""

    def __init__(self, name: str, **options: Any) -> None:
        self.name, self.url, self.calls = name, "", 0
        self.error: OrbitError | None = None
        self.gate = asyncio.Event()
        self.gate.set()
        self.event = asyncio.Event()  # ends a long poll
        self.health = HealthState()
        self.server = Server([self, GrpcHealthService(self.health)], **options)

    async def answer(self, call: Any) -> None:
        self.calls += 1
        await self.gate.wait()
        if self.error is not None:
            raise call.context.refuse(self.error) if self.error.executed is Executed.NO else self.error
        await call.send_message(self.name.encode())

    async def poll(self, call: Any) -> None:
        await self.event.wait()
        await call.send_message(self.name.encode())

    def __mapping__(self) -> dict[str, Handler]:
        handlers = {f"/test.Who/{kind.name}": Handler(self.answer, kind, bytes, bytes) for kind in Cardinality}
        return handlers | {POLL: Handler(self.poll, Cardinality.UNARY_UNARY, bytes, bytes)}


@pytest.fixture
async def start(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    monkeypatch.setattr("orbit_lite.rpc.client.balance.member.ATTEMPT_DELAY", 30.0)  # the machine may be slow
    monkeypatch.setattr("orbit_lite.rpc.client.balance.resolve.COOLDOWN", 0.0)
    monkeypatch.setattr("orbit_lite.rpc.client.pool.LINGER", 0.001)
    async with AsyncExitStack() as stack:

        async def begin(name: str, *, tls: Any = None, **options: Any) -> Replica:
            replica = Replica(name, **options)
            await stack.enter_async_context(replica.server)
            await replica.server.start("127.0.0.1", 0, ssl=tls)
            replica.url = replica.server.addresses[0]
            return replica

        yield begin


def for_all(**rules: Any) -> dict[str, Any]:
    return {"loadBalancingPolicy": "round_robin", "methodConfig": [{"name": [{}], **rules}]}


async def who(channel: Any, count: int = 1, **options: Any) -> str:
    return "".join([(await channel.unary_unary(PATH, b"?", bytes, **options)).decode() for _ in range(count)])


async def by_request(channel: BalancedChannel, kind: Cardinality = Cardinality.UNARY_UNARY) -> str:
    """Call as betterproto's own stubs do."""
    async with channel.request(f"/test.Who/{kind.name}", kind, bytes, bytes) as call:
        await call.send_message(b"?", end=True)
        return "".join([reply.decode() async for reply in call])


# ---------------------------------------------------------------- endpoints that come and go


@pytest.mark.parametrize("kind", Cardinality)
async def test_calls_of_every_kind_take_turns_and_skip_a_dead_endpoint(start: Any, kind: Cardinality) -> None:
    a, b = await start("a"), await start("b")
    async with BalancedChannel([a.url, NOBODY, b.url], policy="round_robin") as channel:
        assert [await by_request(channel, kind) for _ in range(4)] == list("abab")
        assert repr(channel).endswith("round_robin, 2 ready, 1 down>")


async def test_pick_first_begins_at_the_first_server_again_after_a_single_call_elsewhere(start):
    near, second, far = await start("near"), await start("second"), await start("far")
    near.health.set("", ServingStatus.NOT_SERVING)
    urls = [near.url, second.url, far.url]
    async with BalancedChannel(urls, policy="pick_first", service_config=HEALTH) as channel:
        assert await who(channel) == "second"
        near.health.set("", ServingStatus.SERVING)
        await until(lambda: "2 ready" in repr(channel))
        second.health.set("", ServingStatus.NOT_SERVING)
        await until(lambda: "1 ready" in repr(channel))
        assert await who(channel) == "near"


async def test_no_call_waits_out_the_dial_of_a_silent_endpoint(start: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.client.balance.member.ATTEMPT_DELAY", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = [f"127.0.0.1:{silent.getsockname()[1]}", (await start("a")).url]
        async with ConnectionPool(TransportConfig(connect_timeout=3600)) as pool:
            assert await who(BalancedChannel(urls, pool=pool), 3) == "aaa"


@pytest.mark.usefixtures("idle_time")
async def test_an_ejected_endpoint_is_taken_back_when_it_answers_its_probe(start: Any) -> None:
    a, b = await start("a"), await start("b")
    a.error = DrainingError("later")
    breaker = BreakerConfig(open_time=0.2, max_open_time=3600, recovery_time=0)
    async with ConnectionPool(breaker=breaker, retry=IDEMPOTENT) as pool:
        channel = BalancedChannel([a.url, b.url], policy="round_robin", pool=pool)
        assert await who(channel, 2) == "bb"
        a.error = None
        while await who(channel) != "a":  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        assert await who(channel, 6) == "bababa"


@virtual_time
async def test_an_endpoint_that_fails_is_dialled_with_pauses_though_the_pool_makes_none() -> None:
    loop = asyncio.get_running_loop()
    dials = []

    async def refuse(*_: object) -> None:
        dials.append(loop.time())
        await asyncio.sleep(0.001)
        raise ConnectionRefusedError

    loop.create_connection = refuse
    async with ConnectionPool(pool=PoolConfig(redial_initial=0, redial_max=0)) as pool:
        channel = BalancedChannel(NOBODY, pool=pool, service_config=for_all(waitForReady=True))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(who(channel), 1)
    assert dials[0] == 0
    assert 2 <= len(dials) <= 20


async def test_an_endpoint_that_is_back_gets_calls_again(start: Any) -> None:
    with socket.socket() as held:  # it refuses connections until it listens, and nobody else can take its port
        held.bind(("127.0.0.1", 0))
        urls = [f"127.0.0.1:{held.getsockname()[1]}", (await start("b")).url]
        async with BalancedChannel(urls, policy="round_robin") as channel, Replica("a").server as server:
            assert await who(channel, 4) == "bbbb"
            await server.start(sock=held)
            async with asyncio.timeout(40):
                while await who(channel) != "a":
                    pass


async def test_without_any_endpoint_a_call_says_why_or_waits_for_ready(start: Any) -> None:
    urls = [NOBODY]

    async def listed() -> list[str]:
        return urls

    async with ConnectionPool(TransportConfig(retry_attempts=0)) as pool:
        with pytest.raises(ConnectError, match=f"no endpoint is ready: http://{NOBODY}: .*refused"):
            await who(BalancedChannel(listed, pool=pool))
        patient = BalancedChannel(listed, service_config=for_all(waitForReady=True), pool=pool)
        waiting = asyncio.create_task(who(patient))
        await until(lambda: "1 down" in repr(patient))
        urls.append((await start("a")).url)
        assert await waiting == "a"


VICTIM = f"""
import asyncio, os, types
from grpclib.const import Cardinality, Handler
from orbit_lite.rpc import Server

async def hold(call):
    if server.in_flight == 30:
        os.kill(os.getpid(), 9)
    await asyncio.Event().wait()

async def main():
    await server.start("127.0.0.1", 0)
    print(server.addresses[0], flush=True)
    await asyncio.sleep(60)

methods = {{{PATH!r}: Handler(hold, Cardinality.UNARY_UNARY, bytes, bytes)}}
server = Server([types.SimpleNamespace(__mapping__=lambda: methods)])
asyncio.run(main())
"""


@pytest.mark.slow
async def test_a_killed_endpoint_loses_no_idempotent_call_and_no_other_runs_twice(start: Any) -> None:
    a, b = await start("a"), await start("b")
    victim = await asyncio.create_subprocess_exec(sys.executable, "-c", VICTIM, stdout=asyncio.subprocess.PIPE)
    assert victim.stdout is not None
    urls = [(await victim.stdout.readline()).decode().strip(), a.url, b.url]
    async with ConnectionPool() as pool:
        channels = [BalancedChannel(urls, policy="round_robin", retry=one, pool=pool) for one in (IDEMPOTENT, None)]
        results = await asyncio.gather(*(who(one) for one in channels for _ in range(45)), return_exceptions=True)
    await victim.communicate()
    assert victim.returncode == -9
    assert set(results[:45]) == {"a", "b"}
    assert [one.executed for one in results if isinstance(one, OrbitError)] == [Executed.MAYBE] * 15
    assert a.calls + b.calls == 90 - 15


@pytest.mark.parametrize("hedging_delay", [None, 20.0])
async def test_a_server_that_closes_loses_no_idempotent_call(start: Any, hedging_delay: float | None) -> None:
    a, b = await start("a"), await start("b")
    a.gate.clear()
    retry = RetryConfig(idempotent_methods=frozenset({PATH}), hedging_delay=hedging_delay)
    async with BalancedChannel([a.url, b.url], policy="pick_first", retry=retry) as channel:
        calls = asyncio.gather(*(who(channel) for _ in range(30)))
        await until(lambda: a.calls == 30)
        a.server.close()
        assert await calls == ["b"] * 30


# ---------------------------------------------------------------- resolvers


async def test_a_pushed_change_moves_new_calls_and_lets_running_ones_finish(start: Any) -> None:
    a, b = await start("a"), await start("b")
    a.gate.clear()

    async def pushed() -> AsyncIterator[list[str]]:
        yield [a.url]
        await until(lambda: a.calls)
        yield [b.url]
        await asyncio.Event().wait()

    async with BalancedChannel(pushed) as channel:
        running = asyncio.create_task(who(channel))
        await until(lambda: len(channel.pool.stats.endpoints) == 2)
        assert await who(channel, 20) == "b" * 20
        a.gate.set()
        assert await running == "a"
        await until(lambda: not a.server.connections and len(channel.pool.stats.endpoints) == 1)


async def test_the_last_addresses_outlive_a_resolver_that_fails(start: Any, caplog: pytest.LogCaptureFixture) -> None:
    answers = [[(await start("a")).url]]

    async def registry() -> list[str]:
        return answers.pop()

    async with ConnectionPool(pool=PoolConfig(resolve_interval=0.01)) as pool:
        assert await who(channel := BalancedChannel(registry, pool=pool)) == "a"
        await until(lambda: "cannot resolve registry: pop from empty list" in caplog.text)
        assert await who(channel) == "a"


async def test_a_resolver_may_be_a_plain_function_and_give_one_address(start: Any) -> None:
    a = await start("a")
    async with BalancedChannel(lambda: a.url) as channel:
        assert await who(channel) == "a"


@needs.asyncio_loop
async def test_tls_verifies_the_dns_name_not_its_address(start: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: look_up("127.0.0.1", *rest))
    port = (await start("a", tls=server_context())).server.port
    async with ConnectionPool(ssl=trusting()) as pool:
        one = await BalancedChannel(f"dns:///localhost:{port}", pool=pool).pick()
        assert await who(one) == "a"
        assert one.endpoint == Endpoint.parse(f"https://127.0.0.1:{port} (localhost)")
        with pytest.raises(ConnectError, match="not valid for 'other'"):
            await BalancedChannel(f"dns:///other:{port}", pool=pool).pick()


async def test_a_server_that_falls_silent_does_not_get_all_calls_for_having_been_quick(start):
    silent, slow = await start("a"), await start("b")
    async with BalancedChannel([silent.url, slow.url]) as channel:
        slow.gate.clear()
        asyncio.get_running_loop().call_later(0.3, slow.gate.set)
        while not (silent.calls and slow.calls):
            await who(channel)
        quick_one, slow_one = channel._group.members.values()
        quick_one.latency = slow_one.latency / 1000  # however busy this machine is
        silent.gate.clear()
        stuck = asyncio.create_task(who(channel))
        await asyncio.sleep(slow_one.latency + 0.1)
        assert await who(channel, timeout=20) == "b"
        silent.gate.set()
        await stuck


async def test_a_long_poll_of_another_method_does_not_make_a_server_look_silent(start):
    quick, slow = await start("a"), await start("b")
    async with BalancedChannel([quick.url, slow.url]) as channel:
        slow.gate.clear()
        asyncio.get_running_loop().call_later(0.1, slow.gate.set)
        while not (quick.calls and slow.calls):
            await who(channel)
        quick_one, slow_one = channel._group.members.values()
        quick_one.latency = slow_one.latency / 1000  # however busy this machine is
        poll = asyncio.create_task(channel.unary_unary(POLL, b"?", bytes))
        await asyncio.sleep(slow_one.latency + 0.01)
        assert await who(channel) == "a"
        quick.event.set()
        assert await poll == b"a"


async def test_a_call_that_is_never_sent_does_not_make_a_server_look_silent(start):
    quick, slow = await start("a"), await start("b")
    async with BalancedChannel([quick.url, slow.url], metadata={"tenant": "one"}) as channel:
        slow.gate.clear()
        asyncio.get_running_loop().call_later(0.1, slow.gate.set)
        while not (quick.calls and slow.calls):
            await who(channel)
        quick_one, slow_one = channel._group.members.values()
        for _ in range(2):  # each server has its turn first
            quick_one.latency = slow_one.latency / 1000  # however busy this machine is
            with pytest.raises(ValueError, match="different values"):
                await who(channel, metadata={"tenant": "other"})
            await asyncio.sleep(slow_one.latency + 0.01)
            assert await who(channel) == "a"
            await who(channel)


@pytest.fixture
def two_addresses(monkeypatch):
    """Let each name have two addresses. Nothing is dialled: the tests look only at the channel's endpoints."""
    look_up = socket.getaddrinfo
    hosts = ["127.0.0.1", "127.0.0.2"]
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: [one for at in hosts for one in look_up(at, *rest)])
    monkeypatch.setattr("orbit_lite.rpc.client.balance.member.Member.connect", lambda *_: None)


async def endpoints_of(target, pool_options=None, **options):
    async with ConnectionPool(**pool_options or {}) as pool, BalancedChannel(target, pool=pool, **options) as channel:
        channel._group.pick_now(0.0)
        await until(lambda: channel._group.members, every=0.001)
        return [(endpoint.host, endpoint.tls) for endpoint in channel._group.members]


@needs.asyncio_loop
@pytest.mark.usefixtures("two_addresses")
@pytest.mark.parametrize(
    "choice",
    [
        {"policy": "least_request"},
        {"service_config": {"loadBalancingConfig": [{"round_robin": {}}]}},
        {"pool_options": {"pool": PoolConfig(policy="round_robin")}},
    ],
)
async def test_with_a_policy_a_host_name_stands_for_all_its_addresses(choice):
    assert await endpoints_of("notes.test:1", **choice) == [("127.0.0.1", False), ("127.0.0.2", False)]


@needs.asyncio_loop
@pytest.mark.usefixtures("two_addresses")
@pytest.mark.parametrize(("scheme", "has_tls"), [("", True), ("https://", True), ("http://", False)])
async def test_the_addresses_of_a_host_name_have_tls_as_the_name_has(scheme, has_tls):
    found = await endpoints_of(f"{scheme}notes.test:1", {"ssl": True}, policy="round_robin")
    assert found == [("127.0.0.1", has_tls), ("127.0.0.2", has_tls)]


@pytest.mark.usefixtures("two_addresses")
@pytest.mark.parametrize(
    ("target", "options", "hosts"),
    [
        ("notes.test:1", {"policy": None, "service_config": {"methodConfig": []}}, ["notes.test"]),
        ("localhost:1", {}, ["localhost"]),
        ("grpc-web+http://notes.test:1", {}, ["notes.test"]),
        ("a.test:1,b.test:1", {}, ["a.test", "b.test"]),
        ("notes.test:1", {"pool_options": {"proxy": "http://127.0.0.1:1"}}, ["notes.test"]),
    ],
)
async def test_other_host_names_remain_one_server(target, options, hosts):
    found = await endpoints_of(target, **{"policy": "round_robin", **options})
    assert [host for host, _ in found] == hosts


def test_a_dns_name_needs_three_slashes() -> None:
    with pytest.raises(ParseError, match="three slashes"):
        BalancedChannel("dns://ledger:50051")


@pytest.mark.parametrize(
    ("url", "zone", "own", "locality"),
    [
        ("127.0.0.1:1", None, None, Locality.OTHER),
        ("127.0.0.1:1", None, "a", Locality.HOST),
        ("unix:/run/x", "a", "a", Locality.HOST),
        ("far.example:1", "a", "a", Locality.ZONE),
        ("far.example:1", "b", "a", Locality.OTHER),
    ],
)
def test_a_caller_with_a_zone_knows_what_is_near(url: str, zone: str, own: str, locality: Locality) -> None:
    assert locality_of(Endpoint.parse(url), zone, own) is locality


# ---------------------------------------------------------------- health, load, breakers


async def test_calls_leave_the_zone_only_while_its_endpoint_is_unhealthy(start: Any) -> None:
    a, b = await start("a"), await start("b")
    b.health.set("", ServingStatus.NOT_SERVING)
    target = [Address(a.url, "far"), Address(b.url, "near")]
    async with BalancedChannel(target, zone="near", service_config=HEALTH) as channel:
        assert await who(channel, 3) == "aaa"
        b.health.set("", ServingStatus.SERVING)
        await until(lambda: "2 ready" in repr(channel))
        assert await who(channel, 3) == "bbb"
        assert not (await b.server.drain(30.0)).cancelled  # the watch does not hold it up
        assert await who(channel, 3) == "aaa"


@pytest.mark.parametrize("out_of_band", [False, True])
async def test_weights_follow_the_reports(start: Any, out_of_band: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.server.reporting.PERIOD", 0.02)
    a, b = await start("a", utilization=lambda: 0.01), await start("b", utilization=lambda: 0.9)
    times = dict.fromkeys(("blackoutPeriod", "weightUpdatePeriod", "oobReportingPeriod"), "0s")
    config = {"loadBalancingConfig": [{"weighted_round_robin": {"enableOobLoadReport": out_of_band, **times}}]}
    async with BalancedChannel([a.url, b.url], service_config=config) as channel:
        for _ in range(2000):  # until the first reports count
            if (share := (await who(channel, 40)).count("a")) >= 36:
                break
        assert share >= 36


async def test_a_broken_utilization_fails_no_call(
    start: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("orbit_lite.rpc.server.reporting.PERIOD", 1e-9)
    async with BalancedChannel((await start("a", utilization=lambda: 1 / 0)).url) as channel:
        while "ZeroDivisionError" not in caplog.text:
            assert await who(channel) == "a"


async def test_a_breaker_opens_for_faults_but_not_for_errors_of_the_application(start: Any) -> None:
    a, b = await start("a"), await start("b")
    async with ConnectionPool(breaker=BreakerConfig(open_time=3600, max_open_time=3600)) as pool:
        single = pool.channel(a.url, retry=False)
        for a.error in [NotFound("no order")] * 10 + [Unavailable("no database")] * 5:
            with pytest.raises(type(a.error)):
                await who(single)
        with pytest.raises(BreakerOpen, match="no database") as refused:
            await who(single)
        assert refused.value.executed is Executed.NO
        assert [sample.value for sample in pool.samples() if sample.name == "orbit_breaker_state"] == [1]
        assert await who(BalancedChannel([a.url, b.url], pool=pool), 4) == "bbbb"
        assert await single.unary_unary("/grpc.health.v1.Health/Check", b"", bytes)
        a.error = None
        assert await who(pool.reserve(a.url)) == "a"  # Raft's lane


async def test_a_probe_closes_the_breaker(start: Any) -> None:
    a = await start("a")
    a.error = Unavailable("no database")
    async with ConnectionPool(breaker=BreakerConfig(failures=1, open_time=0.001, recovery_time=3600)) as pool:
        with pytest.raises(Unavailable):
            await who(pool.channel(a.url))
        a.error = None
        await until(lambda: any(one.value == 2 for one in pool.samples() if one.name == "orbit_breaker_state"))
        assert await who(pool.channel(a.url), 5) == "aaaaa"
        assert [sample.value for sample in pool.samples() if sample.name == "orbit_breaker_state"] == [3]


async def test_outlier_detection_of_a_service_config_counts_every_error(start: Any) -> None:
    a, b = await start("a"), await start("b")
    a.error = NotFound("its disk is empty")
    criterion = {"minimumHosts": 1, "requestVolume": 1}
    rules = {"interval": "0s", "failurePercentageEjection": criterion, "childPolicy": [{"round_robin": {}}]}
    config = {"loadBalancingConfig": [{"outlier_detection": rules}]}
    async with BalancedChannel([a.url, b.url], service_config=config) as channel:
        with pytest.raises(NotFound):
            await who(channel)
        assert await who(channel, 4) == "bbbb"
        assert [one.value for one in channel.pool.samples() if one.name == "orbit_balancer_ejections_total"] == [1]


# ---------------------------------------------------------------- attempts


@pytest.mark.parametrize("kind", [Cardinality.UNARY_UNARY, Cardinality.UNARY_STREAM])
@pytest.mark.parametrize(
    ("error", "rules"),
    [(LoadShed("busy"), {}), (Unavailable("down"), {"retryPolicy": RETRY})],
)
async def test_a_retry_goes_elsewhere(start: Any, kind: Cardinality, error: OrbitError, rules: Any) -> None:
    a, b = await start("a"), await start("b")
    a.error = error
    async with BalancedChannel([a.url, b.url], service_config=for_all(**rules)) as channel:
        assert await by_request(channel, kind) == "b"
        assert a.calls == 1
        assert not any(endpoint.open_streams for endpoint in channel.pool.stats.endpoints)


async def test_a_refusal_does_not_hide_that_an_earlier_attempt_may_have_run(start: Any) -> None:
    a = await start("a")
    a.error = Unavailable("down")
    async with ConnectionPool(breaker=BreakerConfig(failures=1, open_time=60, max_open_time=60)) as pool:
        with pytest.raises(OrbitError) as failed:
            await who(BalancedChannel(a.url, service_config=for_all(retryPolicy=RETRY), pool=pool))
    assert failed.value.executed is Executed.MAYBE


@pytest.mark.parametrize("ask", [who, by_request])
@pytest.mark.parametrize(
    "options",
    [
        {"retry": RetryConfig(idempotent_methods=frozenset({PATH}), hedging_delay=0.01)},
        {"service_config": for_all(hedgingPolicy={"maxAttempts": 2})},
    ],
)
async def test_a_hedge_answers_for_a_stuck_endpoint_and_cancels_it(start: Any, ask: Any, options: Any) -> None:
    a, b = await start("a"), await start("b")
    a.gate.clear()
    async with BalancedChannel([a.url, b.url], **options) as channel:
        assert await ask(channel) == "b"
        await until(lambda: not a.server.in_flight)


async def test_a_second_message_does_not_start_a_hedged_call_again(start: Any) -> None:
    a = await start("a")
    config = for_all(hedgingPolicy={"maxAttempts": 2, "hedgingDelay": "600s"})
    async with (
        BalancedChannel(a.url, service_config=config) as channel,
        channel.request(PATH, Cardinality.UNARY_UNARY, bytes, bytes) as call,
    ):
        await call.send_message(b"?")
        with pytest.raises(InternalError, match="second message"):
            await call.send_message(b"?")
        assert await call.recv_message() == b"a"
    assert a.calls == 1


async def test_a_hedged_call_that_has_ended_gives_its_reply_to_an_iteration(start):
    a = await start("a")
    config = for_all(hedgingPolicy={"maxAttempts": 2, "hedgingDelay": "600s"})
    async with (
        BalancedChannel(a.url, service_config=config) as channel,
        channel.request(PATH, Cardinality.UNARY_UNARY, bytes, bytes) as call,
    ):
        await call.send_message(b"?")
        await call.recv_initial_metadata()
        assert [reply async for reply in call] == [b"a"]


@pytest.mark.parametrize("is_awaited", [True, False])
async def test_a_failed_hedged_call_keeps_its_error_after_its_block(start, is_awaited):
    a = await start("a")
    a.error = NotFound("no such note", metadata={"shelf": "7"})
    config = for_all(hedgingPolicy={"maxAttempts": 2, "hedgingDelay": "600s"})
    async with BalancedChannel(a.url, service_config=config) as channel:
        with pytest.raises(NotFound) as first:  # noqa: PT012  # the block's end may raise it
            async with channel.request(PATH, Cardinality.UNARY_UNARY, bytes, bytes) as call:
                await call.send_message(b"?")
                if is_awaited:
                    await call.recv_message()
        with pytest.raises(NotFound) as again:
            await call.recv_trailing_metadata()
    assert (str(again.value), again.value.executed) == (str(first.value), Executed.YES)
    assert ("shelf", "7") in again.value.metadata


async def test_an_interceptors_exception_that_cannot_be_copied_ends_a_hedged_call(start):
    class MissingError(Exception):
        def __init__(self, method, reason):
            super().__init__(f"{method}: {reason}")

    def refuse(call):
        raise MissingError(call.method.path, "no login")

    config = for_all(hedgingPolicy={"maxAttempts": 2, "hedgingDelay": "600s"})
    async with (
        ConnectionPool(interceptors=[refuse]) as pool,
        BalancedChannel((await start("a")).url, service_config=config, pool=pool) as channel,
    ):
        with pytest.raises(MissingError, match="no login"):
            await by_request(channel)


async def test_a_hedged_call_fails_when_all_attempts_have(start: Any) -> None:
    a = await start("a")
    a.error = Unavailable("down")
    hedging = {"maxAttempts": 3, "hedgingDelay": "20s", "nonFatalStatusCodes": [14]}
    async with BalancedChannel(a.url, service_config=for_all(hedgingPolicy=hedging)) as channel:
        with pytest.raises(Unavailable, match="attempt 3"):
            await who(channel)


async def test_other_methods_are_not_hedged_and_the_shorter_timeout_counts(start: Any) -> None:
    a, b = await start("a"), await start("b")
    a.gate.clear()
    config, retry = for_all(timeout="0.05s"), RetryConfig(hedging_delay=0)
    async with BalancedChannel([a.url, b.url], service_config=config, retry=retry) as channel:
        with pytest.raises(DeadlineExceeded):
            await who(channel, timeout=3600)
    assert not b.calls


@pytest.mark.parametrize(("field", "calls"), [("maxRequestMessageBytes", 0), ("maxResponseMessageBytes", 1)])
async def test_a_message_above_its_limit_fails_without_retry(start: Any, field: str, calls: int) -> None:
    a = await start("a")
    config = for_all(retryPolicy={**RETRY, "retryableStatusCodes": [8]}, **{field: 0})
    async with BalancedChannel(a.url, service_config=config) as channel:
        with pytest.raises(ResourceExhausted):
            await who(channel)
        assert a.calls == calls
        assert await who(await channel.pick()) == "a"


@pytest.mark.parametrize("kind", Cardinality)
async def test_cancelling_ends_all_attempts(start: Any, kind: Cardinality) -> None:
    a = await start("a")
    a.gate.clear()
    async with BalancedChannel(a.url, service_config=for_all(hedgingPolicy={"maxAttempts": 3})) as channel:
        task = asyncio.create_task(by_request(channel, kind))
        await until(lambda: a.calls)
        async with channel.request(f"/test.Who/{kind.name}", kind, bytes, bytes) as call:
            await call.send_message(b"?")
            await call.cancel()
            with pytest.raises(Cancelled):
                await call.recv_message()
        task.cancel()
        await asyncio.wait([task])
        assert not channel.pool.stats.endpoints[0].open_streams


async def test_closing_fails_waiting_calls_and_leaves_no_task() -> None:
    before = asyncio.all_tasks()
    async with BalancedChannel("dns:///localhost:1", service_config=for_all(waitForReady=True)) as channel:
        waiting = asyncio.create_task(who(channel))
        await until(lambda: "down" in repr(channel))
    with pytest.raises(ConnectError, match="closed"):
        await waiting
    assert asyncio.all_tasks() == before


async def test_a_server_that_sheds_at_once_does_not_attract_calls(start: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.client.balance.backend._SHED_MEMORY", 600.0)
    busy, shedding = await start("a"), await start("b")
    shedding.error = LoadShed("overloaded", metadata=shed_reply(1.0).metadata)
    busy.gate.clear()
    async with BalancedChannel([busy.url, shedding.url]) as channel:
        held = asyncio.create_task(who(channel))
        await until(lambda: busy.calls)
        closed, busy.gate = busy.gate, shedding.gate
        assert await who(channel, 20) == "a" * 20
        closed.set()
        await held
    assert shedding.calls <= 2


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["pick_first", "round_robin", "least_request"])
async def test_a_failed_dial_does_not_look_at_every_endpoint(policy):
    async def calls_for_each_dial(count):
        calls = dials = 0

        def note(code):
            nonlocal calls, dials
            calls += "balance" in code.co_filename
            dials += code.co_name == "_member_failed"

        async with AsyncExitStack() as stack:
            closed = [stack.enter_context(socket.socket()) for _ in range(count)]
            for unused in closed:
                unused.bind(("127.0.0.1", 0))
            addresses = [f"127.0.0.1:{unused.getsockname()[1]}" for unused in closed]
            channel = await stack.enter_async_context(BalancedChannel(addresses, policy=policy))
            with on_each_call(note), pytest.raises(ConnectError):
                await channel.pick()
        return calls / dials

    assert await calls_for_each_dial(200) < 2 * await calls_for_each_dial(20)
