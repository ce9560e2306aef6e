"""A backup is restored completely, under a new membership, or not at all."""

from __future__ import annotations

import random
import stat
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteCommand, LiteKind, LogEntry, NodeId
from orbit_lite.raft import Configuration, HardState, Member, StoreCorrupt, Stored, StoreFailed, StoreLocked
from orbit_lite.raft.core.configurations import bootstrap_state, encode_configuration
from orbit_lite.raft.machines import Machines
from orbit_lite.storage import (
    MemoryLogStore,
    SqliteLogStore,
    describe,
    export_snapshot,
    import_snapshot,
    read_backup,
    restore_machines,
)
from orbit_lite.storage.raft_log import create_store
from tests import needs
from tests.storage.contract import CONFIGURATION, entries_of, meta_of, put_snapshot, snapshot_of

pytestmark = [pytest.mark.pypy, pytest.mark.quick]

OLD = Configuration("old", (Member(NodeId("a")), Member(NodeId("b")), Member(NodeId("c"))))
NEW = Configuration("new", (Member(NodeId("x"), "http://x:1"), Member(NodeId("y"), voter=False)))
NOOP = LiteCommand(LiteKind.NOOP, "", 0, b"")


@pytest.fixture
def store(tmp_path: Path) -> MemoryLogStore:
    """A snapshot through 4, kept entries from 3 on, committed through 7, another membership at 6, and 9 entries."""
    store = MemoryLogStore()
    store.save(hard_state=HardState(5, NodeId("a"), 7), entries=entries_of(1, 1, 1, 1, 2, 2))
    sessions = bytes(range(256)) * 5_000
    data = b"ORBS\x01\0" + len(sessions).to_bytes(8, "big") + sessions
    put_snapshot(store, meta_of(4, 2, data), [data], first_index=3)
    change = LogEntry(3, 6, LiteCommand(LiteKind.CONFIG, "", 0, encode_configuration(OLD)))
    store.save(entries=(change, *entries_of(7, 3, 5, 5)))
    return store


def test_a_backup_needs_its_end_if_the_store_cannot_prove_one(store: MemoryLogStore, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"after 7, up to 9, are committed.*through="):
        export_snapshot(store, tmp_path / "backup")
    report = export_snapshot(store, tmp_path / "backup", through=7)
    assert (report.term, report.through, report.last_term, report.entries) == (5, 7, 3, 3)
    assert report.snapshot == store.load().snapshot
    assert report.configuration == OLD
    assert read_backup(tmp_path / "backup") == report
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]


@needs.posix_files
def test_only_the_owner_may_read_a_backup(store: MemoryLogStore, tmp_path: Path) -> None:
    export_snapshot(store, tmp_path / "backup", through=7)
    assert stat.S_IMODE((tmp_path / "backup").stat().st_mode) == 0o600


def test_it_goes_further_when_told_to(store: MemoryLogStore, tmp_path: Path) -> None:
    assert export_snapshot(store, tmp_path / "backup", through=9).through == 9
    before_the_change = export_snapshot(store, tmp_path / "backup", through=5)
    assert before_the_change.configuration == CONFIGURATION


@pytest.mark.parametrize("through", [0, 3, 10])
def test_a_backup_through_a_missing_entry_is_refused(store: MemoryLogStore, tmp_path: Path, through: int) -> None:
    with pytest.raises(ConfigurationError, match=r"through 4\.\.9"):
        export_snapshot(store, tmp_path / "backup", through=through)
    with pytest.raises(ConfigurationError):
        export_snapshot(MemoryLogStore(), tmp_path / "backup")
    assert not list(tmp_path.iterdir())


def test_a_store_from_a_backup_has_its_state_and_the_new_membership(store: MemoryLogStore, tmp_path: Path) -> None:
    export_snapshot(store, tmp_path / "backup", through=7)
    import_snapshot(tmp_path / "backup", tmp_path / "x", configuration=NEW)
    was = store.load()
    assert was.snapshot is not None
    with SqliteLogStore.open(tmp_path / "x", create=False) as made:
        stored = made.load()
        assert stored.hard_state == HardState(6, None, 8)
        assert stored.snapshot == replace(was.snapshot, configuration=NEW)
        assert made.read_snapshot(stored.snapshot, 0, 1 << 24) == store.read_snapshot(was.snapshot, 0, 1 << 24)
        assert stored.entries == (
            was.entries[2],
            LogEntry(3, 6, NOOP),
            was.entries[4],
            LogEntry(6, 8, LiteCommand(LiteKind.CONFIG, "", 0, encode_configuration(NEW))),
        )
        made.save(entries=entries_of(9, 6))
        assert made.load().entries[-1].index == 9
    import_snapshot(tmp_path / "backup", tmp_path / "y", configuration=NEW)
    first, second = describe(tmp_path / "x"), describe(tmp_path / "y")
    assert first.store_id != second.store_id
    assert first.configuration == second.configuration == NEW
    assert not second.peers


def test_a_backup_without_a_snapshot_is_one(tmp_path: Path) -> None:
    store = MemoryLogStore(stored=bootstrap_state(OLD))
    export_snapshot(store, tmp_path / "backup")
    import_snapshot(tmp_path / "backup", tmp_path / "x", configuration=NEW)
    with SqliteLogStore.open(tmp_path / "x", create=False) as made:
        assert [entry.term for entry in made.load().entries] == [1, 2]
        assert made.load().hard_state == HardState(2, None, 2)


def test_a_store_is_never_overwritten(store: MemoryLogStore, tmp_path: Path) -> None:
    export_snapshot(store, tmp_path / "backup", through=7)
    SqliteLogStore.open(tmp_path / "x").close()
    with pytest.raises(ConfigurationError, match="a store already"):
        import_snapshot(tmp_path / "backup", tmp_path / "x", configuration=NEW)
    with pytest.raises(ConfigurationError, match="no voter"):
        import_snapshot(tmp_path / "backup", tmp_path / "y", configuration=Configuration("new"))
    assert not (tmp_path / "y").exists()


class Shelf:
    """A large machine."""

    def __init__(self, applied_index: int = 0, pieces: tuple[bytes, ...] = ()) -> None:
        self.applied_index, self.pieces = applied_index, pieces
        self.is_synced = False

    def apply(self, index: int, data: bytes) -> bytes:
        self.applied_index, self.pieces = index, (*self.pieces, data)
        return b""

    def sync(self) -> None:
        self.is_synced = True

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        return self.applied_index, iter(self.pieces)

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        self.applied_index, self.pieces = index, tuple(pieces)


def test_a_backup_has_the_states_of_large_machines(tmp_path: Path) -> None:
    before = {name: Shelf() for name in ("one", "two", "unused")}
    machines = Machines(before, max_sessions=1)
    for index, name in enumerate(("one", "two", "one"), 1):
        machines.apply(LogEntry(1, index, LiteCommand(name, "", 0, b"%d" % index)))
    store = MemoryLogStore(stored=Stored(HardState(1, None, 3), None, entries_of(1, 1, 1, 1, 1, 1)))
    export_snapshot(store, tmp_path / "whole log", through=3)  # has everything, without their states
    meta, data = snapshot_of(machines, OLD)
    put_snapshot(store, meta, [data], first_index=4)
    with pytest.raises(ConfigurationError, match="'one' has its state in its own file"):
        export_snapshot(store, tmp_path / "backup")
    with pytest.raises(StoreFailed, match="'one' lacks entries 1 to 3"):
        export_snapshot(store, tmp_path / "backup", machines={"one": Shelf(), "two": before["two"]})

    before["one"].apply(4, b"x" * 100_000)
    report = export_snapshot(store, tmp_path / "backup", through=3, machines=before)
    assert report.machines == {"one": 4, "two": 2}
    assert report.through == 4, "the backup ends where the machine does that is ahead"
    assert read_backup(tmp_path / "backup") == report

    import_snapshot(tmp_path / "backup", tmp_path / "x", configuration=NEW)
    after = {name: Shelf(9, (b"of another cluster",)) for name in before}
    with pytest.raises(ConfigurationError, match="the state of 'two', which this node does not have"):
        restore_machines(tmp_path / "x", {"one": after["one"]})
    for _ in range(2):
        restore_machines(tmp_path / "x", after)
        assert after["one"].snapshot()[0] == 4
        assert after["one"].pieces == before["one"].pieces
        assert (after["two"].applied_index, after["two"].pieces) == (2, (b"2",))
        assert after["one"].is_synced
        assert after["unused"].applied_index == 9
        after["one"].is_synced = True


def test_a_damaged_backup_makes_no_store(store: MemoryLogStore, tmp_path: Path) -> None:
    export_snapshot(store, tmp_path / "backup", through=7)
    content = (tmp_path / "backup").read_bytes()
    draw = random.Random(3)
    places = [*range(40), *(draw.randrange(len(content)) for _ in range(20)), len(content) - 1]
    damaged = [content[:at] + bytes([content[at] ^ 1 << draw.randrange(8)]) + content[at + 1 :] for at in places]
    for bad in (b"", *damaged, *(content[:at] for at in places), content + b"\0"):
        (tmp_path / "bad").write_bytes(bad)
        with pytest.raises(StoreCorrupt):
            read_backup(tmp_path / "bad")
    with pytest.raises(StoreCorrupt):
        import_snapshot(tmp_path / "bad", tmp_path / "x", configuration=NEW)
    assert not (tmp_path / "x").exists()


def test_a_missing_file_or_directory_says_so(store: MemoryLogStore, tmp_path: Path) -> None:
    with pytest.raises(StoreFailed, match="none"):
        read_backup(tmp_path / "none")
    with pytest.raises(StoreFailed, match="none"):
        export_snapshot(store, tmp_path / "none" / "backup")


def test_describe_says_what_is_there_and_changes_nothing(tmp_path: Path) -> None:
    create_store(tmp_path / "x", bootstrap_state(OLD), ())
    with SqliteLogStore.open(tmp_path / "x") as store:
        store.save(hard_state=HardState(4, NodeId("b"), 1), entries=entries_of(2, 1, 4))
        store.remember_peer(NodeId("b"), "its store")
        with pytest.raises(StoreLocked):
            describe(tmp_path / "x")
        wanted = store.store_id
    before = {path.name: path.read_bytes() for path in (tmp_path / "x").iterdir() if "-" not in path.name}
    report = describe(tmp_path / "x")
    assert report.store_id == wanted
    assert report.hard_state == HardState(4, NodeId("b"), 1)
    assert (report.first_index, report.last_index, report.last_term) == (1, 3, 4)
    assert report.configuration == OLD
    assert dict(report.peers) == {NodeId("b"): "its store"}
    assert report.snapshot is None
    assert report.incoming is None
    assert report.file_bytes["raft.db"] > 0
    assert {path.name: path.read_bytes() for path in (tmp_path / "x").iterdir() if "-" not in path.name} == before


def test_describe_makes_no_store(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="no store"):
        describe(tmp_path / "none")
    with pytest.raises(ConfigurationError, match="no store"):
        describe(tmp_path)
    assert not (tmp_path / "none").exists()
