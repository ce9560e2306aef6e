"""The file of a backup: how a store's content is written to it, checked, and made a store again.

A backup is one file: a line with its type, a header (JSON), the snapshot's bytes, the entries after it, the states of
the large machines, perhaps keys, and a blake2b hash over all that. It holds the replicated state, not a node: no vote,
no store id, no peers. So stores that are made from it belong to a new cluster, whose nodes all begin with the same file
and the same configuration.

The state of a large machine may be later than the snapshot: the entries in between have no effect on it. It is left out
if the log still has all entries.
"""

from __future__ import annotations

import json
import os
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from types import MappingProxyType
from typing import IO, BinaryIO, Final, TypeAlias

from orbit_lite._files import replacing, sync_directory
from orbit_lite._text import moment
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import LiteCommand, LogEntry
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
from orbit_lite.storage.database import STATES
from orbit_lite.storage.files import as_store_failure
from orbit_lite.storage.raft_log import create_store
from orbit_lite.storage.refounding import begun_anew, last_term, latest_configuration
from orbit_lite.storage.rows import _dump_entries, _load_entries, dump_snapshot, load_snapshot

__all__ = [
    "BackupReport",
    "begin_backup",
    "export_snapshot",
    "import_snapshot",
    "read_backup",
    "restore_machines",
    "states_for_backup",
]

IN_DATABASE = (
    "states, rows, scheduled calls and runs are in PostgreSQL, and NOT in this backup: they need a backup of the "
    "database"
)

_VERSION: Final = 1
_MAGIC: Final = b"orbit-lite raft backup %d\n" % _VERSION
_ANY_MAGIC: Final = re.compile(rb"orbit-lite raft backup ([1-9][0-9]{0,8})\n")
_LENGTH: Final = struct.Struct(">Q")
_DIGEST_BYTES: Final = 32
_PIECE: Final = 1 << 20
#: Follows the keys and their length. Earlier releases do not read that far.
_KEYS: Final = b"\norbit-lite keys\n"

#: Called with what is being done, and as far as they are known, the bytes so far and the bytes in all.
Progress: TypeAlias = Callable[..., None]

#: By name, what `LargeStateMachine.snapshot` returns.
States: TypeAlias = Mapping[str, tuple[int, Iterator[bytes]]]


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The content of a backup: the state up to index `through`, whose entry has `last_term`.

    term: the highest that the store knew. configuration: the one in force at `through`, or None if unknown. machines:
    the last entry in the state of each large machine. taken_ms: the moment of its state, in Unix milliseconds; 0:
    unknown. is_in_database: the records of actors were in PostgreSQL, and are not in the backup; None: unknown.
    """

    term: int
    through: int
    last_term: int
    snapshot: SnapshotMeta | None
    entries: int
    configuration: Configuration | None
    machines: Mapping[str, int] = field(default_factory=dict)
    taken_ms: int = 0
    is_in_database: bool | None = None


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
    with as_store_failure(Path(file)), replacing(Path(file)) as out:
        states = states_for_backup(store, store.load().snapshot, machines)
        return begin_writing(store, out, through=through, states=states, machines=machines)()


def begin_backup(
    store: LogStore, out: IO[bytes], *, through: int | None = None, states: States = MappingProxyType({})
) -> Callable[[], BackupReport]:
    """Write the log's part of a backup to an open file. Return a function that writes the rest, without the store.

    states: from `states_for_backup`; the store has taken no snapshot since. The bytes are those of `export_snapshot`,
    but nothing is made durable. Both functions also raise OSError.
    """
    return begin_writing(store, out, through=through, states=states, machines={})


def begin_writing(
    store: LogStore, out: IO[bytes], *, through: int | None, states: States, machines: StateMachines, now_ms: int = 0
) -> Callable[[], BackupReport]:
    """See `begin_backup`. machines: the node's, which know whether their state is elsewhere.

    now_ms: the backup's time, if the node runs. Else that is the time of the last entry.
    """
    stored = store.load()
    for name, needed in needed_states(store, stored.snapshot).items():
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
    is_in_database = any(one._is_in_database(entries) for one in machines.values() if hasattr(one, "_is_in_database"))
    taken_ms = now_ms or max((entry.timestamp_ms for entry in stored.entries if entry.index <= end), default=0)
    report = replace(report, taken_ms=taken_ms, is_in_database=is_in_database)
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
    for name in needed_states(store, snapshot):
        machine = machines.get(name)
        if not isinstance(machine, LargeStateMachine):
            raise ConfigurationError(
                f"state machine {name!r} has its state in its own file: take the backup from the running node, with "
                "`orbit-lite raft snapshot --out FILE`"
            )
        states[name] = machine.snapshot()
    return states


def needed_states(store: LogStore, snapshot: SnapshotMeta | None) -> Mapping[str, int]:
    """Return the last entry of each large machine whose first entries are no longer in the log."""
    return {} if snapshot is None else large_machines_in(parts_of(store, snapshot), snapshot.size)


def read_backup(file: str | os.PathLike[str]) -> BackupReport:
    """Check every byte of a backup, and describe it.

    Raises StoreCorrupt, StoreFailed; ConfigurationError for a newer format.
    """
    with Backup(Path(file)) as backup:
        return backup.report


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
    with Backup(Path(file)) as backup:
        backup.create_store(Path(directory), configuration)
        return backup.report


def restore_machines(directory: str | os.PathLike[str], machines: StateMachines) -> None:
    """Give the large machines the states from the backup that the store was made from. Later calls have no effect.

    Raises StoreCorrupt, StoreFailed; ConfigurationError when a machine is missing. Call it again after an error.
    """
    path = Path(directory) / STATES
    if not path.exists():
        return
    with Backup(path) as backup:
        for name, index in backup.report.machines.items():
            machine = machines.get(name)
            if not isinstance(machine, LargeStateMachine):
                raise ConfigurationError(f"{path} has the state of {name!r}, which this node does not have")
            machine.restore_pieces(index, pieces_in(backup.source))
            machine.sync()
    with as_store_failure(path):
        path.unlink()
        sync_directory(path.parent)


# ---------------------------------------------------------------- the file


def _parts(report: BackupReport, store: LogStore, entries: Iterable[LogEntry]) -> Iterator[bytes]:
    meta = report.snapshot
    header = json.dumps(
        {
            "term": report.term,
            "snapshot": None if meta is None else dump_snapshot(meta),
            "entries": report.entries,
            "machines": dict(report.machines),
            "taken_ms": report.taken_ms,
            "is_in_database": report.is_in_database,
        },
        separators=(",", ":"),
    ).encode()
    yield _MAGIC + _LENGTH.pack(len(header)) + header
    if meta is not None:
        yield from parts_of(store, meta)
    for entry in entries:
        yield _dump_entries((entry,))


class Backup:
    """An open backup, of which every byte was checked. Raises as `read_backup` does.

    source: the file, at first at the state of the first large machine. entries: those after the snapshot. digest: the
    file's hash. keys: what `add_keys` was given, or "".
    """

    def __init__(self, path: Path, progress: Progress = lambda *_: None) -> None:
        self.path = path
        self._progress = progress
        with as_store_failure(path), ExitStack() as on_error:
            self.source = on_error.enter_context(path.open("rb"))
            self.report, self.entries, self._begin = _read(path, self.source, progress)
            states = self.source.tell()
            self.size = self.source.seek(-_DIGEST_BYTES, os.SEEK_END) + _DIGEST_BYTES
            self.digest = self.source.read().hex()
            self.keys = _keys_in(self.source, states, self.size - _DIGEST_BYTES)
            self.source.seek(states)
            on_error.pop_all()

    def __enter__(self) -> Backup:
        return self

    def __exit__(self, *_: object) -> None:
        self.source.close()

    def extend(self, entries: Sequence[LogEntry], taken_ms: int) -> None:
        """Act as a backup that was taken later, after these committed entries. The file stays as it is."""
        self.entries += entries
        report = self.report
        term = max(report.term, last_term(None, entries))
        later = _report(term, report.snapshot, self.entries, report.machines)
        self.report = replace(later, taken_ms=taken_ms, is_in_database=report.is_in_database)
        self.digest = blake2b(f"{self.digest} {later.through}".encode(), digest_size=_DIGEST_BYTES).hexdigest()

    def snapshot(self) -> Iterator[bytes]:
        """Yield the bytes of the snapshot."""
        self.source.seek(self._begin)
        yield from _pieces(self.source, 0 if self.report.snapshot is None else self.report.snapshot.size)

    def create_store(self, folder: Path, configuration: Configuration, commands: Sequence[LiteCommand] = ()) -> None:
        """See `import_snapshot`. commands: the first entries of the new cluster."""
        report = self.report
        stored = begun_anew(
            Stored(HardState(report.term), report.snapshot, tuple(self.entries)), configuration, commands
        )

        def copy() -> None:
            with replacing(folder / STATES) as out:
                self.source.seek(0)
                for piece in _pieces(self.source, self.size):
                    out.write(piece)
                    self._progress("copying", self.source.tell(), self.size)

        create_store(folder, stored, self.snapshot(), prepare=copy if report.machines else None)


def is_backup(path: Path) -> bool:
    """Return whether a file begins like a backup. Raises StoreFailed."""
    with as_store_failure(path), path.open("rb") as source:
        return _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC))) is not None


def add_keys(path: Path, keys: str) -> None:
    """Put keys into a backup that was just checked and has none, and that nobody else uses yet. Raises OSError."""
    with path.open("r+b") as file:
        size, data = file.seek(-_DIGEST_BYTES, os.SEEK_END), keys.encode()
        file.write(added := data + _LENGTH.pack(len(data)) + _KEYS)
        file.write(_digest_of(file, size + len(added), lambda *_: None))


def _keys_in(source: BinaryIO, begin: int, end: int) -> str:
    """Return the keys at the end of this part of a file, or ""."""
    if (at := end - len(_KEYS) - _LENGTH.size) < begin:
        return ""
    source.seek(at)
    (size,) = _LENGTH.unpack(source.read(_LENGTH.size))
    if source.read(len(_KEYS)) != _KEYS or size > at - begin:
        return ""
    source.seek(at - size)
    return source.read(size).decode(errors="replace")


def _digest_of(source: BinaryIO, size: int, progress: Progress) -> bytes:
    """Return the hash of a file's first bytes. Afterwards the file is behind them."""
    source.seek(0)
    digest = blake2b(digest_size=_DIGEST_BYTES)
    for piece in _pieces(source, size):
        digest.update(piece)
        progress("checking", source.tell(), size)
    return digest.digest()


def _read(path: Path, source: BinaryIO, progress: Progress) -> tuple[BackupReport, list[LogEntry], int]:
    """Check a backup. Return its description, its entries, and the position of the snapshot's bytes.

    Afterwards the file is at the first state of a large machine.
    """
    try:
        content_bytes = source.seek(0, os.SEEK_END) - _DIGEST_BYTES
        source.seek(0)
        if (magic := _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC)))) is None:
            raise StoreCorrupt(f"{path}: it is no backup")
        if content_bytes < 0 or _digest_of(source, content_bytes, progress) != source.read():
            raise StoreCorrupt(f"{path}: it is not what was written; take another backup")
        check_format(str(path), int(magic[1]), _VERSION)  # all formats begin with such a line, and end with the hash
        source.seek(len(_MAGIC))
        (header_bytes,) = _LENGTH.unpack(source.read(_LENGTH.size))
        header = parse_json(source.read(header_bytes))
        meta = None if header["snapshot"] is None else load_snapshot(header["snapshot"])
        begin = source.tell()
        source.seek(0 if meta is None else meta.size, os.SEEK_CUR)
        entries = list(islice(_load_entries(source), header["entries"]))
        machines = header.get("machines", {})  # missing in backups of earlier versions
        report = _report(header["term"], meta, entries, machines)
        taken_ms = header.get("taken_ms") or max((entry.timestamp_ms for entry in entries), default=0)
        return replace(report, taken_ms=taken_ms, is_in_database=header.get("is_in_database")), entries, begin
    except (OSError, StoreCorrupt, ConfigurationError):
        raise
    except (OrbitError, struct.error, ValueError, TypeError, LookupError) as error:
        raise StoreCorrupt(f"{path}: {error}") from error


def _pieces(source: BinaryIO, size: int) -> Iterator[bytes]:
    while size > 0 and (piece := source.read(min(size, _PIECE))):
        size -= len(piece)
        yield piece


def _report(term: int, meta: SnapshotMeta | None, entries: list[LogEntry], machines: Mapping[str, int]) -> BackupReport:
    through = entries[-1].index if entries else 0 if meta is None else meta.index
    return BackupReport(
        term, through, last_term(meta, entries), meta, len(entries), latest_configuration(meta, entries), machines
    )


def time_of(report: BackupReport) -> str:
    """Return when a backup was taken."""
    return moment(report.taken_ms) if report.taken_ms else "unknown"
