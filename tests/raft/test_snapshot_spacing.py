"""When a snapshot is due: a command's cost must not grow with the state, and the log must stay bounded."""

import asyncio
from dataclasses import replace

import pytest

from orbit_lite.model import AppendEntriesRequest
from orbit_lite.raft import RaftConfig, RaftConsensus, replica
from orbit_lite.raft.core import node as core_module
from orbit_lite.raft.members import retention
from orbit_lite.services import GrpcRaftTransport
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, changes, kept
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Ledger
from tests.raft.cores import configuration, snapshot_meta
from tests.raft.makers import solo
from tests.raft.stores import LEADER, ME, data, store_of

#: What a command of `Table.write` counts in the log.
ENTRY_BYTES = 280


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(core_module, "_SNAPSHOT_ENTRIES", 100)
    monkeypatch.setattr(core_module, "_SNAPSHOT_BYTES", 100_000)


class Table:
    def __init__(self, size):
        self.size = size
        self.saved = []

    def apply(self, index, data):
        return b""

    def snapshot(self):
        self.saved.append(self.size)
        return bytes(self.size)

    def restore(self, data):
        self.size = len(data)

    async def start(self, config=None):
        self.node = RaftConsensus(ME, [ME], config, store=MemoryLogStore(), machines={"table": self})
        await MemoryNetwork().start(self.node)
        await self.write(10)
        await self.node.take_snapshot()
        self.saved.clear()
        return self.node

    async def write(self, count):
        for _ in range(count // 10):
            await asyncio.gather(*(self.node.propose("table", b"put") for _ in range(10)))
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("size", [100, 60_000, 200_000, 5_000_000])
@virtual_time
async def test_snapshots_write_no_more_bytes_than_the_log_does(size):
    table = Table(size)
    async with await table.start() as node:
        await table.write(1000)

        assert sum(table.saved) <= 1000 * ENTRY_BYTES
        assert node.applied_index - node.core.snapshot.index <= max(100, size // ENTRY_BYTES) + 20


@pytest.mark.parametrize("config", [RaftConfig(snapshot_entries=100), RaftConfig(snapshot_bytes=100 * ENTRY_BYTES)])
@virtual_time
async def test_a_limit_that_is_set_holds_for_any_state(config):
    table = Table(500_000)
    async with await table.start(config):
        await table.write(350)

    assert len(table.saved) == 3


@virtual_time
async def test_a_state_that_has_shrunk_is_saved_often_again():
    table = Table(100_000)
    async with await table.start():
        table.size = 10
        await table.write(700)

    assert table.saved == [10] * 4


@virtual_time
async def test_a_large_state_is_saved_when_the_log_has_too_many_entries(monkeypatch):
    monkeypatch.setattr(core_module, "_MAX_SNAPSHOT_ENTRIES", 200)
    table = Table(500_000)
    async with await table.start():
        await table.write(450)

    assert len(table.saved) == 2


@virtual_time
async def test_a_large_state_is_saved_when_a_replay_would_take_long():
    class SlowTable(Table):
        seconds = 0.0

        def apply(self, index, data):
            self.seconds += 0.05
            return b""

    table = SlowTable(500_000)
    async with await table.start() as node:
        node._driver.replica._clock = lambda: table.seconds
        await table.write(450)

    assert len(table.saved) == 2


def test_large_commands_wait_for_a_log_as_large_as_the_state():
    node = solo().lead()
    node.propose(*["x" * 60_000] * 4)
    node.core.snapshot = replace(snapshot_meta(1, 1, b"", configuration([])), size=300_000)

    assert not node.core.is_snapshot_due(2, 5)
    assert node.core.is_snapshot_due(2, 6)


@virtual_time
async def test_a_member_that_replays_a_long_log_takes_new_entries(monkeypatch):
    config = RaftConfig(max_uncommitted_bytes=10_000)
    node = RaftConsensus(
        ME, [ME, LEADER], config, store=store_of(data(2, 500), with_snapshot=True), machines={"data": Ledger()}
    )
    restored = asyncio.Event()
    restore = replica.Replica._restore

    async def restore_late(self, meta):
        await restored.wait()
        return await restore(self, meta)

    monkeypatch.setattr(replica.Replica, "_restore", restore_late)
    async with node:
        await MemoryNetwork().start(node)
        await asyncio.sleep(0.1)
        assert node.lacks

        answer = await node.handle(AppendEntriesRequest(1, LEADER, 501, 1, tuple(data(502, 1)), 501))

        assert answer.success


@virtual_time
async def test_a_long_log_leaves_the_disk_in_steps_so_that_writes_go_on(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "_MAX_DROPPED_AT_ONCE", 10_000)
    monkeypatch.setattr(kept, "_MAX_DROPPED_ENTRIES", 20)
    dropped = []
    drop_before = changes.drop_before

    def note_drop(transaction, index):
        dropped.append(index - 1 - transaction.state.base)
        drop_before(transaction, index)

    monkeypatch.setattr(changes, "drop_before", note_drop)
    config = RaftConfig(snapshot_trailing_entries=0)
    with SqliteLogStore.open(tmp_path) as store:
        node = RaftConsensus(ME, [ME], config, store=store, machines={"data": Ledger()})
        async with GrpcRaftTransport(ME, {}) as transport, node:
            await node.start(transport)
            await asyncio.gather(*(node.propose("data", b"put") for _ in range(90)))
            meta = await node.take_snapshot()
            await asyncio.sleep(10)

    assert sum(dropped) == meta.index
    assert max(dropped) <= 21
