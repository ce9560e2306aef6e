"""Raft over real sockets: the messages of orbit.consensus, the nodes that count, and the nodes that delay no other."""

from __future__ import annotations

import asyncio
import shutil
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.converters import AppendEntriesRequestConverter, RaftCommandConverter
from orbit_lite.converters import raft_lite as convert
from orbit_lite.errors import ClusterError, ConfigurationError, NodeNotFound, OrbitError, Status
from orbit_lite.model import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    HeartBeat,
    LiteCommand,
    LiteKind,
    LogEntry,
    NodeId,
    RaftCommand,
    VoteRequest,
    VoteResponse,
)
from orbit_lite.raft import (
    ClusterMismatch,
    Configuration,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    Member,
    NotLeader,
    PreVoteRequest,
    PreVoteResponse,
    ProposalDropped,
    RaftConfig,
    RaftConsensus,
    RaftMetrics,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotMeta,
    TimeoutNowRequest,
    TimeoutNowResponse,
    WipedNode,
)
from orbit_lite.raft.core.configurations import configuration_command
from orbit_lite.raft.exchange import Exchange
from orbit_lite.raft.pieces import StatePiece
from orbit_lite.raft.trust import Introduction, introduce
from orbit_lite.rpc import Channel, Server
from orbit_lite.services import GrpcRaftTransport, RaftServer, start_raft_server
from orbit_lite.storage import SqliteLogStore
from orbit_proto.orbit import lite
from orbit_proto.orbit.consensus import (
    AppendEntriesRequestProto,
    LogEntryProto,
    RaftConsensusBase,
    RaftConsensusStub,
    VoteRequestProto,
    VoteResponseProto,
)
from tests.helpers.loopback import listening
from tests.helpers.machines import EchoingLedger
from tests.services.raft.stand_in import StandIn

ME, OTHER = NodeId("me"), NodeId("other")
META = SnapshotMeta(7, 2, Configuration("default", (Member(ME, "http://h:1"), Member(OTHER, voter=False))), 3, "ab")


class Double(StandIn):
    """A node that gives the test's answers, and remembers its requests."""

    def __init__(self, node_id: NodeId = OTHER, cluster_id: str = "default", store_id: str = "other-store") -> None:
        super().__init__(node_id, store_id, cluster_id)
        self.asked: list[Any] = []
        self.answers: dict[type, Any] = {}
        self.position: tuple[int, int] | Exception = (3, 8)

    async def handle(self, request: Any, *, transfer: bool = False) -> Any:
        self.asked.append((request, transfer))
        return self.answers[type(request)]

    async def propose_forwarded(self, commands: Sequence[RaftCommand], sender: NodeId | None = None) -> tuple[int, int]:
        self.asked.append(tuple(commands))
        self.sender = sender
        if isinstance(self.position, Exception):
            raise self.position
        return self.position

    async def send_state(self, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
        self.asked.append((machine, index))
        for piece in self.answers[StatePiece]:
            if isinstance(piece, Exception):
                raise piece
            yield piece


class Pair:
    """`other` served on a socket, and a transport of `me` that leads there."""

    def __init__(self, other: Double, server: RaftServer, transport: GrpcRaftTransport, me: Double) -> None:
        self.other, self.server, self.transport, self.me = other, server, transport, me


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    other, me = Double(), Double(ME, store_id="my-store")
    async with await start_raft_server(other, "127.0.0.1:0") as server:
        transport = GrpcRaftTransport(ME, {OTHER: server.address}, 2.0, 2.0)
        transport.bind(me)
        yield Pair(other, server, transport, me)
        await transport.close()


async def test_the_state_of_a_large_machine_comes_in_pieces(pair: Pair) -> None:
    pieces = [StatePiece(7, bytes(1 << 20)), StatePiece(7), StatePiece(7, b"end"), StatePiece(7, checksum="ab")]
    pair.other.answers[StatePiece] = pieces
    assert [piece async for piece in pair.transport.fetch_state(OTHER, "actors", 5)] == pieces
    assert pair.other.asked == [("actors", 5)]

    pair.other.answers[StatePiece] = [pieces[0], ClusterError("other has no such state machine")]
    with pytest.raises(ClusterError, match="has no such state machine"):
        [piece async for piece in pair.transport.fetch_state(OTHER, "actors", 5)]


async def test_only_members_get_a_state(pair: Pair) -> None:
    pair.other.answers[StatePiece] = [StatePiece(7, b"secret")]
    host, port = pair.server.address.split(":")
    async with Channel(host, int(port)) as stranger:
        call = lite.RaftPeerStub(stranger).fetch_state(lite.FetchStateRequest(machine="actors"))
        with pytest.raises(ClusterMismatch, match="does not say which node"):
            [piece async for piece in call]
    assert not pair.other.asked


CHUNK = InstallSnapshotRequest(2, ME, META, 0, b"abc")
APPEND = AppendEntriesRequest(2, ME, 4, 1, (LogEntry(2, 5, LiteCommand(LiteKind.DATA, "c", 1, b"\x00"), 9),), 4)
APPENDED = AppendEntriesResponse(2, True, OTHER, 5)


async def test_each_request_arrives_as_it_was_and_so_does_its_answer(pair: Pair) -> None:
    transport = pair.transport
    vote, pre_vote = VoteRequest(2**64 - 1, ME, 5, 1), PreVoteRequest(3, ME, 5, 1)
    chunk = InstallSnapshotRequest(2, ME, META, 1, b"\x00\xff")
    timeout, read = TimeoutNowRequest(2, ME), ReadIndexRequest(2, ME)
    exchanges: list[tuple[Any, Any, Any, bool]] = [
        (transport.send_append_entries, APPEND, APPENDED, False),
        (transport.send_vote_request, vote, VoteResponse(2**64 - 1, True, OTHER), False),
        (transport.send_transfer_vote, vote, VoteResponse(2, False, OTHER), True),
        (transport.send_pre_vote, pre_vote, PreVoteResponse(3, True, OTHER), False),
        (transport.send_install_snapshot, chunk, InstallSnapshotResponse(2, OTHER, 3), False),
        (transport.send_timeout_now, timeout, TimeoutNowResponse(2, OTHER), False),
        (transport.send_read_index, read, ReadIndexResponse(2, None, None), False),
        (transport.send_read_index, read, ReadIndexResponse(2, 0, ME), False),
    ]
    for send, request, answer, transfer in exchanges:
        pair.other.answers[type(request)] = answer
        assert await send(OTHER, request) == answer
        assert pair.other.asked[-1] == (request, transfer)


async def test_proposals_are_forwarded_and_refusals_come_back_as_they_are(pair: Pair) -> None:
    commands = (LiteCommand(LiteKind.DATA, "c", 1, b"x"), HeartBeat())
    assert await pair.transport.forward_proposal(OTHER, commands) == (3, 8)
    assert (pair.other.asked[-1], pair.other.sender) == (commands, ME)
    pair.other.position = NotLeader("not me", leader=ME)
    with pytest.raises(NotLeader) as refused:
        await pair.transport.forward_proposal(OTHER, commands)
    assert refused.value.leader == ME
    pair.other.position = ProposalDropped("too much")
    with pytest.raises(ProposalDropped, match="too much"):
        await pair.transport.forward_proposal(OTHER, commands)


async def test_a_heartbeat_goes_to_all_and_dead_nodes_are_left_out(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    await pair.transport.update_node_address(NodeId("dead"), "127.0.0.1:1")
    nodes = [NodeId("dead"), OTHER, NodeId("unknown")]
    assert await pair.transport.broadcast_heartbeat(nodes, APPEND) == [APPENDED]


async def test_a_silent_peer_delays_no_other(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    with socket.create_server(("127.0.0.1", 0)) as silent:  # takes connections, and says nothing
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        await pair.transport.update_node_address(NodeId("silent"), address)
        waiting = asyncio.create_task(pair.transport.send_append_entries(NodeId("silent"), APPEND))
        for _ in range(20):
            assert await pair.transport.send_append_entries(OTHER, APPEND) == APPENDED
        assert not waiting.done()
        waiting.cancel()
        await asyncio.wait([waiting])


async def test_an_address_can_change_and_be_forgotten(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    await pair.transport.send_append_entries(OTHER, APPEND)
    await pair.server.close()
    with pytest.raises(OrbitError):
        await pair.transport.send_append_entries(OTHER, APPEND)
    async with await start_raft_server(pair.other, "127.0.0.1:0") as again:
        await pair.transport.update_node_address(OTHER, again.address)
        assert await pair.transport.send_append_entries(OTHER, APPEND) == APPENDED
        assert pair.transport.addresses() == {OTHER: again.address}
        await pair.transport.update_node_address(OTHER, "")
        with pytest.raises(NodeNotFound):
            await pair.transport.send_append_entries(OTHER, APPEND)


async def test_a_peer_that_comes_back_is_found_at_once(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    await pair.transport.send_append_entries(OTHER, APPEND)
    await pair.server.close()
    for _ in range(5):
        with pytest.raises(OrbitError):
            await pair.transport.send_append_entries(OTHER, APPEND)
    async with await start_raft_server(pair.other, pair.server.address):
        assert await pair.transport.send_append_entries(OTHER, APPEND) == APPENDED


# ---------------------------------------------------------------- who counts


async def test_stores_are_remembered_on_both_sides(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    await pair.transport.send_append_entries(OTHER, APPEND)
    assert pair.me.store.peers() == {OTHER: "other-store"}
    assert pair.other.store.peers() == {ME: "my-store"}


async def test_a_peer_that_lost_its_store_is_not_asked(pair: Pair) -> None:
    pair.me.store.remember_peer(OTHER, "an older store")
    with pytest.raises(WipedNode) as refused:
        await pair.transport.send_append_entries(OTHER, APPEND)
    assert not refused.value.is_us
    assert not pair.other.asked


async def test_a_node_that_lost_its_store_is_told_so(pair: Pair) -> None:
    pair.other.store.remember_peer(ME, "an older store")
    with pytest.raises(WipedNode, match="has lost its data") as refused:
        await pair.transport.send_vote_request(OTHER, VoteRequest(2, ME, 0, 0))
    assert refused.value.is_us
    assert not pair.other.asked


async def test_nodes_of_another_cluster_and_other_nodes_at_the_address_do_not_count(pair: Pair) -> None:
    pair.other.cluster_id = "another"
    with pytest.raises(ClusterMismatch, match="'another'"):
        await pair.transport.send_append_entries(OTHER, APPEND)
    pair.other.cluster_id, pair.other.node_id = "default", NodeId("third")
    with pytest.raises(ClusterMismatch, match="third"):
        await pair.transport.send_append_entries(OTHER, APPEND)
    assert not pair.other.asked


async def test_a_process_that_took_the_address_over_refuses_what_is_not_meant_for_it(pair: Pair) -> None:
    pair.other.answers[AppendEntriesRequest] = APPENDED
    await pair.transport.send_append_entries(OTHER, APPEND)
    pair.other.node_id = NodeId("third")
    with pytest.raises(OrbitError, match=r"not \(default:other\)"):
        await pair.transport.send_append_entries(OTHER, APPEND)
    assert len(pair.other.asked) == 1


async def test_everybody_whose_address_is_known_is_asked_who_is_in_the_cluster(pair: Pair) -> None:
    said = Introduction("default", str(OTHER), "id/7-ab", "founding", (3, 8), {str(ME): "my-store", str(OTHER): ""})
    pair.other.introduction = lambda: said  # type: ignore[method-assign]
    await pair.transport.update_node_address(NodeId("dead"), "127.0.0.1:1")
    assert await pair.transport.ask_around() == [said]
    assert await pair.transport.ask_who(OTHER) == said
    with pytest.raises(OrbitError):
        await pair.transport.ask_who(NodeId("dead"))
    with pytest.raises(NodeNotFound):
        await pair.transport.ask_who(NodeId("unknown"))


async def test_a_peer_without_identity_is_refused(pair: Pair) -> None:
    host, _, port = pair.server.address.rpartition(":")
    async with Channel(host, int(port)) as channel:
        with pytest.raises(OrbitError, match="Orbit-RS nodes cannot take part") as refused:
            await RaftConsensusStub(channel).request_vote(VoteRequestProto(term=1, candidate_id="(default:x)"))
    assert refused.value.code is Status.FAILED_PRECONDITION
    assert not pair.other.asked


async def test_a_caller_without_a_name_learns_only_who_answers(pair: Pair) -> None:
    ballot = lite.BallotRequest(term=2, candidate_id=str(ME))
    async with Channel.from_url(pair.server.address) as channel:
        peer = lite.RaftPeerStub(channel)
        assert (await peer.identify(lite.IdentifyRequest())).node_id == str(OTHER)
        for asked in (
            lambda: peer.pre_vote(ballot),
            lambda: peer.transfer_vote(ballot),
            lambda: peer.install_snapshot(convert.InstallSnapshotRequestConverter.to_proto(CHUNK)),
            lambda: peer.timeout_now(lite.TimeoutNowRequest(term=2, leader_id=str(ME))),
            lambda: peer.read_index(lite.ReadIndexRequest(term=2, follower_id=str(ME))),
            lambda: peer.propose(lite.ProposeRequest(commands=[RaftCommandConverter.to_proto(HeartBeat())])),
        ):
            with pytest.raises(OrbitError, match="does not say") as refused:
                await asked()
            assert refused.value.code is Status.FAILED_PRECONDITION
    assert pair.other.asked == []


async def test_an_orbit_rs_node_never_counts(caplog: pytest.LogCaptureFixture) -> None:
    class Foreign(RaftConsensusBase):
        async def request_vote(self, vote_request_proto: VoteRequestProto) -> VoteResponseProto:
            return VoteResponseProto(term=1, vote_granted=True, voter_id="(default:other)")

    async with listening(Server([Foreign()])) as server:
        transport = GrpcRaftTransport(ME, {OTHER: f"127.0.0.1:{server.port}"}, 2.0, 2.0)
        transport.bind(Double(ME))
        for _ in range(2):
            with pytest.raises(ClusterMismatch, match="never counts"):
                await transport.send_vote_request(OTHER, VoteRequest(1, ME, 0, 0))
        await transport.close()
        plain = GrpcRaftTransport(ME, {OTHER: f"127.0.0.1:{server.port}"}, 2.0, 2.0, require_identity=False)
        assert (await plain.send_vote_request(OTHER, VoteRequest(1, ME, 0, 0))).vote_granted
        with pytest.raises(OrbitError) as unknown:
            await plain.send_pre_vote(OTHER, PreVoteRequest(1, ME, 0, 0))
        assert unknown.value.code is Status.UNIMPLEMENTED
        await plain.close()
    assert caplog.text.count("never counts in consensus") == 1


# ---------------------------------------------------------------- the wire


async def test_both_dialects_of_ids_and_commands_are_read() -> None:
    other = Double()
    other.answers[AppendEntriesRequest] = APPENDED
    async with await start_raft_server(other, "127.0.0.1:0", require_identity=False) as server:
        host, _, port = server.address.rpartition(":")
        async with Channel(host, int(port)) as channel:
            stub = RaftConsensusStub(channel)
            for leader, command in (("me", '{"NodeJoin":"me"}'), ("((default:me))", '{"HeartBeat":null}')):
                entries = [LogEntryProto(term=2, index=5, command=command)]
                reply = await stub.append_entries(AppendEntriesRequestProto(term=2, leader_id=leader, entries=entries))
                assert reply.follower_id == "(default:other)"
                assert other.asked[-1][0].leader_id == ME
            for broken in ("", "Heartbeat", '{"Unknown":1}', '{"Lite":{}}'):
                entries = [LogEntryProto(term=2, index=5, command=broken)]
                with pytest.raises(OrbitError, match=r"entries\[0\].command") as refused:
                    await stub.append_entries(AppendEntriesRequestProto(term=2, leader_id="me", entries=entries))
                assert refused.value.code is Status.INVALID_ARGUMENT
    assert len(other.asked) == 2


async def test_an_append_over_4_mib_never_leaves(pair: Pair) -> None:
    large = LogEntry(2, 5, LiteCommand(LiteKind.DATA, "", 0, bytes(4 * 1024 * 1024)))
    with pytest.raises(OrbitError, match="larger than the limit") as refused:
        await pair.transport.send_append_entries(OTHER, AppendEntriesRequest(2, ME, 4, 1, (large,), 4))
    assert refused.value.code is Status.RESOURCE_EXHAUSTED


async def test_proposals_that_travel_together_fit_in_their_message_whatever_their_clients_are_called(
    pair: Pair,
) -> None:
    async def never(work: Any) -> None:
        raise AssertionError("forwarding needs no thread")

    def placed(proposal, term, index):
        proposal.set_result(b"")

    exchange = Exchange(
        pair.transport, never, pair.me.store, node_id=ME, chunk_bytes=1, metrics=RaftMetrics(), placed=placed
    )
    commands = [LiteCommand(LiteKind.DATA, "\x01" * 1024, number, bytes(8000)) for number in range(1, 257)]
    await asyncio.gather(*(exchange.forward(OTHER, command) for command in commands))
    await exchange.close()
    arrived = [command for batch in pair.other.asked for command in batch]
    assert sorted(arrived, key=lambda command: command.seq) == commands


async def test_a_wrong_address_is_refused() -> None:
    for address in ("", "host", "host:port", "host:99999"):
        with pytest.raises(ConfigurationError, match="host:port"):
            await start_raft_server(Double(), address)


# ---------------------------------------------------------------- whole nodes


CONFIG = RaftConfig(election_timeout_min=0.2, election_timeout_max=0.4, heartbeat_interval=0.04, snapshot_entries=50)


class Member3:
    """One of three nodes on SQLite and sockets."""

    def __init__(self, name: NodeId, names: Sequence[NodeId], folder: Path) -> None:
        self.store = SqliteLogStore.open(folder)
        self.ledger = EchoingLedger()
        self.node = RaftConsensus(name, names, CONFIG, store=self.store, machines={"data": self.ledger})
        self.server: RaftServer | None = None
        self.transport: GrpcRaftTransport | None = None

    async def listen(self, address: str = "127.0.0.1:0") -> str:
        self.server = await start_raft_server(self.node, address)
        return self.server.address

    async def start(self, addresses: dict[NodeId, str]) -> None:
        self.transport = GrpcRaftTransport(self.node.node_id, addresses, 1.0, 2.0)
        await self.node.start(self.transport)

    async def stop(self) -> None:
        await self.node.stop(hand_over=False)
        if self.transport is not None:
            await self.transport.close()
        if self.server is not None:
            await self.server.close()
        self.store.close()


@pytest.mark.slow
@pytest.mark.usefixtures("idle_time")
async def test_three_nodes_elect_replicate_survive_a_loss_and_refuse_a_wiped_one(tmp_path: Path) -> None:
    names = [NodeId(f"n{number}") for number in range(3)]
    members = {name: Member3(name, names, tmp_path / name.key) for name in names}
    addresses = {name: await member.listen() for name, member in members.items()}
    for member in members.values():
        await member.start(addresses)
    try:
        for number in range(60):
            line = b"%d" % number
            assert await members[names[number % 3]].node.propose("data", line) == line
        leader = members[names[0]].node.get_leader()
        assert leader is not None
        lost = members.pop(leader)
        await lost.stop()
        survivor = next(iter(members.values()))
        assert await survivor.node.propose("data", b"after", timeout=20) == b"after"
        back = members[leader] = Member3(leader, names, tmp_path / leader.key)
        await back.listen(addresses[leader])
        await back.start(addresses)
        await back.node.read(20)
        assert back.ledger.lines == survivor.ledger.lines
        assert len(back.ledger.lines) == 61
        await back.stop()
        wiped = members[leader] = Member3(leader, names, tmp_path / "empty")
        await wiped.listen(addresses[leader])
        await wiped.start(addresses)
        with pytest.raises(OrbitError):
            await wiped.node.read(5)
        assert isinstance(wiped.node.failure, WipedNode)
        assert await survivor.node.propose("data", b"still", timeout=20) == b"still"
    finally:
        for member in members.values():
            await member.stop()


@pytest.mark.parametrize("made", ["before its last start", "since its last start"])
@pytest.mark.usefixtures("idle_time")
async def test_a_node_on_an_older_copy_of_its_store_is_refused_and_says_so(tmp_path: Path, made: str) -> None:
    """A restored disk image: the leader must not count it with entries that it no longer has."""
    names = [NodeId(f"n{number}") for number in range(3)]
    members = {name: Member3(name, names, tmp_path / name.key) for name in names}
    addresses = {name: await member.listen() for name, member in members.items()}

    async def restart(folder: Path, *, image: Path | None = None) -> Member3:
        await members[restored].stop()
        if image is not None:
            shutil.copytree(folder, image)
        again = members[restored] = Member3(restored, names, folder)
        await again.listen(addresses[restored])
        await again.start(addresses)
        return again

    try:
        await asyncio.gather(*(member.start(addresses) for member in members.values()))
        await members[names[0]].node.propose("data", b"old")
        leader = members[names[0]].node.get_leader()
        assert leader is not None
        restored = next(name for name in names if name != leader)
        again = await restart(tmp_path / restored.key, image=tmp_path / "before its last start")
        await again.node.read(20)
        shutil.copytree(tmp_path / restored.key, tmp_path / "since its last start")
        for _ in range(5):
            await again.node.propose("data", b"new")
        image = await restart(tmp_path / made)
        with pytest.raises(OrbitError):
            await image.node.read(10)
        assert isinstance(image.node.failure, WipedNode)
        assert "older copy of its store" in str(image.node.failure)
        assert await members[leader].node.propose("data", b"still", timeout=20) == b"still"
    finally:
        await asyncio.gather(*(member.stop() for member in members.values()))


# ---------------------------------------------------------------- strangers

STRANGER = NodeId("stranger")
LAST_TERM = (1 << 64) - 2


async def say_everything(address: str, to: NodeId, speaker: NodeId, metadata: dict[str, str]) -> list[Status]:
    """Send each of Raft's requests with hostile content by a plain gRPC client. Return all answers."""
    alone = Configuration("default", (Member(speaker, "http://127.0.0.1:1"),))
    taken_over = LogEntry(LAST_TERM, 2, configuration_command(alone))
    ballot = lite.BallotRequest(term=LAST_TERM, candidate_id=str(speaker), last_log_index=99, last_log_term=LAST_TERM)
    chunk = InstallSnapshotRequest(LAST_TERM, speaker, SnapshotMeta(99, LAST_TERM, alone, 1, "ab"), 0, b"x")
    append = AppendEntriesRequest(LAST_TERM, speaker, 1, 1, (taken_over,), 2)
    answers = []
    async with Channel.from_url(address) as channel:
        peer, consensus = lite.RaftPeerStub(channel), RaftConsensusStub(channel)
        for ask in (
            partial(peer.read_index, lite.ReadIndexRequest(term=LAST_TERM, follower_id=str(speaker))),
            partial(consensus.append_entries, AppendEntriesRequestConverter.to_proto(append)),
            partial(consensus.request_vote, VoteRequestProto(term=LAST_TERM, candidate_id=str(speaker))),
            partial(peer.install_snapshot, convert.InstallSnapshotRequestConverter.to_proto(chunk)),
            partial(peer.timeout_now, lite.TimeoutNowRequest(term=LAST_TERM, leader_id=str(speaker))),
            partial(peer.pre_vote, ballot),
            partial(peer.transfer_vote, ballot),
            partial(peer.propose, lite.ProposeRequest(commands=['{"Lite":{' * 10_000])),  # not even decoded
        ):
            try:
                await ask(metadata=metadata)
            except OrbitError as error:
                answers.append(error.code)
            else:
                answers.append(Status.OK)
    return answers


@pytest.mark.slow
@pytest.mark.usefixtures("idle_time")
async def test_a_stranger_changes_neither_leader_nor_term_nor_members_of_a_cluster(tmp_path: Path) -> None:
    names = [NodeId(f"n{number}") for number in range(3)]
    members = {name: Member3(name, names, tmp_path / name.key) for name in names}
    addresses = {name: await member.listen() for name, member in members.items()}
    try:
        await asyncio.gather(*(member.start(addresses) for member in members.values()))
        assert await members[names[0]].node.propose("data", b"before") == b"before"
        for member in members.values():
            await member.node.read()
        before = {
            name: (member.node.get_leader(), member.node.get_current_term(), member.node.core.configuration)
            for name, member in members.items()
        }
        for name, address in addresses.items():
            other = names[0] if name != names[0] else names[1]
            for speaker, metadata in (
                (STRANGER, {}),
                (STRANGER, introduce("default", STRANGER, "a store", name, None)),
                (other, introduce("default", STRANGER, "a store", name, None)),  # in the name of a member
                (name, introduce("default", name, "a store", name, None)),  # in the name of the node that is asked
                (other, introduce("default", other, "a store", name, None)),  # of another cluster called the same
                (other, introduce("another", other, members[other].store.store_id, name, None)),
            ):
                assert await say_everything(address, name, speaker, metadata) == [Status.FAILED_PRECONDITION] * 8
            assert STRANGER not in members[name].store.peers()
            assert members[name].node.status().fault is None
        assert await members[names[1]].node.propose("data", b"after") == b"after"
        assert before == {
            name: (member.node.get_leader(), member.node.get_current_term(), member.node.core.configuration)
            for name, member in members.items()
        }
        await asyncio.gather(*(member.stop() for member in members.values()))
        members = {name: Member3(name, names, tmp_path / name.key) for name in names}
        for name, member in members.items():
            await member.listen(addresses[name])
        await asyncio.gather(*(member.start(addresses) for member in members.values()))
        assert await members[names[2]].node.propose("data", b"again") == b"again"
        assert {member.node.core.configuration for member in members.values()} == {before[names[0]][2]}
        assert max(member.node.get_current_term() for member in members.values()) < 100
    finally:
        await asyncio.gather(*(member.stop() for member in members.values()))
