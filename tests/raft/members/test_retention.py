"""Voters keep entries on disk for the members that lack them. The stores are real, and the time is virtual."""

from __future__ import annotations

import asyncio
import random
import sqlite3
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft import RaftConfig, RaftConsensus
from orbit_lite.raft.members import retention
from orbit_lite.raft.members.retention import LogSpace, limit_of
from orbit_lite.raft.pieces import StatePiece
from orbit_lite.storage import SqliteLogStore
from orbit_lite.testing.clock import virtual_time
from tests.helpers.machines import Book, File
from tests.helpers.raft import NAMES, A, B, C, Lab
from tests.raft.transports import AskingTransport

CONFIG = RaftConfig(snapshot_entries=10, max_append_entries=8, max_uncommitted_bytes=20_000)
GIB = 1 << 30


@pytest.fixture(autouse=True)
def few_entries_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.raft.core.node._MAX_TRAILING_ENTRIES", 2)


class CountingBook(Book):
    """Counts the copies that it gets."""

    copies = 0

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        super().restore_pieces(index, pieces)
        self.copies += 1


class Transport(AskingTransport):
    """A copy ends only while `may_copy` is set."""

    may_copy: asyncio.Event

    async def fetch_state(self, target: NodeId, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
        async with aclosing(super().fetch_state(target, machine, index)) as pieces:
            whole = [piece async for piece in pieces]
        await self.may_copy.wait()
        for piece in whole:
            yield piece


class OnDisks(Lab):
    """Members with their logs in SQLite. Each keeps its book across a restart."""

    machine = "book"

    def __init__(self, folder: Path, config: RaftConfig) -> None:
        super().__init__(config)
        self.books = {name: CountingBook(File()) for name in NAMES}
        self.may_copy = asyncio.Event()
        self.may_copy.set()
        self._folder = folder

    def new_ledger(self, name: NodeId) -> Book:
        return self.books[name]

    async def add(self, name: NodeId, founders: Sequence[NodeId] = NAMES) -> RaftConsensus:
        store = self.stores[name] = SqliteLogStore.open(self._folder / name.key)
        store._database.connection.execute("PRAGMA synchronous=OFF")  # no test here crashes a machine
        transport = Transport(self.network, name)
        transport.may_copy = self.may_copy
        return await super().add(name, founders, transport=transport)

    async def stop(self, *names: NodeId) -> None:
        for name in names:
            await super().stop(name)
            self.stores.pop(name).close()

    async def write(self, name: NodeId, count: int, size: int = 1) -> None:
        for _ in range(count):
            await self.nodes[name].propose("book", random.randbytes(size))

    async def lead(self, name: NodeId) -> None:
        await self.nodes[name].read()
        leader = self.nodes[name].get_leader()
        if leader != name:
            await self.nodes[leader].transfer_leadership(name)

    def kept(self, name: NodeId) -> int:
        """Return how many entries are only on the node's disk."""
        return max(0, self.nodes[name].core.log.base_index - self.stores[name]._first_index)


@asynccontextmanager
async def three(folder: Path, config: RaftConfig = CONFIG) -> AsyncIterator[OnDisks]:
    """Yield a cluster that A leads."""
    async with OnDisks(folder, config) as cluster:
        await cluster.found()
        await cluster.lead(A)
        await cluster.write(A, 15)
        await cluster.agreed()
        await asyncio.sleep(5)
        yield cluster


@pytest.mark.parametrize(
    ("room", "state", "limit"),
    [(100 * GIB, 0, GIB), (100 * GIB, 10 * GIB, 10 * GIB), (20 * GIB, 30 * GIB, 5 * GIB), (40 << 20, 0, 10 << 20)],
)
def test_the_limit_is_the_size_of_the_state_within_a_share_of_the_room(room: int, state: int, limit: int) -> None:
    assert limit_of(LogSpace(0, room), state) == limit


@virtual_time
async def test_a_member_catches_up_from_the_disk_of_a_node_that_has_restarted_and_leads_only_now(tmp_path) -> None:
    async with three(tmp_path) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 60)
        await cluster.stop(B)
        await cluster.add(B)
        assert cluster.nodes[B].core.last_index - cluster.nodes[B].core.first_index < 20  # the rest was not loaded
        await cluster.lead(B)
        await cluster.write(B, 20)
        await cluster.stop(A)

        await cluster.add(C)
        await cluster.add(A)
        await cluster.agreed()
        assert cluster.books[C].copies == 0
        await asyncio.sleep(10)
        assert [cluster.kept(name) for name in NAMES] == [0, 0, 0]


@virtual_time
async def test_a_former_leader_with_entries_of_its_own_catches_up_from_the_disk(tmp_path) -> None:
    async with three(tmp_path) as cluster:
        cluster.network.isolate(A)
        lost = [cluster.nodes[A].propose("book", b"lost", timeout=1) for _ in range(20)]
        await asyncio.gather(*lost, return_exceptions=True)
        await asyncio.sleep(5)
        await cluster.write(B, 60)
        cluster.network.heal()
        await cluster.agreed()
        assert cluster.books[A].copies == 0


@virtual_time
async def test_the_file_shrinks_once_the_member_that_was_away_is_removed(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("orbit_lite.storage.raft_log._MIN_UNUSED_BYTES", 1 << 20)
    file = tmp_path / "a" / "raft.db"
    async with three(tmp_path) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 40, 100_000)
        assert file.stat().st_size > 3 << 20
        await cluster.nodes[A].remove_node(C)
        await asyncio.sleep(10)
        assert file.stat().st_size < 2 << 20


@virtual_time
async def test_a_member_gets_a_copy_once_the_log_has_reached_its_limit(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(retention, "_MIN_LIMIT", 400_000)
    async with three(tmp_path) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 100, 10_000)
        await asyncio.sleep(10)
        assert [cluster.kept(name) for name in (A, B)] == [0, 0]
        assert (tmp_path / "a" / "raft.db").stat().st_size < 700_000
        await cluster.add(C)
        await cluster.agreed()
        assert cluster.books[C].copies == 1


@pytest.mark.parametrize("setting", [{"snapshot_trailing_entries": 5_000}, {"snapshot_trailing_bytes": 8 << 20}])
@virtual_time
async def test_settings_that_limit_the_trailing_entries_hold_for_the_disk(tmp_path, setting) -> None:
    async with three(tmp_path, replace(CONFIG, **setting)) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 12, 800_000)
        await cluster.nodes[A].take_snapshot()
        assert cluster.nodes[A].core.first_index > 17
        assert cluster.kept(A) == 0


@pytest.mark.parametrize("trailing", [None, 2])
@virtual_time
async def test_the_log_outlasts_a_long_copy_under_load_and_a_change_of_the_leader(tmp_path, trailing) -> None:
    async with three(tmp_path, replace(CONFIG, snapshot_trailing_entries=trailing)) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 10)
        for name in (A, B):
            cluster.nodes[name].core.drop_through = cluster.nodes[A].applied_index  # as an erasure does
        await cluster.write(A, 20)
        cluster.may_copy.clear()
        await cluster.add(C)
        await asyncio.sleep(5)
        assert cluster.nodes[C].lacks
        for leader in (A, B):
            await cluster.lead(leader)
            for _ in range(5):
                await cluster.write(leader, 10, 1_000)
                await asyncio.sleep(1)
        assert cluster.nodes[C].core.last_index < cluster.nodes[B].core.log.base_index
        cluster.may_copy.set()
        await cluster.agreed()
        assert cluster.books[C].copies == 1


@virtual_time
async def test_a_damaged_entry_that_was_kept_costs_only_a_copy(tmp_path) -> None:
    async with three(tmp_path) as cluster:
        await cluster.stop(C)
        await cluster.write(A, 60)
        await cluster.stop(A)
        with closing(sqlite3.connect(tmp_path / "a" / "raft.db")) as connection, connection:
            connection.execute("UPDATE entries SET timestamp_ms = 1 WHERE idx = 40")
        await cluster.add(A)
        await cluster.lead(A)
        await cluster.add(C)
        await cluster.agreed()
        assert cluster.books[C].copies == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@virtual_time
async def test_no_restart_or_partition_leads_to_a_copy_within_the_limit(tmp_path, seed: int) -> None:
    draw = random.Random(seed)
    async with three(tmp_path) as cluster:
        for _ in range(8):
            away, writer = draw.sample(NAMES, 2)
            is_stopped = draw.random() < 0.5
            if is_stopped:
                await cluster.stop(away)
            else:
                cluster.network.isolate(away)
                with suppress(OrbitError):
                    await cluster.nodes[away].propose("book", b"in doubt", timeout=0.5)
            await asyncio.sleep(draw.uniform(0, 5))
            with suppress(OrbitError):
                await cluster.write(writer, draw.randrange(40))
            cluster.network.heal()
            if is_stopped:
                await cluster.add(away)
            await asyncio.sleep(draw.choice((0, 0.02, 3)))
        await cluster.agreed()
        assert [book.copies for book in cluster.books.values()] == [0, 0, 0]
