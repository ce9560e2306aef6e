"""Backups of a store's content, and inspection of a store that nobody has open.

A backup is one file: a line with its type, a header (JSON), the snapshot's bytes, the entries after it, the states of
the large machines, and a blake2b hash over all that. It holds the replicated state, not a node: no vote, no store id,
no peers. So stores that are made from it belong to a new cluster, whose nodes all begin with the same file and the same
configuration.

The state of a large machine may be later than the snapshot: the entries in between have no effect on it. It is left out
if the log still has all entries.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from types import MappingProxyType
from typing import IO, BinaryIO, Final, TypeAlias

from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import LogEntry, NodeId
from orbit_lite.model._formats import check_format
from orbit_lite.model.json import parse_json
from orbit_lite.raft import (
    Configuration,
    HardState,
    LargeStateMachine,
    LogStore,
    SnapshotMeta,
    StateMachines,
    StoreCorrupt,
    Stored,
    StoreFailed,
)
from orbit_lite.raft.machines import large_machines_in
from orbit_lite.raft.pieces import END, close, head_of, pieces_in
from orbit_lite.raft.replica import parts_of
from orbit_lite.storage import contents
from orbit_lite.storage.database import STATES, exists, lock_folder, read_only
from orbit_lite.storage.files import replacing, sync_directory
from orbit_lite.storage.raft_log import create_store
from orbit_lite.storage.refounding import begun_anew, last_term, latest_configuration
from orbit_lite.storage.rows import dump_command, dump_snapshot, load_command, load_snapshot

__all__ = [
    "BackupReport",
    "StoreReport",
    "begin_backup",
    "describe",
    "export_snapshot",
    "import_snapshot",
    "read_backup",
    "restore_machines",
    "states_for_backup",
]

_VERSION: Final = 1
_MAGIC: Final = b"orbit-lite raft backup %d\n" % _VERSION
_ANY_MAGIC: Final = re.compile(rb"orbit-lite raft backup ([1-9][0-9]{0,8})\n")
_LENGTH: Final = struct.Struct(">Q")
_ENTRY: Final = struct.Struct(">QQqI")  # index, term, timestamp_ms, bytes of the command
_DIGEST_BYTES: Final = 32
_PIECE: Final = 1 << 20

#: By name, what `LargeStateMachine.snapshot` returns.
States: TypeAlias = Mapping[str, tuple[int, Iterator[bytes]]]


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The content of a backup: the state up to index `through`, whose entry has `last_term`.

    term: the highest that the store knew. configuration: the one in force at `through`, or None if unknown. machines:
    the last entry in the state of each large machine.
    """

    term: int
    through: int
    last_term: int
    snapshot: SnapshotMeta | None
    entries: int
    configuration: Configuration | None
    machines: Mapping[str, int] = field(default_factory=dict)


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
    lock = lock_folder(folder, make=False)
    try:
        if not exists(folder):
            raise ConfigurationError(f"{folder}: there is no store")
        with read_only(folder) as (connection, state):
            stored = contents.load(folder, connection, state)
        sizes = {path.name: path.stat().st_size for path in sorted(folder.iterdir()) if path.is_file()}
    except OSError as error:
        raise StoreFailed(f"{folder}: {error}") from error
    finally:
        lock.release()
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


def export_snapshot(
    store: LogStore,
    file: str | os.PathLike[str],
    *,
    through: int | None = None,
    machines: StateMachines = MappingProxyType({}),
) -> BackupReport:
    """Write the state up to an index to a file, durably. An existing file of that name is replaced.

    through: the last index. By default the commit index in the store, which may be a little behind the node's. Later
    entries may never have been agreed on: include them only to recover a cluster whose other nodes are lost. machines:
    the node's; a large one may be ahead of `through`, and the backup then ends where it does. Call this where the store
    is used: one thread at a time. Raises StoreCorrupt, StoreFailed; ConfigurationError when the store is empty,
    `through` is not in it, or a large machine is missing.
    """
    path = Path(file)
    try:
        with replacing(path) as out:
            states = states_for_backup(store, store.load().snapshot, machines)
            return begin_backup(store, out, through=through, states=states)()
    except OSError as error:
        raise StoreFailed(f"{path}: {error}") from error


def begin_backup(
    store: LogStore, out: IO[bytes], *, through: int | None = None, states: States = MappingProxyType({})
) -> Callable[[], BackupReport]:
    """Write the log's part of a backup to an open file. Return a function that writes the rest, without the store.

    states: from `states_for_backup`; the store has taken no snapshot since. The bytes are those of `export_snapshot`,
    but nothing is made durable. Both functions also raise OSError.
    """
    stored = store.load()
    for name, needed in _needed(store, stored.snapshot).items():
        there = states[name][0] if name in states else 0
        if there < needed:
            raise StoreFailed(f"state machine {name!r} lacks entries {there + 1} to {needed}: back up another node")
    covered = 0 if stored.snapshot is None else stored.snapshot.index
    last = max(covered, stored.entries[-1].index if stored.entries else 0)
    end = max(covered, min(stored.hard_state.commit, last)) if through is None else through
    end = max([end, *(index for index, _ in states.values())])
    if not max(covered, 1) <= end <= last:
        raise ConfigurationError(f"a backup through {end}: the store can give one through {max(covered, 1)}..{last}")
    entries = [entry for entry in stored.entries if covered < entry.index <= end]
    report = _report(
        stored.hard_state.term, stored.snapshot, entries, {name: index for name, (index, _) in states.items()}
    )
    digest = blake2b(digest_size=_DIGEST_BYTES)

    def write(parts: Iterable[bytes]) -> None:
        for part in parts:
            digest.update(part)
            out.write(part)

    write(_parts(report, store, entries))

    def finish() -> BackupReport:
        for _, pieces in states.values():
            try:
                for piece in pieces:
                    write((head_of(piece), piece))
            finally:
                close(pieces)
            write((END,))
        out.write(digest.digest())
        return report

    return finish


def states_for_backup(store: LogStore, snapshot: SnapshotMeta | None, machines: StateMachines) -> States:
    """Return the states of the large machines without which the store is incomplete. This may take long.

    snapshot: the store's. Any thread may call this. Raises StoreCorrupt; ConfigurationError when a machine is missing.
    """
    states = {}
    for name in _needed(store, snapshot):
        machine = machines.get(name)
        if not isinstance(machine, LargeStateMachine):
            raise ConfigurationError(
                f"state machine {name!r} has its state in its own file: take the backup from the running node, with "
                "`orbit-lite raft snapshot --out FILE`"
            )
        states[name] = machine.snapshot()
    return states


def _needed(store: LogStore, snapshot: SnapshotMeta | None) -> Mapping[str, int]:
    """Return the last entry of each large machine whose first entries are no longer in the log."""
    return {} if snapshot is None else large_machines_in(parts_of(store, snapshot), snapshot.size)


def read_backup(file: str | os.PathLike[str]) -> BackupReport:
    """Check every byte of a backup, and describe it.

    Raises StoreCorrupt, StoreFailed; ConfigurationError for a newer format.
    """
    path = Path(file)
    with _opened(path) as source:
        report, _, _ = _read(path, source)
    return report


def import_snapshot(
    file: str | os.PathLike[str], directory: str | os.PathLike[str], *, configuration: Configuration
) -> BackupReport:
    """Create a store in a directory from a backup's state and a new membership.

    Create the store of every node of `configuration` from the same file and the same configuration. Choose a new
    cluster id, so that the nodes of the old cluster are kept out. Memberships in the backup become entries without
    effect. A new last entry puts the new membership in force, one term above all in the backup; it counts as committed.

    If the backup has states of large machines, call `restore_machines` before the store's first use.

    Raises StoreCorrupt for a damaged backup; ConfigurationError for a newer format, when there is a store already or
    `configuration` has no voter; StoreLocked, StoreFailed. Nothing is created then.
    """
    path = Path(file)
    with _opened(path) as source:
        report, entries, begin = _read(path, source)
        stored = begun_anew(Stored(HardState(report.term), report.snapshot, tuple(entries)), configuration)

        def copy() -> None:
            with replacing(Path(directory) / STATES) as out:
                source.seek(0)
                shutil.copyfileobj(source, out, _PIECE)

        def snapshot() -> Iterator[bytes]:
            source.seek(begin)
            yield from _pieces(source, 0 if report.snapshot is None else report.snapshot.size)

        create_store(Path(directory), stored, snapshot(), prepare=copy if report.machines else None)
    return report


def restore_machines(directory: str | os.PathLike[str], machines: StateMachines) -> None:
    """Give the large machines the states from the backup that the store was made from. Later calls have no effect.

    Raises StoreCorrupt, StoreFailed; ConfigurationError when a machine is missing. Call it again after an error.
    """
    path = Path(directory) / STATES
    if not path.exists():
        return
    with _opened(path) as source:
        report, _, _ = _read(path, source)
        for name, index in report.machines.items():
            machine = machines.get(name)
            if not isinstance(machine, LargeStateMachine):
                raise ConfigurationError(f"{path} has the state of {name!r}, which this node does not have")
            machine.restore_pieces(index, pieces_in(source))
            machine.sync()
    try:
        path.unlink()
        sync_directory(path.parent)
    except OSError as error:
        raise StoreFailed(f"{path}: {error}") from error


# ---------------------------------------------------------------- the file


def _parts(report: BackupReport, store: LogStore, entries: Iterable[LogEntry]) -> Iterator[bytes]:
    meta = report.snapshot
    header = json.dumps(
        {
            "term": report.term,
            "snapshot": None if meta is None else dump_snapshot(meta),
            "entries": report.entries,
            "machines": dict(report.machines),
        },
        separators=(",", ":"),
    ).encode()
    yield _MAGIC + _LENGTH.pack(len(header)) + header
    if meta is not None:
        yield from parts_of(store, meta)
    for entry in entries:
        command = dump_command(entry.command)
        yield _ENTRY.pack(entry.index, entry.term, entry.timestamp_ms, len(command)) + command


def _opened(path: Path) -> BinaryIO:
    try:
        return path.open("rb")
    except OSError as error:
        raise StoreFailed(f"{path}: {error}") from error


def _read(path: Path, source: BinaryIO) -> tuple[BackupReport, list[LogEntry], int]:
    """Check a backup. Return its description, its entries, and the position of the snapshot's bytes.

    Afterwards the file is at the first state of a large machine.
    """
    try:
        content_bytes = source.seek(0, os.SEEK_END) - _DIGEST_BYTES
        source.seek(0)
        if (magic := _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC)))) is None:
            raise StoreCorrupt(f"{path}: it is no backup")
        source.seek(0)
        digest = blake2b(digest_size=_DIGEST_BYTES)
        for piece in _pieces(source, content_bytes):
            digest.update(piece)
        if content_bytes < 0 or source.read() != digest.digest():
            raise StoreCorrupt(f"{path}: it is not what was written; take another backup")
        check_format(str(path), int(magic[1]), _VERSION)  # all formats begin with such a line, and end with the hash
        source.seek(len(_MAGIC))
        (header_bytes,) = _LENGTH.unpack(source.read(_LENGTH.size))
        header = parse_json(source.read(header_bytes))
        meta = None if header["snapshot"] is None else load_snapshot(header["snapshot"])
        begin = source.tell()
        source.seek(0 if meta is None else meta.size, os.SEEK_CUR)
        entries = list(islice(_entries(source), header["entries"]))
        machines = header.get("machines", {})  # missing in backups of earlier versions
        return _report(header["term"], meta, entries, machines), entries, begin
    except OSError as error:
        raise StoreFailed(f"{path}: {error}") from error
    except (StoreCorrupt, ConfigurationError):
        raise
    except (OrbitError, struct.error, ValueError, TypeError, LookupError) as error:
        raise StoreCorrupt(f"{path}: {error}") from error


def _entries(source: BinaryIO) -> Iterator[LogEntry]:
    while True:
        index, term, timestamp_ms, size = _ENTRY.unpack(source.read(_ENTRY.size))
        yield LogEntry(term, index, load_command(source.read(size)), timestamp_ms)


def _pieces(source: BinaryIO, size: int) -> Iterator[bytes]:
    while size > 0 and (piece := source.read(min(size, _PIECE))):
        size -= len(piece)
        yield piece


def _report(term: int, meta: SnapshotMeta | None, entries: list[LogEntry], machines: Mapping[str, int]) -> BackupReport:
    through = entries[-1].index if entries else 0 if meta is None else meta.index
    return BackupReport(
        term, through, last_term(meta, entries), meta, len(entries), latest_configuration(meta, entries), machines
    )
