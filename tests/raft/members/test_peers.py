"""Which peers a node believes: members and nodes that members vouch for, each only with its own store."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import pytest

from orbit_lite.errors import ConnectError, Executed, NodeNotFound
from orbit_lite.model import NodeId
from orbit_lite.raft import ClusterMismatch, MachineMissing, NotLeader, ProposalDropped, RaftConsensus, WipedNode
from orbit_lite.raft.trust import Introduction, check_store, without_future
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import run, virtual_time
from orbit_lite.testing.network import MemoryNetwork, MemoryTransport
from tests.laws.members.cluster import founded_store, known_stores

ME, OTHER, NEW, STRANGER = (NodeId(name) for name in ("me", "other", "new", "stranger"))


class Asking(MemoryTransport):
    """answers: the introduction of each node at its own address. asked: how often all of them were asked."""

    def __init__(self, *answers: Introduction) -> None:
        super().__init__(MemoryNetwork(), ME)
        self.answers = {NodeId.parse(answer.node_id): answer for answer in answers}
        self.heard: dict[NodeId, Introduction] = {}
        self.asked = 0

    async def ask_who(self, target: NodeId) -> Introduction:
        if target not in self.answers:
            raise NodeNotFound(f"{target}")
        await asyncio.sleep(0.01)
        if not self.answers[target].store:
            raise ConnectError(f"{target} is away")
        return self.answers[target]

    def heard_from(self, target: NodeId) -> Introduction | None:
        return self.heard.get(target)

    async def ask_around(self) -> Sequence[Introduction]:
        self.asked += 1
        await asyncio.sleep(0.01)
        return list(self.answers.values())


async def started(transport: Asking, *, join: bool = False) -> RaftConsensus:
    store = MemoryLogStore("mine") if join else founded_store([ME, OTHER], "mine")
    node = RaftConsensus(ME, [ME, OTHER], store=store, join=join)
    await node.start(transport)
    return node


@virtual_time
async def test_a_follower_that_was_cut_off_learns_from_a_member_who_has_joined_meanwhile() -> None:
    said = Introduction("default", str(OTHER), "theirs", members={str(OTHER): "theirs", str(NEW): "new"})
    transport = Asking(said)
    node = await started(transport)
    node.admit(OTHER, "theirs")
    for _ in range(100):  # as often as somebody knocks
        with pytest.raises(ClusterMismatch, match="asking its members"):
            node.admit(NEW, "new")
    await asyncio.sleep(0.1)
    node.admit(NEW, "new")
    with pytest.raises(WipedNode):
        node.admit(NEW, "another store")
    with pytest.raises(ClusterMismatch, match="nobody vouches for it"):
        node.admit(STRANGER, "any")
    assert transport.asked == 1
    await node.meet(STRANGER, "any")
    assert not known_stores(node.store), "something is kept of a stranger"
    await node.stop()


@virtual_time
async def test_a_node_that_joins_believes_the_cluster_of_its_seeds() -> None:
    members = {str(OTHER): "theirs", str(NEW): ""}
    node = await started(Asking(Introduction("default", str(OTHER), "theirs", members=members)), join=True)
    await asyncio.sleep(0.1)
    node.admit(OTHER, "theirs")
    node.admit(NEW, "any")
    with pytest.raises(ClusterMismatch):
        node.admit(STRANGER, "any")
    await node.stop()


@virtual_time
async def test_a_member_is_asked_at_its_own_address_before_its_name_is_taken_by_another() -> None:
    transport = Asking(Introduction("default", str(OTHER), "theirs"))
    node = await started(transport)
    await asyncio.gather(*(node.meet(OTHER, "an impostor's") for _ in range(5)))
    assert known_stores(node.store) == {OTHER: "theirs"}
    node.store.remember_peer(OTHER, None)
    transport.answers[OTHER] = Introduction("another", str(OTHER), "theirs")
    with pytest.raises(ClusterMismatch, match="it is of cluster 'another'"):
        await node.meet(OTHER, "theirs")
    transport.answers[OTHER] = Introduction("default", str(OTHER), "")
    with pytest.raises(ConnectError):
        await node.meet(OTHER, "theirs")
    await node.stop()
    with pytest.raises(NotLeader):
        node.admit(OTHER, "theirs")


@virtual_time
async def test_nobody_waits_for_a_later_life_of_a_known_store_to_be_noted() -> None:
    transport = Asking(Introduction("default", str(OTHER), "theirs/1-a"))
    node = await started(transport)
    await node.meet(OTHER, "theirs/1-a")
    transport.answers[OTHER] = Introduction("default", str(OTHER), "theirs/2-b")
    await node.meet(OTHER, "theirs/2-b")
    assert known_stores(node.store) == {OTHER: "theirs/1-a"}
    await asyncio.sleep(0.1)
    assert known_stores(node.store) == {OTHER: "theirs/2-b"}
    await node.remember_peer(OTHER, without_future("theirs/2-b"))
    with pytest.raises(WipedNode):
        check_store(OTHER, "theirs/3-c", node.store.peers()[OTHER], None)
    await node.stop()


@virtual_time
async def test_a_member_whose_address_is_not_known_is_believed() -> None:
    node = await started(Asking())
    await node.meet(OTHER, "theirs")
    assert known_stores(node.store) == {OTHER: "theirs"}
    await node.stop()


@virtual_time
async def test_a_member_that_is_down_counts_with_the_machines_that_it_had() -> None:
    up = Introduction("default", str(OTHER), "theirs")
    transport = Asking(replace(up, store=""))
    transport.heard[OTHER] = replace(up, kinds=up.kinds | {"ledger"})
    node = await started(transport)
    await node.peers.check_kind("ledger")
    with pytest.raises(MachineMissing):
        await node.peers.check_kind("another")
    await node.stop()


@pytest.mark.parametrize("at_its_address", [(str(OTHER), ""), (str(STRANGER), "any")], ids=["nobody", "another node"])
def test_a_first_command_that_waits_for_a_member_names_it_in_one_warning(at_its_address, caplog) -> None:
    async def scenario() -> None:
        transport = Asking()
        transport.answers[OTHER] = Introduction("default", *at_its_address, kinds=frozenset({"ledger"}))
        node = await started(transport)
        for _ in range(3):
            with pytest.raises(ProposalDropped, match="does not answer"):
                await node.peers.check_kind("ledger")
        await node.stop()

    run(scenario())
    [warning] = [record for record in caplog.records if record.levelname == "WARNING"]
    assert f"the first command of state machine 'ledger' waits: {OTHER} does not answer" in warning.getMessage()


@virtual_time
async def test_a_machine_can_be_used_once_every_member_has_it() -> None:
    earlier = Introduction("default", str(OTHER), "theirs")
    transport = Asking(earlier)
    node = await started(transport)
    await node.peers.check_kind("data")
    with pytest.raises(MachineMissing, match=r"other\) has no state machine 'ledger': upgrade it") as refused:
        await node.peers.check_kind("ledger")
    assert refused.value.retryable
    assert refused.value.executed is Executed.NO

    transport.answers[OTHER] = replace(earlier, store="")
    with pytest.raises(ProposalDropped, match="does not answer"):
        await node.peers.check_kind("ledger")

    transport.answers[OTHER] = replace(earlier, kinds=earlier.kinds | {"ledger"})
    await asyncio.gather(*(node.peers.check_kind("ledger") for _ in range(3)))
    transport.answers.clear()
    await node.peers.check_kind("ledger")  # nobody is asked again
    await node.stop()
