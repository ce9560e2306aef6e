"""The SQLite file of a Raft store: how it is created, checked and opened, and its durable transactions.

Each node has one directory. It has `raft.db` with SQLite's -wal file, `tail` with the newest writes (tail.py), `mark`
with the high-water mark, which is the number of the last write (mark.py), and `lock` (files.py).

**What a write costs.** Two syncs, one after the other. Every caller waits for the sync of the commit. Only the next
write waits for the sync of the high-water mark.

One sync is not enough: a file whose end is damaged then looks like a file that never had that end. A high-water mark
inside the database is lost with the database. If it is not synced, it is lost in the same power failure. If it is
written before or beside the commit, it cannot tell a lost write from an unfinished write.

So there is a second sync, and it is cheap: it overwrites the high-water mark in place, which needs no file-system
journal, and 64 entries share it. No answer waits for it (`settle`). The end of a file is damaged by the write that
follows, and that write begins only when the previous high-water mark is durable. One gap remains, for the last write.
Its loss goes unnoticed if the power fails within the tenths of a millisecond before its high-water mark is synced,
*and* the synced part of the file is damaged at the same time.

**After a crash**, the content of the -wal file may never have reached the disk. It is made durable before the store is
used. Otherwise the next process would acknowledge an entry that the crashed process never synced.

**A damaged store is not touched.** It is checked through a read-only connection, because closing the last writable
connection moves the rest of the -wal file into the database and deletes it. SQLite never sees an empty database,
because it would delete the -wal file beside it. The page structure is checked before anything is written
(`quick_check`, 30 ms for 80 MB), because a page that belongs to two trees looks sound until one of them is written. The
rows are checked when they are loaded.

This module makes the checkpoints itself, because SQLite ignores it when they fail.
"""

from __future__ import annotations

import gc
import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from operator import itemgetter
from pathlib import Path
from threading import RLock
from typing import Any, Final, NoReturn

from orbit_lite._base.files import make_directory, put_in_place
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.formats import check_format
from orbit_lite.raft import HardState, StoreCorrupt, StoreFailed, StoreLocked
from orbit_lite.storage.files import Lock, as_store_failure
from orbit_lite.storage.mark import Mark, problem_with
from orbit_lite.storage.rows import Damaged, EntryRow, State, StateText, checksum, dump_state, load_state
from orbit_lite.storage.tail import Tail, read_tail
from orbit_lite.storage.vacuum import vacuum

DATABASE: Final = "raft.db"
MARK: Final = "mark"
TAIL: Final = "tail"
LOCK: Final = "lock"
#: After a restore, this backup file has the states of the large state machines, until the machines have loaded them.
STATES: Final = "restored"

#: "ORBT" in SQLite's header, for `file` and for people who open the wrong file.
APPLICATION: Final = 0x4F524254
#: The newest format. 2 has the tables of 1, and only keeps release f0ac31c from a store that it wrote and can no longer
#: read. 3 has a tail. New stores have format 1, so that release c440b405 opens them.
VERSION: Final = 3
_NEW_VERSION: Final = 1
_SCHEMA: Final = (
    "CREATE TABLE state (id INTEGER PRIMARY KEY CHECK (id = 1), body BLOB NOT NULL, checksum BLOB NOT NULL)",
    "CREATE TABLE entries (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, timestamp_ms INTEGER NOT NULL,"
    " command BLOB NOT NULL, checksum BLOB NOT NULL)",
    "CREATE TABLE pieces (snapshot INTEGER NOT NULL, at INTEGER NOT NULL, data BLOB NOT NULL, checksum BLOB NOT NULL,"
    " UNIQUE (snapshot, at))",
)
_PRAGMAS: Final = (
    "locking_mode=EXCLUSIVE",  # no index in shared memory: half the time of a commit
    "journal_mode=WAL",
    "synchronous=FULL",
    "fullfsync=1",  # macOS: through the drive's cache
    "checkpoint_fullfsync=1",
    "wal_autocheckpoint=0",
    "journal_size_limit=16777216",  # shrinks the -wal file again after a large transaction
    "cache_size=-1024",  # KiB; the entries are in memory anyway
    "temp_store=MEMORY",
)
_CHECKPOINT_BYTES: Final = 4 << 20  # size of the -wal file, roughly; SQLite's own default
_ROWS_AT_ONCE: Final = 64  # beside a busy event loop, each statement may wait 5 ms for the GIL
#: Smaller batches are padded with zeros. A statement for each batch size would keep its last values in memory.
_PLACES: Final = ",".join(["(?,?,?,?,?)"] * _ROWS_AT_ONCE)
_INSERT_MANY: Final = f"INSERT INTO entries SELECT * FROM (VALUES {_PLACES}) WHERE column1"  # noqa: S608
_BLOB_COLUMNS: Final = 3, 4
_WRITE_BYTES: Final = 16 << 10  # what a write adds to it besides its data, because it writes whole pages

ADVICE: Final = (
    "keep the directory aside. If the node is alone, restore a backup, or save what is intact with "
    "`orbit-lite actors export FILE --data-dir DIR`. Otherwise remove the node from the cluster and add it again as a "
    "learner with an empty directory"
)

#: SQLite's primary result codes for faults of the system, not of the file.
_SYSTEM_CODES: Final = {3, 7, 8, 9, 10, 13, 14}  # PERM, NOMEM, READONLY, INTERRUPT, IOERR, FULL, CANTOPEN
_BUSY_CODES: Final = {5, 6}  # BUSY, LOCKED
_CORRUPT_CODES: Final = {11, 26}  # CORRUPT, NOTADB
_LEAST_BYTES: Final = 512  # SQLite's smallest page
_SHORT_READ: Final = 522  # IOERR_SHORT_READ: the file ends too early


@dataclass(slots=True)
class Transaction:
    """An open write to a Raft store.

    Attributes:
        state: The store's state after the transaction. To change it, assign a changed copy.
        data_bytes: Roughly how many bytes the transaction has written so far.
    """

    connection: sqlite3.Connection
    state: State
    data_bytes: int = 0

    def _insert(self, rows: Sequence[EntryRow]) -> None:
        for at in range(0, len(rows), _ROWS_AT_ONCE):
            if len(some := rows[at : at + _ROWS_AT_ONCE]) == 1:
                self.connection.execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?)", some[0])
            else:
                values: list[Any] = [*chain(*some)]
                for column in _BLOB_COLUMNS:  # for each `bytes`, sqlite3 would first search an adapter
                    values[column::5] = map(bytearray, values[column::5])
                self.connection.execute(_INSERT_MANY, values + [0] * 5 * (_ROWS_AT_ONCE - len(some)))
        self.data_bytes += sum(map(len, map(itemgetter(3), rows)))


def exists(folder: Path) -> bool:
    """Return whether a folder has a Raft store, or remains of one. An interrupted creation does not count."""
    if any((folder / name).exists() for name in (DATABASE, f"{DATABASE}-wal", TAIL)):
        return True
    if not (folder / MARK).exists():
        return False
    with as_store_failure(folder / MARK), closing(Mark(folder / MARK)) as mark:
        return mark.number != 0


def create_files(folder: Path, store_id: bytes, fill: Callable[[Transaction], None]) -> None:
    """Create the files of a Raft store, completely or not at all. The caller holds the lock, and no store `exists`.

    Args:
        fill: Writes the store's initial content. Its exceptions propagate.

    Raises:
        StoreFailed: The files cannot be written.
    """
    path, draft = folder / DATABASE, folder / f"{DATABASE}.new"
    try:
        for leftover in (*folder.glob(f"{draft.name}*"), *folder.glob(f"{STATES}*")):
            leftover.unlink()
        Mark.create(folder / MARK, store_id)
        with closing(_connect(draft)) as connection:
            for statement in (f"PRAGMA application_id={APPLICATION}", f"PRAGMA user_version={_NEW_VERSION}", "BEGIN"):
                connection.execute(statement)
            for statement in _SCHEMA:
                connection.execute(statement)
            transaction = Transaction(connection, State(number=1, store_id=store_id))
            fill(transaction)
            body = dump_state(transaction.state)
            connection.execute("INSERT INTO state VALUES (1, ?, ?)", (body, checksum(body)))
            connection.execute("COMMIT")
            connection.execute("PRAGMA journal_mode=WAL").fetchall()
        put_in_place(draft, path)
        with closing(Mark(folder / MARK)) as mark:
            mark.note(1, store_id, checksum(body))
            mark.sync()
    except (sqlite3.Error, OSError) as error:
        raise StoreFailed(f"{folder}: {error}; nothing was created") from error


@contextmanager
def read_only(folder: Path) -> Iterator[tuple[sqlite3.Connection, State]]:
    """Open a Raft store read-only, and yield the connection and the state. The caller holds the lock.

    It first checks against the high-water mark that the store has every acknowledged write.

    Raises StoreCorrupt, StoreFailed, StoreLocked; ConfigurationError for a newer format.
    """
    path = folder / DATABASE
    with reading(folder):
        if not path.exists():
            raise Damaged("it is gone")
        if path.stat().st_size < _LEAST_BYTES:
            raise Damaged("it is cut off in its header")
        with connect_read_only(path) as connection:
            yield connection, _checked_state(folder, connection)


@contextmanager
def connect_read_only(path: Path, *, with_wal: bool = True) -> Iterator[sqlite3.Connection]:
    """Open an SQLite file that nobody writes to, and leave no new file beside it. Raises sqlite3.Error, OSError."""
    has_wal = with_wal and Path(f"{path}-wal").exists()
    wal_index = Path(f"{path}-shm")
    makes_index = has_wal and not wal_index.exists()
    try:
        with closing(_connect(path, "?mode=ro" if has_wal else "?immutable=1")) as connection:
            yield connection
    finally:
        if makes_index:
            wal_index.unlink(missing_ok=True)


def _checked_state(folder: Path, connection: sqlite3.Connection) -> State:
    path = folder / DATABASE
    [(application,)] = connection.execute("PRAGMA application_id").fetchall()
    [(version,)] = connection.execute("PRAGMA user_version").fetchall()
    if application != APPLICATION:
        raise Damaged(f"it is no store of Raft's (application id {application:#x})")
    if version < 1:
        raise Damaged("its header is not what was written")
    check_format(str(path), version, VERSION)
    rows = connection.execute("SELECT body, checksum FROM state").fetchall()
    body, stored = rows[0] if len(rows) == 1 else (None, b"")
    if type(body) is not bytes or checksum(body) != stored:
        raise Damaged("its state row is not what was written")
    if version == VERSION:
        body, tail = read_tail(folder / TAIL, body)
        # On this connection, `entries` has those of the tail, too.
        connection.executescript(
            "PRAGMA temp_store=MEMORY; CREATE TEMP TABLE tail (idx INTEGER PRIMARY KEY, term, time, command, checksum);"
            "CREATE TEMP VIEW entries AS SELECT * FROM main.entries UNION ALL SELECT * FROM tail"
        )
        connection.executemany("INSERT INTO tail VALUES (?, ?, ?, ?, ?)", tail)
    state = load_state(body)
    if not (folder / MARK).exists():
        raise Damaged("its mark is gone, so nobody knows whether it is complete")
    mark = Mark(folder / MARK)
    mark.close()
    if (problem := problem_with(mark, state.number, state.store_id, checksum(body))) is not None:
        if version == VERSION and not (folder / TAIL).exists():
            problem += f"; {folder / TAIL}, which has the newest writes, is missing: put it back if you have it"
        raise Damaged(problem)
    [(finding, *_), *_] = connection.execute("PRAGMA quick_check(1)").fetchall()
    if finding != b"ok":
        raise Damaged(f"its pages do not fit together: {finding.decode(errors='replace')}")
    return state


class Database:
    """The open and locked files of a Raft store, with its durable transactions.

    Attributes:
        state: The store's state after the last durable write.
        lock: Protects the connection from concurrent threads.
    """

    def __init__(self, folder: Path, connection: sqlite3.Connection, mark: Mark, lock: Lock, state: State) -> None:
        """Wrap files that are already open and checked. Callers use `Database.open` instead."""
        self.folder = folder
        self.connection = connection
        self.state = state
        self._mark = mark
        self._tail: Tail | None = None
        self._digest = checksum(dump_state(state))
        self._lock = lock
        self._failure: str | None = None
        self._is_closed = False
        self._wal_bytes = 0
        self._is_settled = True
        self._text = StateText()
        self.lock = RLock()

    @classmethod
    def open(cls, folder: Path, lock: Lock) -> Database:
        """Check the store and open it for writing. The database takes over the lock, unless this raises.

        Raises StoreCorrupt, StoreFailed, StoreLocked; ConfigurationError for a newer format.
        """
        with read_only(folder) as (reader, state):
            has_tail = reader.execute("PRAGMA user_version").fetchall() == [(VERSION,)]
            rows = reader.execute("SELECT * FROM tail ORDER BY idx").fetchall() if has_tail else []
        with ExitStack() as opened, reading(folder):
            mark = opened.enter_context(closing(Mark(folder / MARK)))
            connection = opened.enter_context(closing(_connect(folder / DATABASE)))
            database = cls(folder, connection, mark, lock, state)
            if has_tail:
                database._tail = opened.enter_context(closing(Tail(folder / TAIL, rows)))
                database._tail.sync()  # a killed process may not have done that
            database._prepare()
            opened.pop_all()
        return database

    def _prepare(self) -> None:
        for pragma in _PRAGMAS:
            self.connection.execute(f"PRAGMA {pragma}").fetchall()  # on PyPy, an unread statement stays open
        self._mark.sync()  # the high-water mark of a killed process may not be durable
        self._checkpoint("TRUNCATE")  # make durable what a crash left in the -wal file
        if self._mark.number != self.state.number:
            self._mark.note(self.state.number, self.state.store_id, self._digest)
            self._mark.sync()
        self._wipe_tail()

    def _add_tail(self) -> None:
        """Give the store a tail file, which takes new log entries faster than SQLite does.

        This raises the store's format version. The errors are those of `transaction`.
        """
        with self.transaction() as transaction:
            transaction.connection.execute(f"PRAGMA user_version={VERSION}").fetchall()
            self._tail = Tail(self.folder / TAIL, [])
        self._wipe_tail()

    def _move_tail(self) -> None:
        """Move the writes in the tail file into the database. Raises as `transaction` does."""
        if self._tail is not None and self._tail.used:
            with self.transaction():
                pass

    def _wipe_tail(self) -> None:
        if self._tail is not None:
            with self.transaction():
                pass
            self.settle()
            try:
                self._tail.wipe()
            except OSError as error:
                self._fail(error)

    def _append(self, rows: Sequence[EntryRow], hard_state: HardState) -> None:
        """Append log entries durably, and save `hard_state` with them.

        The write goes to the tail file (a small file for recent writes) if it fits there, and to SQLite otherwise. In
        both cases it fails as `transaction` does, and the caller should call `settle` afterwards.
        """
        with self.lock:
            self.check()
            if not self._is_settled:
                self.settle()
            state = self.state
            last, digest = (rows[-1][0], rows[-1][4]) if rows else (state.last, state.last_checksum)
            head = state.number + 1, state.store_id, hard_state, state.base, state.base_checksum, last, digest
            state = tuple.__new__(State, head + state[len(head) :])  # `_replace` takes several times as long
            try:
                if self._tail is not None and self._tail.add(self._digest, body := self._text.dump(state), rows):
                    self._note(state, checksum(body))
                    return
            except OSError as error:
                self._fail(error)
            except BaseException as error:  # an interrupt: the write may be durable
                self._failure = repr(error)
                raise
            with self.transaction() as transaction:
                transaction._insert(rows)
                transaction.state = state

    def _note(self, state: State, digest: bytes) -> None:
        """Adopt a state that has just become durable, and record the number of its write in the high-water mark.

        The high-water mark is a separate file with the number of the store's last write. It is only written here.
        `settle` syncs it later.
        """
        self._is_settled = False
        self._mark.note(state.number, state.store_id, digest)
        self.state, self._digest = state, digest

    def check(self) -> None:
        """Raise StoreFailed if the store is closed, or if an earlier write has failed.

        After a failed write, the attribute `state` may differ from what is on the disk.
        """
        if self._is_closed:
            raise StoreFailed(f"{self.folder}: the store was closed")
        if self._failure is not None:
            raise StoreFailed(
                f"{self.folder}: not used any more since a write failed: {self._failure}; restart the node"
            )

    @property
    def is_usable(self) -> bool:
        return self._failure is None and not self._is_closed

    @contextmanager
    def transaction(self, **changes: Any) -> Iterator[Transaction]:
        """Open a transaction that commits durably when the block ends. Call `settle` afterwards, to finish the write.

        An exception in the block rolls the transaction back.

        After a failure of the disk or of SQLite, the store refuses all further writes. Trying again would not be safe:
        it is unknown which data a failed sync has written, and a second sync may report success without writing the
        rest.

        Args:
            changes: New values for fields of the store's `state`.

        Raises:
            StoreFailed: The disk or SQLite has failed.
            StoreCorrupt: The file is damaged.
        """
        with self.lock:
            self.settle()
            transaction = Transaction(self.connection, self.state._replace(number=self.state.number + 1, **changes))
            is_ending = False
            try:
                self.connection.execute("BEGIN IMMEDIATE")
                if self._tail is not None:
                    transaction._insert(self._tail.rows)
                yield transaction
                state = transaction.state
                body = self._text.dump(state)
                digest = checksum(body)
                self.connection.execute("UPDATE state SET body = ?, checksum = ?", (body, digest))
                is_ending = True
                self.connection.execute("COMMIT")
                if self._tail is not None:
                    self._tail.restart()
                self._note(state, digest)
            except (sqlite3.Error, OSError) as error:
                self._fail(error)
            except BaseException as error:
                if is_ending:  # an interrupt: the transaction may be durable
                    self._failure = repr(error)
                else:
                    self._roll_back()
                if isinstance(error, Damaged):
                    raise _corrupted(self.folder, str(error)) from error
                raise
            self._wal_bytes += transaction.data_bytes + _WRITE_BYTES

    def settle(self) -> None:
        """Do the work that may wait until after a write is acknowledged. Raises StoreFailed as a write does.

        Sync the high-water mark, a separate file with the number of the store's last write. Then make an SQLite
        checkpoint if the -wal file has grown large.
        """
        with self.lock:
            self.check()
            if self._is_settled:
                return
            try:
                self._mark.sync()
                if self._wal_bytes >= _CHECKPOINT_BYTES:
                    self._checkpoint("PASSIVE")
            except (sqlite3.Error, OSError) as error:
                self._fail(error)
            self._is_settled = True

    @contextmanager
    def preparation(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection for writing rows in advance, such as the pieces of a snapshot, and commit them on exit.

        The store's `state` stays the same. So the rows are ignored until a later `transaction` saves a state that
        refers to them. The errors are those of `transaction`.
        """
        with self.lock:
            self.settle()
            try:
                self.connection.execute("BEGIN IMMEDIATE")
                yield self.connection
                self.connection.execute("COMMIT")
                self._checkpoint("PASSIVE")
            except (sqlite3.Error, OSError) as error:
                self._fail(error)
            except BaseException:
                self._roll_back()
                raise

    def _vacuum(self) -> str:
        """Rewrite the file without deleted data. Return what prevented that, or "". Raises as `transaction` does."""
        with self.lock:
            self._wipe_tail()
            self.settle()
            try:
                return vacuum(self.connection, self.folder / DATABASE)
            except (sqlite3.Error, OSError) as error:
                self._fail(error)

    def _checkpoint(self, mode: str) -> None:
        """Move the content of SQLite's -wal file into the database durably. The next write reuses the -wal file."""
        [(is_busy, _, _)] = self.connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()
        if is_busy:  # cannot happen while this connection has the exclusive lock
            raise sqlite3.OperationalError("the write-ahead log could not be moved into the database")
        self._wal_bytes = 0

    def _roll_back(self) -> None:
        try:
            if self.connection.in_transaction:
                self.connection.execute("ROLLBACK")
        except sqlite3.Error as error:
            self._failure = str(error)

    def _fail(self, error: Exception) -> NoReturn:
        self._failure = str(error)
        self._roll_back()
        if is_damage(error):
            raise _corrupted(self.folder, str(error)) from error
        reason = f"{self.folder}: {error}; what is on the disk now is unknown: restart the node"
        raise StoreFailed(reason) from error

    def close(self) -> None:
        """Finish the last write, then release the files and the lock. A second call has no effect.

        Raises StoreFailed if the write cannot be finished.
        """
        if not self._is_closed:
            try:
                self.close_files()
            finally:
                self._lock.release()

    def close_files(self) -> None:
        """Close the store's files as `close` does, after finishing the last write, but keep the directory locked."""
        with self.lock:
            try:
                if self.is_usable:
                    self.settle()
                    with suppress(StoreFailed):  # on a full disk the tail keeps them
                        self._move_tail()
                        self.settle()
            finally:
                self._is_closed = True
                self._mark.close()
                if self._tail is not None:
                    self._tail.close()
                self.connection.close()
                if "t" in getattr(sys, "abiflags", ""):
                    # Free-threaded Python frees the statements of an idle thread late, and they keep SQLite's lock.
                    gc.collect()


def lock_folder(folder: Path, *, make: bool) -> Lock:
    """Lock a Raft store's directory, so that no other process or node opens it.

    Args:
        make: Whether to create the directory if it is missing.

    Raises:
        StoreLocked: The store is open elsewhere.
        StoreFailed: The directory or its lock file cannot be made.
        ConfigurationError: The directory is missing, and `make` is False.
    """
    if not make and not folder.is_dir():
        raise ConfigurationError(f"{folder}: there is no store")
    with as_store_failure(folder):
        make_directory(folder, mode=0o700)  # only the owner may read what the cluster replicates
    return Lock(folder / LOCK)


def _connect(path: Path, query: str = "") -> sqlite3.Connection:
    connection = sqlite3.connect(
        f"{path.absolute().as_uri()}{query}",
        uri=True,
        timeout=5.0,  # for another program's lock. Another node is refused at once, by the lock of the folder
        isolation_level=None,  # the code begins and ends its transactions itself
        check_same_thread=False,  # any thread may use it, one at a time
        cached_statements=64,
    )
    connection.text_factory = bytes  # text in a damaged row may be invalid
    return connection


@contextmanager
def reading(folder: Path) -> Iterator[None]:
    """Translate the errors of reading a store within the block into StoreCorrupt, StoreFailed or StoreLocked."""
    try:
        yield
    except OSError as error:
        raise StoreFailed(f"{folder}: {error}") from error
    except (Damaged, sqlite3.Error, UnicodeDecodeError) as error:
        code = _primary_code(error)
        if is_locked(error):
            raise StoreLocked(f"{folder / DATABASE} is open in another program: {error}") from error
        if code in _SYSTEM_CODES and getattr(error, "sqlite_errorcode", None) != _SHORT_READ:
            raise StoreFailed(f"{folder / DATABASE}: {error}") from error
        raise _corrupted(folder, str(error)) from error


def is_damage(error: Exception) -> bool:
    """Return whether an error means that an SQLite file is not what was written."""
    # Python fails to decode an error of SQLite that quotes a damaged schema.
    return isinstance(error, Damaged | UnicodeDecodeError) or _primary_code(error) in _CORRUPT_CODES


def is_locked(error: Exception) -> bool:
    """Return whether an error means that another connection holds a lock of the SQLite file."""
    return _primary_code(error) in _BUSY_CODES


def _primary_code(error: Exception) -> int | None:
    """Return the primary result code of an SQLite error, or None."""
    code: int | None = getattr(error, "sqlite_errorcode", None)
    return None if code is None else code & 0xFF


def _corrupted(folder: Path, problem: str) -> StoreCorrupt:
    return StoreCorrupt(f"{folder / DATABASE}: {problem}; {ADVICE}")
