"""The directory on etcd in virtual time.

tests/simulators/test_directory.py mixes these faults at random.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random

import pytest

from orbit_lite.directory import PlacementUnavailable
from orbit_lite.directory.etcd.keys import COUNTER_BITS, OWNERS, member_key
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.simulation.kernel.network import between
from tests.helpers.waiting import now
from tests.simulators.directory.network import ETCD, Network
from tests.simulators.directory.node import Node

pytestmark = pytest.mark.quick

LEASE = 12.0
ACTORS = [AddressableReference.of("Account", number) for number in range(24)]


@pytest.fixture(autouse=True)
def repeatable_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.directory.etcd.session.random", Random(0))


class EtcdNodes:
    def __init__(self) -> None:
        self.network = Network(asyncio.get_running_loop().call_later, Random(0), LEASE)
        self.etcd = self.network.etcd
        self.nodes: dict[str, Node] = {}

    def start(self, name: str) -> Node:
        info = NodeInfo(NodeId(name), f"http://{name}:1", 1, NodeCapabilities(("Account",)))
        node = self.nodes[name] = Node(info, self.network, asyncio.get_running_loop().call_soon)
        return node

    async def activate(self, actor: AddressableReference) -> tuple[str, int]:
        node = self.nodes["a"]
        while (epoch := node.directory.epoch_of(actor)) is None:
            await asyncio.sleep(0.05)
            await node.directory.refresh(actor)
            home = self.nodes[(await node.directory.resolve_addressable(actor)).key]
            node = home if home.is_alive else node
        node.actors[actor] = epoch
        return node.info.id.key, epoch

    async def homes(self) -> list[tuple[str, int]]:
        return await asyncio.gather(*map(self.activate, ACTORS))

    def total(self, metric: str) -> float:
        samples = (sample for node in self.nodes.values() if node.is_alive for sample in node.directory.samples())
        return sum(one.value for one in samples if one.series.endswith(metric) and isinstance(one.value, int))


async def running() -> EtcdNodes:
    cluster = EtcdNodes()
    for name in "abc":
        cluster.start(name)
    await asyncio.sleep(LEASE + 2)
    return cluster


@virtual_time
async def test_activations_releases_and_renewals_write_nothing_to_etcd() -> None:
    cluster = await running()
    writes = cluster.etcd.writes
    for actor, (name, epoch) in zip(ACTORS, await cluster.homes(), strict=True):
        await cluster.nodes[name].directory.release(actor, epoch)
    assert cluster.total("placements") == 0
    await asyncio.sleep(3 * LEASE)
    assert cluster.etcd.writes == writes


@virtual_time
async def test_a_cold_start_waits_a_lease_and_so_spreads_actors_over_late_nodes() -> None:
    cluster = EtcdNodes()
    first = cluster.start("a")
    homes = asyncio.create_task(cluster.homes())
    await asyncio.sleep(LEASE / 2)
    assert "waits one lease" in first.directory.cold_start
    assert first.directory.awaited("Account") == first.directory.cold_start
    cluster.start("b")
    assert {name for name, _ in await homes} == {"a", "b"}
    assert LEASE < now() < LEASE + 2


@virtual_time
async def test_a_node_that_joins_serves_its_share_at_once_and_moves_no_actor() -> None:
    cluster = await running()
    before = await cluster.homes()
    view = cluster.start("d").directory.session.view
    await asyncio.sleep(1)
    assert set(Counter(owner.life for owner in view.owners).values()) == {16}
    assert cluster.total('"serving"}') == 64
    assert await cluster.homes() == before


@virtual_time
async def test_the_actors_of_a_node_that_says_goodbye_move_at_once() -> None:
    cluster = await running()
    await cluster.homes()
    await cluster.nodes["b"].shut_down()
    began = now()
    assert {name for name, _ in await cluster.homes()} == {"a", "c"}
    assert now() - began < 1
    assert member_key(NodeId("b")) not in cluster.etcd.entries


@virtual_time
async def test_the_actors_of_a_dead_node_move_within_two_leases_and_the_others_stay_reachable() -> None:
    cluster = await running()
    before = dict(zip(ACTORS, await cluster.homes(), strict=True))
    cluster.nodes["b"].kill()
    began, others = now(), {actor: home for actor, home in before.items() if home[0] != "b"}
    assert await asyncio.gather(*map(cluster.activate, others)) == list(others.values())
    assert now() - began < LEASE / 3
    await cluster.homes()
    assert LEASE < now() - began < 2 * LEASE


@virtual_time
async def test_a_dead_node_leaves_no_placements_and_is_forgotten() -> None:
    cluster = await running()
    homes = await cluster.homes()
    cluster.nodes["b"].kill()
    await asyncio.sleep(22 * LEASE)
    assert cluster.total("placements") == sum(name != "b" for name, _ in homes)
    assert len(cluster.nodes["a"].directory.members()) == 2


@virtual_time
async def test_a_short_outage_of_etcd_ends_no_actor() -> None:
    cluster = await running()
    before = await cluster.homes()
    cluster.etcd.stop()
    await asyncio.sleep(LEASE / 4)
    assert await cluster.activate(AddressableReference.of("Account", "new"))
    cluster.etcd.start()
    await asyncio.sleep(2 * LEASE)
    assert await cluster.homes() == before


@virtual_time
async def test_a_node_without_etcd_ends_its_actors_and_says_why() -> None:
    cluster = await running()
    await cluster.homes()
    node = cluster.nodes["b"]
    cluster.network.cut(between([node.url], [ETCD]))
    await asyncio.sleep(LEASE)
    assert not node.actors
    with pytest.raises(PlacementUnavailable, match="etcd"):
        await node.directory.resolve_addressable(AddressableReference.of("Account", "new"))


@pytest.mark.parametrize("value", [None, b"\xff", b"[]", b" " * 2**20], ids=["deleted", "bytes", "array", "large"])
@virtual_time
async def test_invalid_owners_are_replaced_and_no_actor_ends(value: bytes | None) -> None:
    cluster = await running()
    before = await cluster.homes()
    for key in (OWNERS, "members/default:nobody", "unknown"):
        cluster.etcd.put(key, value)
    await asyncio.sleep(1)
    assert cluster.etcd.entries[OWNERS].content == cluster.nodes["c"].directory.session.view.owners
    assert await cluster.homes() == before


@virtual_time
async def test_a_node_that_no_other_reaches_is_ejected_rather_than_blocking_new_owners() -> None:
    cluster = await running()
    silent, new = cluster.nodes["b"], cluster.start("d")
    cluster.network.cut(between([silent.url], cluster.network.hosts))
    await asyncio.sleep(LEASE)
    assert ["(default:b) at http://b:1" in table.waits for table in new.directory.partitions.tables.values()] == [True]
    await asyncio.sleep(5 * LEASE)
    assert all(table.is_complete for table in new.directory.partitions.tables.values())
    assert cluster.total("leases_lost_total") == silent.directory.session.leases_lost == 1


@virtual_time
async def test_such_a_node_is_also_ejected_after_all_nodes_have_lost_their_leases() -> None:
    cluster = await running()
    cluster.network.cut(between([cluster.nodes["b"].url], cluster.network.hosts))
    cluster.etcd.stop()
    await asyncio.sleep(LEASE)
    cluster.etcd.start()
    await asyncio.sleep(6 * LEASE)
    assert cluster.total('"serving"}') >= 42


@virtual_time
async def test_two_nodes_that_do_not_reach_each_other_do_not_eject_each_other_by_turns() -> None:
    cluster = await running()
    cluster.network.cut(between([cluster.nodes["b"].url], [cluster.start("d").url]))
    await asyncio.sleep(10 * LEASE)
    assert cluster.total("leases_lost_total") == 1


@virtual_time
async def test_a_new_node_waits_for_the_longer_lease_of_a_node_that_it_has_never_seen() -> None:
    cluster = EtcdNodes()
    cluster.network.lease_duration = 10 * LEASE
    old = cluster.start("b")
    cluster.network.lease_duration = LEASE
    cluster.start("a")
    await asyncio.sleep(11 * LEASE)
    await cluster.homes()
    cluster.network.cut(between([old.url], [ETCD]))
    cluster.etcd.revoke(old.directory.session.holdings.life)
    cluster.start("c")
    await asyncio.sleep(1)
    await cluster.nodes["a"].shut_down()
    new = cluster.start("a")
    await asyncio.sleep(2 * LEASE)
    actor = next(iter(old.actors))
    assert old.directory.epoch_of(actor)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(cluster.activate(actor), 2 * LEASE)
    await asyncio.sleep(7 * LEASE)
    assert await cluster.activate(actor)
    assert {member.longest_lease for member in new.directory.session.view.live.values()} == {LEASE}


@virtual_time
async def test_the_later_of_two_processes_keeps_their_id() -> None:
    cluster = await running()
    first, second = cluster.nodes["b"], cluster.start("b")
    await asyncio.sleep(2 * LEASE)
    assert "was started again" in str(first.directory.session.failure)
    assert first.directory.permit() is None
    assert second.directory.permit() is not None


@virtual_time
async def test_of_two_nodes_that_keep_state_in_different_places_only_one_gets_a_lease() -> None:
    cluster = EtcdNodes()
    first, second = cluster.start("a"), cluster.start("b")
    first.storage, second.storage = "raft 1", "raft 2"
    await asyncio.sleep(2 * LEASE)
    (refused,) = (node for node in (first, second) if node.directory.session.renewed_at is None)
    assert "keeps the state of actors in raft" in str(refused.refusal)


@virtual_time
async def test_actors_that_never_start_are_released_even_if_their_grants_were_lost() -> None:
    cluster = await running()
    directories = [node.directory for node in cluster.nodes.values()]
    calls = [asyncio.create_task(directory.resolve_addressable(actor)) for directory in directories for actor in ACTORS]
    await asyncio.sleep(0.0015)  # the answers are on their way
    for call in calls:
        call.cancel()
    assert cluster.total("placements") == len(ACTORS)
    await asyncio.sleep(4 * LEASE)
    assert cluster.total("placements") == 0


@virtual_time
async def test_an_owner_that_has_used_all_its_epochs_gets_a_new_term() -> None:
    cluster = await running()
    term = max(owner.term for owner in cluster.nodes["a"].directory.session.view.owners)
    for node in cluster.nodes.values():
        for table in node.directory.partitions.tables.values():
            table._grants = 2**COUNTER_BITS - 1
    assert all(epoch >> COUNTER_BITS > term for _, epoch in await cluster.homes())
    assert min(owner.term for owner in cluster.nodes["a"].directory.session.view.owners) > term


@virtual_time
async def test_a_release_that_does_not_reach_the_owner_is_repeated() -> None:
    cluster = await running()
    homes = zip(ACTORS, await cluster.homes(), strict=True)
    await asyncio.sleep(2 * LEASE)
    nodes = cluster.nodes
    cluster.network.cut(between(cluster.network.hosts, cluster.network.hosts))
    await asyncio.gather(*(nodes[at].directory.release(one, nodes[at].actors.pop(one)) for one, (at, _) in homes))
    assert cluster.total("placements")
    cluster.network.heal()
    await asyncio.sleep(4 * LEASE)
    assert cluster.total("placements") == 0


@virtual_time
async def test_a_node_that_cannot_save_state_gives_its_actors_away() -> None:
    cluster = await running()
    await cluster.homes()
    cluster.nodes["b"].waits = "it has lost its Raft group"
    await asyncio.sleep(2 * LEASE)
    assert {name for name, _ in await cluster.homes()} == {"a", "c"}


@virtual_time
async def test_a_stuck_node_holds_the_actors_that_it_reports_and_no_others() -> None:
    cluster = await running()
    stuck, other, *_ = (actor for actor, home in zip(ACTORS, await cluster.homes(), strict=True) if home[0] == "b")
    cluster.nodes["b"].kill()

    async def report() -> None:
        while True:
            for name in "ac":
                cluster.nodes[name].directory.note_stuck(NodeId("b"), [stuck])
            await asyncio.sleep(0.5)

    reporting = asyncio.create_task(report())
    await asyncio.sleep(2 * LEASE)
    assert (await cluster.activate(other))[0] != "b"
    with pytest.raises(PlacementUnavailable, match="is stuck in one of its methods"):
        await cluster.activate(stuck)
    reporting.cancel()
    assert (await cluster.activate(stuck))[0] != "b"
