"""A member without a log takes its cluster's `max_sessions`, however its log begins."""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import pytest

from orbit_lite import NodeId, OrbitError, RaftConfig, RaftConsensus
from orbit_lite.raft.members.session_limit import saved_limit
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing import virtual_time
from tests.helpers.machines import EchoingLedger
from tests.helpers.raft import on_a_socket
from tests.laws.members.deployment import NO_ELECTIONS, PATIENCE, until
from tests.raft.members.sessions import APPLIED, write_with_a_forgotten_client

pytestmark = pytest.mark.pypy

A, B, C = map(NodeId, "abc")
LIMIT = 2


class Store(MemoryLogStore):
    """A store that can fail once, as in a crash.

    Attributes:
        crash: "limit" fails the write of the cluster's limit, and "log" the write that begins the log.
        limits: the limits that the store had at its writes of entries and snapshots.
    """

    def __init__(self, name, crash=""):
        super().__init__(name.key)
        self.crash = crash
        self.limits = set()

    def remember_peer(self, node_id, store_id):
        if (self.crash, store_id) == ("limit", str(LIMIT)):
            self._fail()
        super().remember_peer(node_id, store_id)

    def save(self, **changes):
        if changes.get("entries") or changes.get("install"):
            self.limits.add(saved_limit(self))
            if self.crash == "log":
                self._fail()
        return super().save(**changes)

    def _fail(self):
        self.crash = ""
        raise OSError("the power is gone")


class Member(AsyncExitStack):
    def __init__(self, name, addresses):
        super().__init__()
        self.name, self.addresses = name, addresses
        self.store = Store(name)

    async def start(self, setting, founders=(), knows=(A, B, C), **server):
        await self.aclose()
        self.journal = EchoingLedger()
        config = replace(NO_ELECTIONS, max_sessions=setting, snapshot_trailing_entries=0, snapshot_chunk_bytes=16)
        machines = {"log": self.journal}
        self.node = RaftConsensus(self.name, founders, config, store=self.store, machines=machines, join=not founders)
        known = {name: self.addresses[name] for name in knows}
        await self.enter_async_context(on_a_socket(self.node, known, self.addresses[self.name], **server))

    async def add(self, member):
        await self.node.add_node(member.name, self.addresses[member.name], timeout=PATIENCE)

    async def check(self):
        await until(lambda: len(self.journal.lines) >= len(APPLIED))
        await self.node.read(timeout=PATIENCE)
        assert self.journal.lines == APPLIED
        assert self.store.limits == {LIMIT}


@pytest.fixture
async def members(reserve_port):
    addresses = {name: f"127.0.0.1:{reserve_port()}" for name in (A, B, C)}
    async with AsyncExitStack() as cleanup:
        yield [await cleanup.enter_async_context(Member(name, addresses)) for name in addresses]


async def found(member, way="entries"):
    """Found a cluster of one member. Its first command is in the log, or only in the snapshot."""
    await member.start(LIMIT, [member.name])
    await member.node.read(timeout=PATIENCE)
    await member.node.move_node(member.name, member.addresses[member.name])
    await member.node.propose("log", b"x1", client="x", seq=1, since=1)
    if way == "snapshot":
        await member.node.take_snapshot()


@pytest.mark.parametrize("setting", [1, 2, 3])
@pytest.mark.parametrize("way", ["entries", "snapshot"])
async def test_a_new_member_has_the_state_of_its_cluster_under_any_setting(way, setting, members, caplog):
    a, b, _ = members
    await found(a, way)
    await b.start(setting)
    await a.add(b)
    await write_with_a_forgotten_client(b.node)

    await b.check()
    assert (b.node.core.snapshot is not None) == (way == "snapshot")
    warning = "WARNING", f"node {B} ignores max_sessions={setting}, and takes its cluster's max_sessions=2. Set it to 2"
    logged = [(record.levelname, record.message) for record in caplog.records if "max_sessions" in record.message]
    assert logged == ([] if setting == LIMIT else [warning])

    await b.start(setting)
    await b.check()


@pytest.mark.parametrize("crash", ["limit", "log"])
@pytest.mark.parametrize("way", ["entries", "snapshot"])
async def test_a_new_member_that_crashes_before_it_has_a_log_takes_the_limit_again(way, crash, members):
    a, b, _ = members
    await found(a, way)
    b.store.crash = crash
    await b.start(3)
    await a.node.add_node(B, a.addresses[B], learner=True)
    await until(lambda: b.node.failure)

    await b.start(1)
    await write_with_a_forgotten_client(a.node)

    await b.check()


async def test_a_new_member_that_knows_only_a_follower_takes_the_limit(members):
    a, b, c = members
    await found(a)
    await b.start(LIMIT)
    await a.add(b)
    await c.start(3, knows=[B])
    await a.add(c)
    await write_with_a_forgotten_client(a.node)

    await c.check()


async def test_a_new_member_takes_the_limit_of_the_cluster_that_adds_it(members):
    """At its start, only a founder of another cluster answers, and that founder lists the leader's name."""
    a, b, c = members
    await c.start(3, [A, B, C], knows=[])
    await b.start(3)
    await until(lambda: b.node.peers._vouching.has_asked)
    await found(a)
    await a.add(b)
    await write_with_a_forgotten_client(a.node)

    await b.check()


async def test_a_new_member_that_checks_no_identities_takes_the_limit(members):
    a, b, _ = members
    await b.start(3, require_identity=False)
    await until(lambda: b.node.peers._vouching.has_asked)
    await found(a)
    await a.add(b)
    await write_with_a_forgotten_client(a.node)

    await b.check()


async def test_a_new_member_keeps_its_setting_if_no_member_names_a_limit(members, monkeypatch):
    """Members of release 0.12.0 name none."""
    a, b, _ = members
    await found(a)
    introduction = a.node.introduction
    monkeypatch.setattr(a.node, "introduction", lambda: replace(introduction(), max_sessions=0))
    await b.start(3)
    await a.add(b)

    assert b.store.limits == {3}


class Bus:
    """A transport with one loop for requests and replies. It reads no reply while its node handles a request."""

    def __init__(self, node, inboxes, timeout):
        self.node, self.inboxes, self.timeout = node, inboxes, timeout

    async def receive(self):
        while True:
            sender, request, reply = await self.inboxes[self.node.node_id].get()
            if sender is None:
                if not reply.done():
                    reply.set_result(request)
                continue
            with suppress(OrbitError):
                answer = self.node.introduction() if request is None else await self.node.handle(request)
                self.inboxes[sender].put_nowait((None, answer, reply))

    async def ask_who(self, target, request=None):
        reply = asyncio.get_running_loop().create_future()
        self.inboxes[target].put_nowait((self.node.node_id, request, reply))
        return await asyncio.wait_for(reply, self.timeout)

    send_vote_request = send_append_entries = ask_who

    async def broadcast_heartbeat(self, nodes, request):
        return [await self.ask_who(node, request) for node in nodes]

    async def ask_around(self):
        return []

    def heard_from(self, target):
        return None


async def join_by_bus(seconds):
    """Let a member join through transports whose calls time out after `seconds`, and return the member's store."""
    leader = RaftConsensus(A, [A], RaftConfig(max_sessions=LIMIT), store=Store(A), machines={"log": EchoingLedger()})
    joiner = RaftConsensus(B, [], store=Store(B), machines={"log": EchoingLedger()}, join=True)
    inboxes = {A: asyncio.Queue(), B: asyncio.Queue()}
    async with AsyncExitStack() as stack:
        for node in (leader, joiner):
            bus = Bus(node, inboxes, seconds)
            await node.start(bus)
            stack.callback(asyncio.create_task(bus.receive()).cancel)
            await stack.enter_async_context(node)
        await leader.read()
        await leader.add_node(B)
    return joiner.store


@virtual_time
async def test_a_member_joins_through_a_transport_that_has_one_loop_for_requests_and_replies():
    assert (await join_by_bus(600)).limits == {LIMIT}


@virtual_time
async def test_a_member_that_cannot_learn_its_leaders_limit_says_so(caplog):
    assert (await join_by_bus(1)).limits == {10_000}
    assert "could not learn its cluster's max_sessions" in caplog.text
    assert "replace this member, and start it with that limit" in caplog.text
