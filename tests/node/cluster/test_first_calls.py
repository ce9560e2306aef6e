"""New actors get their homes and their claims in shared entries, and give their homes back in such entries."""

import asyncio
from contextlib import closing

from orbit_lite import OrbitNode
from orbit_lite.actors.store.entry import read_entry
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.model import LiteKind
from orbit_lite.node.cluster.consensus import ReplicatedState
from orbit_lite.raft.machines import Machines
from tests.helpers.counter import Counter


async def test_homes_share_the_entry_of_their_claims_and_reach_a_member_whose_records_are_ahead(tmp_path):
    async with OrbitNode(port=0, bind="127.0.0.1", data_dir=tmp_path, new_cluster=True, actors=[Counter]) as node:
        await node.actor(Counter, "first").add()
        await node._wiring.records._probing
        before = node.consensus.applied_index
        await asyncio.gather(*(node.actor(Counter, key).add() for key in range(5)))
        homes, store = dict(node._wiring.raft.directory.actors), node.consensus.store
        log = (await asyncio.to_thread(store.load)).entries
    commands = [entry.command for entry in log[before:]]
    assert not [one for one in commands if one.kind == LiteKind.DIRECTORY and b"place" in one.data]
    first = next(read_entry(one.data) for one in commands if one.kind == ACTORS)
    assert first.homes[::2] == first.claims == [f"Counter:l:{key}" for key in range(5)]
    check_homes_of_member(log, homes)


def check_homes_of_member(log, homes):
    with closing(RecordsMachine()) as records:
        for _ in range(2):  # the second time is a restart: the records have all entries, and the directory has none
            member = ReplicatedState(records)
            machines = Machines(member.machines, max_sessions=1)
            for entry in log:
                machines.apply(entry)
            assert member.directory.actors == homes


async def test_releases_share_an_entry_once_all_members_read_that(tmp_path):
    place = {"port": 0, "bind": "127.0.0.1", "data_dir": tmp_path, "new_cluster": True}
    async with OrbitNode(actors=[Counter], **place) as node:
        await asyncio.gather(*(node.actor(Counter, key).add() for key in range(6)))
        await node._wiring.records._probing
        before = node.consensus.applied_index
        assert await node.actors.move((await node.actors.references("Counter"))[1:]) == 5
        homes = dict(node._wiring.raft.directory.actors)
        log = (await asyncio.to_thread(node.consensus.store.load)).entries
    commands = [entry.command for entry in log[before:]]
    own_entries = [one for one in commands if one.kind == LiteKind.DIRECTORY and b"release" in one.data]
    shared = [actor for one in commands if one.kind == ACTORS for actor in read_entry(one.data).releases[::3]]
    assert (len(homes), len(own_entries), len(shared)) == (1, 0, 5)
    check_homes_of_member(log, homes)
