"""Resolvers and the table of members, as f0ac31c had them."""

import asyncio

import pytest

from orbit_lite import AddressableNotFound, AddressableReference, NodeId, NodeInfo, NodeNotFound, directory
from orbit_lite.directory import DirectoryMachine, Observation
from orbit_lite.model import NodeCapabilities, NodeStatus

ONE, TWO = NodeId("one"), NodeId("two")
ALICE = AddressableReference.of("Account", "alice")


async def test_a_static_resolver_knows_its_list(deprecated):
    with deprecated("write an orbit_lite.NodeResolver"):
        resolver = directory.StaticNodeResolver({ONE: "a:1", TWO: "b:2"}, types={"Account": [TWO]})
        assert directory.StaticNodeResolver({TWO: "b:2", ONE: "a:1"}).hosts_of("Any") == (ONE, TWO)
        with pytest.raises(NodeNotFound):
            directory.StaticNodeResolver({ONE: "a:1"}, types={"Account": [TWO]})
    assert (await resolver.resolve_node(ONE), await resolver.resolve_addressable(ALICE)) == ("http://a:1", TWO)
    with pytest.raises(NodeNotFound):
        await resolver.resolve_node(NodeId("three"))
    with pytest.raises(AddressableNotFound):
        await resolver.resolve_addressable(AddressableReference.of("Other", "x"))


class Inner:
    asked = 0
    now = 0.0

    async def resolve_node(self, node_id):
        self.asked += 1
        await asyncio.sleep(0)
        if node_id != ONE:
            raise NodeNotFound(str(node_id))
        return "http://a:1"

    async def resolve_addressable(self, addressable):
        self.asked += 1
        return ONE


@pytest.fixture
async def cached(deprecated):
    inner = Inner()
    with deprecated("CachingNodeResolver"):
        resolver = directory.CachingNodeResolver(inner, ttl=10, negative_ttl=1, max_entries=2, clock=lambda: inner.now)
    yield resolver, inner
    await resolver.close()


async def test_a_caching_resolver_shares_a_look_up_and_keeps_answers_for_their_time(cached):
    resolver, inner = cached
    first, second = (asyncio.create_task(resolver.resolve_node(ONE)) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    assert (await second, inner.asked) == ("http://a:1", 1)
    for inner.now, asked in ((0, 2), (0.9, 2), (1, 3), (10, 5)):
        await resolver.resolve_node(ONE)
        with pytest.raises(NodeNotFound):
            await resolver.resolve_node(TWO)
        assert inner.asked == asked


async def test_a_caching_resolver_forgets_a_node_with_its_actors_and_the_oldest_answer(cached):
    resolver, inner = cached
    await resolver.resolve_addressable(ALICE)
    resolver.invalidate(ONE)
    for key in ("alice", "bob", "alice", "carol", "alice", "bob"):
        await resolver.resolve_addressable(AddressableReference.of("Account", key))
    assert inner.asked == 5


async def test_a_caching_resolver_keeps_answers_on_a_loop_with_a_task_factory(cached):
    resolver, inner = cached
    asyncio.get_running_loop().set_task_factory(lambda loop, work, **options: asyncio.Task(work, loop=loop, **options))
    await resolver.resolve_node(ONE)
    await resolver.resolve_node(ONE)
    assert inner.asked == 1


async def test_a_membership_follows_announcements_and_resolves(deprecated):
    def info(node_id):
        return NodeInfo(node_id, f"http://{node_id.key}:1", 1, NodeCapabilities(("Account",)), NodeStatus.ACTIVE)

    with deprecated("AnnouncedDirectory"):
        members = directory.Membership(ONE, lease_duration=10)
        expected = [directory.MemberView(info(TWO), 5, 1.0, True)]
    assert members.observe(info(TWO), incarnation=5, now=0) is Observation.JOINED
    assert members.observe(info(TWO), incarnation=4, now=1) is Observation.STALE
    assert members.views(1) == expected
    assert (await members.resolve_addressable(ALICE), await members.resolve_node(TWO)) == (TWO, "http://two:1")
    members.advance(10)
    with pytest.raises(AddressableNotFound):
        await members.resolve_addressable(ALICE)


def test_a_directory_restores_what_its_snapshot_returns():
    machine, copy = DirectoryMachine(), DirectoryMachine()
    machine.index = 7
    copy.restore(machine.snapshot())
    assert copy.index == 7
