"""New actors get their homes and their claims in shared entries."""

import asyncio
from contextlib import closing
from dataclasses import dataclass

from orbit_lite import OrbitNode, actor
from orbit_lite._store.entry import read_entry
from orbit_lite.model import LiteKind
from orbit_lite.node.cluster.consensus import ReplicatedState
from orbit_lite.raft.machines import Machines
from orbit_lite.records import ACTORS, RecordsMachine


@dataclass
class Count:
    value: int = 0


@actor("Counter")
class Counter:
    state: Count

    async def add(self) -> None:
        self.state.value += 1


async def test_homes_share_the_entry_of_their_claims_and_reach_a_member_whose_records_are_ahead(tmp_path):
    async with OrbitNode(port=0, bind="127.0.0.1", data_dir=tmp_path, new_cluster=True, actors=[Counter]) as node:
        await node.actor(Counter, "first").add()
        await node._wiring.records._packing
        before = node.consensus.applied_index
        await asyncio.gather(*(node.actor(Counter, key).add() for key in range(5)))
        homes, store = dict(node._wiring.raft.directory.actors), node.consensus.store
        log = (await asyncio.to_thread(store.load)).entries
    commands = [entry.command for entry in log[before:]]
    assert not [one for one in commands if one.kind == LiteKind.DIRECTORY and b"place" in one.data]
    first = next(read_entry(one.data) for one in commands if one.kind == ACTORS)
    assert first.homes[::2] == first.claims == [f"Counter:l:{key}" for key in range(5)]

    with closing(RecordsMachine()) as records:
        for _ in range(2):  # the second time is a restart: the records have all entries, and the directory has none
            member = ReplicatedState(records)
            machines = Machines(member.machines, max_sessions=1)
            for entry in log:
                machines.apply(entry)
            assert member.directory.actors == homes
