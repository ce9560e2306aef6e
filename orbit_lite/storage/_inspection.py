"""Reads and checks a store that no node has open."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import LogEntry, NodeId
from orbit_lite.raft import (
    Configuration,
    HardState,
    SnapshotMeta,
    StoreFailed,
)
from orbit_lite.storage import contents, snapshots
from orbit_lite.storage.database import exists, lock_folder, read_only
from orbit_lite.storage.files import Lock
from orbit_lite.storage.refounding import last_term, latest_configuration

_Read = TypeVar("_Read")
_PIECE: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class StoreReport:
    """The content of a store. last_index: 0 when it is empty. configuration: the latest in the log, committed or not.

    first_index: the log's first index; last_index + 1 when it is empty. writes: the number of writes since the store's
    creation. file_bytes: each file's size, by name.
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

    @property
    def undecided(self) -> range:
        """Indices of entries that the store does not know to be committed."""
        covered = 0 if self.snapshot is None else self.snapshot.index
        return range(max(covered, min(self.hard_state.commit, self.last_index)) + 1, self.last_index + 1)


def describe(directory: str | os.PathLike[str]) -> StoreReport:
    """Check the store in a directory and describe it, without changing it.

    Raises StoreLocked while a node has it open, StoreCorrupt, StoreFailed; ConfigurationError when there is none.
    """
    folder = Path(directory)
    with locked(folder):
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
        peers=state.peers,
        file_bytes=sizes,
    )


@contextmanager
def locked(folder: Path) -> Iterator[Lock]:
    """Hold the lock of an existing store."""
    lock = lock_folder(folder, make=False)
    try:
        if not exists(folder):
            raise ConfigurationError(f"{folder}: there is no store")
        yield lock
    except OrbitError:
        raise
    except OSError as error:
        raise StoreFailed(f"{folder}: {error}") from error
    finally:
        lock.release()


def read_store(folder: Path, read: Callable[[SnapshotMeta | None, Iterator[bytes], list[LogEntry]], _Read]) -> _Read:
    """Give a store's snapshot, its bytes and the entries after it to `read`. Raises as `describe` does."""
    with locked(folder), read_only(folder) as (connection, state):
        stored, held = contents.load(folder, connection, state), state.snapshot
        if held is None:
            return read(None, iter(()), list(stored.entries))
        parts = (snapshots.read(connection, held, at, _PIECE) for at in range(0, held.meta.size, _PIECE))
        return read(held.meta, parts, [entry for entry in stored.entries if entry.index > held.meta.index])
