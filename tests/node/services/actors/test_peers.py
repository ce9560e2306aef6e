"""The streams of a node to all others: one each, to wherever the other is now."""

from __future__ import annotations

import asyncio
import itertools
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any

import pytest

from orbit_lite import NodeConfig, OrbitNode, actor
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.wire.calls import write_call, write_result
from orbit_lite.errors import ConnectError, ConnectionLost, Executed, NodeNotFound
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId
from orbit_lite.model.participation import TransactionContext
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.node.services.actors.peers import PeerStreams
from orbit_lite.node.services.transactions.participation import TransactionPeers
from orbit_lite.rpc import (
    CallContext,
    Channel,
    ConnectionPool,
    Metadata,
    MetadataError,
    Peer,
    current_call,
    current_metadata,
)
from orbit_lite.rpc.context import call_scope
from orbit_lite.rpc.wire.overload import CRITICAL_METADATA
from orbit_lite.services import ActorsService, OrbitConnectionService
from tests.helpers.waiting import until

SELF, PEER = NodeId("n1"), NodeId("n2")


class Neighbours:
    """The resolver, the pool and the nodes of a cluster whose addresses the test changes."""

    def __init__(self, stack: AsyncExitStack, serve: Any) -> None:
        self._stack = stack
        self._serve = serve
        self.endpoints: dict[NodeId, str] = {}
        self.dialled: list[str] = []
        self.services: dict[str, OrbitConnectionService] = {}

    async def add(self, node_id: NodeId) -> str:
        service = OrbitConnectionService(node_id, self)
        server = await self._serve(service)
        self.endpoints[node_id] = f"http://127.0.0.1:{server.port}"
        self.services[self.endpoints[node_id]] = service
        return self.endpoints[node_id]

    async def resolve_node(self, node_id: NodeId) -> str:
        if node_id not in self.endpoints:
            raise NodeNotFound(str(node_id))
        return self.endpoints[node_id]

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        return PEER

    def channel(self, endpoint: str, *, retry: bool = True) -> Channel:
        self.dialled.append(endpoint)
        channel = Channel.from_url(endpoint)
        self._stack.push_async_exit(channel)
        return channel

    def give_up(self, endpoint: str, reason: str) -> None:
        """The channels of this cluster end with the test."""

    async def handle(
        self, request: InvocationRequest, *, source: NodeId | None, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        if request.method == "wait":
            await asyncio.Event().wait()
        return f"{source} {attempts}"

    def run_at_once(self, *_: object) -> None:
        """Leave every call to `handle`."""

    pass_on_at_once = run_at_once


@pytest.fixture
def cluster(stack: AsyncExitStack, serve: Any) -> Neighbours:
    return Neighbours(stack, serve)


@pytest.fixture
async def peers(cluster: Neighbours) -> AsyncIterator[PeerStreams]:
    peers = PeerStreams(SELF, cluster, cluster)
    yield peers
    await peers.close()


def request(method: str = "m") -> InvocationRequest:
    return InvocationRequest(AddressableReference.of("T", "k"), method)


async def test_all_calls_to_a_node_share_one_stream_that_says_who_calls(
    cluster: Neighbours, peers: PeerStreams
) -> None:
    endpoint = await cluster.add(PEER)
    results = await asyncio.gather(*(peers.invoke(PEER, request(), attempts=n) for n in range(10)))
    assert results == [f"(default:n1) {n}" for n in range(10)]
    assert cluster.dialled == [endpoint]
    assert repr(peers) == (
        f"<PeerStreams of (default:n1): <InvocationStream (default:n2) at {endpoint} open, 0 in flight, 0 waiting>>"
    )


async def test_a_node_that_nobody_knows_is_not_found(peers: PeerStreams) -> None:
    with pytest.raises(NodeNotFound):
        await peers.invoke(PEER, request())


async def test_a_node_that_has_moved_is_called_at_its_new_address(
    cluster: Neighbours,
    peers: PeerStreams,
) -> None:
    old = await cluster.add(PEER)
    waiting = asyncio.create_task(peers.invoke(PEER, request("wait")))
    await until(lambda: cluster.services[old].in_flight == 1)
    new = await cluster.add(PEER)
    assert await peers.invoke(PEER, request()) == "(default:n1) 0"
    assert cluster.dialled == [old, new]
    with pytest.raises(ConnectionLost) as lost:
        await waiting
    assert (lost.value.executed, lost.value.peer) == (Executed.MAYBE, f"(default:n2) at {old}")
    await until(lambda: cluster.services[old].in_flight == 0)


async def test_forwarded_calls_follow_a_node_that_has_moved(
    cluster: Neighbours, peers: PeerStreams, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.node.services.actors.peers.monotonic", itertools.count().__next__)  # seconds pass
    call, endpoints = write_call(request().reference, "m", "[]"), []
    for _ in range(2):
        endpoints.append(await cluster.add(PEER))
        await peers.pass_on(PEER, call, attempts=1, timeout=30.0)
    assert cluster.dialled == endpoints


async def test_forwarded_calls_do_not_go_to_a_forgotten_node(
    cluster: Neighbours, peers: PeerStreams, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.node.services.actors.peers._FRESH", 3600.0)
    call = write_call(request().reference, "m", "[]")
    await cluster.add(PEER)
    await peers.pass_on(PEER, call, attempts=1, timeout=30.0)
    del cluster.endpoints[PEER]
    peers.forget(PEER)
    with pytest.raises(NodeNotFound):
        await peers.pass_on(PEER, call, attempts=1, timeout=30.0)


@pytest.mark.usefixtures("idle_time")
async def test_a_message_that_is_passed_on_without_a_limit_has_the_nodes(cluster: Neighbours) -> None:
    """Orbit-RS's messages carry no time limit."""
    await cluster.add(PEER)
    peers = PeerStreams(SELF, cluster, cluster, ActorConfig(invocation_timeout=0.05))
    with pytest.raises(TimeoutError):
        await peers.invoke(PEER, request("wait"))
    await peers.close()


async def test_calls_to_a_node_that_the_cluster_gives_up_do_not_wait_for_their_time_limit(
    cluster: Neighbours,
    serve: Any,
) -> None:
    """The node may be frozen: then its connections look alive."""

    class Waiting(Neighbours):
        async def handle(self, request: InvocationRequest, **options: Any) -> JsonText:
            return await super().handle(request, source=SELF)

    server = await serve(ActorsService(PEER, Waiting.__new__(Waiting), None))  # type: ignore[arg-type]  # it passes nothing on
    cluster.endpoints[PEER] = f"http://127.0.0.1:{server.port}"
    async with ConnectionPool() as pool:
        peers = PeerStreams(SELF, cluster, pool)
        waiting = asyncio.create_task(peers.invoke(PEER, request("wait")))
        await until(lambda: server.in_flight == 1)
        peers.forget(PEER)
        with pytest.raises(ConnectionLost, match="is gone") as lost:
            await waiting
        assert lost.value.executed is Executed.MAYBE
        assert await peers.invoke(PEER, request()) == "(default:n1) 0"
        await peers.close()


async def test_a_forgotten_node_may_come_back(cluster: Neighbours, peers: PeerStreams) -> None:
    await cluster.add(PEER)
    peers.forget(PEER)
    for _ in range(2):
        await peers.invoke(PEER, request())
        peers.forget(PEER)
    assert len(cluster.dialled) == 2


async def test_a_transaction_stops_waiting_for_a_connection_to_a_node_that_is_gone() -> None:
    class Nowhere:
        async def resolve_node(self, node_id: NodeId) -> str:
            return "http://127.0.0.1:1"

    resolver: Any = Nowhere()
    async with ConnectionPool() as pool:
        peers = PeerStreams(SELF, resolver, pool)
        attempt = TransactionContext(1, "order-1", 0, SELF, 1)
        waiting = asyncio.create_task(TransactionPeers(peers, pool).roll_back(PEER, attempt))
        await asyncio.sleep(0)
        peers.forget(PEER)
        with pytest.raises(ConnectError, match="is gone"):
            await waiting
        await peers.close()


async def test_closing_ends_all_streams_and_refuses_new_calls(cluster: Neighbours, peers: PeerStreams) -> None:
    service = cluster.services[await cluster.add(PEER)]
    waiting = asyncio.create_task(peers.invoke(PEER, request("wait")))
    await until(lambda: service.in_flight == 1)
    await peers.close()
    with pytest.raises(ConnectionLost):
        await waiting
    with pytest.raises(ConnectionLost, match="were closed") as refused:
        await peers.invoke(PEER, request())
    assert refused.value.executed is Executed.NO
    await until(lambda: service.in_flight == 0)


async def test_streams_run_over_the_connections_of_a_pool(cluster: Neighbours) -> None:
    endpoint = await cluster.add(PEER)
    async with ConnectionPool() as pool:
        peers = PeerStreams(SELF, cluster, pool)
        waiting = asyncio.create_task(peers.invoke(PEER, request("wait")))
        assert await peers.invoke(PEER, request()) == "(default:n1) 0"
        assert pool.channel(endpoint).open_streams == 1
        await peers.close()
        with pytest.raises(ConnectionLost):
            await waiting
        await until(lambda: pool.channel(endpoint).open_streams == 0)


async def test_the_trace_of_a_call_goes_on_with_the_calls_that_it_makes(cluster: Neighbours, serve: Any) -> None:
    seen: list[Metadata] = []

    class Looking(Neighbours):
        async def handle(self, request: InvocationRequest, **options: Any) -> JsonText:
            context = current_call()
            assert context is not None
            seen.append(context.metadata)
            return "1"

    server = await serve(ActorsService(PEER, Looking.__new__(Looking), None))  # type: ignore[arg-type]  # it passes nothing on
    cluster.endpoints[PEER] = f"http://127.0.0.1:{server.port}"
    peers = PeerStreams(SELF, cluster, cluster)
    metadata = Metadata({"traceparent": "00-1", "authorization": "secret"})
    with call_scope(CallContext("/a.B/C", Peer(), metadata)):
        assert await peers.invoke(PEER, request()) == "1"
    assert seen == [Metadata({"traceparent": "00-1"})]
    await peers.close()


@pytest.mark.parametrize(
    ("method", "call_id", "expected"), [("get", "1", False), ("get", "@1", True), ("$prepare", "", True)]
)
async def test_scheduled_calls_and_two_phase_commit_are_critical(
    cluster: Neighbours, peers: PeerStreams, serve: Any, *, method: str, call_id: str, expected: bool
) -> None:
    class Telling(ActorsService):
        async def invoke(self, data: bytes) -> bytes:  # type: ignore[override]
            assert (CRITICAL_METADATA in current_metadata()) is expected
            return write_result("1")

    server = await serve(Telling.__new__(Telling))
    cluster.endpoints[PEER] = f"http://127.0.0.1:{server.port}"
    await peers.invoke(PEER, replace(request(method), call_id=call_id))


async def test_metadata_that_cannot_be_sent_does_not_count_against_the_node(cluster: Neighbours) -> None:
    endpoint = await cluster.add(PEER)
    async with ConnectionPool() as pool:
        peer, call = ActorPeer(pool.channel(endpoint)), write_call(request().reference, "m", "[]")
        with pytest.raises(MetadataError):
            await peer.invoke(call, timeout=30.0, metadata=Metadata({"x!y": "1"}))
        assert pool.stats.total_errors == 0


@pytest.mark.slow
async def test_a_call_to_a_seed_goes_on_when_the_node_announces_its_address_with_tls(tmp_path, reserve_port):
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    @actor("Gate")
    class Gate:
        async def wait(self) -> str:
            has_begun.set()
            await may_end.wait()
            return "passed"

        async def open(self) -> None:
            may_end.set()

    def node(node_id, **settings):
        shared = {"bind": "127.0.0.1", "cluster_file": str(tmp_path / "node.pem"), "placement": {"Gate": PEER}}
        made = OrbitNode(NodeConfig(node_id=node_id, announce_interval=600, lease_duration=1200, **shared, **settings))
        made.register(Gate)
        return made

    create = [sys.executable, "-m", "orbit_lite", "cert", "create", tmp_path]
    await asyncio.to_thread(subprocess.run, create, check=True)
    port = reserve_port()
    async with (
        node(SELF, port=0, seed_nodes={PEER: f"http://127.0.0.1:{port}"}) as caller,
        node(PEER, port=port) as host,
    ):
        waiting = asyncio.ensure_future(caller.actor(Gate, "one").wait())
        await has_begun.wait()
        host.apply(replace(host.config, seed_nodes={SELF: caller.url}))
        await caller.wait_for_members(2)
        await caller.actor(Gate, "other").open()
        assert await waiting == "passed"
