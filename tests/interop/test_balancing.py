"""grpcio as the judge of service configs, retries, health checks and load reports."""

from __future__ import annotations

import asyncio
import json
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import pytest

from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.rpc import Aborted, BalancedChannel, Server
from tests.helpers.echo import Service
from tests.helpers.loopback import listening

pytestmark = pytest.mark.server
grpc = pytest.importorskip("grpc", reason="grpcio has no wheel for this Python")

PATH = "/test.Who/Call"
RETRY = {
    "maxAttempts": 4,
    "initialBackoff": "0.01s",  # grpcio hangs if a delay is below a millisecond
    "maxBackoff": "0.01s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["ABORTED"],
}
WEIGHTS = {"blackoutPeriod": "0s", "weightUpdatePeriod": "0.1s", "oobReportingPeriod": "0.02s"}

Call = Callable[[], Awaitable[bytes]]


class Peers(AsyncExitStack):
    async def their_server(self, handler: Any, health: Any = None) -> str:
        server = grpc.aio.server()
        methods = {"Call": grpc.unary_unary_rpc_method_handler(handler)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Who", methods)])
        if health is not None:
            pytest.importorskip("grpc_health.v1.health_pb2_grpc").add_HealthServicer_to_server(health, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.push_async_callback(server.stop, None)
        return f"127.0.0.1:{port}"

    async def our_server(self, handler: Any, **options: Any) -> str:
        server = Server([Service(handler, message=bytes, path=PATH)], **options)
        await self.enter_async_context(listening(server))
        return server.addresses[0]

    def their_client(self, urls: list[str], config: Any) -> Call:
        channel = grpc.aio.insecure_channel(f"ipv4:{','.join(urls)}", [("grpc.service_config", json.dumps(config))])
        self.push_async_callback(channel.close)
        return lambda: channel.unary_unary(PATH)(b"???")

    def our_client(self, urls: list[str], config: Any) -> Call:
        channel = BalancedChannel(urls, service_config=json.dumps(config))
        self.push_async_callback(channel.close)
        return lambda: channel.unary_unary(PATH, b"???", bytes)


@pytest.fixture
async def peers() -> AsyncIterator[Peers]:
    async with Peers() as made:
        yield made


def answering(name: bytes, *trailers: tuple[str, bytes]) -> Any:
    async def answer(request: bytes, context: Any) -> bytes:
        context.set_trailing_metadata(trailers)
        return name

    return answer


def for_all(**rules: Any) -> dict[str, Any]:
    return {"methodConfig": [{"name": [{}], **rules}]}


async def status(call: Call) -> str:
    try:
        await call()
    except OrbitError as error:
        return error.code.name
    except grpc.RpcError as error:
        return str(error.code().name)
    return "OK"


@pytest.mark.parametrize(
    "config",
    [
        {"unknown": 1, "loadBalancingPolicy": "ROUND_ROBIN"},
        {"loadBalancingPolicy": "nothing"},
        {"loadBalancingConfig": [{"nothing": {}}, {"pick_first": {"shuffleAddressList": True}}]},
        {"loadBalancingConfig": [{"nothing": {}}]},
        {"loadBalancingConfig": [{"pick_first": {}, "round_robin": {}}]},
        {"loadBalancingConfig": [{"weighted_round_robin": {"errorUtilizationPenalty": -1}}]},
        {"loadBalancingConfig": [{"outlier_detection_experimental": {}}]},
        {"loadBalancingConfig": [{"outlier_detection_experimental": {"childPolicy": [{"round_robin": {}}]}}]},
        {"methodConfig": [{"name": [{"method": "Call"}]}]},
        {"methodConfig": [{"name": [{"service": "a"}, {"service": "a"}]}]},
        {"methodConfig": [{"maxRequestMessageBytes": 1}]},
        {"retryThrottling": {"maxTokens": 0, "tokenRatio": 1}},
        *(for_all(timeout=timeout) for timeout in ("0s", "30.5s", "30", 30)),
        *(for_all(maxRequestMessageBytes=size) for size in (2, "3", -1)),
        *(for_all(maxResponseMessageBytes=size) for size in (1, 2)),
        for_all(waitForReady="yes"),
        for_all(retryPolicy={**RETRY, "maxAttempts": 1}),
        for_all(retryPolicy={**RETRY, "initialBackoff": "0s"}),
        for_all(retryPolicy={**RETRY, "retryableStatusCodes": []}),
    ],
    ids=json.dumps,
)
async def test_a_service_config_means_the_same(peers: Peers, config: Any) -> None:
    urls, ours = [await peers.their_server(answering(b"ok"))], "INVALID_ARGUMENT"
    with suppress(ConfigurationError):
        ours = await status(peers.our_client(urls, config))
    assert ours == await status(peers.their_client(urls, config))


@pytest.mark.parametrize(
    ("config", "behaviour"),
    [
        *((for_all(retryPolicy=RETRY), one) for one in ("", "headers", "10", "-1")),
        (for_all(retryPolicy={**RETRY, "maxAttempts": 9}), ""),
        (for_all(retryPolicy={**RETRY, "retryableStatusCodes": ["INTERNAL"]}), ""),
        ({**for_all(retryPolicy=RETRY), "retryThrottling": {"maxTokens": 12, "tokenRatio": 0.1}}, ""),
    ],
)
async def test_a_server_sees_the_same_attempts(peers: Peers, config: Any, behaviour: str) -> None:
    """behaviour: the server sends "headers" before its error, or this pushback with it."""
    seen: list[list[str | None]] = []

    async def fail(call: Any) -> None:
        seen[-1].append(call.metadata.get("grpc-previous-rpc-attempts"))
        if behaviour == "headers":
            await call.send_initial_metadata()
        elif behaviour:
            call.add_trailing_metadata({"grpc-retry-pushback-ms": behaviour})
        raise Aborted("conflict")

    urls = [await peers.our_server(fail)]
    for call in (peers.our_client(urls, config), peers.their_client(urls, config)):
        seen.append([])
        assert [await status(call) for _ in range(3)] == ["ABORTED"] * 3
    assert seen[0] == seen[1]


async def test_we_follow_grpcios_health_service_and_use_a_server_without_one(peers: Peers) -> None:
    health = pytest.importorskip("grpc_health.v1.health").aio.HealthServicer()
    await health.set("shop", 2)
    urls = [await peers.their_server(answering(b"a"), health), await peers.their_server(answering(b"b"))]
    call = peers.our_client(urls, {"loadBalancingPolicy": "round_robin", "healthCheckConfig": {"serviceName": "shop"}})
    assert {await call() for _ in range(10)} == {b"b"}
    await health.set("shop", 1)
    async with asyncio.timeout(40):
        while await call() != b"a":
            pass


async def settle(call: Call, low: int, high: int) -> None:
    """Call until both servers answer, and then the first one gets so many of 40 calls."""
    async with asyncio.timeout(40):
        while {await call(), await call()} != {b"a", b"b"}:
            pass
    for _ in range(500):
        if low <= (share := [await call() for _ in range(40)].count(b"a")) <= high:
            break
    assert low <= share <= high


@pytest.mark.parametrize("out_of_band", [False, True])
async def test_grpcio_weighs_our_reports(peers: Peers, out_of_band: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.rpc.server.reporting.PERIOD", 0.02)
    a = await peers.our_server(lambda call: call.send_message(b"a"), utilization=lambda: 0.05)
    b = await peers.our_server(lambda call: call.send_message(b"b"), utilization=lambda: 0.9)
    config = {"loadBalancingConfig": [{"weighted_round_robin": {**WEIGHTS, "enableOobLoadReport": out_of_band}}]}
    await settle(peers.their_client([a, b], config), 34, 40)


async def test_the_same_reports_give_the_same_shares(peers: Peers) -> None:
    def report(cpu: float, qps: float, eps: float) -> tuple[str, bytes]:
        return "endpoint-load-metrics-bin", struct.pack("<BdBdBd", 1 << 3 | 1, cpu, 6 << 3 | 1, qps, 7 << 3 | 1, eps)

    a = await peers.their_server(answering(b"a", report(0.2, 100, 0)))
    b = await peers.their_server(answering(b"b", report(0.4, 100, 40)))
    for client in (peers.our_client, peers.their_client):
        await settle(client([a, b], {"loadBalancingConfig": [{"weighted_round_robin": WEIGHTS}]}), 31, 33)
