"""Raft on thin links: no election, no copy and no timeout while bytes move, and a dead connection is still left."""

from __future__ import annotations

import asyncio
import random
import ssl
from contextlib import AsyncExitStack, aclosing

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConfig, RaftConsensus
from orbit_lite.model import LiteCommand
from orbit_lite.raft.pieces import StatePiece
from orbit_lite.rpc import ConnectionPool, Server, TransportConfig
from orbit_lite.services import raft_services
from orbit_lite.services.raft import silence
from orbit_lite.services.raft.links import Purpose
from orbit_lite.storage import MemoryLogStore
from relay import Relay
from tests import needs
from tests.helpers.loopback import listening
from tests.helpers.tls import server_context
from tests.helpers.waiting import until

pytestmark = [pytest.mark.usefixtures("idle_time"), needs.asyncio_loop]

RATE = 100_000
#: It takes longer than an election timeout, the transport's timeout, and the silence that a connection may have.
LARGE = random.Random(0).randbytes(4 * RATE)
TIMEOUT = 1.5
NAMES = [NodeId("a"), NodeId("b"), NodeId("c")]


class Tape:
    def __init__(self):
        self.data = b""

    def apply(self, index, data):
        self.data += data
        return b"applied"

    def snapshot(self):
        return self.data

    def restore(self, data):
        self.data = data


class Member:
    """A node behind its relay."""

    def __init__(self, name, relay, issued):
        self.name = name
        self.relay = relay
        self.store = MemoryLogStore()
        self.stack = AsyncExitStack()
        self.for_server = self.for_client = None
        if issued is not None:
            self.for_server = server_context(issued)
            self.for_client = ssl.create_default_context(cafile=str(issued.roots))
        self.address = relay.address if issued is None else f"https://localhost:{relay.port}"

    async def start(self, members, config=None, timeout=TIMEOUT, connections=None, join=False):
        self.tape = Tape()
        config = config or RaftConfig()
        self.node = RaftConsensus(self.name, NAMES, config, store=self.store, machines={"m": self.tape}, join=join)
        pool = await self.stack.enter_async_context(ConnectionPool(connections, ssl=self.for_client))
        addresses = {member.name: member.address for member in members}
        self.transport = GrpcRaftTransport(self.name, addresses, request_timeout=timeout, pool=pool)
        self.stack.push_async_callback(self.transport.close)
        await self.node.start(self.transport)
        self.stack.push_async_callback(self.node.stop)
        server = await self.stack.enter_async_context(listening(Server(raft_services(self.node)), ssl=self.for_server))
        self.relay.target = server.port

    async def wait_for(self, size):
        await until(lambda: len(self.tape.data) >= size, every=0.02, within=30)


@pytest.fixture
def form(stack):
    """Return a function that starts three members, and returns them with the leader first."""

    async def start(issued=None, **options):
        relays = [await stack.enter_async_context(Relay(0, round_trip=0.02, rate=RATE)) for _ in NAMES]
        members = [Member(name, relay, issued) for name, relay in zip(NAMES, relays, strict=True)]
        for member in members:
            stack.push_async_callback(member.stack.aclose)
            await member.start(members, **options)
        for member in members:
            await member.node.propose("m", b"")
        for relay in relays:
            relay.to_server.carried = 0
        return sorted(members, key=lambda member: not member.node.is_leader())

    return start


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, pytest.param(True, marks=pytest.mark.gate)])
async def test_a_large_command_of_a_follower_crosses_each_link_once_without_an_election(form, request, has_tls):
    members = await form(request.getfixturevalue("authority").issue() if has_tls else None)
    term = members[0].node.get_current_term()
    assert await members[1].node.propose("m", LARGE) == b"applied"
    await members[1].node.propose("m", b".")  # it would wait behind copies
    for member in members:
        await member.wait_for(len(LARGE) + 1)
        assert member.tape.data == LARGE + b"."
        assert member.node.get_current_term() == term
        assert len(LARGE) < member.relay.to_server.carried < 1.1 * len(LARGE)


@pytest.mark.slow
async def test_a_proposal_that_is_forwarded_by_a_call_outlasts_the_timeout_and_so_does_a_read_behind_it(form):
    leader, follower, _ = await form()
    forwarding = asyncio.create_task(follower.transport.forward_proposal(leader.name, [LiteCommand("m", "", 0, LARGE)]))
    await asyncio.sleep(0.2)
    await follower.node.read()
    term, _ = await forwarding
    assert term == leader.node.get_current_term()


@pytest.mark.slow
@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_a_restarted_follower_catches_up_under_steady_writes_and_gets_each_byte_once(form, by_snapshot):
    members = leader, other, follower = await form(config=RaftConfig(snapshot_trailing_entries=0))
    term = leader.node.get_current_term()
    await follower.stack.aclose()
    other.relay.rate = None
    await leader.node.propose("m", LARGE)
    if by_snapshot:
        await leader.node.take_snapshot()
    await leader.node.propose("m", LARGE)
    await follower.start(members)
    catching_up = asyncio.create_task(follower.wait_for(2 * len(LARGE) + 10))
    while not catching_up.done():
        await leader.node.propose("m", b".")
    await catching_up
    assert leader.tape.data.startswith(follower.tape.data)
    assert (follower.store.load().snapshot is not None) == by_snapshot
    assert follower.node.get_current_term() == term
    assert follower.relay.to_server.carried < 1.15 * 2 * len(LARGE)


@pytest.mark.slow
async def test_a_new_node_gets_its_first_entries_once(form, stack):
    members = leader, *_ = await form()
    await leader.node.propose("m", LARGE[:RATE])
    new = Member(NodeId("d"), await stack.enter_async_context(Relay(0, round_trip=0.02, rate=RATE)), None)
    stack.push_async_callback(new.stack.aclose)
    await new.start(members, join=True)
    await leader.node.add_node(new.name, new.address)
    await new.wait_for(RATE)
    assert new.relay.to_server.carried < 1.25 * RATE


@pytest.mark.slow
async def test_a_dead_connection_for_entries_is_left_early_and_its_timeout_spares_the_next(form):
    """Without the keep-alive, which does not watch a connection closely once it has been idle."""
    leader, other, follower = await form(timeout=6.0, connections=TransportConfig(keep_alive_interval=None))
    other.relay.rate = None
    follower.relay.stall(only_open=True)
    link = leader.transport._links[follower.name]
    link._drop(link._lanes[Purpose.CONSENSUS])  # so heartbeats go on
    await leader.node.propose("m", LARGE)
    await asyncio.sleep(5)
    assert follower.relay.to_server.carried > len(LARGE) / 10, "it is on its way before the timeout"
    await follower.wait_for(len(LARGE))
    await leader.node.propose("m", b".")
    await follower.wait_for(len(LARGE) + 1)
    assert follower.relay.to_server.carried < 1.1 * len(LARGE)


@pytest.mark.slow
async def test_a_copy_shows_signs_of_life_only_while_the_bytes_of_a_piece_move(form, monkeypatch):
    monkeypatch.setattr(silence, "_SIGN", 0.1)
    piece = StatePiece(7, LARGE[: RATE // 2])

    async def send_state(machine, index):
        yield piece
        await asyncio.Event().wait()

    source, receiver, _ = await form()
    monkeypatch.setattr(source.node, "send_state", send_state)
    async with aclosing(receiver.transport.fetch_state(source.name, "m", 7)) as pieces:
        signs = 0
        while (arrived := await anext(pieces)) == StatePiece(0):
            signs += 1
        assert signs >= 3
        assert arrived == piece
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5):
                await anext(pieces)
