"""The backup file: how a store's content is written to it, checked, and turned into a store again.

A backup is one file. It has a line with its type, a header (JSON), the snapshot's bytes, the entries after the
snapshot, the states of the large machines, perhaps keys, and a blake2b hash over all that. A *large machine* is a state
machine that keeps its state in its own file, such as the records of actors.

The file holds the replicated state, not a node: no vote, no store id, no peers. So stores that are made from it belong
to a new cluster, whose nodes all begin with the same file and the same configuration.

The state of a large machine may be later than the snapshot: the entries in between have no effect on it. That state is
left out if the log still has all entries.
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

from orbit_lite._base.files import replacing
from orbit_lite._base.system.files import sync_directory
from orbit_lite._base.text import moment
from orbit_lite.errors import ConfigurationError, OrbitError, ParseError, SerializationError
from orbit_lite.model import LiteCommand, LogEntry
from orbit_lite.model.formats import check_format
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
from orbit_lite.raft.members.session_limit import saved_limit
from orbit_lite.raft.pieces import END, close, head_of, pieces_in
from orbit_lite.raft.replica import parts_of
from orbit_lite.storage.backup_end import ADVICE, committed_index, covered_index, last_index, proven_end
from orbit_lite.storage.database import STATES
from orbit_lite.storage.files import as_store_failure
from orbit_lite.storage.raft_log import SqliteLogStore, create_store
from orbit_lite.storage.refounding import begun_anew, last_term, latest_configuration, with_founding
from orbit_lite.storage.rows import _dump_entries, _load_entries, dump_snapshot, load_snapshot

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

#: Called with a description of the current work and, as far as they are known, the bytes done and the total bytes.
Progress: TypeAlias = Callable[..., None]

#: By name, what `LargeStateMachine.snapshot` returns.
States: TypeAlias = Mapping[str, tuple[int, Iterator[bytes]]]

#: Installs the state of a large machine. It gets the state's index and its pieces, and must read all pieces.
Taker: TypeAlias = Callable[[int, Iterator[bytes]], None]


@dataclass(frozen=True, slots=True)
class BackupReport:
    """Describes the content of a backup.

    Attributes:
        term: The highest term that the store knew.
        through: The index of the last entry that the backup covers.
        last_term: The term of that entry.
        entries: The number of entries after the snapshot.
        configuration: The membership in force at `through`, or None if it is unknown.
        machines: For each large state machine, the index of the last entry in its state.
        taken_ms: The time of the backed-up state in Unix milliseconds, or 0 if it is unknown.
        is_in_database: Whether the records of actors were in PostgreSQL, and so are not in the backup. None if that is
            unknown.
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
    _max_sessions: int = field(default=0, repr=False, compare=False)  # of the store; 0 if it is unknown


def export_snapshot(
    store: LogStore,
    file: str | os.PathLike[str],
    *,
    through: int | None = None,
    machines: StateMachines = MappingProxyType({}),
) -> BackupReport:
    """Write a backup of a Raft store to a file, durably. An existing file of that name is replaced.

    For the `SqliteLogStore` of a running `RaftConsensus`, call this in a thread, inside `hold_log`. No other thread may
    use any other store meanwhile.

    Args:
        through: The index of the last log entry to include. For a running member, pass its `applied_index` after
            `read`. The default is the last command in the log, if the store proves that it is committed, and that
            no write is missing. That is so for a lone member, and usually after the clean stop of a member that
            still had its majority.
        machines: The node's state machines. A `LargeStateMachine` keeps its state in its own file, which may already
            reflect entries after `through`. The backup then includes those entries too.

    Raises:
        StoreCorrupt: The store is damaged.
        StoreFailed: The store cannot be read, or the file cannot be written.
        ConfigurationError: The store is empty, it lacks the entry `through`, `through` is needed, or `machines` lacks
            a `LargeStateMachine` whose state is needed.
    """
    with as_store_failure(Path(file)), replacing(Path(file)) as out:
        snapshot = store._snapshot_meta if isinstance(store, SqliteLogStore) else store.load().snapshot
        states = states_for_backup(store, snapshot, machines)
        return begin_writing(store, out, through=through, states=states, machines=machines)()


def begin_writing(
    store: LogStore, out: IO[bytes], *, through: int | None, states: States, machines: StateMachines
) -> Callable[[], BackupReport]:
    """Write a backup's Raft snapshot and log entries, and return a function that writes the rest of the backup.

    Args:
        states: The result of `states_for_backup`. The store must have taken no snapshot since that call.
        machines: The node's state machines. They are asked whether their state has moved to a database, in which case
            the backup's header records that the backup lacks this state.
    """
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
    store: LogStore,
    *,
    through: int | None,
    states: States,
    machines: StateMachines,
    now_ms: int = 0,
    advice: str = ADVICE,
) -> tuple[BackupReport, list[LogEntry]]:
    """Decide what a backup will contain, and return its description and its log entries.

    `store`, `through`, `machines` and the errors are as for `export_snapshot`.

    Args:
        states: The result of `states_for_backup`.
        now_ms: The Unix time in milliseconds to record in the backup of a running node. With 0, the time of the last
            log entry is recorded.
        advice: What the user can do if the store does not prove where the backup must end; see `proven_end`.
    """
    stored = store._load_between_writes() if isinstance(store, SqliteLogStore) else store.load()
    for name, needed in needed_states(store, stored.snapshot).items():
        there = states[name][0] if name in states else 0
        if there < needed:
            raise StoreFailed(f"state machine {name!r} lacks entries {there + 1} to {needed}: back up another node")
    covered = covered_index(stored)
    last = last_index(stored)
    end = committed_index(stored) if through is None else through
    end = max([end, *(index for index, _ in states.values())])
    if through is None:
        end = proven_end(stored, store.peers(), end, advice)
    if not max(covered, 1) <= end <= last:
        raise ConfigurationError(f"a backup through {end}: the store can give one through {max(covered, 1)}..{last}")
    entries = [entry for entry in stored.entries if covered < entry.index <= end]
    report = _report(
        stored.hard_state.term, stored.snapshot, entries, {name: index for name, (index, _) in states.items()}
    )
    is_in_database = any(one._is_in_database(entries) for one in machines.values() if hasattr(one, "_is_in_database"))
    taken_ms = now_ms or max((entry.timestamp_ms for entry in stored.entries if entry.index <= end), default=0)
    return replace(report, taken_ms=taken_ms, is_in_database=is_in_database, _max_sessions=saved_limit(store)), entries


def states_for_backup(store: LogStore, snapshot: SnapshotMeta | None, machines: StateMachines) -> States:
    """Take the snapshots of large state machines that a backup needs. This may take long.

    A `LargeStateMachine` keeps its state in its own file. A backup needs a copy of that state only if the log has
    dropped some of the entries from which the state could be rebuilt. Any thread may call this.

    Args:
        snapshot: The store's current snapshot.

    Raises:
        StoreCorrupt: The store or a machine's state is damaged.
        ConfigurationError: A machine is missing from `machines`.
    """
    large = {}
    for name in needed_states(store, snapshot):
        machine = machines.get(name)
        if not isinstance(machine, LargeStateMachine):
            raise ConfigurationError(
                f"state machine {name!r} has its state in its own file: take the backup from the running node, with "
                "`orbit-lite raft snapshot --out FILE`, or pass the machine to `export_snapshot` in `machines`"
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
    """Return the state machines whose own files a backup must copy, because the log no longer has all their entries.

    The result maps the name of each such `LargeStateMachine` to a log index. The copy must reflect at least the entries
    up to that index.
    """
    return {} if snapshot is None else large_machines_in(parts_of(store, snapshot), snapshot.size)


def read_backup(file: str | os.PathLike[str]) -> BackupReport:
    """Check every byte of a backup file, and return a description of its content.

    Raises:
        StoreCorrupt: The backup is damaged.
        StoreFailed: The file cannot be read.
        ConfigurationError: The backup has a newer format.
    """
    with Backup(Path(file)) as backup:
        return backup.report


def import_snapshot(
    file: str | os.PathLike[str], directory: str | os.PathLike[str], *, configuration: Configuration
) -> BackupReport:
    """Create a Raft store in a directory, with the data from a backup and the new membership `configuration`.

    Call this for every node of the new cluster, with the same file and the same configuration. Give the configuration a
    new cluster id, so that the nodes of the old cluster are kept out. Start each node that the configuration lacks with
    an empty store and `join=True`. If the configuration has only one member, it refuses nodes that start as founders.

    Log entries in the backup that change the membership are replaced by entries without effect. One entry with the new
    membership is appended, and counts as committed. Its term is one higher than any term in the backup.

    If the backup has entries after its snapshot, the store keeps the `max_sessions` under which they were applied.

    If the backup has the state of a `LargeStateMachine`, call `restore_machines` before the store's first use. After an
    error, nothing is created.

    Raises:
        StoreCorrupt: The backup is damaged.
        ConfigurationError: The backup has a newer format, there is a store already, or `configuration` has no voter.
        StoreLocked: The directory is open elsewhere.
        StoreFailed: A file cannot be read or written.
    """
    with Backup(Path(file)) as backup:
        backup.create_store(Path(directory), configuration)
        return backup.report


def restore_machines(directory: str | os.PathLike[str], machines: StateMachines) -> None:
    """Finish `import_snapshot`: load the backup's state into each `LargeStateMachine` in `machines`.

    `import_snapshot` has left these states in a file in the store's directory. This function deletes that file when it
    has succeeded, so later calls have no effect. After an error, call it again.

    Raises:
        StoreCorrupt: The file is damaged.
        StoreFailed: A file cannot be read or written.
        ConfigurationError: The backup has the state of a machine that `machines` lacks.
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
    """Return a new hash object for the checksum with which a backup file ends."""
    return blake2b(digest_size=DIGEST_BYTES)


def sealed(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the parts of a backup file unchanged, and then the hash of all of them."""
    digest = new_digest()
    yield from _hashed(parts, digest)
    yield digest.digest()


def _hashed(parts: Iterable[bytes], digest: blake2b) -> Iterator[bytes]:
    for part in parts:
        digest.update(part)
        yield part


def header_part(report: BackupReport) -> bytes:
    """Encode the first part of a backup file. The snapshot's bytes follow, then `entry_parts`, then `state_parts`."""
    meta = report.snapshot
    header = json.dumps(
        {
            "term": report.term,
            "snapshot": None if meta is None else dump_snapshot(meta),
            "entries": report.entries,
            "machines": dict(report.machines),
            "taken_ms": report.taken_ms,
            "is_in_database": report.is_in_database,
            "max_sessions": report._max_sessions,
        },
        separators=(",", ":"),
    ).encode()
    return _MAGIC + _LENGTH.pack(len(header)) + header


def entry_parts(entries: Iterable[LogEntry]) -> Iterator[bytes]:
    """Yield each log entry, encoded for a backup file."""
    for entry in entries:
        yield _dump_entries((entry,))


def state_parts(states: States) -> Iterator[bytes]:
    """Yield the section of a backup file that has the state of each `LargeStateMachine`, piece by piece."""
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
    """Encode the cluster's keys as the optional part of a backup file that follows the machines' states."""
    data = keys.encode()
    return data + _LENGTH.pack(len(data)) + _KEYS


@dataclass(frozen=True, slots=True)
class Header:
    """The parsed header of a backup file. `BackupReport` describes its fields.

    Attributes:
        entries: The number of log entries in the file.
    """

    term: int
    snapshot: SnapshotMeta | None
    entries: int
    machines: Mapping[str, int]
    taken_ms: int
    is_in_database: bool | None
    max_sessions: int

    def report(self, entries: list[LogEntry]) -> BackupReport:
        """Describe the backup that has this header and these entries."""
        report = _report(self.term, self.snapshot, entries, self.machines)
        taken_ms = self.taken_ms or max((entry.timestamp_ms for entry in entries), default=0)
        return replace(report, taken_ms=taken_ms, is_in_database=self.is_in_database, _max_sessions=self.max_sessions)


def read_header(name: object, source: IO[bytes]) -> Header:
    """Read and parse the header of a backup file.

    Call this inside `with as_damage(name)`, which converts the parsing errors of a damaged header to StoreCorrupt.

    Args:
        name: What error messages call the backup.

    Raises:
        ConfigurationError: The backup has a newer format.
    """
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
        int(header.get("max_sessions", 0)),
    )


def _read_format(name: object, source: IO[bytes]) -> int:
    magic = _ANY_MAGIC.fullmatch(source.readline(2 * len(_MAGIC)))
    if magic is None:
        raise StoreCorrupt(f"{name}: it is no backup")
    return int(magic[1])


@contextmanager
def as_damage(name: object) -> Iterator[None]:
    """Convert any parsing error within the `with` block to StoreCorrupt, since it means that the backup is damaged.

    The error's message begins with `name`, which identifies the backup.
    """
    try:
        yield
    except (ParseError, SerializationError) as error:
        raise StoreCorrupt(f"{name}: {error}") from error
    except (OSError, OrbitError):
        raise
    except (struct.error, ValueError, TypeError, LookupError, OverflowError, MemoryError) as error:
        raise StoreCorrupt(f"{name}: {error}") from error


class Backup:
    """An open backup file. Opening it checks every byte, and raises the same errors as `read_backup`.

    Attributes:
        source: The open file. After opening, its position is just past the log entries. The states of the state
            machines that keep their own files (`LargeStateMachine`) begin there.
        entries: The log entries after the snapshot.
        digest: The file's hash.
        keys: The text of the cluster's keys, or an empty string if the file has none.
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
        """Append later committed entries in memory, so that this acts as a later backup. The file is not changed."""
        self.entries += entries
        report = self.report
        term = max(report.term, last_term(None, entries))
        later = _report(term, report.snapshot, self.entries, report.machines)
        self.report = replace(
            later, taken_ms=taken_ms, is_in_database=report.is_in_database, _max_sessions=report._max_sessions
        )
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
        """Create a Raft store for a new cluster from this backup; see `import_snapshot`.

        Args:
            folder: The directory of the new store.
            configuration: The new cluster's membership.
            commands: The new cluster's first entries.
            takers: Functions that install the state of a `LargeStateMachine` right away, by the machine's name. The
                state of such a machine without a function is saved in `folder`, until `restore_machines` installs it.
            store_id: The id to give the new store. Pass it if a function in `takers` must know that id in advance.
        """
        report = self.report
        # Several members get no id, since an earlier release, which gives none, may restore some of them.
        if len(configuration.members) == 1:
            configuration = with_founding(configuration, report.through, report.last_term)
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

        max_sessions = report._max_sessions if self.entries else 0  # it decides what these entries do
        create_store(folder, stored, self.snapshot(), prepare=copy_states, store_id=store_id, max_sessions=max_sessions)

    def _hand_out(self, takers: Mapping[str, Taker]) -> Iterator[bytes]:
        """Read the state of each `LargeStateMachine` from the backup, and either install it or yield it.

        If `takers` has a function under the machine's name, the state is passed to that function. Otherwise its bytes
        are yielded, encoded as in a backup file.
        """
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
    """Return the keys of the cluster's CA from a backup file, as text, or "" if the file has none.

    The keys are an optional section of the file. If present, that section ends at the offset `end`.
    """
    if (at := end - len(_KEYS) - _LENGTH.size) < begin:
        return ""
    source.seek(at)
    (size,) = _LENGTH.unpack(source.read(_LENGTH.size))
    if source.read(len(_KEYS)) != _KEYS or size > at - begin:
        return ""
    source.seek(at - size)
    return source.read(size).decode(errors="replace")


def _digest_of(source: BinaryIO, size: int, progress: Progress) -> bytes:
    """Return the hash of a file's first `size` bytes, and leave the file positioned after them."""
    source.seek(0)
    digest = new_digest()
    for piece in pieces_of(source, size):
        digest.update(piece)
        progress("checking", source.tell(), size)
    return digest.digest()


def _read(path: Path, source: BinaryIO, progress: Progress) -> tuple[BackupReport, list[LogEntry], int]:
    """Check a backup file. Return its description, its log entries, and the offset at which its snapshot begins.

    Afterwards `source` is positioned just past the log entries, where the states of any `LargeStateMachine` begin.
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
    """Yield the next `size` bytes of a file, a megabyte at a time."""
    while size > 0 and (piece := source.read(min(size, _PIECE))):
        size -= len(piece)
        yield piece


def _report(term: int, meta: SnapshotMeta | None, entries: list[LogEntry], machines: Mapping[str, int]) -> BackupReport:
    through = entries[-1].index if entries else 0 if meta is None else meta.index
    return BackupReport(
        term, through, last_term(meta, entries), meta, len(entries), latest_configuration(meta, entries), machines
    )


def time_of(report: BackupReport) -> str:
    """Return when a backup was taken, as text for people, or "unknown"."""
    return moment(report.taken_ms) if report.taken_ms else "unknown"
