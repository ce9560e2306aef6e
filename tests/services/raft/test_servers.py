"""Raft's services do the same on our server and on grpclib's, with and without mutual TLS."""

import asyncio
import logging
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from grpclib.server import Server as GrpclibServer

from orbit_lite import ConnectionPool, GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, start_raft_server
from orbit_lite.errors import Executed, ParseError
from orbit_lite.model import HeartBeat, Identity, Role, VoteRequest
from orbit_lite.raft import ChangeRefused, ClusterMismatch, NotLeader, ProposalLost, WipedNode
from orbit_lite.rpc import Channel
from orbit_lite.security import ClusterCredentials, CredentialFiles
from orbit_lite.services import RaftAdminClient, RaftAdminService, raft_services
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit import lite
from tests.helpers.machines import Book, File, Ledger
from tests.helpers.mutual_tls import files
from tests.helpers.raft import FAST_CONFIG
from tests.laws.members.cluster import founded_store

pytestmark = pytest.mark.usefixtures("idle_time")

A, B, C = NAMES = [NodeId(name) for name in "abc"]


class Members:
    """Nodes on sockets. Each has a machine `data` and a large machine `book`."""

    def __init__(self, server, reserve_port):
        self.server = server
        self.ports = {name: reserve_port() for name in NAMES}
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}
        self.stores = {name: MemoryLogStore() for name in NAMES}
        self.credentials = {}
        self.machines, self.transports, self.cleanups = {}, {}, {}

    async def start(self, name):
        cleanup = self.cleanups[name] = AsyncExitStack()
        credentials = self.credentials.get(name)
        pool = await cleanup.enter_async_context(ConnectionPool(ssl=credentials))
        transport = GrpcRaftTransport(name, self.addresses, pool=pool)
        self.transports[name] = transport
        cleanup.push_async_callback(transport.close)
        machines = self.machines[name] = {"data": Ledger(), "book": Book(File())}
        config = replace(FAST_CONFIG, election_timeout_min=0.3, election_timeout_max=0.6, heartbeat_interval=0.1)
        node = RaftConsensus(name, NAMES, config, store=self.stores[name], machines=machines)
        await node.start(transport)
        cleanup.push_async_callback(node.stop)
        if self.server == "grpclib":
            server = GrpclibServer(raft_services(node))
            await server.start("127.0.0.1", self.ports[name], ssl=credentials and credentials.for_server())
            cleanup.callback(server.close)
        else:
            await cleanup.enter_async_context(await start_raft_server(node, self.addresses[name], ssl=credentials))
        return node

    async def start_all(self):
        """Return the leader and the two followers, once each has had a command committed."""
        nodes = [await self.start(name) for name in NAMES]
        for node in nodes:
            await node.propose("data", b"x")
        return sorted(nodes, key=lambda node: not node.is_leader())

    async def stop(self, name):
        await self.cleanups.pop(name).aclose()

    async def ask_for_vote(self, name):
        """Ask A for its vote in term 99, as a node that has no server."""
        async with ConnectionPool(ssl=self.credentials.get(name)) as pool, AsyncExitStack() as cleanup:
            transport = GrpcRaftTransport(name, self.addresses, pool=pool)
            cleanup.push_async_callback(transport.close)
            sender = RaftConsensus(name, [], store=MemoryLogStore(), join=True)
            await sender.start(transport)
            cleanup.push_async_callback(sender.stop)
            await transport.send_vote_request(A, VoteRequest(99, name, 99, 99))

    def certify(self, authority, name, identity=None):
        issued = authority.issue((identity or Identity.of_node("shop", name)).uri)
        self.credentials[name] = ClusterCredentials(files(issued), "shop")


@pytest.fixture(params=["orbit-lite", "grpclib"])
async def members(request, reserve_port, caplog):
    members = Members(request.param, reserve_port)
    yield members
    for name in list(members.cleanups):
        await members.stop(name)
    records = caplog.get_records("call")
    assert not [record for record in records if record.name.startswith("grpclib") and record.levelno > logging.INFO]


@pytest.mark.slow
async def test_a_follower_that_was_away_gets_a_snapshot_and_a_large_state(members):
    leader, follower, away = await members.start_all()
    await follower.propose("book", b"page")
    await members.stop(away.node_id)
    await asyncio.gather(*(follower.propose("data", b"y") for _ in range(20)))
    await asyncio.sleep(1)  # the leader keeps entries for a follower that it has heard lately
    await leader.take_snapshot()
    back = await members.start(away.node_id)
    await back.read()
    assert back.metrics.snapshots_restored
    assert len(members.machines[back.node_id]["data"].lines) == 23
    assert members.machines[back.node_id]["book"].lines == [b"page"]
    assert await leader.transfer_leadership(back.node_id) == back.node_id


async def test_a_node_that_has_lost_its_store_is_told_so(members):
    _, _, wiped = await members.start_all()
    await members.stop(wiped.node_id)
    members.stores[wiped.node_id] = MemoryLogStore()
    node = await members.start(wiped.node_id)
    with pytest.raises(WipedNode):
        await node.read()


@pytest.mark.slow
async def test_a_node_that_was_removed_while_it_was_away_says_so(members):
    leader, _, away = await members.start_all()
    await members.stop(away.node_id)
    await leader.remove_node(away.node_id)
    back = await members.start(away.node_id)
    with pytest.raises(NotLeader, match="was removed from the cluster"):
        await back.propose("data", b"y", timeout=None)


@pytest.mark.parametrize("members", ["orbit-lite"], indirect=True)
async def test_a_removed_node_says_so_after_a_restart_and_no_member_is_blamed(members, caplog):
    leader, _, removed = await members.start_all()
    await leader.remove_node(removed.node_id)
    await members.stop(removed.node_id)
    back = await members.start(removed.node_id)
    with pytest.raises(NotLeader, match="was removed from the cluster: ask a member"):
        await back.read()
    assert "--join" not in caplog.text
    await leader.peers._ask_around()
    with pytest.raises(ClusterMismatch, match="it was removed, or never added"):
        leader.admit(back.node_id, "")


@pytest.mark.slow
@pytest.mark.parametrize("members", ["orbit-lite"], indirect=True)
async def test_a_removal_that_no_majority_has_is_not_final_after_a_restart(members):
    leader, other, removed = await members.start_all()
    await members.stop(other.node_id)
    with pytest.raises(ProposalLost):
        await leader.remove_node(removed.node_id, force=True, timeout=0.1)
    await members.stop(removed.node_id)
    back = await members.start(removed.node_id)
    await back.peers._ask_around()
    assert not back.peers.is_removed()


@pytest.mark.parametrize("members", ["orbit-lite"], indirect=True)
@pytest.mark.parametrize("command", ["today's", "forced", "of 0.6.0, which has made the check itself"])
async def test_an_operators_removal_keeps_the_majority_unless_it_is_forced(members, command):
    members.stores = {name: founded_store(NAMES) for name in NAMES}  # C never starts
    node = await members.start(A)
    other = await members.start(B)
    await node.read()
    if not node.is_leader():
        await other.transfer_leadership(A)
    server = await start_raft_server(node, "127.0.0.1:0", services=[RaftAdminService(node)])
    async with server, Channel.from_url(server.address) as channel:
        if command == "today's":
            with pytest.raises(ChangeRefused, match="lose its majority"):
                await RaftAdminClient(channel).remove(B)
        else:
            if command == "forced":
                removal = RaftAdminClient(channel).remove(B, force=True, timeout=0.3)
            else:
                removal = lite.RaftAdminStub(channel).remove_node(lite.RemoveNodeRequest(node_id=str(B)), timeout=0.3)
            with pytest.raises(OrbitError):  # it is appended, but cannot be committed without C
                await removal
    assert (B in node.get_cluster_nodes()) == (command == "today's")


async def test_a_stranger_is_refused(members):
    node = await members.start(A)
    with pytest.raises(ClusterMismatch, match="no member"):
        await members.ask_for_vote(NodeId("stranger"))
    assert node.get_current_term() < 99


@pytest.fixture
def time_limit(request):
    """Seconds for a write that must run out of time.

    Under uvloop they are real. So they must outlast a stall, but end within the 2 seconds that a member gets to answer.
    """
    return 1.5 if request.config.option.uvloop else 0.3


async def test_a_first_write_names_the_founder_that_it_waits_for(members, time_limit):
    members.stores = {name: founded_store(NAMES) for name in NAMES}
    nodes = [await members.start(name) for name in (A, B)]
    for node in nodes:
        await node.read()
    for node in nodes:
        with pytest.raises(OrbitError, match=r"\(default:c\) does not answer"):
            await node.propose("book", b"x", timeout=time_limit)


async def test_a_first_write_names_a_founder_that_accepts_connections_but_is_silent(members, time_limit):
    members.stores = {name: founded_store(NAMES) for name in NAMES}
    nodes = [await members.start(name) for name in (A, B)]
    for node in nodes:
        await node.read()
    writers = []
    async with await asyncio.start_server(lambda _, writer: writers.append(writer), "127.0.0.1", members.ports[C]):
        try:
            with pytest.raises(OrbitError, match=r"\(default:c\) did not say in time"):
                await nodes[0].propose("book", b"x", timeout=time_limit)
        finally:
            for writer in writers:
                writer.close()


@pytest.mark.slow
async def test_three_members_commit_with_mutual_tls(members, authority):
    for name in NAMES:
        members.certify(authority, name)
    for node in await members.start_all():
        await node.read()
        assert len(members.machines[node.node_id]["data"].lines) == 3


@pytest.mark.parametrize("shown", ["no certificate", "another node's", "a client's"])
async def test_a_member_needs_its_own_certificate(members, authority, shown):
    members.certify(authority, A)
    if shown == "no certificate":
        members.credentials[B] = ClusterCredentials(CredentialFiles(roots=authority.roots), "shop")
    elif shown == "another node's":
        members.certify(authority, B, Identity.of_node("shop", C))
    else:
        members.certify(authority, B, Identity("shop", "b", frozenset({Role.CLIENT})))
    node = await members.start(A)
    with pytest.raises(OrbitError, match=None if shown == "no certificate" else "speaks in the name of"):
        await members.ask_for_vote(B)
    assert node.get_current_term() < 99


async def test_a_leader_says_no_to_a_command_that_it_refuses(members):
    """The follower would report a MAYBE as a lost command."""
    leader, follower, _ = await members.start_all()
    with pytest.raises(ParseError, match="refuses the command") as refused:
        await members.transports[follower.node_id].forward_proposal(leader.node_id, [HeartBeat()])
    assert refused.value.executed is Executed.NO
