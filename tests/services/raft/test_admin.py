"""Operators see a node's consensus, and change the cluster through its leader, over sockets."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing

import pytest

from orbit_lite.model import NodeId
from orbit_lite.raft import NotLeader, RaftConfig
from orbit_lite.rpc import (
    CallContext,
    FailedPrecondition,
    InvalidArgument,
    Metadata,
    Peer,
    PermissionDenied,
    Unimplemented,
)
from orbit_lite.rpc.context import call_scope
from orbit_lite.services import RaftAdminClient, RaftAdminService
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit import lite
from tests.helpers.raft import Lab
from tests.helpers.waiting import until

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("idle_time")]

A, B, NEW = NodeId("a"), NodeId("b"), NodeId("new")
ADDRESS = "http://new:1"
CONFIG = RaftConfig(election_timeout_min=0.2, election_timeout_max=0.4, heartbeat_interval=0.03)


@pytest.fixture
async def cluster(connect, stack: AsyncExitStack) -> Lab:
    """a leads b, and new waits to be added. `clients` has a client for each."""
    lab = await stack.enter_async_context(Lab(CONFIG))
    lab.stores.update({name: MemoryLogStore(f"store of {name}") for name in (A, B, NEW)})
    a, b = await lab.found((A, B))
    await a.propose("data", b"first")
    if not a.is_leader():
        await b.transfer_leadership(A)
    await lab.add(NEW, (A, B), join=True)
    lab.clients = {name: RaftAdminClient(await connect(RaftAdminService(node))) for name, node in lab.nodes.items()}
    await a.read()
    return lab


async def test_the_leader_tells_about_its_followers_and_a_follower_about_itself(cluster: Lab) -> None:
    mine, theirs = await cluster.clients[A].status(), await cluster.clients[B].status()
    assert (mine.role, mine.leader, mine.cluster_id, mine.failure) == ("leader", A, "default", "")
    assert (theirs.role, theirs.leader, theirs.term) == ("follower", A, mine.term)
    follower = next(member for member in mine.members if member.node_id == B)
    assert follower.voter
    assert follower.match_index > 0
    assert all((member.state, member.match_index) == ("", 0) for member in theirs.members)


async def test_the_counts_of_a_node_are_shown_as_time_series(cluster: Lab) -> None:
    metrics = (await cluster.clients[A].status()).metrics
    assert metrics["orbit_raft_is_leader"] == 1
    assert metrics["orbit_raft_wal_fsync_duration_seconds_count"] == cluster.nodes[A].metrics.wal_fsync.count > 0
    assert metrics["orbit_raft_wal_fsync_duration_seconds_sum"] > 0
    assert metrics['orbit_raft_peer_round_trip_time_seconds{quantile="0.5",to="(default:b)"}'] > 0


async def test_a_backup_is_what_the_node_gives_piece_by_piece(connect, cluster: Lab) -> None:
    ended = []

    async def pieces() -> AsyncGenerator[bytes, None]:
        try:
            for piece in (b"a", b"b" * 100_000, b"c"):
                yield piece
        finally:
            ended.append(True)

    client = RaftAdminClient(await connect(RaftAdminService(cluster.nodes[A], backup=pieces)))
    assert [piece async for piece in client.backup(timeout=10)] == [b"a", b"b" * 100_000, b"c"]
    async with aclosing(client.backup()) as abandoned:
        assert await anext(abandoned) == b"a"
    await until(lambda: ended == [True, True])
    with pytest.raises(Unimplemented):
        await anext(cluster.clients[A].backup())


async def test_a_learner_stays_one_until_it_is_promoted(cluster: Lab) -> None:
    client = cluster.clients[A]
    await client.add(NEW, ADDRESS, learner=True)
    [learner] = [member for member in (await client.status()).members if member.node_id == NEW]
    assert (learner.voter, learner.address) == (False, ADDRESS)
    await client.promote(NEW)
    [voter] = [member for member in (await client.status()).members if member.node_id == NEW]
    assert (voter.voter, voter.address) == (True, ADDRESS)


async def test_adding_goes_on_where_an_earlier_attempt_left_a_learner(cluster: Lab) -> None:
    client = cluster.clients[A]
    await client.add(NEW, ADDRESS, learner=True)
    await client.add(NEW, ADDRESS)
    assert NEW in cluster.nodes[A].core.configuration.voters


async def test_a_voter_that_is_added_again_keeps_its_vote_meanwhile_and_its_address(cluster: Lab) -> None:
    before = cluster.nodes[A].core.configuration
    for learner in (True, False):
        with pytest.raises(FailedPrecondition, match="voter already"):
            await cluster.clients[A].add(B, "http://elsewhere:1", learner=learner)
    with pytest.raises(FailedPrecondition, match="voter already"):
        await cluster.clients[A].promote(B)
    assert cluster.nodes[A].core.configuration == before


async def test_only_members_can_be_promoted_or_removed(cluster: Lab) -> None:
    for change in (cluster.clients[A].promote, cluster.clients[A].remove):
        with pytest.raises(FailedPrecondition, match="no member"):
            await change(NEW)


@pytest.mark.parametrize(
    "ask",
    [
        lambda client: client.transfer(),
        lambda client: client.transfer(B),
        lambda client: client.add(NEW, ADDRESS),
        lambda client: client.promote(NEW),
        lambda client: client.remove(A),
    ],
    ids=["transfer", "transfer to", "add", "promote", "remove"],
)
async def test_another_node_names_the_leader(cluster: Lab, ask: Callable[[RaftAdminClient], Awaitable[object]]) -> None:
    for _ in range(20):
        with pytest.raises(NotLeader) as refused:
            await ask(cluster.clients[B])
        if refused.value.leader is not None:
            break
        await asyncio.sleep(CONFIG.heartbeat_interval)  # on a busy machine, b misses its leader for a moment
    assert refused.value.leader == A


async def test_the_leadership_goes_to_the_node_that_the_operator_names(cluster: Lab) -> None:
    assert await cluster.clients[A].transfer(B) == B
    assert (await cluster.clients[B].status()).role == "leader"


async def test_any_node_takes_a_snapshot_of_its_own(cluster: Lab) -> None:
    for client in (cluster.clients[A], cluster.clients[B]):
        index, size = await client.snapshot()
        assert size > 0
        assert (await client.status()).snapshot_index == index > 0


async def test_a_founder_has_an_address_before_the_log_knows_it(connect, cluster: Lab) -> None:
    client = RaftAdminClient(await connect(RaftAdminService(cluster.nodes[A], addresses=lambda: {B: "http://b:1"})))
    assert {member.node_id: member.address for member in (await client.status()).members} == {A: "", B: "http://b:1"}


@pytest.mark.parametrize("name", ["", "("])
async def test_a_name_that_cannot_be_read_changes_nothing(connect, cluster: Lab, name: str) -> None:
    stub = lite.RaftAdminStub(await connect(RaftAdminService(cluster.nodes[A])))
    before = cluster.nodes[A].core.configuration
    with pytest.raises(InvalidArgument):
        await stub.add_node(lite.AddNodeRequest(node_id=name))
    with pytest.raises(InvalidArgument):
        await stub.promote_node(lite.PromoteNodeRequest(node_id=name))
    with pytest.raises(InvalidArgument):
        await stub.remove_node(lite.RemoveNodeRequest(node_id=name))
    assert cluster.nodes[A].core.configuration == before


async def test_other_machines_see_everything_and_change_nothing(cluster: Lab) -> None:
    service = RaftAdminService(cluster.nodes[A])
    with call_scope(CallContext("/m", Peer("192.0.2.1", 1), Metadata())):
        assert (await service.get_raft_status(lite.GetRaftStatusRequest())).role == "leader"
        with pytest.raises(PermissionDenied):
            await service.remove_node(lite.RemoveNodeRequest(node_id=str(B)))
        with pytest.raises(PermissionDenied):
            await service.take_snapshot(lite.TakeSnapshotRequest())
        with pytest.raises(PermissionDenied):
            await anext(service.backup(lite.BackupRequest()))
        await RaftAdminService(cluster.nodes[A], allow_remote=True).take_snapshot(lite.TakeSnapshotRequest())
    assert cluster.nodes[A].get_cluster_nodes() == [A, B]


async def test_a_change_by_an_unknown_caller_is_refused(cluster: Lab) -> None:
    with pytest.raises(PermissionDenied):
        await RaftAdminService(cluster.nodes[A]).remove_node(lite.RemoveNodeRequest(node_id=str(B)))


async def test_a_member_without_a_majority_names_the_voters_that_it_waits_for(cluster: Lab) -> None:
    assert [(await cluster.clients[node].status()).waits for node in (A, B)] == ["", ""]
    survivor = cluster.nodes[A]
    await cluster.stop(B)
    await until(lambda: survivor.get_leader() is None)
    assert (await cluster.clients[A].status()).waits.startswith("it knows no leader; an election waits for (default:b)")
    assert "election" not in (await cluster.clients[NEW].status()).waits
