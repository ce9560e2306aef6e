"""Nodes with `raft=True`: they elect a leader, replicate their directory, and operators see and change them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.actors import actor
from orbit_lite.actors.wire.calls import write_call
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.errors import ConfigurationError, Executed, LeaseExpired, OrbitError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node import NodeConfig, OrbitNode
from orbit_lite.node.admin.status.health import LIVENESS
from orbit_lite.raft import MachineMissing, NotLeader, RaftConfig
from orbit_lite.rpc import Channel, TransportConfig
from orbit_lite.services import AdminClient, RaftAdminClient, RaftReport, ServingStatus
from orbit_proto.orbit import lite
from tests.helpers.machines import Ledger
from tests.helpers.nodes import Cluster, ready
from tests.helpers.waiting import until


class Ledgers(Cluster):
    """The founders n1 to n3, and any node that joins them. Each has a `Ledger`."""

    def __init__(self, folder: Path, reserve_port: Callable[[], int]) -> None:
        super().__init__(folder, bind="127.0.0.1", raft=True)
        self.ports = {f"n{number}": reserve_port() for number in (1, 2, 3)}
        self.ledgers: dict[str, Ledger] = {}

    def make(self, name: str, **settings: Any) -> OrbitNode:
        self.ledgers[name] = Ledger()
        return super().make(name, machines={"data": self.ledgers[name]}, **settings)

    async def join(self, name: str) -> OrbitNode:
        seeds = {node.node_id: node.url for node in self.nodes.values()}
        return await self.add(name, seed_nodes=seeds)


async def report_of(node: OrbitNode) -> RaftReport:
    async with Channel("127.0.0.1", node.port) as channel:
        return await RaftAdminClient(channel).status()


async def until_member(node: OrbitNode) -> None:
    """Return when the cluster has taken the node in, and the node has noticed that its join is over."""
    consensus = node.consensus
    await until(lambda: not consensus.waits and node.node_id in consensus.get_cluster_nodes())


@pytest.fixture
async def cluster(tmp_path: Path, reserve_port: Callable[[], int]) -> AsyncIterator[Ledgers]:
    async with Ledgers(tmp_path, reserve_port) as cluster:
        await asyncio.gather(*(cluster.start_among(name, cluster.ports) for name in cluster.ports))
        yield cluster
        await cluster.stop_together()


@pytest.mark.slow
async def test_three_nodes_replicate_and_know_each_other(cluster: Ledgers) -> None:
    nodes = list(cluster.nodes.values())
    for number, node in enumerate(nodes, 1):
        assert await node.consensus.propose("data", b"x") == b"%d" % number
    for node in nodes:
        for other in nodes:
            assert await node.directory.resolve_node(other.node_id) == other.url
    report = await report_of(nodes[0])
    assert report.leader == nodes[0].consensus.get_leader()
    assert {member.node_id for member in report.members} == {node.node_id for node in nodes}
    assert all(member.voter for member in report.members)
    assert not report.failure
    assert report.applied >= 3


@pytest.mark.slow
async def test_a_node_lists_the_members_that_the_cluster_has_agreed_on_and_no_others(cluster: Ledgers) -> None:
    first, second, third = cluster.nodes.values()
    await first.wait_for_members(3)
    async with OrbitNode(port=0, seed_nodes={first.node_id: first.url}) as caller:
        assert caller.readiness().is_ready, "a node without actors may call those of the cluster"
        await second.stop()
        await third.directory.refresh()
        async with Channel("127.0.0.1", third.port) as channel:
            views = await AdminClient(channel).nodes()
    assert [(view.node.id, view.reachable) for view in views] == [
        (third.node_id, True),
        (first.node_id, True),
        (second.node_id, False),
    ]


@pytest.mark.slow
async def test_a_node_that_hosts_actors_is_no_member_without_consensus(cluster: Ledgers) -> None:
    first = next(iter(cluster.nodes.values()))
    stranger = OrbitNode(port=0, seed_nodes={first.node_id: first.url})
    stranger.register(actor("Lodger")(type("Lodger", (), {})))
    async with stranger:
        [problem] = stranger.readiness().problems
        assert f"start that node with --join 127.0.0.1:{first.port}" in problem


@pytest.mark.slow
async def test_operators_transfer_snapshot_and_remove(cluster: Ledgers) -> None:
    first = next(iter(cluster.nodes.values()))
    await first.consensus.propose("data", b"x")
    leader = first.consensus.get_leader()
    assert leader is not None
    other = next(NodeId(name) for name in cluster.nodes if name != leader.key)
    async with Channel("127.0.0.1", cluster.ports[other.key]) as channel:
        with pytest.raises(NotLeader) as refused:
            await RaftAdminClient(channel).transfer()
        assert refused.value.leader == leader
    newcomer = NodeId("n4")
    await cluster.join(newcomer.key)
    async with Channel("127.0.0.1", cluster.ports[leader.key]) as channel:
        client = RaftAdminClient(channel)
        index, size = await client.snapshot()
        assert index > 1
        assert size > 0
        await until_member(cluster.nodes[newcomer.key])
        await cluster.nodes[newcomer.key].consensus.read()
        assert cluster.ledgers[newcomer.key].lines == [b"x"]
        await client.promote(newcomer)
        report = await client.status()
        assert newcomer in {member.node_id for member in report.members if member.voter}
        await client.remove(newcomer)
        assert await client.transfer(other) == other
    assert (await report_of(cluster.nodes[other.key])).role == "leader"


async def until_problem(node: OrbitNode, problem: str) -> None:
    await until(lambda: any(problem in text for text in node.readiness().problems))


@pytest.mark.slow
async def test_health_follows_what_a_node_can_really_do(cluster: Ledgers) -> None:
    first, second, third = cluster.nodes.values()
    for node in (first, second, third):
        await ready(node)
        assert node.health.get("") is ServingStatus.SERVING
    newcomer = await cluster.join("n4")
    await ready(newcomer)
    await until_member(newcomer)
    leader = first.consensus.get_leader()
    assert leader is not None
    await cluster.nodes[leader.key].consensus.remove_node(newcomer.node_id)
    await until_problem(newcomer, "removed")
    await asyncio.gather(second.stop(), third.stop())
    await until_problem(first, "no node leads")
    assert first.health.get("") is ServingStatus.NOT_SERVING
    assert first.health.get(LIVENESS) is ServingStatus.SERVING
    first.consensus.fail(OSError("no space left on device"))
    await until_problem(first, "no space left on device")
    assert first.health.get(LIVENESS) is ServingStatus.NOT_SERVING


@pytest.mark.slow
async def test_a_leader_that_stops_hands_the_leadership_over(cluster: Ledgers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.node.cluster.consensus._HAND_OVER", 30.0)
    first = next(iter(cluster.nodes.values()))
    await first.consensus.propose("data", b"x")
    before = first.consensus.get_leader()
    assert before is not None
    await cluster.nodes[before.key].stop()
    leaders = [node for name, node in cluster.nodes.items() if name != before.key and node.consensus.is_leader()]
    assert len(leaders) == 1


@pytest.mark.slow
async def test_a_leader_that_stops_ends_its_work_before_it_hands_over(cluster, monkeypatch):
    async def work(_):
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.1)
            still_leads.append(leader.consensus.is_leader())

    monkeypatch.setattr("orbit_lite.raft.observers._CLEANUP_BEFORE_HAND_OVER", 30.0)
    first = next(iter(cluster.nodes.values()))
    await first.consensus.propose("data", b"x")
    leader, has_begun, still_leads = cluster.nodes[first.consensus.get_leader().key], asyncio.Event(), []
    working = asyncio.create_task(leader.consensus.while_leading(work))
    await has_begun.wait()

    await leader.stop()

    await working
    assert still_leads == [True]


@pytest.mark.slow
async def test_a_node_goes_on_from_its_store(cluster: Ledgers) -> None:
    nodes = list(cluster.nodes.values())
    await nodes[0].consensus.propose("data", b"before")
    await nodes[0].stop()
    assert await nodes[1].consensus.propose("data", b"meanwhile", timeout=30) == b"2"
    back = await cluster.start_among(nodes[0].node_id.key, cluster.ports)
    await back.consensus.read()
    assert cluster.ledgers[back.node_id.key].lines == [b"before", b"meanwhile"]


async def test_a_node_without_what_consensus_needs_says_so(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="cannot join another one"):
        NodeConfig(new_cluster=True, join=["localhost:50051"])
    with pytest.raises(ConfigurationError, match=r"join=\['localhost'\]: .* write HOST:PORT"):
        NodeConfig(join=["localhost"])
    async with OrbitNode(port=0) as node:
        with pytest.raises(ConfigurationError, match="raft=True"):
            node.consensus  # noqa: B018


async def test_the_store_is_closed_whatever_goes_wrong_before(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: ReplicatedDirectory) -> None:
        raise RuntimeError("no farewell")

    config = NodeConfig(node_id=NodeId("n"), bind="127.0.0.1", port=0, data_dir=tmp_path, new_cluster=True)
    monkeypatch.setattr(ReplicatedDirectory, "stop", fail)
    node = OrbitNode(config)
    await node.start()
    with pytest.raises(RuntimeError, match="no farewell"):
        await node.stop()
    monkeypatch.undo()
    await OrbitNode(config).stop()  # a locked store would be refused


async def test_consensus_has_the_settings_of_the_configuration(tmp_path: Path) -> None:
    raft = RaftConfig(heartbeat_interval=0.02, snapshot_entries=5)
    config = NodeConfig(node_id=NodeId("n"), port=0, data_dir=tmp_path, new_cluster=True, consensus=raft)
    async with OrbitNode(config) as node:
        assert node.consensus.config == raft


async def test_rafts_connections_have_the_settings_of_the_transport(tmp_path: Path) -> None:
    transport = TransportConfig(connect_timeout=1.5, keep_alive_interval=11.0, request_timeout=0.5)
    async with OrbitNode(port=0, data_dir=tmp_path, transport=transport) as node:
        assert node._wiring.raft is not None
        config = node._wiring.raft.transport._config
    assert (config.connect_timeout, config.keep_alive_interval) == (1.5, 11.0)
    assert config.request_timeout == 10.0  # a limit for users' calls must not end the transfer of a snapshot


async def test_a_second_process_is_kept_out_of_the_store(tmp_path: Path) -> None:
    config = NodeConfig(node_id=NodeId("n"), bind="127.0.0.1", port=0, data_dir=tmp_path, new_cluster=True)
    first = OrbitNode(config)
    with pytest.raises(OrbitError, match=r"open in another process.*in its lifespan"):
        OrbitNode(config)
    await first.stop()
    await OrbitNode(config).stop()


@pytest.mark.parametrize("name", ["directory", "actors"])
async def test_a_machine_cannot_take_the_name_of_a_built_in_one(tmp_path: Path, name: str) -> None:
    for _ in range(2):  # the refusal releases the store
        with pytest.raises(ConfigurationError, match=f"the node itself uses the name '{name}'"):
            OrbitNode(data_dir=tmp_path, new_cluster=True, machines={name: Ledger()})


class NewerLedger(Ledger):
    command_version = 2


@pytest.mark.slow
async def test_a_node_that_is_still_joining_gives_older_members_no_new_command(tmp_path: Path) -> None:
    def node(name: str, ledger: Ledger, **settings: Any) -> OrbitNode:
        return OrbitNode(data_dir=tmp_path / name, port=0, secure=False, machines={"ledger": ledger}, **settings)

    async with node("first", NewerLedger(), new_cluster=True) as first:
        for _ in range(30):  # so that a newcomer knows the leader long before it knows the members
            await first.consensus.propose("ledger", bytes(200_000))
        async with node("older", Ledger(), join=[first.url]) as older:
            await first.wait_for_members(2)
            async with node("newcomer", NewerLedger(), join=[older.url]) as newcomer:
                with pytest.raises(MachineMissing):
                    await newcomer.consensus.propose("ledger", b"new", version=2)
            assert older.consensus.failure is None


@pytest.mark.slow
async def test_a_node_that_has_lost_its_lease_says_so_and_gives_calls_back(cluster: Ledgers) -> None:
    alone, *others = cluster.nodes.values()
    async with Channel("127.0.0.1", cluster.ports[alone.node_id.key]) as channel:

        async def is_cut_off() -> bool:
            return (await lite.ShardsStub(channel).describe(lite.DescribeShardRequest())).is_cut_off

        await until(lambda: alone.directory.permit() is not None)
        await asyncio.gather(*(node.stop() for node in others))
        await until(is_cut_off, every=0.05)
        call = write_call(AddressableReference.of("Account", "a"), "get", "[]", "call-1")
        with pytest.raises(LeaseExpired) as refused:
            await lite.ActorsStub(channel).invoke(call, timeout=3600)
        assert refused.value.executed is Executed.NO
        await asyncio.gather(*(cluster.start_among(node.node_id.key, cluster.ports) for node in others))
        while await is_cut_off():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
