"""Snapshots of states that take long to write or to send."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import AppendEntriesRequest, LiteCommand, LogEntry, NodeId
from orbit_lite.raft import ClusterMismatch, InstallSnapshotRequest, ProposalLost, RaftConfig, RaftConsensus, replica
from orbit_lite.raft.machines import Machines
from orbit_lite.storage import MemoryLogStore, SqliteLogStore
from orbit_lite.testing.clock import virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Ledger
from tests.storage.contract import snapshot_of

ME, LEADER = NodeId("me"), NodeId("leader")


class Slow(Ledger):
    """A ledger whose snapshot is written when the test allows it."""

    snapshot_is_frozen = True

    def __init__(self) -> None:
        super().__init__()
        self.asked = threading.Event()
        self.allowed = threading.Event()
        self.thread = ""

    def apply(self, index: int, data: bytes) -> bytes:
        self.lines.append(data)
        return data

    def snapshot(self) -> Iterator[bytes]:
        return self.write_down(list(self.lines))

    def write_down(self, lines: list[bytes]) -> Iterator[bytes]:
        self.thread = threading.current_thread().name
        self.asked.set()
        assert self.allowed.wait(30)
        yield b"\n".join(lines)


@pytest.fixture
async def slow() -> AsyncIterator[Slow]:
    machine = Slow()
    yield machine
    machine.allowed.set()


async def started(names: list[NodeId], machine: Slow, store: MemoryLogStore) -> RaftConsensus:
    node = RaftConsensus(ME, names, RaftConfig(), store=store, machines={"data": machine})
    await MemoryNetwork().start(node)
    return node


async def test_entries_are_applied_while_the_state_of_before_is_written_down(slow: Slow) -> None:
    store = MemoryLogStore()
    node = await started([ME], slow, store)
    await node.propose("data", b"before")
    snapshot = asyncio.create_task(node.take_snapshot())
    assert await asyncio.to_thread(slow.asked.wait, 30)
    assert await node.propose("data", b"behind") == b"behind"
    assert not snapshot.done()
    slow.allowed.set()
    meta = await snapshot
    assert meta is not None
    assert slow.thread != threading.current_thread().name
    await node.stop()

    again = Slow()
    node = await started([ME], again, store)
    await node.read()
    assert again.lines == [b"before", b"behind"]
    assert node.metrics.snapshots_restored == 1
    await node.stop()


async def test_commands_wait_while_an_iterator_is_read_that_is_not_frozen(slow: Slow, caplog, monkeypatch) -> None:
    monkeypatch.setattr(replica, "_LONG_PAUSE", 0.0)
    slow.snapshot_is_frozen = False
    slow.snapshot = lambda: slow.write_down(slow.lines)
    store = MemoryLogStore()
    async with await started([ME], slow, store) as node:
        await node.propose("data", b"before")
        snapshot = asyncio.create_task(node.take_snapshot())
        assert await asyncio.to_thread(slow.asked.wait, 30)
        with pytest.raises(ProposalLost):
            await node.propose("data", b"behind", timeout=0.1)
        slow.allowed.set()
        await snapshot
        await node.read()
    assert "set `snapshot_is_frozen = True`" in caplog.text

    async with await started([ME], again := Slow(), store) as node:
        await node.read()
    assert again.lines == slow.lines == [b"before", b"behind"]


async def test_a_snapshot_needs_no_thread_of_the_default_executor_to_let_commands_go_on(slow: Slow) -> None:
    slow.snapshot_is_frozen = False
    slow.allowed.set()
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    async with await started([ME], slow, MemoryLogStore()) as node:
        await node.propose("data", b"before")

        async def write_beside_a_snapshot():
            node._driver.replica.begin_snapshot()
            return await node.propose("data", b"behind")

        assert await asyncio.to_thread(
            lambda: asyncio.run_coroutine_threadsafe(write_beside_a_snapshot(), loop).result()
        )


@pytest.mark.parametrize("is_frozen", [True, False])
async def test_a_leaders_snapshot_overtakes_one_that_is_still_written_down(slow: Slow, is_frozen: bool) -> None:
    slow.snapshot_is_frozen = is_frozen
    store = MemoryLogStore()
    node = await started([ME, LEADER], slow, store)
    entry = LogEntry(2, 2, LiteCommand("data", "", 0, b"x"))
    await node.handle(AppendEntriesRequest(2, LEADER, 1, 1, (entry,), 2))
    writing = asyncio.create_task(node.take_snapshot())
    assert await asyncio.to_thread(slow.asked.wait, 30)

    class Ledger(Slow):
        def snapshot(self) -> Iterator[bytes]:
            return iter([b"\n".join(self.lines)])

    theirs = Ledger()
    machines = Machines({"data": theirs}, max_sessions=node.config.max_sessions)
    for number in range(50):
        machines.apply(LogEntry(2, number + 1, LiteCommand("data", "", 0, b"%d" % number)))
    meta, data = snapshot_of(machines, node.core.configuration)
    await node.handle(InstallSnapshotRequest(2, LEADER, meta, 0, data))
    if not is_frozen:
        await asyncio.sleep(0.1)
        assert slow.lines == [b"x"]
        slow.allowed.set()
    await node._driver.replica.until(50)
    slow.allowed.set()
    await writing
    assert node.failure is None
    assert store.load().snapshot == meta
    assert slow.lines == theirs.lines
    await node.stop()


class Pieces:
    """A state of this many pieces, none of which is in memory, as with a table on a disk."""

    SIZE = 64 * 1024

    def __init__(self, count: int = 0, applied_index: int = 0) -> None:
        self.count = count
        self.applied_index = applied_index
        self.applied: list[int] = []

    def apply(self, index: int, data: bytes) -> bytes:
        self.applied.append(index)
        self.count += int(data)
        self.applied_index = index
        return b""

    def sync(self) -> None:
        pass

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        return self.applied_index, (b"%08d" % number + bytes(self.SIZE - 8) for number in range(self.count))

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        self.count = 0
        for piece in pieces:
            assert piece[:8] == b"%08d" % self.count
            assert len(piece) == self.SIZE
            self.count += 1
        self.applied_index = index


async def test_memory_stays_flat_while_a_large_state_is_sent_and_restored(tmp_path: Path) -> None:
    tracemalloc = pytest.importorskip("tracemalloc", reason="PyPy does not count its memory")
    network, count = MemoryNetwork(delay=0.0), 160
    with SqliteLogStore.open(tmp_path / "1") as one, SqliteLogStore.open(tmp_path / "2") as two:
        config = RaftConfig(
            election_timeout_min=0.1, election_timeout_max=0.2, heartbeat_interval=0.02, snapshot_trailing_entries=0
        )
        leader = RaftConsensus(ME, [ME], config, store=one, machines={"large": Pieces()})
        late = Pieces()
        follower = RaftConsensus(LEADER, [], config, store=two, machines={"large": late}, join=True)
        await network.start(leader)
        await leader.propose("large", b"%d" % count)
        tracemalloc.start()
        try:
            await leader.take_snapshot()
            await network.start(follower)
            await leader.add_node(LEADER)
            await follower.read()
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert late.count == count
        assert follower.metrics.snapshots_restored == 1
        assert peak < count * Pieces.SIZE / 2
        await asyncio.gather(leader.stop(), follower.stop())


async def test_a_state_that_survives_a_restart_is_not_restored_and_gets_no_entry_twice() -> None:
    store = MemoryLogStore()
    before = Pieces()
    node = RaftConsensus(ME, [ME], store=store, machines={"large": before})
    await MemoryNetwork().start(node)
    await node.propose("large", b"1")
    await node.take_snapshot()
    await node.propose("large", b"2")
    with pytest.raises(ConfigurationError, match="no client sessions"):
        await node.propose("large", b"2", client="c", seq=1, since=1)
    await node.stop()

    for kept, heard in ((before.applied_index, 0), (before.applied_index - 1, 1)):
        machine = Pieces(3 - 2 * heard, kept)
        node = RaftConsensus(ME, [ME], store=store, machines={"large": machine})
        await MemoryNetwork().start(node)
        await node.read()
        assert machine.count == 3
        assert len(machine.applied) == heard
        await node.stop()


async def test_a_state_with_more_entries_than_the_log_belongs_to_another_log() -> None:
    node = RaftConsensus(ME, [ME], store=MemoryLogStore(), machines={"large": Pieces(3, applied_index=7)})
    with pytest.raises(ClusterMismatch, match="holds entry 7, and the log ends at 1"):
        await MemoryNetwork().start(node)


def test_a_snapshot_that_would_read_the_state_too_late_is_refused() -> None:
    class Late(Slow):
        def snapshot(self) -> Iterator[bytes]:
            yield from self.lines

    with pytest.raises(ConfigurationError, match="too late"):
        RaftConsensus(ME, [ME], store=MemoryLogStore(), machines={"late": Late()})


@virtual_time
async def test_a_snapshot_keeps_up_with_the_log() -> None:
    megabyte, gaps = 2**20, [0]

    class Blob(Slow):
        def apply(self, index: int, data: bytes) -> bytes:
            gaps[-1] += len(data)
            return b""

        def snapshot(self) -> bytes:
            gaps.append(0)
            return bytes(20 * megabyte)

    async def write() -> None:
        while len(gaps) < 3:
            await node.propose("data", command)

    command = bytes(megabyte)
    async with await started([ME], Blob(), MemoryLogStore()) as node:
        await asyncio.gather(*(write() for _ in range(8)))
    assert max(gaps) < 4 * 20 * megabyte


class WithSlots:
    __slots__ = ()
    snapshot, restore = Slow.snapshot, Slow.restore

    def apply(self, index: int, data: bytes) -> bytes:
        return data


@pytest.mark.parametrize("cls", [Slow, WithSlots])
async def test_a_machine_that_has_served_one_start_is_refused_for_another(cls: type) -> None:
    machine, store = cls(), MemoryLogStore()
    await (await started([ME], cls(), store)).stop()
    with pytest.raises(ClusterMismatch):  # a start that fails does not use the machine up
        await MemoryNetwork().start(RaftConsensus(LEADER, [LEADER], store=store, machines={"data": machine}))
    async with await started([ME], machine, store):  # nor does one without a command, once it has stopped
        with pytest.raises(ConfigurationError, match="'data' has served another start"):
            await started([ME], machine, MemoryLogStore())
    async with await started([ME], machine, store) as node:
        await node.propose("data", b"1")

    with pytest.raises(ConfigurationError, match="'data' has served another start"):
        await started([ME], machine, store)

    await (await started([ME], cls(), store)).stop()
