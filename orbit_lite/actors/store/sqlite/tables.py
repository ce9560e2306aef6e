"""The SQLite file that holds the records of all durable actors.

One thread writes: many changes at a time. Another thread reads concurrently, on its own connection. The file is in WAL
mode with `synchronous=NORMAL`: after a crash it holds the state of an earlier write, completely, and the log has the
entries since.

**How damage is detected.** The *head*, a row of metadata, names the file's owner and its last entry. The head and each
record, row and scheduled call have a checksum, which is checked on reading. SQLite detects damaged pages when it uses
them. A check of the whole file takes seconds for a million records. So it happens only when the file comes from another
member or goes into a backup, and when a lone node starts (checking.py). A file that was found damaged is never used
again: see opening.py.
"""

from __future__ import annotations

import base64
import json
import logging
import sqlite3
import time
import weakref
from binascii import crc32
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import fields
from itertools import chain, product
from operator import add
from pathlib import Path
from typing import Any, Final, NamedTuple

from orbit_lite._base.system.files import sync
from orbit_lite.actors.store.answers import Failure, failure_in
from orbit_lite.actors.store.layers import Answer, Recent, Record, Result, StoredCall
from orbit_lite.actors.store.rules import Head
from orbit_lite.actors.store.sqlite.copies import Copies, Copy
from orbit_lite.actors.store.sqlite.rows import SCHEMA, RowTables
from orbit_lite.actors.store.sqlite.sql import ROWS, batches, first, for_keys, put, transaction
from orbit_lite.errors import ConfigurationError, OrbitError, quote
from orbit_lite.model.formats import check_format
from orbit_lite.storage.database import is_locked
from orbit_lite.storage.rows import Damaged
from orbit_lite.storage.vacuum import vacuum
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.records")

#: "ORBA" in SQLite's header.
APPLICATION: Final = 0x4F524241
#: The newest format. 2 adds the tables of `rows`.
VERSION: Final = 2
_SCHEMA: Final = (
    "CREATE TABLE head (id INTEGER PRIMARY KEY CHECK (id = 1), body TEXT NOT NULL, checksum INTEGER NOT NULL)",
    "CREATE TABLE records (id INTEGER PRIMARY KEY, actor TEXT NOT NULL UNIQUE, epoch INTEGER NOT NULL,"
    " version INTEGER NOT NULL, state BLOB, checksum INTEGER NOT NULL)",
    "CREATE TABLE repeated (actor TEXT PRIMARY KEY, span INTEGER NOT NULL, answers TEXT NOT NULL) WITHOUT ROWID",
    # Sorted by span, because whole spans are deleted; then by id, because the ids of one caller come in order.
    "CREATE TABLE results (span INTEGER NOT NULL, call TEXT NOT NULL, actor TEXT NOT NULL, entry INTEGER NOT NULL,"
    " result TEXT, PRIMARY KEY (span, call, actor)) WITHOUT ROWID",
    "CREATE TABLE calls (number INTEGER PRIMARY KEY, actor TEXT NOT NULL, name TEXT NOT NULL, at_ms INTEGER NOT NULL,"
    " call BLOB NOT NULL, UNIQUE (actor, name))",
    "CREATE INDEX due ON calls (at_ms) WHERE at_ms > 0",
    "CREATE INDEX parked ON calls (number) WHERE at_ms = 0",
)
_HEAD: Final = [field.name for field in fields(Head)]
#: Begins a scheduled call that has a checksum: the tag of a field 15 with four bytes. Releases up to 0.3.0 skip that
#: field, and move it to the end when they change the call. So a checksum at the beginning is never outdated.
_CALL_CHECKSUM: Final = b"\x7d"
_WRITER: Final = (
    "journal_mode=WAL",
    "synchronous=NORMAL",
    "fullfsync=1",  # macOS: through the drive's cache
    "checkpoint_fullfsync=1",
    "wal_autocheckpoint=0",  # copies must know of each checkpoint
    "cache_size=-2048",  # KiB
    "temp_store=MEMORY",
    "journal_size_limit=67108864",  # shrinks the -wal file again after a long read
    "secure_delete=ON",  # else a page that is used again may keep deleted data behind its end, also in a copy
)
#: Prepared statements that a connection keeps. Each of the writer's is for a number of rows, and takes up to 500 KB.
_STATEMENTS, _WRITER_STATEMENTS = 128, 4
_FORGET: Final = (
    "DELETE FROM results WHERE (span, call, actor) IN (SELECT span, call, actor FROM results WHERE span < ? LIMIT ?)"
)
#: The SQL condition for the answers of an actor without a state.
_IS_DELETED: Final = "actor != '' AND actor NOT IN (SELECT actor FROM records WHERE version > 0)"
_ERASED_RESULT: Final = Failure("the call has taken effect, but its result was erased with deleted data").to_answer()
_ERASED_FAILURE: Final = Failure("the call has failed, and its error was erased with deleted data").to_answer()
#: Bytes of garbage that one transaction of `erase` deletes.
_SWEPT: Final = 16 << 20
#: Seconds for which SQLite waits for a lock, and between two looks at another program's checkpoint.
_LOCK_WAIT: Final = 5.0
_CHECKPOINT_POLL: Final = 0.05
#: The first SQLite with ON CONFLICT … DO UPDATE. No statement may need a later one: RHEL 8 has 3.26.
_OLDEST_SQLITE: Final = (3, 24)


class SavedHead(NamedTuple):
    """The row of metadata in a records file.

    Attributes:
        owner: The id of the log to which the file belongs.
        checkpointed: The index of the last log entry that was known to be in SQLite's main file when this row was
            written. Later entries may have been only in the -wal file.
    """

    head: Head
    owner: str
    checkpointed: int

    @classmethod
    def load(cls, body: object, checksum: object) -> SavedHead:
        """Verify the checksum of the metadata row, and parse it. Raises Damaged."""
        if not isinstance(body, str) or crc32(body.encode()) != checksum:
            raise Damaged("its head is not what was written")
        document = json.loads(body)
        return cls(_load_head(document), document["owner"], document.get("checkpointed", 0))

    def may_follow(self, index: int) -> bool:
        """Return whether a -wal file and a main database file can belong together.

        `self` is the metadata found in the -wal file. `index` is the index of the last log entry in the main file.
        """
        return self.checkpointed <= index <= self.head.index


class SqliteTables(RowTables):
    """The records of all durable actors in SQLite, as of the last `write`.

    Args:
        path: The database file, or None for a database in memory.
    """

    def __init__(self, path: Path | None) -> None:
        """Open the SQLite connections for writing and for reading.

        Raises sqlite3.Error or OSError if that fails, and ConfigurationError if Python's SQLite is too old.
        """
        if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
            raise ConfigurationError(
                f"this Python has SQLite {sqlite3.sqlite_version}, and a node needs "
                f"{'.'.join(map(str, _OLDEST_SQLITE))} or later: use a Python that has a newer one"
            )
        self.path = path
        self._is_interrupted = False
        self._checkpointed = 0
        #: Whether to wait for another program's lock for as long as it is held. A node that stops does not.
        self.outlasts_locks = True
        self._copies = None if path is None else Copies(path)
        self._writer = self._reader = self._connect(_STATEMENTS if path is None else _WRITER_STATEMENTS)
        try:
            for pragma in _WRITER:
                self._writer.execute(f"PRAGMA {pragma}").fetchall()
        except sqlite3.Error:
            self.close()  # Windows cannot set a damaged file aside while it is open
            raise
        if path is not None:
            self._reader = self._connect(_STATEMENTS)

    def _connect(self, statements: int) -> sqlite3.Connection:
        connection = _connect(self.path, statements)
        # For a node that never started. No `__del__`: PyPy crashes if it collects an open connection with its cursors.
        weakref.finalize(self, connection.close).atexit = False
        return connection

    @classmethod
    def create(cls, path: Path | None, owner: str) -> SqliteTables:
        """Create a SQLite file with empty tables for actors' records.

        `owner` is the id of the Raft log to which the file belongs.
        """
        tables = cls(path)
        with transaction(tables._writer):
            _create_tables(tables._writer)
            tables._write_head(dump_head(Head(), owner))
        return tables

    def close(self) -> None:
        for connection in (self._writer, self._reader):
            connection.close()
        if self._copies is not None:
            self._copies.close()

    # ------------------------------------------------------------ reading

    def head(self) -> tuple[Head, str]:
        """Return the records file's metadata, and the id of the Raft log to which the file belongs.

        Raises Damaged if the file is damaged, and ConfigurationError if it has a newer format.
        """
        saved = read_head(self._reader)
        return saved.head, saved.owner

    def record(self, actor: str) -> Record | None:
        row = first(self._reader, "SELECT epoch, version, state, checksum FROM records WHERE actor = ?", actor)
        return None if row is None else checked_record(actor, *row)

    def repeated(self, actor: str) -> Sequence[Answer]:
        row = first(self._reader, "SELECT answers FROM repeated WHERE actor = ?", actor)
        return () if row is None else [(span, call, result) for span, call, result in json.loads(row[0])]

    def result(self, call: str, actor: str, spans: Sequence[int]) -> Result | None:
        query = "SELECT span, entry, result FROM results WHERE call = ? AND actor = ? AND span = ?"
        values = [*chain(*product([call], [actor], spans))]
        rows = self._reader.execute(
            " UNION ALL ".join([query] * len(spans)), values
        ).fetchall()  # IN would build a table
        return max(rows, default=None)

    def number(self, actor: str, name: str) -> int | None:
        row = first(self._reader, "SELECT number FROM calls WHERE actor = ? AND name = ?", actor, name)
        return None if row is None else row[0]

    def call(self, number: int) -> StoredCall | None:
        row = first(self._reader, "SELECT actor, call FROM calls WHERE number = ?", number)
        return None if row is None else checked_call(*row)

    def numbers(self, actor: str) -> dict[str, int]:
        return dict(self._reader.execute("SELECT name, number FROM calls WHERE actor = ?", (actor,)).fetchall())

    def due(self) -> Generator[tuple[int, int], None, None]:
        query = "SELECT at_ms, number FROM calls WHERE at_ms > 0 ORDER BY at_ms, number"
        with closing(self._reader.execute(query)) as rows:  # an open statement keeps the -wal file
            yield from rows

    def calls_at(self, at_ms: int, limit: int) -> list[StoredCall]:
        index = "at_ms > 0" if at_ms else "at_ms = 0"
        query = f"SELECT actor, call FROM calls WHERE {index} AND at_ms = ? ORDER BY number LIMIT ?"  # noqa: S608
        rows = self._reader.execute(query, (at_ms, limit)).fetchall()
        return [checked_call(actor, call) for actor, call in rows]

    def calls_after(self, position: tuple[int, int], limit: int) -> list[StoredCall]:
        query = "SELECT actor, call FROM calls WHERE at_ms > 0 AND (at_ms, number) > (?, ?) ORDER BY at_ms, number"
        rows = self._reader.execute(f"{query} LIMIT ?", (*position, limit)).fetchall()
        return [checked_call(actor, call) for actor, call in rows]

    def names(self, start: str, end: str, limit: int) -> list[str]:
        query = "SELECT actor FROM records WHERE actor >= ? AND actor < ? AND version > 0 ORDER BY actor LIMIT ?"
        return [actor for (actor,) in self._reader.execute(query, (start, end, limit)).fetchall()]

    def export(self, oldest_span: int) -> Iterator[Recent]:
        """Yield the content of all tables in batches. The tables must not change meanwhile.

        Args:
            oldest_span: The number of a period of time. Results of calls that were saved in earlier periods are left
                out.
        """
        query = "SELECT span, call, actor, entry, result FROM results WHERE span >= ? ORDER BY span DESC"
        execute = self._reader.execute
        for rows in batches(execute(query, (oldest_span,))):  # the last result of an id comes first, and wins
            results = {(call, actor): (span, entry, text) for span, call, actor, entry, text in reversed(rows)}
            yield Recent(results=results)
        for rows in batches(execute("SELECT actor, state FROM records")):
            yield Recent(records={actor: self.record(actor) for actor, _ in rows})  # which checks it
        for rows in batches(execute("SELECT actor, answers FROM repeated")):
            yield Recent(repeated={actor: json.loads(answers) for actor, answers in rows})
        for rows in batches(execute("SELECT number, actor, call FROM calls")):
            yield Recent(calls={number: checked_call(actor, call) for number, actor, call in rows})
        yield from self._export_rows()

    # ------------------------------------------------------------ writing

    def write(self, recent: Recent, head: str, *, forget_before: int) -> None:
        """Write a batch of changes and the matching metadata in one transaction. Raises sqlite3.Error.

        Each write also deletes some of the saved results of calls that have expired. It waits while another program,
        such as a database browser, has the file locked.

        Args:
            head: The metadata, from `dump_head`.
            forget_before: Time is divided into numbered periods. A result has expired if it was saved in a period with
                a lower number than this.
        """
        has_warned = False
        while True:
            try:
                return self._write(recent, head, forget_before)
            except sqlite3.OperationalError as error:  # in WAL mode, only BEGIN meets a lock
                if not (is_locked(error) and self.outlasts_locks):
                    raise
            if not has_warned:
                _log.warning("another program has locked %s, so changes wait until it lets go", self.path)
                has_warned = True

    def _write(self, recent: Recent, head: str, forget_before: int) -> None:
        execute = self._writer.execute
        if self._checkpoint() == range(0):
            self._checkpointed = recent.since
        head = json.dumps({**json.loads(head), "checkpointed": self._checkpointed}, separators=(",", ":"))
        with transaction(self._writer):
            self._write_records(recent)
            self._write_rows(recent)
            execute(_FORGET, (forget_before, max(ROWS, 2 * len(recent.results)))).fetchall()
            execute("DELETE FROM repeated WHERE span < ?", (forget_before,)).fetchall()
            self._write_head(head)
        self._checkpoint()

    def _write_head(self, head: str) -> None:
        self._writer.execute("REPLACE INTO head VALUES (1, ?, ?)", (head, crc32(head.encode()))).fetchall()

    def _write_records(self, recent: Recent) -> None:
        records = sorted(recent.records.items())
        for_keys(
            self._writer, "DELETE FROM records WHERE actor IN", [actor for actor, record in records if record is None]
        )
        put(
            self._writer,
            "INSERT INTO records (actor, epoch, version, state, checksum) VALUES",
            [(actor, *record, _checksum_of(*record)) for actor, record in records if record is not None],
            " ON CONFLICT (actor) DO UPDATE SET epoch = excluded.epoch, version = excluded.version,"
            " state = excluded.state, checksum = excluded.checksum",
        )
        repeated = [(actor, answers[-1][0], json.dumps(answers)) for actor, answers in sorted(recent.repeated.items())]
        put(self._writer, "REPLACE INTO repeated (actor, span, answers) VALUES", repeated)
        results = sorted(map(add, recent.results, recent.results.values()))
        put(self._writer, "REPLACE INTO results (call, actor, span, entry, result) VALUES", results)
        calls = sorted(recent.calls.items())
        for_keys(
            self._writer, "DELETE FROM calls WHERE number IN", [number for number, _ in calls]
        )  # a name may have got another number
        put(
            self._writer,
            "INSERT INTO calls (number, actor, name, at_ms, call) VALUES",
            [
                (number, stored[0], stored[1].name, stored[1].at_ms, _dump_call(*stored))
                for number, stored in calls
                if stored
            ],
        )

    def erase(self, *, forget_before: int, with_answers: bool) -> str:
        """Remove all traces of deleted data from the file, and shrink it. No `write` may run meanwhile.

        Args:
            forget_before: The number of a period of time. Results of calls that were saved in earlier periods are
                deleted.
            with_answers: Whether to also erase the saved results of calls to actors that have no state any more. A
                placeholder replaces each result, so a retry of such a call still does not run again.

        Returns:
            What prevented the erasure, or an empty string.

        Raises:
            sqlite3.Error, OSError: The file cannot be rewritten.
        """
        writer, self._is_interrupted = self._writer, False
        try:
            while self.has_garbage() and not self._is_interrupted:
                with transaction(writer):
                    self._sweep(_SWEPT)
                self._checkpoint()
            writer.execute("DELETE FROM results WHERE span < ?", (forget_before,)).fetchall()
            if with_answers:
                self._erase_answers()
            if self._copies is not None and self._copies.are_open:  # it would have to save every page
                return f"a backup or another member is reading {self.path}"
            if not self._is_interrupted:
                return "" if self.path is None else vacuum(writer, self.path)
        except sqlite3.OperationalError as error:
            if is_locked(error):
                return f"another program has locked {self.path}"
            if not self._is_interrupted:
                raise
        finally:
            if writer.in_transaction:
                writer.execute("ROLLBACK").fetchall()
        return f"too many changes arrived while {self.path} was rewritten: `orbit-lite raft snapshot` at a quiet time"

    def _erase_answers(self) -> None:
        writer = self._writer
        writer.create_function("erased", 1, _erased)
        writer.create_function("all_erased", 1, _all_erased)
        writer.execute(f"UPDATE results SET result = erased(result) WHERE {_IS_DELETED}").fetchall()  # noqa: S608
        writer.execute(f"UPDATE repeated SET answers = all_erased(answers) WHERE {_IS_DELETED}").fetchall()  # noqa: S608

    def interrupt(self) -> None:
        """Make a running `erase` return soon. Any thread may call this, but only while no `write` can begin."""
        self._is_interrupted = True
        self._writer.interrupt()

    def sync(self) -> None:
        """Make everything written durable. Raises OSError."""
        if self.path is not None:
            # Never the database: closing it would drop SQLite's locks. Windows syncs only a file that may be written.
            with open(f"{self.path}-wal", "r+b") as file:
                sync(file.fileno())

    def _checkpoint(self) -> range | None:
        """Run a WAL checkpoint, which moves the frames of SQLite's -wal file into the database file.

        Returns:
            The positions of the frames that could not be moved because a reader is active. None if another program is
            already running a checkpoint.
        """
        if self._copies is not None:
            self._copies.prepare_checkpoint()
        is_busy, frames, moved = first(self._writer, "PRAGMA wal_checkpoint(PASSIVE)")
        return None if is_busy else range(moved, frames)

    # ------------------------------------------------------------ copies

    def begin_copy(self) -> tuple[int, Copy]:
        """Begin a consistent copy of the database file, and return the pair (index, copy).

        `index` is the index of the last log entry that the copy includes. No `write` may run during this call. Raises
        sqlite3.Error or OSError.
        """
        waiting = self._checkpoint()
        while waiting is None and self.outlasts_locks:
            time.sleep(_CHECKPOINT_POLL)
            waiting = self._checkpoint()
        if self._copies is None or waiting is None:
            raise sqlite3.OperationalError("the records are in memory, or another program writes to their file")
        page_bytes = first(self._writer, "PRAGMA page_size")[0]
        pages = first(self._writer, "PRAGMA page_count")[0]
        return read_head(self._writer).head.index, self._copies.begin(page_bytes, pages, waiting)

    def copy_into(self, other: SqliteTables) -> None:
        """Overwrite the database `other` with this one. Nothing may use either meanwhile. Raises sqlite3.Error."""
        self._writer.backup(other._writer)
        other._is_format_2 = False

    def check(self) -> None:
        """Check every page of the file for damage. Raises Damaged, sqlite3.Error."""
        finding = first(self._reader, "PRAGMA quick_check(1)")[0]
        if finding != "ok":
            raise Damaged(f"its pages do not fit together: {finding}")

    def adopt(self, owner: str) -> Head:
        """Take over a records file that was received from another node, and return its metadata.

        This checks the file for damage, and records in it that it now belongs to the log with the id `owner`. Raises
        Damaged, sqlite3.Error.
        """
        head, _ = self.head()
        self.check()
        self._write_head(dump_head(head, owner))
        return head


def _erased(answer: str | None) -> str | None:
    """Return the placeholder that overwrites a call's saved result when deleted data is erased from the file.

    The result must go because it may contain a copy of the deleted data. A retry of the call then gets the placeholder.
    A result without data, such as `null` or `true`, is returned unchanged.
    """
    if answer in (None, "", "null", "true", "false", _ERASED_RESULT):
        return answer
    return _ERASED_RESULT if failure_in(answer or "") is None else _ERASED_FAILURE


def _all_erased(answers: str) -> str:
    return json.dumps([(span, call, _erased(answer)) for span, call, answer in json.loads(answers)])


def _create_tables(connection: sqlite3.Connection) -> None:
    """Create the tables in an empty file, within the caller's transaction."""
    for statement in (f"PRAGMA application_id={APPLICATION}", "PRAGMA user_version=1", *_SCHEMA):
        connection.execute(statement).fetchall()


def _connect(path: Path | None, statements: int = _STATEMENTS) -> sqlite3.Connection:
    return sqlite3.connect(
        ":memory:" if path is None else path,
        timeout=_LOCK_WAIT,
        isolation_level=None,  # the code begins and ends its transactions itself
        check_same_thread=False,  # any thread may use it, one at a time
        cached_statements=statements,
    )


def read_head(connection: sqlite3.Connection) -> SavedHead:
    """Check a records file's format and schema, and return its row of metadata.

    Raises:
        Damaged: The schema or the row is not what was written.
        ConfigurationError: The file has a newer format.
    """
    [(application,)] = connection.execute("PRAGMA application_id").fetchall()
    [(version,)] = connection.execute("PRAGMA user_version").fetchall()
    if application != APPLICATION:
        raise Damaged(f"it holds no records of actors (application id {application:#x})")
    check_format("the file with the records of actors", max(version, 1), VERSION)
    # Only SQLite makes objects whose names begin with `sqlite_`, such as the tables of ANALYZE.
    names = dict(connection.execute("SELECT sql, name FROM sqlite_master WHERE name NOT GLOB 'sqlite_*'").fetchall())
    rows = connection.execute("SELECT body, checksum FROM head").fetchall()
    expected = {*_SCHEMA, *(SCHEMA if version >= 2 else ())}
    if unexpected := sorted(quote(str(names[sql])) for sql in names.keys() - expected):
        raise Damaged(f"it has tables, indexes or triggers that no node has made: {', '.join(unexpected)}")
    if names.keys() != expected or len(rows) != 1:
        raise Damaged("its head is not what was written")
    return SavedHead.load(*rows[0])


def _checksum_of(epoch: int, version: int, state: bytes | None) -> int:
    return crc32(state or b"", (epoch * 31 + version) & 0xFFFFFFFF)


def checked_record(actor: str, epoch: int, version: int, state: bytes | None, checksum: int) -> Record:
    """Verify a stored record against its checksum, and return it. Raises Damaged if they differ."""
    try:
        is_intact = checksum == _checksum_of(epoch, version, state)
    except TypeError:  # a damaged row may hold any type
        is_intact = False
    if not is_intact:
        raise Damaged(f"the record of {actor} is not what was written")
    return epoch, version, state


def _dump_call(actor: str, call: lite.RecordedCall) -> bytes:
    body = bytes(call)
    return _CALL_CHECKSUM + crc32(body, crc32(actor.encode())).to_bytes(4) + body


def checked_call(actor: object, data: object) -> StoredCall:
    """Decode a stored scheduled call, and verify its checksum if it has one. Raises Damaged."""
    if isinstance(actor, str) and isinstance(data, bytes):
        has_checksum = data.startswith(_CALL_CHECKSUM)
        body = data[5:] if has_checksum else data
        if not has_checksum or int.from_bytes(data[1:5]) == crc32(body, crc32(actor.encode())):
            try:
                return actor, lite.RecordedCall.FromString(body)
            except OrbitError:
                pass
    raise Damaged(f"a scheduled call of {actor} is not what was written")


def index_of(path: Path) -> int:
    """Return the index of the last log entry that was applied to the records file at `path`.

    Raises Damaged or sqlite3.Error.
    """
    with closing(_connect(path)) as connection:
        return read_head(connection).head.index


def dump_head(head: Head, owner: str) -> str:
    """Encode the store's metadata and the id of its log as the JSON text of the table `head`."""
    authors = {name: [*author[:2], base64.b64encode(author[2]).decode()] for name, author in head.authors.items()}
    document = {"owner": owner, **{name: getattr(head, name) for name in _HEAD}}
    document.update(spans=list(head.spans.items()), authors=authors)
    return json.dumps(document, separators=(",", ":"))


def _load_head(document: Any) -> Head:
    document.setdefault("moved_to", "")  # older files lack it
    head = Head(*(document[name] for name in _HEAD))
    head.spans = dict(head.spans)
    head.authors = {name: (*author[:2], base64.b64decode(author[2])) for name, author in head.authors.items()}
    return head
