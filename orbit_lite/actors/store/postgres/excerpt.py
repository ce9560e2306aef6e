"""Lets the rules in store/rules.py, which do no I/O, run on PostgreSQL: an excerpt has the few rows that they need.

An excerpt does no I/O either. It treats a row that it lacks as absent, and notes that row in `missing`. The store loads
the missing rows and runs the rules again, until nothing is missing. So only the rules know which rows matter.

An actor's rows and index entries change only together with its record, so the check of the record covers them.

A large value that has not changed is not written again. So an activation and the filling of an index send no state back
to the database, and the retry of a scheduled call does not send its arguments.

**Unique keys.** A statement cannot check that no index entry has appeared since a read. So each unique key has a
*guard*, a row of its own. A node first reads the guard, then the actors that have the key, and writes the guard if it
takes the key. If two nodes do so at once, one of them finds the guard changed, and decides again.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Container, Generator, Iterator, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final, TypeAlias, cast
from weakref import proxy

from orbit_lite.actors.store.entry import Entry
from orbit_lite.actors.store.index_entries import IndexEntries, reservations_of
from orbit_lite.actors.store.layers import Answer, Recent, Record, Result, StoredCall, StoredSpace, Tables
from orbit_lite.actors.store.postgres.keys import entry_rows, guard_of, past, stored_entries
from orbit_lite.actors.store.postgres.presence import IS_RECOVERY, Presence, executor_of, next_entry, row_id
from orbit_lite.actors.store.postgres.reading import scan_of_actors, scan_of_key
from orbit_lite.actors.store.postgres.scans import Scan
from orbit_lite.actors.store.postgres.schema import (
    ANSWERS,
    BODY_END,
    CALLS,
    CALLS_BY_NAME,
    DROPPED,
    ENTRIES,
    JOURNALS,
    RECORDS,
    REPEATED,
    ROWS,
    SAVED,
    TRANSACTIONS,
    RecordRow,
    Row,
    Table,
    Verb,
    Writes,
)
from orbit_lite.actors.store.postgres.seen import MOST_ROWS, Seen, SeenRecords
from orbit_lite.actors.store.retention import SPAN_MS, span_of
from orbit_lite.actors.store.rows import Rows, pack_spaces, unpack_spaces
from orbit_lite.actors.store.rules import Head, RecordsState
from orbit_lite.model.actor_text import PLAIN, key_of
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import RECOVERY, UNCLAIMED, UPKEEP, Change, Life
from orbit_lite.model.rows import ScanActors
from orbit_proto.orbit import lite

#: A query, and what it looks for: one of its `:keys`, or a tuple with the values `:a`, `:b` and `:c`.
Lookup: TypeAlias = tuple[str, Any]
#: Table, id and row; None: the row is deleted.
_Changed: TypeAlias = tuple[Table, Any, Row | None]

#: Stands in for the query of a lookup that has a tuple of `Scan`, which see one moment. Its rows are each scan's hits.
SCANS: Final = "scans"
_BY_ID: Final = {
    **{table: table.select() for table in (TRANSACTIONS, CALLS, ANSWERS, REPEATED, JOURNALS)},
    **{
        table: f"SELECT id AS wanted, {', '.join(RecordRow._fields)} FROM {SAVED[version]}"
        " WHERE id = ANY(:keys::BYTEA[])"
        for version, table in RECORDS.items()
    },
}
_HAS_ROW: Final = "SELECT id FROM $schema.actor_rows WHERE id = ANY(:keys::BYTEA[])"
_CALLS_OF, _CALL_NAMED = CALLS.select("actor_id"), CALLS.select("name_id")
#: The queries whose empty results the statement checks, with their tables.
_MAY_LACK: Final = {_CALL_NAMED: CALLS_BY_NAME, _BY_ID[ANSWERS]: ANSWERS, _BY_ID[REPEATED]: REPEATED}
_RECOVERIES_OF: Final = f"{_CALLS_OF} AND {IS_RECOVERY}"
#: The queries for `:keys` whose rows may come in several replies, each with the column that may be large.
#: The query for transactions is not among them: `Journal.begin` must see two of its rows at one moment.
LARGE_COLUMNS: Final = {
    **{_BY_ID[table]: "state" for table in RECORDS.values()},
    **dict.fromkeys((_BY_ID[CALLS], _CALLS_OF, _CALL_NAMED), "body"),
    _BY_ID[ANSWERS]: "result",
    _BY_ID[REPEATED]: "answers",
}
#: The position of a column in a row of the calls.
_NAME_ID: Final = 3
_CALLS: Final = f"SELECT {', '.join(CALLS.columns)} FROM $schema.calls"
_CALLS_AT: Final = f"{_CALLS} WHERE at_ms >= 0 AND at_ms = :a::BIGINT AND id > :b::BIGINT ORDER BY at_ms, id LIMIT :c"
#: `at_ms > 0` lets the plan use the partial index `calls_due`.
_DUE: Final = f"{_CALLS} WHERE at_ms > 0 AND (at_ms, id) > (:a::BIGINT, :b::BIGINT) ORDER BY at_ms, id LIMIT :c"
#: The queries for `:c` calls that follow the time `:a` and the number `:b`.
CALL_PAGES: Final = (_CALLS_AT, _DUE)
#: The calls that `due` reads at once.
_DUE_PAGE: Final = 16
_NAMES: Final = "SELECT name FROM {} WHERE id >= :a AND id < :b AND version > 0 ORDER BY id LIMIT :c"
#: Larger than any index, and than the number of any scheduled call.
_LAST: Final = 1 << 62
_PLAIN_RECORD: Final = Seen(0, 0)
_NO_RECORD: Final = RecordRow(b"")


def _key_within(actor: str, name: str) -> bytes:
    return key_of(f"{name} {actor} {len(actor)}")


def _place_of_result(call: str, actor: str) -> tuple[Table, bytes]:
    return (ANSWERS, _key_within(actor, call)) if actor else (TRANSACTIONS, key_of(call))


def _stored_call(row: Row) -> StoredCall:
    """Decode a scheduled call from a database row whose last two columns are `actor` and `body`."""
    return row[-2].decode(), lite.RecordedCall.FromString(row[-1])


def _is_recovery(call: lite.RecordedCall) -> bool:
    return call.method == WORKFLOW and call.arguments.startswith(RECOVERY)


def is_upkeep(method: str, arguments: str) -> bool:
    """Return whether a scheduled call is an internal call of a workflow run or a queue.

    Examples are the call that restarts a run after a crash, and the call that deletes an expired run.
    """
    return method == WORKFLOW and arguments.startswith(UPKEEP)


def rows_of(recent: Recent, index: int, span: int, call_entries: Mapping[int, int]) -> Iterator[_Changed]:
    """Convert the changes in `recent` to database rows, and yield each as (table, id, row). None means a deleted row.

    Changes of actors' records and of index entries are left out.

    Args:
        index: The index of the log entry that makes the changes.
        span: The number of the current period of time. It is stored with each saved result of a call, because all
            results of one period expire together.
        call_entries: Maps the number of a scheduled call to the value for its column `entry`. That value encodes which
            node owns the call. A call without an owner is not in the map.
    """
    for (call, actor), (_, _, result) in recent.results.items():
        table, key = _place_of_result(call, actor)
        yield table, key, (key, index, span_of(call, result, span), None if result is None else result.encode())
    for actor, answers in recent.repeated.items():
        key = key_of(actor)
        yield REPEATED, key, (key, span, json.dumps(answers).encode())
    for number, stored in recent.calls.items():
        if stored is None:
            yield CALLS, number, None
        else:
            actor, body = stored
            keys = key_of(actor), _key_within(actor, body.name)
            entry = call_entries.get(number, index)
            yield CALLS, number, (number, entry, *keys, body.at_ms, actor.encode(), bytes(body))
    for space, rows in recent.rows.items():
        for key, value in rows.items():
            yield ROWS, space + key, None if value is None else (space + key, value)
    for space, floor in recent.dropped.items():
        yield DROPPED, space, (space, past(space) if floor is None else space + floor)


def _stale(state: RecordsState, entry: Entry, reply: bytes, loaded: Container[bytes]) -> Iterator[tuple[str, int]]:
    """Yield (actor, epoch) for each activation whose state in memory turns out to differ from the stored state.

    `reply` is the store's reply to the log entry `entry`, and lists the refused transactions. This function examines
    the changes in those transactions. A change reveals a difference if it has the actor's current epoch, but is not
    based on the stored version. That happens when a failover of the database has lost writes.
    """

    def differs(change: Change) -> bool:
        # A step's receipt holds no lock, and tries again.
        if change.version == change.read and change.stored_calls:
            return False
        record = state.record(change.stored_actor)
        return record is not None and record[0] == change.epoch and record[1] != change.read

    for refused in lite.RecordsReply.FromString(reply).refused:
        commit = entry.commits[refused.position]
        # The rules stop at the first reason. Only if that is a version are the other records worth loading.
        if commit.transaction and any(key_of(one.stored_actor) in loaded and differs(one) for one in commit.changes):
            yield from ((change.stored_actor, change.epoch) for change in commit.changes if differs(change))


def _written(writes: Writes, table: Table) -> Iterator[Row]:
    return chain(writes.get(("insert", table), ()), writes.get(("put", table), ()), writes.get(("amend", table), ()))


def _replacement(table: Table, stored: Row, row: Row) -> tuple[Verb, Row]:
    """Return the cheapest write that turns the row `stored` into `row`, as (kind of write, values).

    A large value that has not changed is not sent to the database again.
    """
    if isinstance(stored, RecordRow) and isinstance(row, RecordRow):
        if row.version == stored.version and row.state == stored.state:
            return "amend", row
    elif table is CALLS:
        *columns, body = row
        beginning = stored[-1][:-BODY_END]
        if beginning and body.startswith(beginning):
            return "splice", (*columns, body.removeprefix(beginning))
    return "put", row


def _expected(change: Change, seen: SeenRecords) -> Seen | None:
    """Guess the stored record that a change will update, to avoid a database read. Return None if it must be read.

    If the actor has rows, guess only if the cache `seen` has exactly the version on which the change is based. If the
    cache lacks that version, the commit of that version may not have reached the database yet. A guess would then be
    unsafe: this node counts the actor's rows before it writes the change, and could miss the rows of that commit.
    """
    if not change.read or (seen.is_plain(change.stored_actor) and not change.stored_keys and not change.spaces):
        return _PLAIN_RECORD
    record = seen.get(change.stored_actor)
    return record if record is not None and record[:2] == (change.epoch, change.read) else None


class _Indexes(IndexEntries):
    """Looks up actors in indexes while a log entry is being applied.

    Actors that the log entry has changed are looked up in memory, and all other actors in the database.
    """

    def __init__(self, state: RecordsState, excerpt: Excerpt) -> None:
        super().__init__(state)
        self._excerpt = excerpt
        self._changed = state.recent.index_keys

    def holders(self, index: str, key: bytes, after: str = "", is_reversed: bool = False) -> Iterator[str]:
        stored = self._excerpt.holders(index, key)
        return chain(super().holders(index, key), (actor for actor in stored if actor not in self._changed))

    def lacking(self, prefix: str, names: Collection[str], after: str = "", is_reversed: bool = False) -> Iterator[str]:
        stored = self._excerpt.lacking(prefix, names)
        return chain(super().lacking(prefix, names), (actor for actor in stored if actor not in self._changed))


class Excerpt:
    """A local copy of the few database rows that one log entry or query needs.

    It implements `Tables`, so that the code which validates and applies commits can read those rows without I/O.

    Args:
        now_ms: The present time by the database's clock.
        version: The version of the schema.
        presence: What this node knows about the other nodes that use the schema.
    """

    def __init__(self, now_ms: int, version: int, presence: Presence) -> None:
        self._presence = presence
        self.now_ms = now_ms
        self.version = version
        #: The rows that are loaded or presumed, and what to load next.
        self.found: dict[Lookup, Sequence[Row]] = {}
        self.missing: set[Lookup] = set()
        #: Actors and epochs of the activations whose version `apply` has refused to a transaction.
        self.stale: set[tuple[str, int]] = set()
        #: Whether the excerpt has returned the result of a committed call or transaction; see `Database.confirm`.
        self.shows_commit = False
        self._records = RECORDS[version]
        self._guards: set[bytes] = set()
        self._changes = 0
        self._is_deciding = False  # on an entry
        self._is_presuming = False
        #: The ids of the records that were not loaded. Their rows have only the columns that the statement checks.
        self._presumed: set[bytes] = set()
        #: The records after the entry, and the activations that its claims have begun.
        self.applied: RecordsState
        self.claimed_records: dict[str, Life | None] = {}

    def state(self) -> RecordsState:
        """Return a `RecordsState` that reads the rows in this excerpt, and clear the set of `missing` rows.

        While the caller uses the state, it must hold references to both the state and this excerpt. The state refers
        to the excerpt only weakly, and the state's helper objects refer to the state only weakly.
        """
        self.missing = set()
        head = Head(index=_LAST, now_ms=self.now_ms, last_number=_LAST, parked=_LAST)
        # Each statement makes a state. With strong references back, their garbage would make the collector pause long.
        state = RecordsState(cast(Tables, proxy(self)), head)  # reading.py reads the rows
        state.rows = Rows(proxy(state))
        state.indexes = IndexEntries(proxy(state))
        state.head.horizon = state.oldest_span * SPAN_MS * 1000
        return state

    # ------------------------------------------------------------ entries

    def presume(self, entry: Entry, seen: SeenRecords) -> None:
        """Fill the excerpt with guesses of the rows that a log entry needs, so that most entries need no database read.

        The guesses come from the entry's commits and from the cache `seen`. A wrong guess does no harm: the SQL
        statement that writes the entry compares the guesses with the database, and writes nothing if they differ.
        """
        found, records = self.found, _BY_ID[self._records]
        self._is_presuming = True
        found[_BY_ID[JOURNALS], key_of(entry.journal)] = ()
        changes = [change for commit in entry.commits for change in commit.changes]
        # A claim and a fill keep the state, so they must know it.
        kept = {*entry.claims, *(one.stored_actor for one in changes if one.version == one.read and one.stored_keys)}
        for commit in entry.commits:
            if commit.transaction:
                found[_BY_ID[TRANSACTIONS], key_of(commit.transaction)] = ()
        for change in changes:
            actor = change.stored_actor
            if change.stored_calls or change.cancelled:
                self._presume_calls(change, seen)
            if actor in kept:
                continue
            kept.add(actor)
            key = key_of(actor)
            if change.epoch == UNCLAIMED:
                found[records, key] = ()
                for call in change.answers:
                    found[_BY_ID[ANSWERS], _key_within(actor, call)] = ()
            elif (record := _expected(change, seen)) is not None:
                presumed = RecordRow(key, change.epoch, change.read, keys=record.index_keys, spaces=record.spaces)
                found[records, key] = [presumed]
                self._presumed.add(key)
                for row, exists in record.has_row.items():
                    found[_HAS_ROW, row] = [()] if exists else ()

    def _presume_calls(self, change: Change, seen: SeenRecords) -> None:
        """Guess the stored rows of the scheduled calls that a change replaces or cancels, to avoid a database read.

        If a call's row is in the cache `seen`, assume that the database still has that same row. If the row is not
        cached and the actor has never been saved, assume that the call does not exist. Otherwise make no guess.
        """
        for name in (*change.cancelled, *map(itemgetter(0), change.stored_calls)):
            key = _key_within(change.stored_actor, name)
            if key in seen.calls:
                self.add((_CALL_NAMED, key), [seen.calls[key]])
            elif not change.read:
                self.found[_CALL_NAMED, key] = ()

    def apply(self, entry: Entry, last_number: int) -> tuple[bytes, Writes | None]:
        """Apply a log entry to the rows in this excerpt.

        If the entry needs rows that are not loaded, they are listed in `missing` afterwards. The result is then
        invalid: load those rows, and call this again.

        Args:
            last_number: New scheduled calls get the numbers after this number.

        Returns:
            The entry's reply, and the database writes that carry out the entry. The writes are None if the database has
            already applied the entry.
        """
        state, self._is_deciding = self.state(), True
        state.head.last_number, state.indexes = last_number, _Indexes(proxy(state), proxy(self))
        self._changes = sum([len(commit.changes) for commit in entry.commits])
        if (author := self._row(JOURNALS, key_of(entry.journal))) is not None:
            state.head.authors[entry.journal] = author[1], self.now_ms // SPAN_MS, author[3]
        read = {
            table: {key: rows[0] for (query, key), rows in self.found.items() if query is _BY_ID[table] and rows}
            for table in (self._records, TRANSACTIONS, CALLS)
        }
        earlier = [row[1] for rows in read.values() for row in rows.values()]
        begun = [max([one.begun, *(inner.begun for inner in one.nested)]) for one in entry.commits]
        index = 1 + max([self.now_ms * 1000, *earlier, *begun])
        reply = state.apply(index, entry)
        is_new = author is None or entry.number > author[1]
        self.stale = set(_stale(state, entry, reply, read[self._records])) if is_new else set()
        call_entries = self._call_entries(state.recent, read[CALLS]) if state.recent.calls else {}
        if entry.claims and is_new and not self.missing:  # answers are read after the record that covers them
            self._note_claimed_records(state, entry.claims, read[self._records])
        if self.missing:
            self._ask_for_whole_commits(entry)
        if self.missing or not is_new:
            return reply, None
        self.applied = state
        writes: Writes = {("check", table): list(rows.values()) for table, rows in read.items() if rows}
        for (query, key), rows in self.found.items():
            if not rows and query in _MAY_LACK:
                writes.setdefault(("lack", _MAY_LACK[query]), []).append((key,))
        span = self.now_ms // SPAN_MS
        before = cast("Mapping[bytes, RecordRow]", read[self._records])
        entries = self._changed_entries(state.recent, before, index, span) if self.version > 1 else ()
        others = rows_of(state.recent, index, span, call_entries)
        for table, key, row in chain(self._changed_records(state, before), entries, others):
            if table.checked and key not in read[table]:
                if row is not None:
                    writes.setdefault(("insert", table), []).append(row)
            elif table.checked and row is not None:
                verb, sent = _replacement(table, read[table][key], row)
                writes.setdefault((verb, table), []).append(sent)
            else:
                writes.setdefault(("put" if row else "delete", table), []).append(row or (key,))
        return reply, {step: sorted(rows, key=itemgetter(0)) for step, rows in writes.items()}

    def _ask_for_whole_commits(self, entry: Entry) -> None:
        """Extend `missing`, the set of rows to load next, so that all actor records of a commit are loaded together.

        The validation of a commit stops at the first record that is not loaded, and adds only that record to `missing`.
        Without this method, the records would therefore be loaded one at a time.
        """
        for commit in entry.commits:
            lookups = {(_BY_ID[self._records], key_of(change.stored_actor)) for change in commit.changes}
            if not self.missing.isdisjoint(lookups):
                self.missing |= lookups.difference(self.found)

    def _note_claimed_records(self, state: RecordsState, claims: Sequence[str], before: Container[bytes]) -> None:
        for actor in claims:
            if self._is_presuming and key_of(actor) not in before:
                self.found[_BY_ID[REPEATED], key_of(actor)] = ()
            self.claimed_records[actor] = state.life(actor, state.head.index)

    def _changed_records(self, state: RecordsState, before: Mapping[bytes, RecordRow]) -> Iterator[_Changed]:
        recent = state.recent
        for actor in recent.records.keys() | recent.index_keys.keys():
            key, record = key_of(actor), state.record(actor)
            stored = before.get(key, _NO_RECORD)
            keys = recent.index_keys.get(actor, stored.keys) or b""
            spaces = pack_spaces(recent.spaces[actor]) if actor in recent.spaces else stored.spaces
            yield self._records, key, record and RecordRow(key, *record, actor.encode(), keys, spaces)

    def _changed_entries(
        self, recent: Recent, before: Mapping[bytes, RecordRow], index: int, span: int
    ) -> Iterator[_Changed]:
        """Yield (table, id, row) for each index entry that the changes in `recent` add, or remove (the row is None).

        For each key that an actor gains in a unique index, also yield a guard row. That is an extra row which every
        node must read and then write in order to take the key. If two nodes try at once, the slower node finds that
        the row has changed since its read, and its write fails.
        """
        taken = set[bytes]()
        for actor, packed in recent.index_keys.items():
            row = before.get(key_of(actor), _NO_RECORD)
            if (earlier := row.keys if row.version else None) != packed:
                old, new = stored_entries(actor, earlier), stored_entries(actor, packed)
                yield from ((ENTRIES, entry[0], None) for entry in entry_rows(actor, old - new))
                yield from ((ENTRIES, entry[0], entry) for entry in entry_rows(actor, new - old))
                if self._guards:
                    taken.update([guard_of(*entry) for entry in new - old])
        for guard in taken & self._guards:
            yield TRANSACTIONS, guard, (guard, index, span, None)

    def note_written(self, writes: Writes, seen: SeenRecords) -> None:
        """After a log entry has committed, put the actors' records that it has loaded or written into the cache `seen`.

        Also cache the internal scheduled calls of workflow runs and queues that the entry has written.
        """
        before = {row.id: row for row in cast("list[RecordRow]", writes.get(("check", self._records), []))}
        after = {row.id: row for row in cast("Iterator[RecordRow]", _written(writes, self._records))}
        for key, record in (before | after).items():
            if key in self._presumed and key not in after:
                continue
            actor = record.name.decode()
            has_row = self._known_rows(actor, seen.get(actor), before.get(key, _NO_RECORD)) if record.spaces else {}
            seen.note(actor, Seen(record.epoch, record.version, record.keys, record.spaces, has_row))
        for row in writes.get(("check", CALLS), ()):
            seen.calls.pop(row[_NAME_ID], None)
        for (name_id,) in writes.get(("lack", CALLS_BY_NAME), ()):
            seen.calls.pop(name_id, None)
        for row in _written(writes, CALLS):
            _, call = cast(StoredCall, self.applied.recent.calls[row[0]])
            if is_upkeep(call.method, call.arguments):  # other nodes change all others too often
                seen.note_call(row[_NAME_ID], row)

    def _known_rows(self, actor: str, earlier: Seen | None, before: RecordRow) -> dict[bytes, bool]:
        """Return a map from row ids to whether the row exists after the log entry, for the cache (`Seen.has_row`).

        The map covers only some of the actor's rows: those that the entry changes, and those that were cached before.

        Args:
            earlier: What this node had cached of the actor.
            before: The actor's record before the entry.
        """
        is_current = earlier is not None and (earlier.epoch, earlier.version) == (before.epoch, before.version)
        known = dict(earlier.has_row) if earlier is not None and is_current else {}
        recent = self.applied.recent
        for space in recent.spaces.get(actor, {}).values():
            rows = recent.rows.get(space.id, {}) if space.size is not None else {}  # the others are not counted
            if len(known) + len(rows) > MOST_ROWS:
                return {}
            for key, value in rows.items():
                known[space.id + key] = value is not None
        return known

    # ------------------------------------------------------------ the owners of calls; see `presence`

    def _call_entries(self, recent: Recent, before: Mapping[int, Row]) -> dict[int, int]:
        """Compute the column `entry` for each scheduled call that `recent` writes. Return the values by call number.

        Despite its name, the column encodes which node owns the call. Several clusters may share the database, and
        only the owner's cluster makes the call.
        """
        by_name = {row[_NAME_ID]: row[1] for row in before.values()}
        entries = {}
        for number, stored in recent.calls.items():
            if stored is None:
                continue
            actor, call = stored
            earlier = by_name.get(_key_within(actor, call.name), 0) if by_name else 0
            is_recovery = _is_recovery(call)
            stranger = self._executing_stranger(earlier) if is_recovery else 0
            entries[number] = next_entry(earlier, stranger or self._presence.number, is_recovery=is_recovery)
        return entries

    def _executing_stranger(self, entry: int) -> int:
        """Return the number of the node that executes a workflow run, if that node is alive and in another cluster.

        Otherwise return 0.

        Args:
            entry: The column `entry` of the scheduled call that would restart the run after a crash. That column
                encodes the number of the executing node.
        """
        executor = executor_of(entry)
        if not executor or executor in self._presence.members:
            return 0
        row = self._row(JOURNALS, row_id(executor))
        return executor if row is not None and row[1] > self._presence.alive_ms else 0

    def runs_of_strangers(self, actor: str) -> list[str]:
        """Return the ids of the actor's workflow runs that are executing in other clusters which share this schema."""
        self.missing = set()
        recoveries = [row for row in self._rows(_RECOVERIES_OF, key_of(actor)) if self._executing_stranger(row[1])]
        return [json.loads(_stored_call(row)[1].arguments)[1] for row in recoveries]

    # ------------------------------------------------------------ unique keys

    def holders(self, index: str, key: bytes) -> list[str]:
        """Return the stored actors that have a key in a unique index, or have reserved it in a two-phase commit.

        This first reads the key's guard row, an extra row that every node must write in order to take the key. If
        another node takes the key meanwhile, this node's commit finds that row changed.

        A long list may be truncated. Even then it has more actors than the current log entry changes. So the caller
        still sees at least one actor that keeps the key after the entry.
        """
        index = index.removeprefix(reservations_of(""))
        self._guards.add(guard := guard_of(index, key))
        self._row(TRANSACTIONS, guard)
        if (_BY_ID[TRANSACTIONS], guard) in self.missing:
            return []
        return self._actors(scan_of_key(index, key), scan_of_key(reservations_of(index), key))

    def lacking(self, prefix: str, names: Collection[str]) -> list[str]:
        """Return the stored actors of a type that are missing from at least one of the indexes `names`.

        A long list may be truncated, but it stays longer than the number of actors that the current log entry changes.
        So even if the entry adds all of its actors to the indexes, the list still shows that some actor is missing.

        Args:
            prefix: The actor type, followed by a colon.
        """
        return self._actors(scan_of_actors(ScanActors(prefix[:-1], list(names), with_records=False)))

    def _actors(self, *scans: Scan) -> list[str]:
        wanted = tuple([scan._replace(limit=self._changes + 1, room=_LAST) for scan in scans])
        return [hit.actor.decode() for hits in self._rows(SCANS, wanted) for hit in hits]

    # ------------------------------------------------------------ Tables

    def _rows(self, query: str, key: object) -> Sequence[Row]:
        rows = self.found.get((query, key))
        if rows is None:
            self.missing.add((query, key))
        return rows or ()

    def _row(self, table: Table, key: object) -> Row | None:
        rows = self._rows(_BY_ID[table], key)
        return rows[0] if rows else None

    def _record_row(self, actor: str) -> RecordRow | None:
        return cast("RecordRow | None", self._row(self._records, key_of(actor)))

    def add(self, lookup: Lookup, rows: Sequence[Row]) -> None:
        """Add the rows that a lookup has found."""
        if lookup[0] == _BY_ID[self._records]:
            rows = [RecordRow(*row) for row in rows]
        self.found[lookup] = rows
        if lookup[0] in (_CALLS_OF, _CALL_NAMED, _CALLS_AT, _DUE):
            for row in rows:
                self.found.setdefault((_BY_ID[CALLS], row[0]), [row])

    def record(self, actor: str) -> Record | None:
        row = self._record_row(actor)
        return None if row is None else (row.epoch, row.version, row.state)

    def repeated(self, actor: str) -> Sequence[Answer]:
        row = self._row(REPEATED, key_of(actor))
        return () if row is None else [(span, call, result) for span, call, result in json.loads(row[2])]

    def result(self, call: str, actor: str, spans: Sequence[int]) -> Result | None:
        if (row := self._row(*_place_of_result(call, actor))) is None:
            return None
        _, index, span, result = row
        self.shows_commit |= result is not None
        # Entries of different nodes have no order, so a commit refuses all other attempts, whenever they began.
        return (span, index, None) if result is None else (span, _LAST if self._is_deciding else index, result.decode())

    def call(self, number: int) -> StoredCall | None:
        row = self._row(CALLS, number)
        return None if row is None else _stored_call(row)

    def number(self, actor: str, name: str) -> int | None:
        return next((row[0] for row in self._rows(_CALL_NAMED, _key_within(actor, name))), None)

    def numbers(self, actor: str) -> dict[str, int]:
        return {_stored_call(row)[1].name: row[0] for row in self._rows(_CALLS_OF, key_of(actor))}

    def due(self) -> Generator[tuple[int, int], None, None]:
        last = 1, 0
        while rows := self._rows(_DUE, (*last, _DUE_PAGE)):
            for row in rows:
                last = row[4], row[0]
                yield last

    def calls_at(self, at_ms: int, limit: int) -> list[StoredCall]:
        return [_stored_call(row) for row in self._rows(_CALLS_AT, (at_ms, 0, limit))]

    def calls_after(self, position: tuple[int, int], limit: int) -> list[StoredCall]:
        return [_stored_call(row) for row in self._rows(_DUE, (*position, limit))]

    def spaces(self, actor: str) -> dict[str, StoredSpace]:
        return unpack_spaces((self._record_row(actor) or _NO_RECORD).spaces)

    def count_rows(self, space: bytes, keys: Collection[bytes]) -> int:
        return sum([len(self._rows(_HAS_ROW, space + key)) for key in keys])

    def index_keys(self, actor: str) -> bytes:
        return (self._record_row(actor) or _NO_RECORD).keys

    def scan_index(self, *_: object) -> Iterator[object]:
        """Return an empty iterator, because an excerpt does not scan indexes.

        To look up stored index entries, use the methods `holders` and `lacking`, as the class `_Indexes` does.
        """
        return iter(())

    def names(self, start: str, end: str, limit: int) -> list[str]:
        """Return the sorted names of at most `limit` actors with a saved state, in the range from `start` up to `end`.

        The database sorts actors by their row ids. The id for a very long name is the name's beginning plus a hash, so
        long names with the same beginning come in the wrong order. If the result includes such a name, this method
        reads all names with that beginning, and sorts them itself.
        """
        low, high, found = key_of(start)[:PLAIN], key_of(end)[:PLAIN] + b"\xff", list[str]()
        while rows := self._rows(_NAMES.format(SAVED[self.version]), (low, high, limit + 1)):
            found += [name for (actor,) in rows if start <= (name := actor.decode()) < end]
            last = key_of(rows[-1][0].decode())
            if len(rows) <= limit or sum(key_of(name) < last[:PLAIN] for name in found) >= limit:
                break
            low = last + b"\0"
        return sorted(found)[:limit]
