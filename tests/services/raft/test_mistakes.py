"""An operator's mistakes cost a cluster neither its state nor its members."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConsensus
from orbit_lite.errors import ParseError
from orbit_lite.raft import ChangeRefused, Configuration, Member, ProposalDropped, RaftConfig, WipedNode
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, export_snapshot, import_snapshot, recover_unsafe
from orbit_lite.storage.raft_log import create_store
from tests.helpers.machines import Tally
from tests.helpers.raft import on_a_socket
from tests.laws.members.cluster import PATIENCE, founded_store
from tests.laws.members.deployment import NO_ELECTIONS, deployed, elect, until

pytestmark = pytest.mark.pypy

A, B, C, D = map(NodeId, "abcd")
IMPOSSIBLE = ["d..localhost:50051", "http://" + "d" * 64 + ".localhost:50051", "https://.localhost"]


@pytest.fixture
def member(reserve_port):
    table = {name: f"127.0.0.1:{reserve_port()}" for name in (A, B, C)}

    @asynccontextmanager
    async def running(name, founders, store_id="", max_sessions=10_000, store=None):
        config = RaftConfig(
            election_timeout_min=NO_ELECTIONS.election_timeout_min,
            election_timeout_max=NO_ELECTIONS.election_timeout_max,
            max_sessions=max_sessions,
        )
        if store is None and len(founders) > 1:  # founders of this version would avoid these mistakes
            store = founded_store(founders, name.key)
        store = store or MemoryLogStore(store_id or name.key)
        machines = {"first": Tally(), "second": Tally()}
        node = RaftConsensus(name, founders, config, store=store, machines=machines, join=not founders)
        async with on_a_socket(node, table):
            yield node

    return running


# ---------------------------------------------------------------- another founding


async def test_a_member_that_has_founded_alone_stops_once_another_cluster_counts_it(member):
    async with member(B, [A, B, C]) as b, member(C, [A, B, C]):
        await elect(b)
        await b.read(timeout=PATIENCE)
        async with member(A, [A]) as a:
            await until(lambda: a.failure)

            with pytest.raises(WipedNode, match="has founded a cluster alone"):
                await a.propose("first", b"")
            with pytest.raises(ProposalDropped):
                await b.peers.check_kind("first")
            await b.read(timeout=PATIENCE)


async def test_founders_that_have_never_worked_give_way_to_a_lone_founder(member):
    async with member(A, [A]) as a, member(B, [A, B]) as b:
        b.core.next_deadline = b._driver.now()  # its election timeout passes
        b._driver._arm()
        await until(lambda: b.failure)

        assert await a.propose("first", b"", timeout=PATIENCE) == b"1"


async def test_a_lone_founder_that_another_cluster_adds_by_mistake_goes_on(member):
    async with member(A, [A]) as a, member(B, [B]) as b:
        await b.read(timeout=PATIENCE)
        await b.add_node(A, learner=True)
        await until(lambda: A in b._driver.troubles.errors)

        assert await a.propose("first", b"", timeout=PATIENCE) == b"1"


@pytest.mark.slow
async def test_a_majority_uses_a_new_machine_beside_a_founder_that_has_founded_again(member):
    async with member(B, []) as b, member(C, []):
        async with member(A, [A]) as a:
            await a.read(timeout=PATIENCE)
            for name in B, C:
                await a.add_node(name)
            await a.transfer_leadership(B)
            await b.propose("first", b"", timeout=PATIENCE)
            await until(lambda: b.peers.transport.heard_from(A))
        async with member(A, [A], "new disk") as a:
            assert await b.propose("second", b"", timeout=PATIENCE) == b"1"
            await until(lambda: isinstance(a.failure, WipedNode))


@pytest.mark.parametrize("way", ["recovery", "restore"])
async def test_a_lone_survivor_confirms_no_write_of_emptied_members_that_start_as_founders(way, member, tmp_path):
    old = bootstrap_state(Configuration("old", (Member(A), Member(B), Member(C))))
    alone = Configuration("default", (Member(A),))
    if way == "recovery":
        create_store(tmp_path / "a", old, ())
        recover_unsafe(tmp_path / "a", alone, dry_run=False)
    else:
        export_snapshot(MemoryLogStore(stored=old), tmp_path / "backup")
        import_snapshot(tmp_path / "backup", tmp_path / "a", configuration=alone)

    async with AsyncExitStack() as cleanup:
        store = cleanup.enter_context(SqliteLogStore.open(tmp_path / "a"))
        async with member(B, [A, B, C]) as b, member(C, [A, B, C]):
            await elect(b)
            await b.read(timeout=PATIENCE)
            a = await cleanup.enter_async_context(member(A, [A, B, C], store=store))
            assert await a.propose("first", b"", timeout=PATIENCE) == b"1"

            with pytest.raises(ProposalDropped, match=r"a\) cannot confirm .* founded apart"):
                await b.peers.check_kind("first")

        async with member(B, [], "emptied again") as b:
            await a.add_node(B)
            assert await b.propose("first", b"", timeout=PATIENCE) == b"2"


# ---------------------------------------------------------------- another max_sessions


async def test_founders_with_different_limits_both_log_an_error_and_go_on(member, caplog):
    def errors(text):
        return [record for record in caplog.records if record.levelname == "ERROR" and text in record.message]

    async with AsyncExitStack() as cleanup:
        a = await cleanup.enter_async_context(member(A, [A, B]))
        b = await cleanup.enter_async_context(member(B, [A, B], max_sessions=7))
        await elect(a)

        assert await b.propose("first", b"", timeout=PATIENCE) == b"1"

    assert len(errors(f"{A} has max_sessions=10000, but {B} has max_sessions=7")) == 1
    assert len(errors(f"{B} has max_sessions=7, but {A} has max_sessions=10000")) == 1


# ---------------------------------------------------------------- an impossible host name


@pytest.mark.parametrize("address", IMPOSSIBLE)
async def test_an_impossible_host_name_is_refused_where_it_is_given(address, member):
    with pytest.raises(ParseError, match="invalid host name"):
        GrpcRaftTransport(A, {B: address})
    async with GrpcRaftTransport(A, {}) as transport:
        with pytest.raises(ParseError, match="invalid host name"):
            await RaftConsensus(A, {A: "", B: address}, store=MemoryLogStore()).start(transport)
    async with member(A, [A]) as a:
        await a.read(timeout=PATIENCE)
        last_index = a.core.last_index
        for change in a.add_node(D, address), a.move_node(A, address):
            with pytest.raises(ChangeRefused, match="invalid host name"):
                await change
        assert a.core.last_index == last_index


@pytest.mark.parametrize("address", [*IMPOSSIBLE[:2], "[::1%a..b]:50051"])
async def test_a_log_with_an_impossible_host_name_starts_and_can_be_mended(address, reserve_port):
    async with deployed(reserve_port) as cluster:
        leader, follower, _ = cluster.members
        leader.node.core.change(Member(D, address, voter=False), D, leader.node._driver.now())  # as 0.12.0 did
        await cluster.write(follower)
        await follower.stop()
        await follower.start()
        await until(lambda: follower.transport.addresses().get(D) == address)
        await follower.transport.ask_around()
        await asyncio.sleep(0.2)  # the spare connections are dialled meanwhile

        await leader.node.remove_node(D)

        for member in cluster.members:
            await cluster.write(member)


async def test_no_error_of_a_spare_connection_ends_consensus(reserve_port, monkeypatch):
    async def fail(self, target):
        failures.append(target)
        raise RuntimeError("a defect")

    failures = []
    monkeypatch.setattr(GrpcRaftTransport, "_stand_by", fail)
    async with deployed(reserve_port) as cluster:
        await until(lambda: len(failures) > 6)
        for member in cluster.members:
            await cluster.write(member)
