"""Keeps actors' records in PostgreSQL. `PostgresStore` replaces both the Raft log and its state machine.

**Entries.** The node applies a journal's entry to an excerpt of the tables, by the same rules as with Raft. One
statement then checks that the rows of the excerpt are unchanged, and writes the effects and the reply. If a row has
changed, nothing is written, and the node reads and decides again. An entry whose connection broke is resent. It then
either finds its reply, or keeps the first statement from taking effect later. Nodes wait for each other only where they
touch the same rows.

**The index of an entry.** There is no log. An entry's index is the database's clock in microseconds, or more: it
exceeds the indexes in all rows that the entry has read. An attempt of a transaction counts as begun `_MARGIN_MS` ago,
or at the last abort of its id. The margin exceeds all errors of the clock and of its estimates, so every later abort
refuses the attempt.

**Lost changes.** After a failover or a restore, an activation may have a version that its record lacks. A transaction
that is refused for that reason ends the activation's epoch. The actor's node notices this, wherever the transaction
ran.

**Scheduled calls.** Each node leases calls that are due, and renews the leases while it makes the calls. It leaves the
calls of other clusters alone; see `presence`.

Results of transactions do not expire during an outage. A member takes actors only while it can write, and gives them up
if it cannot save for about 7 s while another member with the same actor types can. The others take over a crashed
node's started scheduled calls after 10 s.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import random
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Final, TypeVar, cast

from orbit_lite._base.backoff import Backoff
from orbit_lite.actors.store.dump import Snapshot
from orbit_lite.actors.store.entry import Entry, read_entry
from orbit_lite.actors.store.layers import Result, StoredCall
from orbit_lite.actors.store.ports import Counts
from orbit_lite.actors.store.postgres.authors import Author
from orbit_lite.actors.store.postgres.connection import Conflict
from orbit_lite.actors.store.postgres.database import Database
from orbit_lite.actors.store.postgres.excerpt import SCANS, Excerpt, is_upkeep
from orbit_lite.actors.store.postgres.presence import IS_OURS, Presence
from orbit_lite.actors.store.postgres.reading import ActorRead, RowRead
from orbit_lite.actors.store.postgres.scans import Hit
from orbit_lite.actors.store.postgres.schema import MAX_SKEW_MS, NOW_MS, Writes, entry_statement
from orbit_lite.actors.store.postgres.seen import SeenRecords
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.errors import Executed, OrbitError, StateUnavailable
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_to_text, key_of
from orbit_lite.model.records import Life, TransactionEnd
from orbit_lite.model.rows import GetRows, Page, Question, ScanRows
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite

_Answer = TypeVar("_Answer")

#: Entries of this version have rows or index keys, which need version 2 of the schema.
_WITH_ROWS: Final = 3
_MARGIN_MS: Final = 60_000 + MAX_SKEW_MS
#: Attempts to write a conflicting entry before the journal takes over the retries, and the pauses in between.
_ATTEMPTS: Final = 8
_PAUSE: Final = Backoff(0.002, longest=0.2, growth=2.0)
#: The numbers that one step of the sequence has at least, and the seconds for which a node keeps the unused ones.
_NUMBERS: Final = 100_000
_NUMBERS_KEPT: Final = 10.0
#: Seconds for which a read is retried.
_READ_PATIENCE: Final = 2.0
#: The most activations that are queued for a check, and the most that are remembered as ended.
_MAX_ACTIVATIONS: Final = 1_000
_EPOCHS: Final = "SELECT id, epoch FROM $schema.records WHERE id = ANY(:keys::BYTEA[])"
_END_EPOCH: Final = "UPDATE $schema.records SET epoch = greatest(epoch + 1, :index) WHERE id = :id AND epoch = :epoch"
#: A commit whose wait for the standby was interrupted is visible, and a failover would lose it. A write waits again.
_CONFIRM: Final = "UPDATE $schema.journals SET span = span WHERE id = :id RETURNING 1"

#: A lease covers one due time of a call, `leased_for`. So it ends when the call is postponed or repeats.
_LEASE_MS: Final = 10_000
#: It returns only numbers: a server that cannot send a long reply to a frozen node would keep its locks.
#: Each `at_ms > 0` lets the plan use the partial index `calls_due`; a parameter alone does not.
_TAKE: Final = f"""
WITH chosen AS (
    SELECT id FROM $schema.calls
    WHERE at_ms > 0 AND at_ms <= :now::BIGINT AND id <> ALL(:ours::BIGINT[])
    AND (leased_for <> at_ms OR leased_ms < {NOW_MS}) AND {IS_OURS}
    ORDER BY at_ms, id LIMIT :most FOR UPDATE SKIP LOCKED
), taken AS (
    UPDATE $schema.calls SET leased_for = at_ms, leased_ms = {NOW_MS} + {_LEASE_MS}
    WHERE id = ANY(ARRAY(SELECT id FROM chosen)) RETURNING at_ms, id
)
SELECT * FROM taken UNION ALL
(SELECT at_ms, id FROM $schema.calls WHERE at_ms > 0 AND at_ms > :now::BIGINT ORDER BY at_ms, id LIMIT 1)
"""
_RENEW: Final = f"""
UPDATE $schema.calls SET leased_ms = {NOW_MS} + {_LEASE_MS}
WHERE id = ANY(ARRAY(SELECT id FROM $schema.calls WHERE id = ANY(:ours::BIGINT[]) FOR UPDATE SKIP LOCKED))
"""


class PostgresStore:
    """Keeps actors' records in PostgreSQL: applies log entries to the database, and answers queries from there.

    It implements both `Log` and `Store`. Until the store is ready for requests, its attribute `waits` holds a text with
    the reason. The class `Upkeep` does the periodic work, such as deleting expired data.

    Args:
        check_members: Raises OrbitError unless all members of the cluster can use version 2 of the schema.
    """

    reports_commits = _needs_parts = False
    _is_private = True

    def __init__(self, database: Database, check_members: Callable[[], Awaitable[None]]) -> None:
        self.database = database
        self._check_members = check_members
        self.presence = Presence(str(database))
        self._seen = SeenRecords()
        self._claimed_records: dict[str, Life | None] = {}  # of the last entry's claims, until they are asked for
        self._numbers = range(0)  # for scheduled calls
        self._drawn_at = -math.inf
        self._authors: defaultdict[str, Author] = defaultdict(Author)
        #: Why the records cannot be used yet.
        self.waits = f"this node has not opened {database} yet"
        self.counted = Counts()
        self.on_recorded: Callable[[], None] | None = None
        self.is_soon: Callable[[float], bool] = lambda _: True
        #: Called with the actors whose epoch has ended, and whose activation may still answer reads.
        self.on_ended: Callable[[list[str]], object] = lambda _: None
        self._listeners: list[tuple[Callable[[TransactionEnd], None], Collection[str]]] = []
        self._awaited: set[str] = set()  # transactions that had actors locked at the last poll
        self._doubted: set[tuple[str, int]] = set()
        self._ended: dict[tuple[str, int], None] = {}
        self._renewed_ms = 0
        #: How many entries this node has written.
        self.writes = 0
        self._conflicts = 0

    @property
    def problem(self) -> str:
        """Why the records cannot be used now, or an empty string if they can."""
        failure = self.database.reader.failure or self.database.writer.failure
        return self.waits if failure is None else failure.message

    @property
    def applied_index(self) -> int:
        """A lower bound on the index of any log entry that is written from now on.

        With PostgreSQL, an entry's index is at least the database's clock in microseconds. So the bound is that clock,
        minus a safety margin.
        """
        return max(0, self.database.now_ms - _MARGIN_MS) * 1000

    def _backlog(self) -> None:
        """Return None, which means that the next log entry need not wait for earlier writes.

        This store never lags behind, because it writes each entry to the database before it answers.
        """

    def counts(self) -> Counts:
        """Return the numbers of records and scheduled calls, as of the last periodic count."""
        return self.counted

    def samples(self) -> Iterator[Sample]:
        """Yield this node's database metrics."""
        yield Sample("orbit_actor_database_up", int(not self.problem))
        yield Sample("orbit_actor_database_writes_total", self.writes)
        yield Sample("orbit_actor_database_conflicts_total", self._conflicts)

    # ------------------------------------------------------------ entries

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        """Apply an encoded log entry to the database, and return the entry's reply.

        Raises:
            OrbitError: The attempt failed. The error's `executed` says whether the entry may still have taken effect.
        """
        if not data:  # a question for a version: no other node reads this node's entries, only what they write
            await self._excerpt_for(version)
            return b""
        entry = read_entry(data)
        author = self._authors[entry.journal]
        entry = entry._replace(journal=author.name_for(entry.journal, entry.number))
        for attempt in range(_ATTEMPTS):
            try:
                excerpt, reply, writes = await self._decide(entry, presumes=not attempt)
            except OrbitError as error:
                error.executed = Executed.NO
                raise
            statement, values = (_CONFIRM, {}) if writes is None else entry_statement(writes)
            values.update(id=key_of(entry.journal), number=entry.number, reply=reply)
            values.update(now_ms=excerpt.now_ms, span=excerpt.now_ms // SPAN_MS)
            with suppress(Conflict):
                if await self.database.writer.run(statement, **values):
                    self.writes += 1
                    author.written = entry.number
                    self._note_written(excerpt, writes)
                    await self._end_epochs(excerpt.stale)
                    return reply
            self._conflicts += 1
            if attempt:
                await asyncio.sleep(_PAUSE.after(attempt, random.random()))
        raise StateUnavailable(f"other nodes keep changing the same rows in {self.database}")

    def _note_written(self, excerpt: Excerpt, writes: Writes | None) -> None:
        """Update the caches after a log entry was written. If it has scheduled a call for soon, call `on_recorded`.

        Args:
            writes: The entry's database writes, or None if an earlier attempt to write the entry has already made them.
        """
        self._claimed_records = excerpt.claimed_records
        if writes and excerpt.version > 1:
            excerpt.note_written(writes, self._seen)
        first_due = 0 if writes is None else excerpt.applied.first_due
        if self.on_recorded is not None and first_due < math.inf and self.is_soon(first_due):
            self.on_recorded()

    async def _decide(self, entry: Entry, *, presumes: bool) -> tuple[Excerpt, bytes, Writes | None]:
        """Compute the effects of a log entry, without writing them. Load database rows as they are needed.

        Args:
            presumes: Whether to guess rows from this node's cache where possible, instead of loading them.

        Returns:
            The `Excerpt` with the loaded rows, the entry's reply, and the writes to make.
        """
        calls = [call for commit in entry.commits for change in commit.changes for call in change.stored_calls]
        last_number = 0
        if calls:
            has_order = not all(is_upkeep(method, arguments) for _, _, method, arguments, _, _ in calls)
            last_number = await self._take_numbers(len(calls), must_draw=has_order or not presumes)
        elif not presumes:
            await self.database.read_clock()
        excerpt = await self._excerpt_for(entry.version)
        if presumes:
            excerpt.presume(entry, self._seen)
        return excerpt, *await self._complete(excerpt, lambda: excerpt.apply(entry, last_number))

    async def _take_numbers(self, count: int, *, must_draw: bool) -> int:
        """Reserve `count` consecutive numbers for new scheduled calls. Return the first of them minus one.

        Calls that are due at the same time are made in the order of their numbers. This node fetches numbers from a
        PostgreSQL sequence in blocks, and usually continues with its current block. With `must_draw` it fetches a new
        block, so that the numbers are higher than any that a node has used so far.

        After a failover, the sequence may hand out a number that is already in use. The SQL statement that stores a
        call with that number then fails.
        """
        is_old = time.monotonic() - self._drawn_at > _NUMBERS_KEPT or self.last_outage >= self._drawn_at
        if must_draw or is_old or count >= len(self._numbers):
            [first] = await self.database.read_clock("nextval('$schema.call_numbers')")
            self._numbers, self._drawn_at = range(first, first + _NUMBERS), time.monotonic()
        last_number, self._numbers = self._numbers[0], self._numbers[count:]
        return last_number

    async def _excerpt_for(self, version: int) -> Excerpt:
        """Return an empty `Excerpt` (a local copy of database rows) in which to apply a log entry.

        `version` is the version of the entry's format. If that format needs a newer database schema, upgrade the schema
        first.
        """
        while (excerpt := self._excerpt()).version == 1 and version >= _WITH_ROWS:
            await self.database.read_clock()
            if self.database.version == 1:
                await self._check_members()
                await self.database.upgrade()
        return excerpt

    async def _end_epochs(self, stale: Collection[tuple[str, int]]) -> None:
        for actor, epoch in stale:
            with suppress(OrbitError):  # the next refusal tries again
                await self.database.writer.run(
                    _END_EPOCH, id=key_of(actor), epoch=epoch, index=self.database.now_ms * 1000
                )
                self._note_ended([(actor, epoch)])

    def _note_ended(self, ended: Collection[tuple[str, int]]) -> None:
        if news := [activation for activation in ended if activation not in self._ended]:
            self._ended = dict.fromkeys([*self._ended, *news][-_MAX_ACTIVATIONS:])
            self.on_ended([actor for actor, _ in news])

    def _excerpt(self) -> Excerpt:
        if self.waits:
            raise StateUnavailable(self.problem)
        return Excerpt(self.database.now_ms, self.database.version, self.presence)

    async def _complete(self, excerpt: Excerpt, work: Callable[[], _Answer]) -> _Answer:
        """Run `work`, load the database rows that it lacked into `excerpt`, and repeat until it lacks no row."""
        while True:
            answer = work()
            if not excerpt.missing:
                return answer
            for lookup, rows in (await self.database.load(excerpt.missing)).items():
                excerpt.add(lookup, rows)

    # ------------------------------------------------------------ questions

    async def read(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        """Run a query function on the records, loading the rows that it needs. The function may run several times."""
        return await self._patiently(lambda: self._read(question))

    async def _claimed_record(self, actor: str, epoch: int) -> Life | None:
        """Return the actor's record, or None unless `epoch` is the number of the actor's latest activation."""
        claimed = self._claimed_records.pop(actor, None)
        if claimed is not None and claimed.epoch == epoch:
            return claimed
        return await self.read(lambda state: state.life(actor, epoch))

    async def _pages(self, questions: Sequence[Question]) -> list[Page]:
        """Run several queries for rows or index entries on one consistent state, and return a page for each query."""
        return await self._patiently(lambda: self._scan(questions))

    def _snapshot(self) -> AbstractContextManager[Snapshot]:
        """Return a context manager that opens a read-only view of the tables. Entering it blocks."""
        return self.database.snapshot()

    async def _patiently(self, read: Callable[[], Awaitable[_Answer]]) -> _Answer:
        loop = asyncio.get_running_loop()
        deadline, failures = loop.time() + _READ_PATIENCE, itertools.count(1)
        while True:
            try:
                return await read()
            except StateUnavailable:
                if loop.time() >= deadline:
                    raise
            await asyncio.sleep(_PAUSE.after(next(failures), random.random()))

    async def _read(self, question: Callable[[RecordsState], _Answer]) -> _Answer:
        excerpt = self._excerpt()
        answer = await self._complete(excerpt, lambda: question(excerpt.state()))
        if excerpt.shows_commit:
            await self.database.confirm()
        return answer

    async def _scan(self, questions: Sequence[Question]) -> list[Page]:
        """Run queries for rows or actors in one SQL statement, and return a page of results for each query.

        An actor's rows are stored under an id that is kept in the actor's record. To save a round trip, a query guesses
        that id, and reads the record too. If the record shows that the guess was wrong, all queries run again.
        """
        if self.waits:
            raise StateUnavailable(self.problem)
        seen = self._seen
        reads = [RowRead(one, seen) if isinstance(one, GetRows | ScanRows) else ActorRead(one) for one in questions]
        while True:
            lookup = SCANS, tuple([scan for read in reads for scan in read.scans()])
            hits = iter(cast(list[list[Hit]], (await self.database.load([lookup]))[lookup]))
            pages = [read.page(hits) for read in reads]
            if None not in pages:
                return cast(list[Page], pages)

    async def take_due(self, now_ms: int, limit: int, under_way: Collection[int]) -> list[StoredCall]:
        """Lease the scheduled calls that are due, so that no other node makes them, and return them.

        This also renews the leases of the calls in flight, whose numbers are in `under_way`.

        If another call falls due later, the list ends with a placeholder that tells the caller when to ask again. The
        placeholder is an empty call in which only the time is set.
        """
        database, ours = self.database, list(under_way)
        try:
            if ours and abs(database.now_ms - self._renewed_ms) > _LEASE_MS / 4:
                await database.reader.run(_RENEW, ours=ours)
                self._renewed_ms = database.now_ms
            share = self.presence.share()
            rows = await database.reader.run(_TAKE, now=now_ms, most=limit, ours=ours, **share) if limit else []
        except Conflict:  # a server that serializes everything has given the calls to another node
            return []
        numbers = [number for at_ms, number in sorted(rows) if at_ms <= now_ms]
        taken = await self._read(lambda state: [state.call(number) for number in numbers])
        return [
            *(stored for stored in taken if stored is not None and 0 < stored[1].at_ms <= now_ms),
            *(("", lite.RecordedCall(at_ms=at_ms)) for at_ms, _ in rows if at_ms > now_ms),
        ]

    # ------------------------------------------------------------ what other nodes have written

    @property
    def last_outage(self) -> float:
        """The last `time.monotonic` at which the database failed this node or kept it waiting; -inf if never."""
        return self.database.last_outage

    @property
    def has_strangers(self) -> bool:
        """Whether a node of another cluster was using the same records at the last poll."""
        return self.presence.has_strangers

    @property
    def sole_period(self) -> int:
        """The number of the present period in which only this cluster uses the records; 0 if others do, too."""
        return self.presence.sole_period

    async def runs_of_strangers(self, actor: AddressableReference) -> list[str]:
        """Return the ids of the actor's workflow runs that nodes of other clusters execute. Raises OrbitError."""

        async def read() -> list[str]:
            excerpt = self._excerpt()
            return await self._complete(excerpt, lambda: excerpt.runs_of_strangers(actor_to_text(actor)))

        return await self._patiently(read)

    def listen(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        """Call `listener` when `poll` finds that a transaction in `wanted` was aborted. Commits are not reported."""
        self._listeners.append((listener, wanted))

    def is_alive(self, actor: str, epoch: int) -> bool:
        """Return False if the activation with this epoch is known to have ended, and True otherwise.

        This also makes the next `poll` check the activation in the database.
        """
        if len(self._doubted) < _MAX_ACTIVATIONS:
            self._doubted.add((actor, epoch))
        return (actor, epoch) not in self._ended

    async def poll(self) -> None:
        """Ask the database which activations have ended, and which transactions were aborted.

        An activation is checked only if it was passed to `is_alive` since the last poll. A transaction is checked only
        if a listener (see `listen`) was already waiting for it at the last poll, and is still waiting.
        """
        doubted, self._doubted = self._doubted, set()
        if doubted:
            epochs = dict(await self.database.reader.run(_EPOCHS, keys=[key_of(actor) for actor, _ in doubted]))
            self._note_ended([(actor, epoch) for actor, epoch in doubted if epochs.get(key_of(actor)) != epoch])
        before, self._awaited = self._awaited, {name for _, wanted in self._listeners for name in wanted}
        slow = before & self._awaited
        excerpt = self._excerpt()

        def look() -> list[tuple[str, Result | None]]:
            state = excerpt.state()
            return [(name, state.result(name)) for name in slow]

        for name, result in await self._complete(excerpt, look):  # it acknowledges no commit, so it confirms none
            for listener, wanted in self._listeners:
                if result is not None and result[2] is None and name in wanted:
                    listener(TransactionEnd(name, result[1]))
