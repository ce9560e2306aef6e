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
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from hashlib import blake2b
from io import BytesIO
from itertools import chain, islice
from pathlib import Path
from types import MappingProxyType
from typing import IO, BinaryIO, Final, TypeAlias

from orbit_lite._files import replacing
from orbit_lite._system.files import sync_directory
from orbit_lite._text import moment
from orbit_lite.errors import ConfigurationError, OrbitError, ParseError, SerializationError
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
DIGEST_BYTES: Final = 32
_PIECE: Final = 1 << 20
#: Follows the keys and their length. Earlier releases do not read that far.
_KEYS: Final = b"\norbit-lite keys\n"

#: Called with what is being done, and as far as they are known, the bytes so far and the bytes in all.
Progress: TypeAlias = Callable[..., None]

#: By name, what `LargeStateMachine.snapshot` returns.
States: TypeAlias = Mapping[str, tuple[int, Iterator[bytes]]]

#: Puts the state of a large machine in its place. Gets its index and its pieces, and reads them all.
Taker: TypeAlias = Callable[[int, Iterator[bytes]], None]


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
    store: LogStore, out: IO[bytes], *, through: int | None, states: States, machines: StateMachines
) -> Callable[[], BackupReport]:
    """See `begin_backup`. machines: the node's, which know whether their state is elsewhere."""
    report, entries = plan_backup(store, through=through, states=states, machines=machines)
    digest = new_digest()
    snapshot = () if report.snapshot is None else parts_of(store, report.snapshot)
    out.writelines(_hashed(chain([header_part(report)], snapshot, entry_parts(entries)), digest))

    def finish() -> BackupReport:
        out.writelines(_hashed(state_parts(states), digest))
        out.write(digest.digest())
        return report

    return finish


def plan_backup(
    store: LogStore, *, through: int | None, states: States, machines: StateMachines, now_ms: int = 0
) -> tuple[BackupReport, list[LogEntry]]:
    """Return what a backup holds, and its entries. Arguments and errors are those of `export_snapshot`.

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
    return replace(report, taken_ms=taken_ms, is_in_database=is_in_database), entries


def states_for_backup(store: LogStore, snapshot: SnapshotMeta | None, machines: StateMachines) -> States:
    """Return the states of the large machines without which the store is incomplete. This may take long.

    snapshot: the store's. Any thread may call this. Raises StoreCorrupt; ConfigurationError when a machine is missing.
    """
    large = {}
    for name in needed_states(store, snapshot):
        machine = machines.get(name)
        if not isinstance(machine, LargeStateMachine):
            raise ConfigurationError(
                f"state machine {name!r} has its state in its own file: take the backup from the running node, with "
                "`orbit-lite raft snapshot --out FILE`"
            )
        if hasattr(machine, "_check_records"):  # a damaged state must show now, not at the restore
            machine._check_records()
        large[name] = machine
    states = {}
    with ExitStack() as on_error:
        for name, machine in large.items():
            states[name] = machine.snapshot()
            on_error.callback(close, states[name][1])
        on_error.pop_all()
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


def new_digest() -> blake2b:
    """Return the hash with which a backup ends, of nothing yet."""
    return blake2b(digest_size=DIGEST_BYTES)


def sealed(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the parts of a backup, and then their hash."""
    digest = new_digest()
    yield from _hashed(parts, digest)
    yield digest.digest()


def _hashed(parts: Iterable[bytes], digest: blake2b) -> Iterator[bytes]:
    for part in parts:
        digest.update(part)
        yield part


def header_part(report: BackupReport) -> bytes:
    """Return the first part of a backup. The snapshot's bytes follow, then `entry_parts`, then `state_parts`."""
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
    return _MAGIC + _LENGTH.pack(len(header)) + header


def entry_parts(entries: Iterable[LogEntry]) -> Iterator[bytes]:
    """Yield the bytes of each entry."""
    for entry in entries:
        yield _dump_entries((entry,))


def state_parts(states: States) -> Iterator[bytes]:
    """Yield the bytes of the large machines' states."""
    for _, pieces in states.values():
        try:
            yield from _framed(pieces)
        finally:
            close(pieces)


def _framed(pieces: Iterable[bytes]) -> Iterator[bytes]:
    for piece in pieces:
        yield head_of(piece)
        yield piece
    yield END


def keys_part(keys: str) -> bytes:
    """Return the part that may follow the states."""
    data = keys.encode()
    return data + _LENGTH.pack(len(data)) + _KEYS


@dataclass(frozen=True, slots=True)
class Header:
    """What `header_part` has written. entries: their number. The rest is as in `BackupReport`."""

    term: int
    snapshot: SnapshotMeta | None
    entries: int
    machines: Mapping[str, int]
    taken_ms: int
    is_in_database: bool | None

    def report(self, entries: list[LogEntry]) -> BackupReport:
        """Describe the backup that has this header and these entries."""
        report = _report(self.term, self.snapshot, entries, self.machines)
        taken_ms = self.taken_ms or max((entry.timestamp_ms for entry in entries), default=0)
        return replace(report, taken_ms=taken_ms, is_in_database=self.is_in_database)


def read_header(name: object, source: IO[bytes]) -> Header:
    """Read the start of a backup, within `as_damage`. name: for errors. A newer format is a ConfigurationError."""
    check_format(str(name), _read_format(name, source), _VERSION)
    (header_bytes,) = _LENGTH.unpack(source.read(_LENGTH.size))
    header = parse_json(source.read(header_bytes))
    return Header(
        header["term"],
        None if header["snapshot"] is None else load_snapshot(header["snapshot"]),
        header["entries"],
        header.get("machines", {}),  # this and the rest are missing in backups of earlier versions
        header.get("taken_ms") or 0,
        header.get("is_in_database"),
    )


def _read_format(name: object, source: IO[bytes]) -> int:
    magic = _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC)))
    if magic is None:
        raise StoreCorrupt(f"{name}: it is no backup")
    return int(magic[1])


@contextmanager
def as_damage(name: object) -> Iterator[None]:
    """Raise the errors of parsing a backup as StoreCorrupt."""
    try:
        yield
    except (ParseError, SerializationError) as error:
        raise StoreCorrupt(f"{name}: {error}") from error
    except (OSError, OrbitError):
        raise
    except (struct.error, ValueError, TypeError, LookupError, OverflowError, MemoryError) as error:
        raise StoreCorrupt(f"{name}: {error}") from error


class Backup:
    """An open backup, of which every byte was checked. Raises as `read_backup` does.

    source: the file, at first at the state of the first large machine. entries: those after the snapshot. digest: the
    file's hash. keys: what `keys_part` was given, or "".
    """

    def __init__(self, path: Path, progress: Progress = lambda *_: None) -> None:
        self.path = path
        self._progress = progress
        with as_store_failure(path), ExitStack() as on_error:
            self.source = on_error.enter_context(path.open("rb"))
            self.report, self.entries, self._begin = _read(path, self.source, progress)
            self._states = self.source.tell()
            self.size = self.source.seek(-DIGEST_BYTES, os.SEEK_END) + DIGEST_BYTES
            self.digest = self.source.read().hex()
            self.keys = _keys_in(self.source, self._states, self.size - DIGEST_BYTES)
            self.source.seek(self._states)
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
        self.digest = blake2b(f"{self.digest} {later.through}".encode(), digest_size=DIGEST_BYTES).hexdigest()

    def snapshot(self) -> Iterator[bytes]:
        """Yield the bytes of the snapshot."""
        self.source.seek(self._begin)
        yield from pieces_of(self.source, 0 if self.report.snapshot is None else self.report.snapshot.size)

    def create_store(
        self,
        folder: Path,
        configuration: Configuration,
        commands: Sequence[LiteCommand] = (),
        takers: Mapping[str, Taker] = MappingProxyType({}),
        store_id: bytes | None = None,
    ) -> None:
        """See `import_snapshot`.

        Args:
            folder: for the store.
            configuration: of the new cluster.
            commands: its first entries.
            takers: put the states of these machines in their place at once. The others wait for `restore_machines`.
            store_id: that of the store, if a taker must know it.
        """
        report = self.report
        stored = begun_anew(
            Stored(HardState(report.term), report.snapshot, tuple(self.entries)), configuration, commands
        )
        waiting = {name: index for name, index in report.machines.items() if name not in takers}

        def copy_states() -> None:
            if not report.machines:
                return
            self.source.seek(self._states)
            with replacing(folder / STATES) if waiting else nullcontext(BytesIO()) as out:
                header = header_part(_report(report.term, None, [], waiting))
                out.writelines(sealed(chain([header], self._hand_out(takers))))

        create_store(folder, stored, self.snapshot(), prepare=copy_states, store_id=store_id)

    def _hand_out(self, takers: Mapping[str, Taker]) -> Iterator[bytes]:
        """Give each state to its taker, and yield the bytes of those that have none."""
        for name, index in self.report.machines.items():
            if name in takers:
                takers[name](index, self._next_state())
            else:
                yield from _framed(self._next_state())

    def _next_state(self) -> Iterator[bytes]:
        for piece in pieces_in(self.source):
            self._progress("copying", self.source.tell(), self.size)
            yield piece


def is_backup(path: Path) -> bool:
    """Return whether a file begins like a backup. Raises StoreFailed."""
    with as_store_failure(path), path.open("rb") as source:
        return _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC))) is not None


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
    digest = new_digest()
    for piece in pieces_of(source, size):
        digest.update(piece)
        progress("checking", source.tell(), size)
    return digest.digest()


def _read(path: Path, source: BinaryIO, progress: Progress) -> tuple[BackupReport, list[LogEntry], int]:
    """Check a backup. Return its description, its entries, and the position of the snapshot's bytes.

    Afterwards the file is at the first state of a large machine.
    """
    with as_damage(path):
        content_bytes = source.seek(0, os.SEEK_END) - DIGEST_BYTES
        source.seek(0)
        _read_format(path, source)  # all formats begin with such a line, and end with the hash
        if content_bytes < 0 or _digest_of(source, content_bytes, progress) != source.read():
            raise StoreCorrupt(f"{path}: it is not what was written; take another backup")
        source.seek(0)
        header = read_header(path, source)
        begin = source.tell()
        source.seek(0 if header.snapshot is None else header.snapshot.size, os.SEEK_CUR)
        entries = list(islice(_load_entries(source), header.entries))
        return header.report(entries), entries, begin


def pieces_of(source: IO[bytes], size: int) -> Iterator[bytes]:
    """Yield the next bytes of a file, a megabyte at a time."""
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
