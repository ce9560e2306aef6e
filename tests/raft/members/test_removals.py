"""What a member saves about the removals of its peers."""

from orbit_lite import NodeId
from orbit_lite.raft.trust import Introduction
from orbit_lite.storage import MemoryLogStore
from tests.helpers.raft import NAMES, in_virtual_time


class NarrowStore(MemoryLogStore):
    """Has only as much room for a peer as a database column that was made for store ids."""

    def remember_peer(self, node_id, store_id):
        if max(len(str(node_id)), len(store_id or "")) > 36:
            raise ValueError("too long for this column")
        super().remember_peer(node_id, store_id)


@in_virtual_time
async def test_a_store_with_narrow_columns_keeps_the_last_16_removals(lab):
    for name in NAMES:
        await lab.add(name, store=NarrowStore())
    leader = await lab.leader()
    learners = [NodeId(f"learner-{number}") for number in range(20)]
    for learner in learners:
        await leader.add_node(learner, learner=True)
        await leader.remove_node(learner)
    await lab.check()
    assert [learner for learner in learners if leader.peers.removals.index_of(learner)] == learners[-16:]


A, B, C = NAMES


async def member_that_knows_b(lab, store):
    await lab.start()
    await lab.check()
    await lab.network.nodes[A].remember_peer(B, store)
    return lab.network.nodes[A]


async def report(node, reporter, index, store):
    """Let a peer tell `node` that the entry `index` has removed b, whose replacement has this store."""
    members = {str(B): store}
    said = Introduction("default", str(reporter), "any", node.founding, members=members, removals={str(B): index})
    await node.peers.learn_removals(said)


@in_virtual_time
async def test_only_the_replacement_ends_a_membership_ahead_of_the_log(lab):
    """A replacement that does not report the removal may lack committed entries, and would elect a node that lags."""
    node = await member_that_knows_b(lab, "old")
    for store in ("", "new"):
        await report(node, C, node.core.commit + 1, store)
        assert node.store.peers()[B] == "old"
    await report(node, B, node.core.commit + 1, "new")
    assert node.store.peers()[B] == "new"


@in_virtual_time
async def test_any_peer_ends_a_membership_that_the_log_has_passed(lab):
    node = await member_that_knows_b(lab, "old")
    await report(node, C, node.core.commit, "new")
    assert node.store.peers()[B] == "new"


@in_virtual_time
async def test_a_removal_from_before_the_start_forgets_no_voter_without_naming_its_store(lab):
    """Release 0.8.0 saves no removals, so the remembered store may be the replacement's."""
    await lab.network.stop(await member_that_knows_b(lab, "met by 0.8.0"))
    node = await lab.add(A)
    assert node.core.commit >= 1
    await report(node, C, 1, "")
    assert node.store.peers()[B] == "met by 0.8.0"
    await report(node, C, 1, "new")
    assert node.store.peers()[B] == "new"


@in_virtual_time
async def test_a_report_does_not_bring_back_an_older_copy_of_a_store(lab):
    node = await member_that_knows_b(lab, "new/2-b")
    await report(node, C, node.core.commit, "new/1-a")
    assert node.store.peers()[B] == "new/2-b"


@in_virtual_time
async def test_an_earlier_removal_in_the_log_keeps_the_store_of_a_later_replacement(lab):
    node = await member_that_knows_b(lab, "old")
    await (await lab.leader()).transfer_leadership(A)
    await report(node, B, node.core.commit + 100, "new")
    await node.remove_node(B)
    await node.propose("data", b"x")
    assert (await node.with_store(lambda store: store.peers()))[B] == "new"
