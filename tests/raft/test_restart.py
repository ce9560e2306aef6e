"""A node that starts from a store: what it replays, in which order, and what it must remember meanwhile."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite.model import AppendEntriesRequest, AppendEntriesResponse, LiteCommand, LiteKind, LogEntry, NodeId
from orbit_lite.raft import Configuration, Member, NotLeader, RaftConsensus
from orbit_lite.raft.core.configurations import encode_configuration
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Ledger
from tests.helpers.waiting import settle
from tests.laws.members.cluster import known_stores
from tests.raft.stores import CONFIG, FOUNDERS, LATER, LEADER, ME, data, store_of


async def begun(store: MemoryLogStore, ledger: Ledger) -> RaftConsensus:
    node = RaftConsensus(ME, [ME, LEADER], CONFIG, store=store, machines={"data": ledger})
    await MemoryNetwork().start(node)
    return node


@virtual_time
async def test_entries_that_arrive_while_a_long_log_is_replayed_are_applied_after_it() -> None:
    """The entries after a snapshot are applied in several turns, and a leader does not wait for that."""
    replayed, more = 50_000, 10

    ledger = Ledger()
    node = await begun(store_of(data(2, replayed), with_snapshot=True), ledger)
    for entry in data(2 + replayed, more):
        request = AppendEntriesRequest(1, LEADER, entry.index - 1, 1, (entry,), entry.index)
        answer = await node.handle(request)
        assert isinstance(answer, AppendEntriesResponse)
        assert answer.success
        assert len(ledger.lines) < replayed, "the replay was over before this came: make it longer"
    while len(ledger.lines) < replayed + more and node.failure is None:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert node.failure is None
    assert ledger.lines == [b"%d" % index for index in range(2, 2 + replayed + more)]
    await node.stop()


async def test_a_replayed_configuration_forgets_no_peer_that_a_later_one_names() -> None:
    """Otherwise a node that lost its store after it had joined would not be recognised."""
    joined = Configuration("default", (*FOUNDERS.members, Member(LATER, voter=False)))
    command = LiteCommand(LiteKind.CONFIG, "", 0, encode_configuration(joined))
    store = store_of([LogEntry(1, 2, command)], with_snapshot=False)
    store.remember_peer(LATER, "its store")
    store.remember_peer(NodeId("stranger"), "whatever")
    node = await begun(store, Ledger())
    while NodeId("stranger") in store.peers():  # noqa: ASYNC110
        await asyncio.sleep(0)
    await settle(20)
    assert known_stores(store) == {LATER: "its store"}
    await node.stop()


async def test_a_node_that_is_stopped_while_it_starts_leaves_nothing_behind() -> None:
    node = RaftConsensus(ME, [ME, LEADER], CONFIG, store=MemoryLogStore(), machines={"data": Ledger()})
    starting = asyncio.create_task(MemoryNetwork().start(node))
    await asyncio.sleep(0)
    await node.stop()
    with pytest.raises(NotLeader, match="stopped"):
        await starting
    assert asyncio.all_tasks() == {asyncio.current_task()}
