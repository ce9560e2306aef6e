"""Three nodes with `raft=True` on loopback: an actor is active on one of them, even if others fail.

`test_homes.py` tests the rules in virtual time; these tests show that whole nodes keep them.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from orbit_lite.actors import ActorContext, actor
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    ConfigurationError,
    Executed,
    LeaseExpired,
    OrbitError,
    TimeoutError,
)
from orbit_lite.model import AddressableReference, Json, NodeId
from orbit_lite.node import NodeConfig, OrbitClient, OrbitNode
from orbit_lite.raft import RaftConfig
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import until

pytestmark = pytest.mark.quick

KEYS = [f"k{number}" for number in range(12)]

ACTIVE: dict[Json, list[str]] = {}


def leave(places: list[str], place: str) -> None:
    if place in places:  # unless the node was killed
        places.remove(place)


@actor("Lodger")
class Lodger:
    """Says where it is; notes where it is active."""

    context: ActorContext

    async def on_activate(self) -> None:
        places, place = ACTIVE.setdefault(self.context.key.value, []), self.context.node_id.key
        places.append(place)
        # A node that notices too late that its lease has ended drops the instance without `on_deactivate`.
        self._leave = weakref.finalize(self, leave, places, place)

    async def on_deactivate(self) -> None:
        self._leave()

    async def where(self) -> str:
        assert self.context.epoch is not None
        assert ACTIVE[self.context.key.value] == [self.context.node_id.key]
        return self.context.node_id.key


async def kill(cluster: Cluster, name: str) -> None:
    """Let the node fall silent at any point; its actors are lost with its memory."""
    node = cluster.nodes.pop(name)
    await node.consensus.stop()
    if node.server is not None:
        node.server.close()
    for places in ACTIVE.values():
        places[:] = [place for place in places if place != name]


async def where(cluster: Cluster, key: str, *through: OrbitNode) -> str:
    """Return the node where the actor answers, asked through each of these nodes, or through all."""
    found = set()
    for node in through or tuple(cluster.nodes.values()):
        async with asyncio.timeout(20.0):
            while True:
                try:
                    found.add(await node.actor("Lodger", key).invoke("where", timeout=5.0))
                    break
                except OrbitError as error:
                    if error.executed is Executed.YES:
                        raise
                    await asyncio.sleep(0.1)
    assert len(found) == 1, f"{key} lives on {found}"
    return str(found.pop())


async def lodgers_of(name: str, cluster: Cluster) -> list[str]:
    """Return the keys of actors that live on this node, at a moment when it has its lease."""
    directory, known = cluster.nodes[name].directory, cluster.nodes["n1"].directory
    assert isinstance(directory, ReplicatedDirectory)
    assert isinstance(known, ReplicatedDirectory)
    keys: list[str] = []
    while True:  # a stall takes a node's lease, and its actors with it
        keys.append(f"k{len(keys)}")
        await where(cluster, keys[-1])
        homes = {str(actor.key): entry.node_id.key for actor, entry in known.machine.actors.items()}
        here = [key for key in keys if homes.get(key) == name and ACTIVE[key] == [name]]
        if len(keys) >= len(KEYS) and here and directory.has_lease:
            return here


#: For tests that wait until a lease is over. A busy machine loses such a lease at any time.
short_lease = pytest.mark.parametrize("lease", [2.0])


@pytest.fixture
def lease() -> float:
    return 30.0


@pytest.fixture
async def cluster(tmp_path: Path, lease: float, reserve_port: Callable[[], int]) -> AsyncIterator[Cluster]:
    ACTIVE.clear()
    ports = {f"n{number}": reserve_port() for number in (1, 2, 3)}
    async with Cluster(tmp_path, actors=[Lodger], raft=True, announce_interval=0.5, lease_duration=lease) as cluster:
        await asyncio.gather(*(cluster.start_among(name, ports) for name in ports))
        yield cluster
        await cluster.stop_together()


async def test_the_first_calls_after_a_cold_start_wait_for_the_cluster(cluster: Cluster) -> None:
    calls = [node.actor("Lodger", key).invoke("where") for node in cluster.nodes.values() for key in KEYS]
    places = await asyncio.gather(*calls)
    assert places == places[: len(KEYS)] * 3


async def test_the_first_call_of_a_single_node_is_answered_after_each_start(tmp_path: Path) -> None:
    ACTIVE.clear()
    config = NodeConfig(
        node_id=NodeId("n"),
        bind="127.0.0.1",
        port=0,
        data_dir=tmp_path,
        new_cluster=True,
        consensus=RaftConfig(heartbeat_interval=0.02),
    )
    for _ in range(2):
        node = OrbitNode(config)
        node.register(Lodger)
        async with node:
            assert await node.actor("Lodger", "a").invoke("where") == "n"
            with pytest.raises(AddressableNotFound):
                await node.actor("Stranger", "a").invoke("where")


async def test_nodes_and_clients_find_an_actor_in_the_one_place_that_was_agreed_on(cluster: Cluster) -> None:
    places = {key: await where(cluster, key) for key in KEYS}
    assert set(places.values()) == {"n1", "n2", "n3"}
    async with OrbitClient([node.url for node in cluster.nodes.values()]) as client:
        for key, place in places.items():
            assert await client.actor("Lodger", key).invoke("where") == place
    assert {key: [place] for key, place in places.items()} == ACTIVE


async def test_a_node_that_stops_puts_its_actors_away_and_others_take_them_at_once(cluster: Cluster) -> None:
    """This includes the leader: the cluster must not trust it any more when it has closed its port."""
    places = {key: await where(cluster, key) for key in KEYS}
    leader = next(name for name, node in cluster.nodes.items() if node.consensus.is_leader())
    leaving = cluster.nodes.pop(leader)
    await leaving.drain(5.0)
    assert leader not in {place for active in ACTIVE.values() for place in active}
    for node in cluster.nodes.values():
        await node.directory.refresh()
        assert {host.key for host in node.directory.hosts_of("Lodger")} == set(cluster.nodes)
    for key in KEYS:
        place = await where(cluster, key)
        assert place == places[key] if places[key] != leader else place in cluster.nodes
    await leaving.stop()


@pytest.mark.slow
@short_lease
async def test_actors_of_a_node_that_died_come_up_elsewhere_once_its_lease_is_over(cluster: Cluster) -> None:
    orphans = [AddressableReference.of("Lodger", key) for key in await lodgers_of("n3", cluster)]
    await kill(cluster, "n3")
    survivor = cluster.nodes["n1"]
    assert isinstance(survivor.directory, ReplicatedDirectory)
    machine = survivor.directory.machine
    while NodeId("n3") in machine.hosts_of("Lodger"):
        assert {machine.actors[orphan].node_id for orphan in orphans} == {NodeId("n3")}
        await asyncio.sleep(0.02)
    for orphan in orphans:
        assert await where(cluster, str(orphan.key)) in ("n1", "n2")


@pytest.mark.slow
@short_lease
async def test_without_a_majority_no_actor_is_placed_and_running_ones_end_with_their_lease(cluster: Cluster) -> None:
    mine = (await lodgers_of("n1", cluster))[0]
    alone = cluster.nodes["n1"]
    await asyncio.gather(kill(cluster, "n2"), kill(cluster, "n3"))
    assert isinstance(alone.directory, ReplicatedDirectory)
    with suppress(LeaseExpired):  # a busy machine may come too late
        assert await alone.actor("Lodger", mine).invoke("where") == "n1"
    await until(lambda: not alone.directory.has_lease and not ACTIVE[mine])
    with pytest.raises(LeaseExpired) as refused:
        await alone.actor("Lodger", mine).invoke("where")
    assert refused.value.executed is Executed.NO
    with pytest.raises(TimeoutError, match="while looking for the actor's home: ") as unplaced:
        await alone.actor("Lodger", "new").invoke("where", timeout=0.5)
    assert unplaced.value.executed is Executed.NO
    assert not any(ACTIVE.values())


async def test_a_node_that_cannot_be_made_leaves_its_store_to_others(tmp_path: Path) -> None:
    config = NodeConfig(node_id=NodeId("n"), port=0, data_dir=tmp_path, new_cluster=True)
    with pytest.raises(ConfigurationError, match="lease_duration"):
        OrbitNode(config, announce_interval=0.1, lease_duration=0.5)
    async with OrbitNode(config) as node:
        node.register(Lodger)
        ACTIVE.clear()
        lodger = node.actor("Lodger", "x")
        # The node has to elect itself first.
        assert await until(lambda: lodger.invoke("where"), every=0.05, within=20, ignoring=[ClusterError]) == "n"
