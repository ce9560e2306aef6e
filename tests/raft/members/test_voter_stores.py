"""Which answers a follower believes when it asks for another follower's store, and how often it asks."""

import asyncio
import logging
from dataclasses import replace

import pytest

from orbit_lite import RaftConsensus
from orbit_lite.testing.clock import run
from tests.helpers.raft import NAMES, Lab, in_virtual_time
from tests.laws.members.cluster import founded_store
from tests.raft.transports import AskingTransport


class Asking(AskingTransport):
    """Attributes: `asked` lists the nodes that were asked, and `changes` alters the answers of a node."""

    def __init__(self, network, node_id):
        super().__init__(network, node_id)
        self.asked = []
        self.changes = {}

    async def ask_who(self, target):
        self.asked.append(target)
        return replace(await super().ask_who(target), **self.changes.get(target, {}))


async def late_founder(lab):
    """Return the leader, its follower, and a third founder that has just started, with its transport."""
    for name in NAMES[:2]:
        await lab.add(name)
    leader = await lab.leader()
    (voter,) = lab.followers()
    await leader.remember_peer(voter.node_id, voter.introduction().store)
    node = lab.network.nodes[NAMES[2]] = RaftConsensus(NAMES[2], NAMES, store=founded_store(NAMES))
    node.store.remember_peer(leader.node_id, leader.introduction().store)
    transport = Asking(lab.network, node.node_id)
    await node.start(transport)
    return leader, voter, node, transport


@pytest.mark.parametrize("trouble", ["unreachable", "wiped", "stale leader", "old leader", "wrong leader"])
def test_a_store_is_learned_once_the_voter_and_the_leader_agree(trouble, caplog):
    async def scenario():
        lab = Lab()
        leader, voter, node, transport = await late_founder(lab)
        transport.changes = {
            "wiped": {voter.node_id: {"store": "empty"}},
            "stale leader": {leader.node_id: {"members": {str(voter.node_id): "removed"}}},
            "old leader": {leader.node_id: {"members": {}}},
            "wrong leader": {leader.node_id: {"store": "another"}},
        }.get(trouble, {})
        if trouble == "unreachable":
            lab.network.cut.add((node.node_id, voter.node_id))
        await asyncio.sleep(30)
        assert voter.node_id not in node.store.peers()
        assert transport.asked.count(voter.node_id) <= 30

        transport.changes.clear()
        lab.network.heal()
        await asyncio.sleep(2)
        assert node.store.peers()[voter.node_id] == voter.introduction().store
        transport.asked.clear()
        await asyncio.sleep(10)
        assert not transport.asked
        await lab.close()

    run(scenario())
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@in_virtual_time
async def test_after_a_removal_only_answers_that_know_of_it_count(lab):
    leader, voter, node, transport = await late_founder(lab)
    await asyncio.sleep(2)
    await node.peers.removals.take(voter.node_id, 2, "")
    await asyncio.sleep(5)
    assert voter.node_id not in node.store.peers()
    transport.changes[leader.node_id] = {"removals": {str(voter.node_id): 2}}
    await asyncio.sleep(2)
    assert voter.node_id in node.store.peers()


@in_virtual_time
async def test_any_error_of_the_transport_only_costs_a_retry(lab):
    async def hang_up(target):
        raise asyncio.IncompleteReadError(b"", 4)

    _, voter, node, transport = await late_founder(lab)
    transport.ask_who = hang_up
    await asyncio.sleep(5)
    assert node.failure is None
    del transport.ask_who
    await asyncio.sleep(2)
    assert voter.node_id in node.store.peers()


@in_virtual_time
async def test_a_member_that_has_failed_stops_asking(lab):
    _, voter, node, transport = await late_founder(lab)
    lab.network.cut.add((node.node_id, voter.node_id))
    await asyncio.sleep(5)
    assert transport.asked
    node.fail(OSError("the disk is broken"))
    transport.asked.clear()
    await asyncio.sleep(10)
    assert not transport.asked
