"""The common behaviour of all directories, however their clusters agree: three nodes in virtual time.

A directory of another kind passes these tests as soon as a class below can start its nodes, and stop them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Protocol

import pytest

from orbit_lite.directory.announced.directory import AnnouncedDirectory
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.errors import AddressableNotFound, NodeNotFound
from orbit_lite.model import AddressableReference, Directory, NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_lite.raft import RaftConsensus
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import run
from orbit_lite.testing.network import MemoryNetwork
from tests.simulators.directory.network import Network
from tests.simulators.directory.node import Node

pytestmark = pytest.mark.quick

A, B, C = NAMES = tuple(NodeId(name) for name in "abc")
ACTORS = [AddressableReference.of("Account", number) for number in range(12)]
LEASE = 5.0


def info(name: NodeId, types: tuple[str, ...], status: NodeStatus = NodeStatus.ACTIVE) -> NodeInfo:
    return NodeInfo(name, f"http://{name.key}:1", 1, NodeCapabilities(types), status)


class Directories(Protocol):
    """The nodes of a test."""

    async def start(self, name: NodeId, *types: str) -> Directory: ...

    async def leave(self, name: NodeId) -> None:
        """Let the node say goodbye."""

    async def kill(self, name: NodeId) -> None:
        """Let the node fall silent."""

    async def stop(self) -> None: ...


class Announced:
    """Each node asks all others once a second who they are."""

    def __init__(self) -> None:
        self.nodes: dict[NodeId, AnnouncedDirectory] = {}
        self.said: dict[NodeId, NodeInfo] = {}
        self.talk = asyncio.create_task(self.exchange())

    async def exchange(self) -> None:
        while True:
            now = asyncio.get_running_loop().time()
            for directory in self.nodes.values():
                for said in self.said.values():
                    directory.table.observe(said, incarnation=1, now=now)
            await asyncio.sleep(1.0)

    async def start(self, name: NodeId, *types: str) -> Directory:
        loop = asyncio.get_running_loop()
        directory = self.nodes[name] = AnnouncedDirectory(name, lease_duration=LEASE, clock=loop.time)
        self.said[name] = info(name, types)
        directory.table.set_self(self.said[name], incarnation=1)
        return directory

    async def leave(self, name: NodeId) -> None:
        del self.nodes[name]
        self.said[name] = info(name, (), NodeStatus.STOPPED)

    async def kill(self, name: NodeId) -> None:
        del self.nodes[name], self.said[name]

    async def stop(self) -> None:
        self.talk.cancel()


class Replicated:
    """All nodes take part in consensus from the beginning."""

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.machines = {name: DirectoryMachine() for name in NAMES}
        self.consensus = {
            name: RaftConsensus(name, NAMES, store=MemoryLogStore(), machines={"directory": machine})
            for name, machine in self.machines.items()
        }
        self.nodes: dict[NodeId, ReplicatedDirectory] = {}

    async def start(self, name: NodeId, *types: str) -> Directory:
        if not self.network.nodes:
            for node in self.consensus.values():
                await self.network.start(node)
        directory = self.nodes[name] = ReplicatedDirectory(
            self.consensus[name], self.machines[name], info(name, types), incarnation=1, lease_duration=LEASE
        )
        await directory.start()
        return directory

    async def leave(self, name: NodeId) -> None:
        await self.nodes[name].leave()  # it still takes part in consensus

    async def kill(self, name: NodeId) -> None:
        self.network.isolate(name)
        await self.nodes.pop(name).stop(timeout=0.1)

    async def stop(self) -> None:
        for directory in self.nodes.values():
            await directory.stop(timeout=0.1)
        for node in self.consensus.values():
            await node.stop()


class OnEtcd:
    """The nodes share an etcd in memory."""

    def __init__(self) -> None:
        self.network = Network(asyncio.get_running_loop().call_later, Random(0), LEASE)
        self.nodes: dict[NodeId, Node] = {}

    async def start(self, name: NodeId, *types: str) -> Directory:
        node = self.nodes[name] = Node(info(name, types), self.network, asyncio.get_running_loop().call_soon)
        node.actors = dict.fromkeys(ACTORS, 0)  # else it would release them, as actors that never started
        return node.directory

    async def leave(self, name: NodeId) -> None:
        await self.nodes[name].shut_down()

    async def kill(self, name: NodeId) -> None:
        self.nodes[name].kill()

    async def stop(self) -> None:
        for node in self.nodes.values():
            await node.directory.stop()


def for_every_directory(scenario: Callable[[Any], Awaitable[None]]) -> Callable[[type[Directories]], None]:
    async def play(make: Callable[[], Directories]) -> None:
        cluster = make()
        try:
            await scenario(cluster)
        finally:
            await cluster.stop()

    @pytest.mark.parametrize("kind", [Announced, Replicated, OnEtcd])
    def test(kind: type[Directories]) -> None:
        run(play(kind))

    test.__name__, test.__doc__ = scenario.__name__, scenario.__doc__
    return test


async def settled() -> None:
    """Return when every node has heard of all that happened before, ends of leases included."""
    await asyncio.sleep(3 * LEASE)


async def homes(*directories: Directory) -> dict[AddressableReference, NodeId]:
    """Return the actors' homes, after checking that all directories agree on them."""
    found = [{actor: await directory.resolve_addressable(actor) for actor in ACTORS} for directory in directories]
    assert all(places == found[0] for places in found)
    return found[0]


@for_every_directory
async def test_every_node_lists_all_members_itself_first(cluster: Directories) -> None:
    nodes = [await cluster.start(name, "Account") for name in NAMES]
    await settled()
    listed = [[view.node.id for view in node.members()] for node in nodes]
    assert listed == [[A, B, C], [B, A, C], [C, A, B]]
    for node in nodes:
        assert [view.is_self for view in node.members()] == [True, False, False]
        assert all(view.reachable and view.last_seen < LEASE for view in node.members())


@for_every_directory
async def test_nodes_that_left_or_fell_silent_are_not_reachable(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    for name in (B, C):
        await cluster.start(name, "Account")
    await settled()
    await cluster.leave(B)
    await settled()
    assert [view.reachable for view in node.members()] == [True, False, True]
    assert list(node.hosts_of("Account")) == [A, C]
    await cluster.kill(C)
    await settled()
    assert [view.reachable for view in node.members()] == [True, False, False]
    assert list(node.hosts_of("Account")) == [A]


@for_every_directory
async def test_a_change_of_the_members_is_told(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    await settled()
    news = asyncio.create_task(node.next_change())
    await settled()
    assert not news.done()
    await cluster.start(B, "Order")
    await news


@for_every_directory
async def test_hosts_are_the_nodes_that_have_the_type(cluster: Directories) -> None:
    nodes = [await cluster.start(A, "Account"), await cluster.start(B, "Account", "Order"), await cluster.start(C)]
    await settled()
    for node in nodes:
        assert list(node.hosts_of("Account")) == [A, B]
        assert list(node.hosts_of("Order")) == [B]
        assert not node.hosts_of("Invoice")


@for_every_directory
async def test_a_node_has_an_address(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    await cluster.start(B)
    await settled()
    assert [await node.resolve_node(name) for name in (A, B)] == ["http://a:1", "http://b:1"]
    with pytest.raises(NodeNotFound):
        await node.resolve_node(NodeId("nobody"))


@for_every_directory
async def test_all_nodes_find_an_actor_at_one_home_and_only_that_may_run_it(cluster: Directories) -> None:
    nodes = {name: await cluster.start(name, "Account") for name in NAMES}
    await settled()
    places = await homes(*nodes.values())
    assert set(places.values()) == set(NAMES)
    for actor, home in places.items():
        for name, node in nodes.items():
            assert node.permit() is not None
            assert (node.epoch_of(actor) is not None) == (name == home)


@for_every_directory
async def test_an_actor_whose_type_nobody_hosts_is_not_found(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    await settled()
    with pytest.raises(AddressableNotFound):
        await node.resolve_addressable(AddressableReference.of("Order", 1))


@for_every_directory
async def test_the_actors_of_a_node_that_is_gone_live_on_the_others(cluster: Directories) -> None:
    nodes = {name: await cluster.start(name, "Account") for name in NAMES}
    await settled()
    before = await homes(*nodes.values())
    await cluster.leave(B)
    await settled()
    after = await homes(nodes[A], nodes[C])
    assert all(after[actor] == home for actor, home in before.items() if home != B)
    await cluster.kill(C)
    await settled()
    assert set((await homes(nodes[A])).values()) == {A}


@for_every_directory
async def test_an_epoch_stays_valid_while_the_permit_is_the_same(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    await settled()
    for name in (B, C):
        await homes(node)
        permit, epochs = node.permit(), [node.epoch_of(actor) for actor in ACTORS]
        assert None not in epochs or name == C
        await cluster.start(name, "Account")
        for actor, epoch in zip(ACTORS, epochs, strict=True):
            if epoch:
                await node.release(actor, epoch)
        await settled()
        await homes(node)
        assert [node.epoch_of(actor) for actor in ACTORS] != epochs
        assert node.permit() != permit


@for_every_directory
async def test_a_node_that_knows_its_cluster_waits_for_nothing(cluster: Directories) -> None:
    node = await cluster.start(A, "Account")
    await settled()
    await node.refresh()
    assert node.awaited("Account") is None
