"""What a member logs when something goes wrong between the members, and that it warns of nothing else."""

import asyncio
import logging
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest

from orbit_lite import ConnectError, GrpcRaftTransport, NodeId, RaftConfig, RaftConsensus
from orbit_lite.raft.members import founding
from orbit_lite.rpc import Server, Unauthenticated
from orbit_lite.services import raft_services
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.loopback import listening
from tests.helpers.raft import NAMES, Lab
from tests.helpers.waiting import until
from tests.laws.members.cluster import Cluster, founded_store


@pytest.fixture
def logged(caplog):
    """Return a function that returns the lines with a text, each after its level."""
    caplog.set_level(logging.INFO, "orbit_lite")

    def lines(text):
        return [line for record in caplog.records if text in (line := f"{record.levelname} {record.getMessage()}")]

    return lines


@asynccontextmanager
async def three_members(config=None):
    async with Lab(config) as members:
        await members.found()
        await asyncio.sleep(10)
        yield members


@pytest.mark.slow
@virtual_time
async def test_a_slow_rolling_restart_logs_absences_but_no_warning(logged):
    async with three_members() as members:
        for node in members.by_role() * 2:
            await members.nodes[node.node_id].stop()
            await members.stop(node.node_id)
            await asyncio.sleep(45)
            await members.add(node.node_id)
            await asyncio.sleep(5)

    assert len(logged("is unreachable")) == len(logged("is back")) == 6
    assert not logged("WARNING")


@pytest.mark.slow
@virtual_time
async def test_a_member_that_stays_away_is_named_once_at_each_level_and_then_is_back(logged):
    async with three_members() as members:
        leader, follower, _ = members.by_role()
        await members.stop(follower.node_id)
        await asyncio.sleep(600)
        await members.add(follower.node_id)
        await asyncio.sleep(5)

    subject = f"node {leader.node_id}: {follower.node_id} is"
    reason = f"{follower.node_id} cannot be reached"
    assert logged(subject) == [
        f"INFO {subject} unreachable, for 2 s: {reason}",
        f"WARNING {subject} still unreachable, for 60 s: {reason}",
        f"INFO {subject} back after 600 s",
    ]


@virtual_time
async def test_a_link_that_comes_and_goes_is_logged_at_a_limited_rate(logged):
    async with three_members() as members:
        _, follower, _ = members.by_role()
        for _ in range(25):
            members.network.isolate(follower.node_id)
            await asyncio.sleep(3)
            members.network.heal()
            await asyncio.sleep(1)

    assert 4 <= len(logged(f"{follower.node_id} is unreachable")) <= 6


@pytest.mark.parametrize("check_quorum", [True, False])
@virtual_time
async def test_a_leader_warns_once_that_it_has_lost_its_majority_and_why(logged, check_quorum):
    async with three_members(RaftConfig(check_quorum=check_quorum)) as members:
        _, *followers = members.by_role()
        for follower in followers:
            await members.stop(follower.node_id)
        await asyncio.sleep(300)

    [line] = logged("has lost its majority")
    assert line.startswith("WARNING")
    assert all(f"{follower.node_id} cannot be reached" in line for follower in followers)


@virtual_time
async def test_each_long_time_without_a_leader_gets_one_warning(logged):
    async with three_members() as members:
        for count in (1, 2):
            leader, follower, survivor = members.by_role()
            await members.stop(leader.node_id)
            await members.stop(follower.node_id)
            await asyncio.sleep(19)
            assert len(logged("has had no leader")) == count - 1
            await asyncio.sleep(300)
            assert len(logged("has had no leader")) == count
            line = logged("has had no leader")[-1]
            assert line.startswith(f"WARNING node {survivor.node_id}")
            assert f"{leader.node_id} ({leader.node_id} cannot be reached)" in line
            await members.add(leader.node_id)
            await members.add(follower.node_id)
            await asyncio.sleep(10)


@virtual_time
async def test_a_node_that_waits_to_be_added_does_not_warn(logged):
    async with RaftConsensus(NodeId("d"), NAMES, store=MemoryLogStore(), machines={}, join=True) as node:
        await MemoryNetwork().start(node)
        await asyncio.sleep(300)

    assert not logged("WARNING")


@pytest.mark.parametrize("is_founded", [False, True])
async def test_members_that_refuse_each_other_say_so_with_the_reason(logged, monkeypatch, is_founded):
    monkeypatch.setattr(founding, "_PATIENCE", 0.1)
    config = RaftConfig(election_timeout_min=0.1, election_timeout_max=0.2, heartbeat_interval=0.02)

    def check_token(call) -> bool:
        raise Unauthenticated("a token is needed")

    async with AsyncExitStack() as stack:
        nodes, addresses = [], {}
        for name in NAMES[:2]:
            store = founded_store(NAMES[:2]) if is_founded else MemoryLogStore()
            nodes.append(RaftConsensus(name, NAMES[:2], config, store=store, machines={}))
            server = await stack.enter_async_context(listening(Server(raft_services(nodes[-1]), guard=check_token)))
            addresses[name] = server.addresses[0]
        for node in nodes:
            transport = await stack.enter_async_context(GrpcRaftTransport(node.node_id, addresses))
            await stack.enter_async_context(node)
            await node.start(transport)
        await until(lambda: len(logged(" refuses ")) >= 2, every=0.05)

    assert all(line.startswith("WARNING") and "a token is needed" in line for line in logged(" refuses "))


async def test_a_founder_that_is_slow_to_start_causes_no_warning(logged, monkeypatch, reserve_port):
    monkeypatch.setattr(founding, "_PATIENCE", 0.0)
    addresses = {name: f"127.0.0.1:{reserve_port()}" for name in NAMES}
    node = RaftConsensus(NAMES[0], NAMES, RaftConfig(election_timeout_max=60), store=MemoryLogStore(), machines={})
    async with GrpcRaftTransport(NAMES[0], addresses) as transport, node:
        await node.start(transport)
        await until(lambda: logged("has an empty store, and waits"), every=0.05)

    assert not logged("WARNING")


async def test_a_write_that_waits_for_its_member_to_be_added_is_no_first_command(logged, tmp_path, reserve_port):
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        leader, _, absent = cluster.by_role()
        await leader.node.propose("tally", b"")
        await absent.stop()
        joiner = cluster.new_machine(NodeId("d"), cluster.new_address())
        await joiner.start()
        write = asyncio.create_task(joiner.node.propose("tally", b""))

        await leader.node.add_node(joiner.name, joiner.address, learner=True)
        await write

    assert not logged("first command")


@pytest.mark.slow
@virtual_time
async def test_a_failure_that_arrives_after_a_partition_has_healed_begins_no_absence(logged):
    async with three_members() as members:
        leader, *followers = members.by_role()
        for follower in followers:
            for peer in set(NAMES) - {follower.node_id}:
                follower._driver.troubles.note_failure(peer, ConnectError("no answer"), follower._driver.now())
        await asyncio.sleep(600)
        await leader.stop()
        await members.stop(leader.node_id)
        await asyncio.sleep(5)

    assert not logged("WARNING")
