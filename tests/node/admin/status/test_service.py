"""NodeAdmin, service and client on either end of a loopback connection."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import codec
from orbit_lite.actors import ActorView
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.forms import to_ms
from orbit_lite.errors import ClusterError, ConversionError
from orbit_lite.model import (
    AddressableReference,
    LaterCall,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    NodeStatus,
    RecordedCall,
    Resolution,
    TransactionView,
)
from orbit_lite.node.admin.status.reports import Announcement, AnnounceResponseConverter, NodeViewConverter
from orbit_lite.node.admin.status.service import NodeAdminService
from orbit_lite.rpc import FailedPrecondition, InvalidArgument, Peer, PermissionDenied, Unimplemented
from orbit_lite.rpc.context import CallContext, call_scope
from orbit_lite.rpc.wire.metadata import Metadata
from orbit_lite.services import (
    ActorListing,
    ActorReport,
    AdminClient,
    DrainSummary,
    GrpcHealthService,
    NodeReport,
    NodeView,
    TransactionListing,
)
from orbit_lite.telemetry import Sample
from orbit_lite.testing import strategies
from orbit_proto.orbit import lite

pytestmark = pytest.mark.repeated(by="plain")

INFO = NodeInfo(NodeId("n1"), "http://127.0.0.1:1", 1, NodeCapabilities(("T",)), NodeStatus.DRAINING)
PEER = NodeInfo(NodeId("n2"), "http://127.0.0.1:2", 2)
REPORT = NodeReport(
    node=INFO,
    cluster_id="c",
    version="1.2",
    python="CPython 3.11",
    uptime=1.5,
    active_actors=3,
    in_flight_calls=4,
    problems=("it has just begun",),
    samples=(Sample("up", 1.0), Sample("calls_total", 9.0, {"method": "p.S/M"})),
)
VIEWS = (
    NodeView(node=INFO, reachable=True, is_self=True),
    NodeView(node=PEER, reachable=False, last_seen=2.5, last_error="gone"),
)
ACTOR = ActorView(AddressableReference.of("T", 7), "locked", 2, 5, 0.75, "debit", "order-77", 1.5)
KNOWN = ActorReport(
    view=ACTOR,
    home="(n2)",
    silent=("(n3)",),
    version=3,
    epoch=2,
    state='{"cents":5}',
    state_bytes=11,
    in_doubt="t1",
    calls=(
        RecordedCall(LaterCall("bell", AddressableReference.of("T", "x"), "ring", "[1]", 5, "1h"), None, 20, "no"),
        RecordedCall(LaterCall("tick", AddressableReference.of("T"), "tick", "[]", 7), 9),
    ),
)
TRANSACTIONS = (
    TransactionView("t1", "prepared", "(far)", 5, (ACTOR.reference,), 2, True, Resolution("t1", True, "ann", "why", 9)),
    TransactionView("t2", "running"),
)


class Node:
    """A node of cluster c that answers with the values above, and remembers its requests."""

    def __init__(self) -> None:
        self.asked: list[object] = []

    async def status(self) -> NodeReport:
        return REPORT

    async def nodes(self) -> Sequence[NodeView]:
        return VIEWS

    async def actors(self, addressable_type: str | None, limit: int | None) -> ActorListing:
        self.asked.append((addressable_type, limit))
        return ActorListing((ACTOR,), 12)

    async def view(self, reference: AddressableReference) -> ActorView | None:
        return ACTOR if reference == ACTOR.reference else None

    async def actor(self, reference: AddressableReference) -> ActorReport:
        self.asked.append(reference)
        return KNOWN

    async def find(
        self, addressable_type: str, prefix: str, limit: int | None, *, parked: bool, after: object
    ) -> Sequence[AddressableReference]:
        self.asked.append((addressable_type, prefix, limit, parked, after))
        return (ACTOR.reference,)

    async def change_call(self, reference: AddressableReference, name: str, *, cancel: bool) -> None:
        self.asked.append((reference, name, cancel))

    async def transactions(
        self, id: str, limit: int | None, *, in_doubt: bool, resolved: bool, here: bool
    ) -> TransactionListing:
        self.asked.append((id, limit, in_doubt, resolved, here))
        return TransactionListing(TRANSACTIONS, ("(n2)",))

    async def resolve(self, id: str, *, is_commit: bool, operator: str, reason: str) -> TransactionView:
        self.asked.append((id, is_commit, operator, reason))
        return TRANSACTIONS[0]

    async def drain(self, timeout: float | None, *, stop: bool) -> DrainSummary:
        self.asked.append((timeout, stop))
        return DrainSummary(3, 1)

    async def announce(self, announcement: Announcement) -> Announcement:
        self.asked.append(announcement)
        if announcement.cluster_id != "c":
            raise ClusterError("this is cluster c")
        return self.identity()

    def identity(self) -> Announcement:
        return Announcement(INFO, "c", 9)


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.fixture
async def client(node: Node, connect: Any) -> AdminClient:
    return AdminClient(await connect(NodeAdminService(node)))


async def test_a_node_reports_its_state(client: AdminClient) -> None:
    assert await client.status() == REPORT


async def test_a_node_that_has_done_nothing_yet_reports_that(connect: Any) -> None:
    class New(Node):
        async def status(self) -> NodeReport:
            return NodeReport(node=INFO)

    assert await AdminClient(await connect(NodeAdminService(New()))).status() == NodeReport(node=INFO)


async def test_a_node_reports_the_cluster_as_it_sees_it(client: AdminClient) -> None:
    assert await client.nodes() == VIEWS


async def test_a_list_of_nodes_that_stays_the_same_is_encoded_once(node: Node) -> None:
    """A client that asks in a loop must not cost much."""
    service = NodeAdminService(node)
    first = await service.list_nodes(lite.ListNodesRequest())
    assert await service.list_nodes(lite.ListNodesRequest()) is first
    assert len(codec.decode(lite.ListNodesResponse, codec.encode(first)).nodes) == len(VIEWS)


async def test_actors_are_listed_by_type_and_up_to_a_limit_or_as_the_node_likes(
    client: AdminClient, node: Node
) -> None:
    assert await client.actors("T", limit=1) == ActorListing((ACTOR,), 12)
    await client.actors()
    assert node.asked == [("T", 1), (None, None)]


async def test_what_is_known_of_an_actor_survives_the_wire(client: AdminClient, node: Node) -> None:
    assert await client.actor(ACTOR.reference) == KNOWN
    assert await client.view(ACTOR.reference) == ACTOR
    assert await client.view(AddressableReference.of("T", 8)) is None
    assert await client.find("T", "a", limit=5, parked=True) == (ACTOR.reference,)
    await client.change_call(ACTOR.reference, "bell", cancel=True)
    assert node.asked == [ACTOR.reference, ("T", "a", 5, True, None), (ACTOR.reference, "bell", True)]


async def test_transactions_and_decisions_survive_the_wire(client: AdminClient, node: Node) -> None:
    listing = await client.transactions("t1", limit=5, in_doubt=True)
    assert listing == TransactionListing(TRANSACTIONS, ("(n2)",))
    assert await client.resolve("t1", is_commit=True, operator="ann", reason="why") == TRANSACTIONS[0]
    assert node.asked == [("t1", 5, True, False, False), ("t1", True, "ann", "why")]


async def test_other_machines_neither_see_states_nor_change_anything(node: Node) -> None:
    service, actor = NodeAdminService(node), AddressableReferenceConverter.to_proto(ACTOR.reference)
    with call_scope(CallContext("/m", Peer("10.0.0.1", 5), Metadata())):
        with pytest.raises(PermissionDenied, match="may see the state of actors"):
            await service.get_actor(lite.GetActorRequest(actor))
        with pytest.raises(PermissionDenied):
            await service.change_call(lite.ChangeCallRequest(actor, "bell"))
        with pytest.raises(PermissionDenied):
            await service.resolve_transaction(lite.ResolveTransactionRequest("t1"))
    assert node.asked == []


async def test_a_drain_has_a_limit_or_the_nodes_own(client: AdminClient, node: Node) -> None:
    assert await client.drain(1.5, stop=True) == DrainSummary(3, 1)
    await client.drain()
    await client.drain(0.0)
    assert node.asked == [(1.5, True), (None, False), (0.001, False)]


@pytest.mark.parametrize("peer", [Peer("10.0.0.1", 5), Peer("2001:db8::1", 5)])
async def test_a_drain_from_another_machine_is_refused_unless_it_is_allowed(node: Node, peer: Peer) -> None:
    with call_scope(CallContext("/m", peer, Metadata())):
        with pytest.raises(PermissionDenied):
            await NodeAdminService(node).drain(lite.DrainRequest())
        await NodeAdminService(node, allow_remote=True).drain(lite.DrainRequest())
    assert node.asked == [(None, False)]


async def test_a_drain_from_an_unknown_caller_is_refused(node: Node) -> None:
    with pytest.raises(PermissionDenied):
        await NodeAdminService(node).drain(lite.DrainRequest())


async def test_nodes_introduce_themselves_to_each_other(client: AdminClient, node: Node) -> None:
    announcement = Announcement(PEER, "c", 2**64 - 1)
    assert await client.announce(announcement) == Announcement(INFO, "c", 9)
    assert node.asked == [announcement]


async def test_a_node_of_another_cluster_is_refused_by_a_cluster_error(client: AdminClient) -> None:
    with pytest.raises(ClusterError, match="this is cluster c") as refused:
        await client.announce(Announcement(PEER, "other", 1))
    assert isinstance(refused.value, FailedPrecondition)


async def test_an_announcement_without_a_node_is_an_invalid_argument(connect: Any, node: Node) -> None:
    channel = await connect(NodeAdminService(node))
    with pytest.raises(InvalidArgument, match="node: missing"):
        await lite.NodeAdminStub(channel).announce(lite.AnnounceRequest())
    assert node.asked == []


async def test_answers_that_make_no_sense_are_conversion_errors(connect: Any) -> None:
    class Empty(lite.NodeAdminBase):
        async def get_status(self, get_status_request: lite.GetStatusRequest) -> lite.GetStatusResponse:
            return lite.GetStatusResponse()

        async def list_nodes(self, list_nodes_request: lite.ListNodesRequest) -> lite.ListNodesResponse:
            return lite.ListNodesResponse([lite.NodeView(reachable=True)])

    client = AdminClient(await connect(Empty()))
    with pytest.raises(ConversionError, match="node: missing"):
        await client.status()
    with pytest.raises(ConversionError, match=r"nodes\[0\]\.node: missing"):
        await client.nodes()


async def test_a_peer_that_is_no_orbit_lite_node_is_unimplemented(connect: Any) -> None:
    with pytest.raises(Unimplemented):
        await AdminClient(await connect(GrpcHealthService())).status()


SECONDS = st.integers(0, 10**12).map(lambda ms: ms / 1000)


@pytest.mark.slow
@given(
    st.builds(
        NodeView,
        node=strategies.node_infos(),
        reachable=st.booleans(),
        is_self=st.booleans(),
        last_seen=SECONDS,
        last_error=st.text(),
    )
)
def test_a_view_survives_the_wire(view: NodeView) -> None:
    back = NodeViewConverter.from_proto(codec.decode(lite.NodeView, codec.encode(NodeViewConverter.to_proto(view))))
    assert back == view


@given(st.floats())
def test_any_duration_becomes_milliseconds_that_fit(seconds: float) -> None:
    assert 0 <= to_ms(seconds) < 2**64


def test_an_announcement_without_a_node_is_refused() -> None:
    with pytest.raises(ConversionError):
        AnnounceResponseConverter.from_proto(lite.AnnounceResponse())
