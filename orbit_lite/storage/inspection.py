"""Reads, checks and repairs a store that no node has open."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import NodeId
from orbit_lite.raft import Configuration, HardState, SnapshotMeta, Stored
from orbit_lite.raft.members.removals import REMOVALS
from orbit_lite.storage import contents, snapshots
from orbit_lite.storage.database import Database, exists, lock_folder, read_only
from orbit_lite.storage.files import Lock, as_store_failure
from orbit_lite.storage.refounding import last_term, latest_configuration

_PIECE: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class StoreReport:
    """A summary of what a Raft store contains.

    Attributes:
        writes: The number of writes since the store was created.
        first_index: The log's first index; `last_index + 1` if the log is empty.
        last_index: The log's last index; 0 if the store is empty.
        incoming: A snapshot that is being received, and how many of its bytes have arrived.
        configuration: The latest membership in the log, committed or not.
        peers: The store id of each known peer.
        file_bytes: The size of each file, by name.
        why_no_backup: Why `export_snapshot` refuses the store without `through`, or "" if it does not.
    """

    store_id: str
    writes: int
    hard_state: HardState
    first_index: int
    last_index: int
    last_term: int
    snapshot: SnapshotMeta | None
    incoming: tuple[SnapshotMeta, int] | None
    configuration: Configuration | None
    peers: Mapping[NodeId, str]
    file_bytes: Mapping[str, int]
    why_no_backup: str = ""

    @property
    def undecided(self) -> range:
        """The indices of the stored log entries that are not known to be committed."""
        covered = 0 if self.snapshot is None else self.snapshot.index
        return range(max(covered, min(self.hard_state.commit, self.last_index)) + 1, self.last_index + 1)


def describe(directory: str | os.PathLike[str]) -> StoreReport:
    """Check the Raft store in a directory and describe it, without changing it.

    Raises:
        StoreLocked: A node has the store open.
        StoreCorrupt: The store is damaged.
        StoreFailed: The system cannot read the store.
        ConfigurationError: There is no store.
    """
    from orbit_lite.storage.backup_end import committed_index, why_no_backup  # noqa: PLC0415  # a new node needs none

    folder = Path(directory)
    with _locked(folder):
        with read_only(folder) as (connection, state):
            stored = contents.load(folder, connection, state)
        sizes = {path.name: path.stat().st_size for path in sorted(folder.iterdir()) if path.is_file()}
    return StoreReport(
        store_id=state.store_id.hex(),
        writes=state.number,
        hard_state=stored.hard_state,
        first_index=state.base + 1,
        last_index=state.last,
        last_term=last_term(stored.snapshot, stored.entries),
        snapshot=stored.snapshot,
        incoming=stored.incoming,
        configuration=latest_configuration(stored.snapshot, stored.entries),
        peers={node_id: store for node_id, store in state.peers.items() if node_id.namespace != REMOVALS},
        file_bytes=sizes,
        why_no_backup=why_no_backup(stored, state.peers, committed_index(stored)),
    )


@contextmanager
def reading(folder: Path) -> Iterator[tuple[Stored, Iterator[bytes]]]:
    """Lock a Raft store, and yield its content and an iterator of its snapshot's bytes. Raises as `describe` does."""
    with _locked(folder), read_only(folder) as (connection, state):
        held = state.snapshot
        parts = (
            (snapshots.read(connection, held, at, _PIECE) for at in range(0, held.meta.size, _PIECE)) if held else ()
        )
        yield contents.load(folder, connection, state), iter(parts)


@contextmanager
def changing(folder: Path) -> Iterator[tuple[Stored, Database]]:
    """Open a Raft store for writing, and yield its content and its database. Raises as `describe` does."""
    with _locked(folder) as lock:
        database = Database.open(folder, lock)
        try:
            yield contents.load(folder, database.connection, database.state), database
        finally:
            database.close_files()


@contextmanager
def _locked(folder: Path) -> Iterator[Lock]:
    """Hold the lock of an existing store."""
    lock = lock_folder(folder, make=False)
    try:
        with as_store_failure(folder):
            if not exists(folder):
                raise ConfigurationError(f"{folder}: there is no store")
            yield lock
    finally:
        lock.release()
