"""No setting changes what a log entry does: a store keeps the `max_sessions` under which its log is applied."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConsensus
from orbit_lite.raft import Configuration, Member, RaftConfig
from orbit_lite.raft.members.session_limit import saved_limit
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, export_snapshot, import_snapshot, recover_unsafe
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import EchoingLedger
from tests.raft.members.sessions import APPLIED, write_with_a_forgotten_client

A, B, C = NAMES = [NodeId(name) for name in "abc"]


@asynccontextmanager
async def alone(folder, max_sessions, **options):
    """Yield a lone member, and the commands that it has applied."""
    journal = EchoingLedger()
    with SqliteLogStore.open(folder) as store:
        config = RaftConfig(max_sessions=max_sessions)
        node = RaftConsensus(A, [A], config, store=store, machines={"log": journal}, **options)
        async with GrpcRaftTransport(A, {}) as transport, node:
            await node.start(transport)
            await node.read()
            yield node, journal.lines


@pytest.mark.parametrize("setting", [1, 2, 3])
@pytest.mark.parametrize("way", ["restart", "recovery", "restore"])
async def test_a_log_gives_the_same_state_under_any_setting(way, setting, tmp_path, caplog):
    folder, second = tmp_path / "store", Configuration("second", (Member(A),))
    async with alone(folder, 2) as (node, applied):
        await write_with_a_forgotten_client(node)
        assert applied == APPLIED
        export_snapshot(node.store, tmp_path / "backup", through=node.applied_index)
    if way == "recovery":
        recover_unsafe(folder, second, dry_run=False)
    elif way == "restore":
        folder = tmp_path / "restored"
        import_snapshot(tmp_path / "backup", folder, configuration=second)

    async with alone(folder, setting, cluster_id="default" if way == "restart" else "second") as (_, applied):
        assert applied == APPLIED

    warning = f"ignores max_sessions={setting}, because its log was applied with max_sessions=2"
    assert (warning in caplog.text) == (setting != 2)


async def test_a_backup_without_entries_after_its_snapshot_is_restored_with_the_new_setting(tmp_path):
    async with alone(tmp_path / "store", 2) as (node, _):
        await write_with_a_forgotten_client(node)
        await node.take_snapshot()
        export_snapshot(node.store, tmp_path / "backup", through=node.applied_index)
    import_snapshot(tmp_path / "backup", tmp_path / "restored", configuration=Configuration("second", (Member(A),)))

    async with alone(tmp_path / "restored", 3, cluster_id="second") as (node, applied):
        assert (applied, saved_limit(node.store)) == (APPLIED, 3)


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("setting", [1, 3])
@virtual_time
async def test_a_member_that_restarts_with_another_setting_keeps_the_state_of_its_peers(setting, has_snapshot):
    async def start(name, max_sessions):
        journals[name] = EchoingLedger()
        config = RaftConfig(max_sessions=max_sessions)
        await network.start(RaftConsensus(name, NAMES, config, store=stores[name], machines={"log": journals[name]}))

    network, journals, stores = MemoryNetwork(), {}, {name: MemoryLogStore() for name in NAMES}
    for name in NAMES:
        await start(name, 2)
    await network.nodes[A].read()
    if has_snapshot:
        await network.nodes[A].take_snapshot()
    await network.stop(network.nodes[A])
    await start(A, setting)

    await write_with_a_forgotten_client(network.nodes[B])

    for node in list(network.nodes.values()):
        await node.read()
    assert [journal.lines for journal in journals.values()] == [APPLIED] * 3
    await asyncio.gather(*map(network.stop, list(network.nodes.values())))


@virtual_time
async def test_a_node_that_waits_to_be_added_can_still_correct_its_setting():
    network, store = MemoryNetwork(), MemoryLogStore()
    for setting in 5, 7:
        node = RaftConsensus(A, [], RaftConfig(max_sessions=setting), store=store, join=True)
        await network.start(node)
        await network.stop(node)
        assert saved_limit(store) == setting


async def test_the_limit_outlasts_many_removals(tmp_path):
    async with alone(tmp_path, 2) as (node, _):
        for number in range(20):
            await node.add_node(NodeId(f"learner-{number}"), learner=True)
            await node.remove_node(NodeId(f"learner-{number}"))
        assert await node.with_store(saved_limit) == 2
