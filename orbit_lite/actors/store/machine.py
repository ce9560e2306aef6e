"""The replicated state machine "actors", which applies Raft's entries to the records and keeps them in SQLite."""

from __future__ import annotations

import asyncio
import math
import sqlite3
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, closing, nullcontext
from functools import partial
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from orbit_lite.actors.model.limits import LARGEST_TRANSACTION
from orbit_lite.actors.store.dump import Snapshot
from orbit_lite.actors.store.entry import Entry, may_have_homes, read_entry
from orbit_lite.actors.store.layers import Recent, StoredCall
from orbit_lite.actors.store.ports import Counts
from orbit_lite.actors.store.reading import answer
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.actors.store.sqlite.copies import PIECE_BYTES, Copy
from orbit_lite.actors.store.sqlite.opening import distrust, open_tables, trust_again
from orbit_lite.actors.store.sqlite.pages import Header
from orbit_lite.actors.store.sqlite.receiving import delete, draft_in, must_delete, put_in_place, write_draft
from orbit_lite.actors.store.sqlite.snapshot import reading
from orbit_lite.actors.store.sqlite.tables import SqliteTables, dump_head, index_of
from orbit_lite.actors.wire.records import ENTRY_VERSION
from orbit_lite.errors import InternalError, StateUnavailable
from orbit_lite.model import LiteCommand, LogEntry
from orbit_lite.model.records import Life, TransactionEnd
from orbit_lite.model.rows import Page, Question
from orbit_lite.raft import StoreCorrupt, StoreFailed
from orbit_lite.raft.pieces import SizedPieces
from orbit_lite.storage.database import is_damage
from orbit_lite.storage.rows import Damaged
from orbit_proto.orbit import lite

_Answer = TypeVar("_Answer")

#: The machine's name in the log.
ACTORS: Final = "actors"
MOVED: Final = "the cluster has moved its records to a database: restart this node with the same `state` as the others"
_EMPTIED: Final = "this node gets the records of actors from another member, and has none until then"

#: Three limits on the bytes of buffered changes. The first triggers a write. At the second, this node's journal waits
#: for the running write. At the third, the event loop waits for it.
_WRITE_BYTES: Final = 2 << 20
_BACKLOG_BYTES: Final = 8 << 20
_MOST_BYTES: Final = 2 * LARGEST_TRANSACTION
#: The most seconds for which the journal waits for that write, while another entry would stay below the third limit.
_BACKLOG_PATIENCE: Final = 1.0
#: A write is also triggered once scans have passed so many outdated keys.
_MOST_SKIPPED: Final = 10_000
#: The first byte of an entry that has only the field `move`.
_MOVE: Final = bytes(lite.RecordsEntry(move=lite.RecordsMove("-")))[:1]
_TRANSACTION, _CHANGES, _ACTOR = map(attrgetter, ("transaction", "changes", "stored_actor"))
#: The clock stops this long after the last entry.
_IDLE_MS: Final = 5_000


class RecordsMachine:
    """The Raft state machine that keeps the saved data (records) of all actors.

    It applies log entries in the event loop, and writes their effects to SQLite in a thread. It implements both
    LargeStateMachine and Store.

    Args:
        folder: The folder of the SQLite file. With None, everything is in memory, and the machine has no thread.
        owner: The id of the Raft log to which the SQLite file belongs.
        withheld: The entry formats that this node must not offer to use, because the setting `compatible_with` forbids
            them. They have names such as "actors.v5".
    """

    command_version = ENTRY_VERSION
    reports_commits = _needs_parts = _is_batched = True
    #: A member that is down may come back with an earlier release, so its last answer does not count for these.
    _optional = (f"{ACTORS}.v4", f"{ACTORS}.v5")

    def __init__(self, folder: Path | None = None, *, owner: str = "", withheld: frozenset[str] = frozenset()) -> None:
        """Open or create the records file.

        Raises:
            StoreFailed: The file cannot be opened.
            ConfigurationError: The file has a newer format.
        """
        self._folder = folder
        self._owner = owner
        self._withheld = withheld  # `Machines` looks for this name in every state machine
        self._tables = SqliteTables.create(None, owner) if folder is None else open_tables(folder, owner)
        self.state = RecordsState(self._tables, self._tables.head()[0])
        self._thread = None if folder is None else ThreadPoolExecutor(1, "records")
        self._lock = threading.Lock()  # protects `state`, from which other threads take pending changes
        self._file_lock = threading.Lock()  # held to open the file by its name, or to replace it; before `_lock`
        self._writing: Future[Any] = Future()
        self._writing.set_result(None)
        self._erasing: Future[str] | None = None  # a running erasure takes the place of a write
        self._may_erase = True
        self._clock_ms = self._advanced_ms = 0
        self._is_whole = True  # no entry was applied in part
        self._is_restored = True  # no other member's records are about to replace these
        self._is_emptied = False  # the records were deleted, to make room for another member's
        self._listeners: list[tuple[Callable[[TransactionEnd], None], Collection[str]]] = []
        #: Called after an entry that has scheduled or changed calls.
        self.on_recorded: Callable[[], None] | None = None
        self.is_soon: Callable[[float], bool] = lambda _: True
        #: Called after an entry with transactions, with their actors. These are locked until their nodes apply it.
        self.on_transacted: Callable[[Sequence[str]], None] | None = None
        #: Called with an entry's index, releases and homes, whatever the entry does to the records.
        self.on_homes: Callable[[int, Sequence[str], Sequence[str]], None] = lambda index, releases, homes: None

    def listen(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """Call `listener` when an entry ends a transaction whose id is in `wanted`. The listener must not raise."""
        self._listeners.append((listener, wanted))

    @property
    def applied_index(self) -> int:
        """The index of the last log entry that was applied."""
        return self.state.head.index

    def _is_in_database(self, entries: Iterable[LogEntry]) -> bool:
        """Return whether the cluster has moved the actors' records to PostgreSQL, in which case a backup lacks them.

        Args:
            entries: Log entries that this machine may not have applied yet. They are searched for the command that
                moves the records.
        """
        head = self.state.head
        commands = (entry.command for entry in entries if entry.index > head.index)
        ours = (one.data for one in commands if isinstance(one, LiteCommand) and one.kind == ACTORS)
        moves = (lite.RecordsEntry.FromString(data).move for data in ours if data.startswith(_MOVE))
        return bool(head.moved_to) or any(not (move.only_if_empty and (head.records or head.calls)) for move in moves)

    def advance_clock(self) -> int:
        """Advance the cluster's clock, and return its time in milliseconds for the next log entry.

        The store keeps the results of calls for a while, so that a caller who retries gets the same result. These
        results expire by this clock.

        The clock runs on from the time in the last log entry. All members have the same entries, so their clocks agree,
        regardless of when each member started.

        If no new entry comes for a few seconds, the clock stops until one does. During an outage no entries come, so
        the clock stands still. A result therefore cannot expire while its caller is unable to retry.
        """
        last, now = self.state.head.now_ms, time.monotonic_ns() // 1_000_000
        self._clock_ms = min(max(last, self._clock_ms + now - self._advanced_ms), last + _IDLE_MS)
        self._advanced_ms = now
        return self._clock_ms

    def apply(self, index: int, data: bytes) -> bytes:
        """Apply a Raft log entry to the actors' records, and return the encoded reply.

        This node cannot continue after any of the errors below.

        Raises:
            StoreFailed: The records file cannot be read or written.
            StoreCorrupt: The records file is damaged.
            ParseError: The entry cannot be decoded.
        """
        entry, state = read_entry(data), self.state
        self.advance_clock()  # else each member would add the same pause to the clock
        try:
            with self._lock:
                self._is_whole = False
                reply = state.apply(index, entry)
                self._is_whole = True
                state.recent.size += len(data)
                if state.recent.weight >= _WRITE_BYTES or state.skipped >= _MOST_SKIPPED:
                    self._write_soon()
        except (Damaged, sqlite3.Error, OSError) as error:
            self._fail(error)
        if entry.homes or entry.releases:
            self.on_homes(index, entry.releases, entry.homes)
        if (transactions := [*filter(_TRANSACTION, entry.commits)]) or entry.aborts:
            self._tell_ends(index, entry, reply)
            if self.on_transacted is not None and (locked := [*map(_ACTOR, chain(*map(_CHANGES, transactions)))]):
                self.on_transacted(locked)
        if state.first_due < math.inf and self.on_recorded is not None and self.is_soon(state.first_due):
            self.on_recorded()
        return reply

    def _pass_over(self, index: int, data: bytes) -> None:
        """Replay a log entry whose changes are already in the records file, as happens after a restart.

        The records are not changed. But the entry may also have requests for the directory, which tracks the node on
        which each actor runs. The directory is rebuilt from the log, so those requests are passed to it again.
        """
        if may_have_homes(data):
            entry = read_entry(data)
            if entry.homes or entry.releases:
                self.on_homes(index, entry.releases, entry.homes)

    def _tell_ends(self, index: int, entry: Entry, data: bytes) -> None:
        """Tell the listeners which of their transactions an entry has committed or aborted.

        Args:
            data: The entry's encoded reply.
        """
        for listener, wanted in self._listeners:
            if not wanted:
                continue
            commits = [(at, commit) for at, commit in enumerate(entry.commits) if commit.transaction in wanted]
            aborts = [(at, transaction) for at, transaction in enumerate(entry.aborts) if transaction in wanted]
            if not (commits or aborts) or (reply := lite.RecordsReply.FromString(data)).epoch != index:
                continue  # a duplicate entry has an earlier epoch, and changed nothing
            refused = {commit.position for commit in reply.refused}
            for position, commit in commits:
                if position not in refused:
                    listener(TransactionEnd(commit.transaction, index, commit.changes))
            for position, transaction in aborts:
                if not reply.outcomes[position].is_committed:
                    listener(TransactionEnd(transaction, index))

    def _backlog(self) -> Awaitable[object] | None:
        """Return an awaitable for the caller to await before the next log entry, if too many changes are unwritten.

        Return None if there is no need to wait. The awaitable waits until the current write to the records file has
        ended, but only briefly while there is room for more changes. It does not raise if that write fails: applying
        the next entry raises the error.
        """
        if self.state.recent.weight < _BACKLOG_BYTES or self._writing.done() or self._writing is self._erasing:
            return None
        has_room = self.state.recent.weight < _MOST_BYTES // 2  # another program's lock can hold up a write for hours
        return asyncio.to_thread(wait, [self._writing], _BACKLOG_PATIENCE if has_room else None)

    def ask(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        """Call `question` with the actors' records while holding this machine's lock, and return its result.

        Raises the same errors as `apply`.
        """
        try:
            with self._lock:
                if self.state.skipped >= _MOST_SKIPPED and self._is_whole and self._is_restored:
                    self._write_soon()
                return question(self.state)
        except (Damaged, sqlite3.Error, OSError) as error:
            self._fail(error)

    async def read(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        """Run a query function on the records, and return its result."""
        return self.ask(lambda state: question(self._unless_emptied(state)))

    async def _claimed_record(self, actor: str, epoch: int) -> Life | None:
        """Return the actor's record for the activation with this epoch.

        Return None if a node has since taken the actor over for a newer activation.
        """
        return self.ask(lambda state: self._unless_emptied(state).life(actor, epoch))

    async def _pages(self, questions: Sequence[Question]) -> list[Page]:
        """Run several queries for rows or index entries on one consistent state, and return a page for each query."""
        if self.state.head.moved_to:
            raise StateUnavailable(MOVED)
        return self.ask(lambda state: [answer(self._unless_emptied(state), question) for question in questions])

    def _unless_emptied(self, state: RecordsState) -> RecordsState:
        if self._is_emptied:
            raise StateUnavailable(_EMPTIED)
        return state

    async def take_due(self, now_ms: int, limit: int, under_way: Container[int]) -> list[StoredCall]:
        """Return up to `limit` scheduled calls that are to be made next, the earliest first.

        All calls in the list are due at `now_ms`, except perhaps the last: the list stops after the first call that is
        not due yet. Calls whose numbers (ids) are in `under_way` are left out.
        """
        return self.due(limit, under_way, now_ms) if limit else []

    def is_alive(self, actor: str, epoch: int) -> bool:
        """Return whether the activation with this epoch is the actor's latest, as far as this node knows."""
        record = self.ask(lambda state: state.version_of(actor))
        return record is not None and record[0] == epoch

    def counts(self) -> Counts:
        """Count the actors' records, their scheduled calls, and those calls that are parked (no longer retried).

        The result also has the time at which the next scheduled call is due.
        """
        head = self.state.head
        return Counts(head.records, head.calls, head.parked, next((call.at_ms for _, call in self.due(1)), None))

    def life(self, actor: str, epoch: int) -> Life | None:
        """Return the actor's record for the activation with this epoch.

        Return None if a node has since taken the actor over for a newer activation. Raises the same errors as `apply`.
        """
        return self.ask(lambda state: state.life(actor, epoch))

    def due(self, limit: int, skip: Container[int] = (), until_ms: float = math.inf) -> list[StoredCall]:
        """Return the scheduled calls to try next, earliest first. Raises the same errors as `apply`.

        `RecordsState.due` describes the arguments.
        """
        return self.ask(lambda state: state.due(limit, skip, until_ms))

    def _write_soon(self) -> None:
        """Start writing the recent changes from memory to the SQLite tables. The caller must hold the lock.

        If the previous write is still running, do nothing, unless the changes take too much memory. In that case, wait
        for the previous write, and then start.
        """
        if self._writing.done() or self.state.recent.weight >= _MOST_BYTES:
            self._interrupt_erasure()
            self._writing.result()
            self._writing = self._begin_to_write()

    def _begin_to_write(self) -> Future[Any]:
        state = self.state
        head = dump_head(state.head, self._owner)
        recent = state.take_recent()
        if self._thread is not None:
            return self._thread.submit(self._tables.write, recent, head, forget_before=state.oldest_span)
        self._tables.write(recent, head, forget_before=state.oldest_span)
        return self._writing

    def _fail(self, error: Exception) -> NoReturn:
        place = self._folder or "records of actors"
        if not is_damage(error):
            raise StoreFailed(f"{place}: {error}") from error
        if self._folder is not None:
            distrust(self._folder, str(error))
        advice = "Restart the node: it gets the records from its log or the other members, or says how to save them"
        raise StoreCorrupt(f"{place}: {error}. {advice}") from error

    # ------------------------------------------------------------ the file

    def flush(self) -> None:
        """Wait until all log entries that were applied so far are written to the SQLite tables.

        This blocks, so do not call it in the event loop.
        """
        self._in_turn(self._begin_to_write)

    def _in_turn(self, begin: Callable[[], Future[_Answer]]) -> _Answer:
        """Wait until no other work runs on the SQLite tables, start new work with `begin`, and return its result."""
        try:
            while True:
                writing = self._writing
                writing.result()
                with self._lock:
                    if not self._is_whole:
                        raise StoreFailed(f"{self._folder}: an entry was applied in part, so the file stays without it")
                    if self._writing is writing:
                        self._writing = work = begin()
                        break
            return work.result()
        except (sqlite3.Error, OSError) as error:
            self._fail(error)

    def _erase(self, *, with_answers: bool) -> str:
        """Remove all traces of deleted data from the records file; see `SqliteTables.erase`.

        Return an empty string on success, or else the reason why it was not possible.

        The machine keeps applying log entries meanwhile. This blocks, so do not call it in the event loop. It raises
        the same errors as `apply`.
        """

        def begin() -> Future[str]:
            if self._thread is None or not self._is_restored or not self._may_erase:
                refusal = Future[str]()
                refusal.set_result("the node stops, or gets its records from another member")
                return refusal
            span = self.state.oldest_span
            self._erasing = self._thread.submit(self._tables.erase, forget_before=span, with_answers=with_answers)
            return self._erasing

        self.flush()
        return self._in_turn(begin)

    def _stop_erasing(self) -> None:
        """Interrupt a running `_erase`, and make all later calls of it return at once.

        The node is stopping then, so writes no longer outlast another program's lock either. The log has their changes.
        """
        self._tables.outlasts_locks = False
        with self._lock:
            self._may_erase = False
            self._interrupt_erasure()

    def _interrupt_erasure(self) -> None:
        """Interrupt `_erase`, if it is now removing deleted data from the file. The caller must hold the lock."""
        if self._writing is self._erasing and not self._writing.done():
            self._tables.interrupt()

    def sync(self) -> None:
        """Write all applied entries to the file, and make the file durable."""
        self.flush()
        try:
            with self._file_lock:
                self._tables.sync()
        except OSError as error:
            self._fail(error)

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        """Return the index of the last log entry that the records file reflects, and a copy of that file in pieces.

        The machine may keep writing to the file while the caller reads the pieces. SQLite pages that change meanwhile
        need extra disk space. If the disk has no room for them, reading the pieces raises StoreFailed.
        """
        while True:
            self.flush()  # which also deletes some garbage
            begun = self._in_turn(partial(self._submit, self._begin_copy))
            if isinstance(begun, Exception):
                self._fail(begun)
            if begun is not None:
                return begun

    def _submit(self, work: Callable[[], _Answer]) -> Future[_Answer]:
        """Run `work` in the thread that writes the tables, or at once for in-memory tables. Return its future."""
        if self._thread is not None:
            return self._thread.submit(work)
        done = Future[_Answer]()
        done.set_result(work())
        return done

    def _begin_copy(self) -> tuple[int, SizedPieces] | Exception | None:
        """Begin a snapshot of the records file. Return the index of its last log entry, and the pieces of the copy.

        Rows that were deleted in bulk are removed from the file only gradually. While the file still has such rows,
        return None, and the caller tries again.

        An error is returned instead of raised. This method is queued like a write to the file, and an exception would
        count as a failed write, which stops all later writes.
        """
        try:
            if self._tables.has_garbage():
                return None
            if self._folder is None:
                return _copy_of_memory(self._tables)
            index, copy = self._tables.begin_copy()
        except (Damaged, sqlite3.Error, OSError) as error:
            return error
        return index, SizedPieces(self._pieces_of(copy), copy.size, copy.close)

    def _pieces_of(self, copy: Copy) -> Iterator[bytes]:
        with closing(copy):
            try:
                yield from copy.pieces()
            except (Damaged, OSError) as error:
                self._fail(error)

    def _check_records(self) -> None:
        """Check the whole records file for damage. Raises the same errors as `apply`.

        A backup calls this before it copies the file, because the damage would otherwise show only at the restore.
        """
        if self._folder is None:
            return
        try:
            with closing(self._reopen()) as tables:
                tables.check()
        except (Damaged, sqlite3.Error) as error:
            self._fail(error)

    def export(self) -> Iterator[Recent]:
        """Yield the whole content of the SQLite tables in batches. Raises the same errors as `apply`.

        Call this only after the actors' records have stopped changing. It blocks, so do not call it in the event loop.
        """
        self.flush()
        with nullcontext(self._tables) if self._folder is None else closing(SqliteTables(self._tables.path)) as tables:
            try:
                yield from tables.export(self.state.oldest_span)
            except (Damaged, sqlite3.Error) as error:
                self._fail(error)

    def _snapshot(self) -> AbstractContextManager[Snapshot]:
        """Return a context manager that opens a read-only view of the records, for use in another thread.

        If the records are kept only in memory, the view is a copy. An in-memory SQLite database has just one
        connection, and the other thread must not share it.
        """
        if self._folder is not None:
            return reading(self._reopen)
        copy = self._reopen()
        self._tables.copy_into(copy)
        return reading(lambda: copy)

    def _reopen(self) -> SqliteTables:
        """Write all applied entries to the records file, and open that file a second time, for another thread.

        If the records are only in memory, return empty tables.
        """
        self.flush()
        with self._file_lock:
            self._unless_emptied(self.state)
            return SqliteTables(self._tables.path)

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        """Replace all records with a snapshot as of entry `index`, which arrives as a stream of pieces.

        The old records are deleted first if the disk has too little room for both.
        """
        self._is_restored = False
        self.flush()
        try:
            start = next(pieces, b"")
            size = Header.parse(start).size
            if self._tables.path is not None and must_delete(self._tables.path, size) and self.applied_index:
                self._replace_with(None)
            with draft_in(self._folder) as draft:
                write_draft(draft, chain([start], pieces))
                with closing(SqliteTables(draft)) as tables:
                    head = tables.adopt(self._owner)
                if head.index != index:
                    raise InternalError(f"the copy of the records is as of entry {head.index}, not {index}")
                self._replace_with(draft)
        except (Damaged, sqlite3.Error) as error:
            kind = StoreCorrupt if is_damage(error) else StoreFailed
            raise kind(f"the copy of the records: {error}") from error
        self._is_restored = True

    def _replace_with(self, draft: Path | None) -> None:
        """Replace the records with the closed SQLite file `draft`, or with empty tables if it is None."""

        def replace_at_once() -> Future[Any]:
            self._replace_tables(draft)  # under the lock, so that the event loop asks no closed tables
            return self._writing

        with self._file_lock:
            self._in_turn(replace_at_once)

    def _replace_tables(self, draft: Path | None) -> None:
        path = self._tables.path
        if path is not None:
            self._tables.close()
            if draft is None:
                delete(path)
                self._tables = SqliteTables.create(path, self._owner)
            else:
                put_in_place(draft, path)
                self._tables = SqliteTables(path)
            trust_again(path.parent)
        else:
            with closing(SqliteTables(draft)) as tables:
                tables.copy_into(self._tables)
        self.state = RecordsState(self._tables, self._tables.head()[0])
        self._is_emptied = draft is None

    def close(self) -> None:
        """Write all applied entries to the records file, and close the file. Raises StoreFailed.

        If `apply` has failed earlier, nothing more is written.
        """
        self._tables.outlasts_locks = False
        try:
            if self._is_whole:
                self.sync()
        finally:
            if self._thread is not None:
                self._thread.shutdown()
            with self._lock:  # sqlite3 crashes the process if the event loop uses a connection while it closes
                self._tables.close()


def _copy_of_memory(tables: SqliteTables) -> tuple[int, SizedPieces]:
    """Return a snapshot of in-memory tables: the index of their last log entry, and their bytes in pieces.

    The tables are copied to a temporary file and read back, because that works with every build of SQLite.
    """
    with draft_in(None) as draft:
        with closing(SqliteTables(draft)) as copy:
            tables.copy_into(copy)
        index = index_of(draft)
        data = draft.read_bytes()
    pieces = (data[start : start + PIECE_BYTES] for start in range(0, len(data), PIECE_BYTES))
    return index, SizedPieces(pieces, len(data))


class LoneLog:
    """Stands in for the Raft log on a node that runs without Raft.

    It stores nothing, and applies each entry at once to a state machine in memory.

    Args:
        check: Called before each entry. It raises OrbitError if the records must not be kept only in memory, for
            example because the cluster has other members.
    """

    _is_private = True

    def __init__(self, machine: RecordsMachine, check: Callable[[], None] = lambda: None) -> None:
        self._machine = machine
        self._check = check

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        """Apply `data` to the in-memory state machine at once as the next log entry, and return the machine's reply.

        On a node without Raft, this stands in for `RaftConsensus.propose`.
        """
        self._check()
        return self._machine.apply(self._machine.applied_index + 1, data)
