"""What a member saves about the removals of its peers."""

from orbit_lite import NodeId
from orbit_lite.storage import MemoryLogStore
from tests.raft.test_consensus_faults import NAMES, in_virtual_time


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
