"""The few rows of the database that one entry or one query needs, as `Tables` for the rules in durable/_rules.py.

An excerpt does no I/O. It treats a row that it lacks as absent, and notes it in `missing`. The store loads those rows
and runs the rules again, until nothing is missing. So only the rules know which rows matter.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Container, Generator, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final, TypeAlias

from orbit_lite.durable._postgres.schema import (
    ANSWERS,
    CALLS,
    JOURNALS,
    RECORDS,
    REPEATED,
    TRANSACTIONS,
    Row,
    Table,
    Writes,
)
from orbit_lite.durable._rules import SPAN_MS, Answer, Head, Recent, Record, RecordsState, Result, StoredCall
from orbit_proto.orbit import lite

__all__ = ["Excerpt", "Lookup", "key_of", "rows_of"]

#: A query, and what it looks for: one of its `:keys`, or a tuple with the values `:a`, `:b` and `:c`.
Lookup: TypeAlias = tuple[str, Any]

_BY_ID: Final = {table: table.select() for table in (RECORDS, TRANSACTIONS, CALLS, ANSWERS, REPEATED, JOURNALS)}
_CALLS_OF, _CALL_NAMED = CALLS.select("actor_id"), CALLS.select("name_id")
_CALLS: Final = f"SELECT {', '.join(CALLS.columns)} FROM $schema.calls"
_PARKED: Final = f"{_CALLS} WHERE at_ms = 0 ORDER BY at_ms, id LIMIT :a"
#: `at_ms > 0` lets the plan use the partial index `calls_due`.
_DUE: Final = f"{_CALLS} WHERE at_ms > 0 AND (at_ms, id) > (:a::BIGINT, :b::BIGINT) ORDER BY at_ms, id LIMIT 16"
_NAMES: Final = "SELECT actor FROM $schema.records WHERE id >= :a AND id < :b AND version > 0 ORDER BY id LIMIT :c"
#: Larger than any index, and than the number of any recorded call.
_LAST: Final = 1 << 62
#: Bytes of a key that are stored unhashed. An index allows about 2,700.
_PLAIN: Final = 1024


def key_of(text: str) -> bytes:
    """Return the key of a row. A long one ends with a digest."""
    key = text.encode(errors="surrogatepass")
    return key if len(key) <= _PLAIN else key[:_PLAIN] + hashlib.sha256(key).digest()


def _key_within(actor: str, name: str) -> bytes:
    return key_of(f"{name} {actor} {len(actor)}")


def _place_of_result(call: str, actor: str) -> tuple[Table, bytes]:
    return (ANSWERS, _key_within(actor, call)) if actor else (TRANSACTIONS, key_of(call))


def _stored_call(row: Row) -> StoredCall:
    """Return the recorded call of a row that ends with actor and body."""
    return row[-2].decode(), lite.RecordedCall.FromString(row[-1])


def rows_of(recent: Recent, index: int, span: int) -> Iterator[tuple[Table, Any, Row | None]]:
    """Yield table, key and row for all that has changed; None: the row is deleted."""
    for actor, record in recent.records.items():
        key = key_of(actor)
        yield RECORDS, key, record and (key, *record, actor.encode())
    for (call, actor), (_, _, result) in recent.results.items():
        table, key = _place_of_result(call, actor)
        yield table, key, (key, index, span, None if result is None else result.encode())
    for actor, answers in recent.repeated.items():
        key = key_of(actor)
        yield REPEATED, key, (key, span, json.dumps(answers).encode())
    for number, stored in recent.calls.items():
        if stored is None:
            yield CALLS, number, None
        else:
            actor, body = stored
            keys = key_of(actor), _key_within(actor, body.name)
            yield CALLS, number, (number, index, *keys, body.at_ms, actor.encode(), bytes(body))


def _stale(
    state: RecordsState, entry: lite.RecordsEntry, reply: bytes, loaded: Container[bytes]
) -> Iterator[tuple[str, int]]:
    """Yield actor and epoch of the activations that have given a refused transaction a version that is not stored."""

    def differs(change: lite.RecordChange) -> bool:
        record = state.record(change.actor)
        return record is not None and record[0] == change.epoch and record[1] != change.read

    for refused in lite.RecordsReply.FromString(reply).refused:
        commit = entry.commits[refused.position]
        # The rules stop at the first reason. Only if that is a version are the other records worth loading.
        if commit.transaction and any(key_of(one.actor) in loaded and differs(one) for one in commit.changes):
            yield from ((change.actor, change.epoch) for change in commit.changes if differs(change))


class Excerpt:
    """now_ms: the database's clock. found: the rows that are loaded or presumed. missing: what to load next."""

    def __init__(self, now_ms: int) -> None:
        self.now_ms = now_ms
        self.found: dict[Lookup, Sequence[Row]] = {}
        self.missing: set[Lookup] = set()
        #: Actors and epochs of the activations whose version `apply` has refused to a transaction.
        self.stale: set[tuple[str, int]] = set()

    def state(self) -> RecordsState:
        """Return the records, to answer a query."""
        self.missing = set()
        state = RecordsState(self, Head(index=_LAST, now_ms=self.now_ms, last_number=_LAST, parked=_LAST))
        state.head.horizon = state.oldest_span * SPAN_MS * 1000
        return state

    # ------------------------------------------------------------ entries

    def presume(self, entry: lite.RecordsEntry) -> None:
        """Assume that the rows are as the entry's commits expect, so that most entries need no read."""
        found, claimed = self.found, set(entry.claims)
        found[_BY_ID[JOURNALS], key_of(entry.journal)] = ()
        for commit in entry.commits:
            if commit.transaction:
                found[_BY_ID[TRANSACTIONS], key_of(commit.transaction)] = ()
            for change in commit.changes:
                if change.actor not in claimed:  # a claim keeps the state, so it must know it
                    key = key_of(change.actor)
                    found.setdefault((_BY_ID[RECORDS], key), [(key, change.epoch, change.read, None)])

    def apply(self, entry: lite.RecordsEntry, last_number: int) -> tuple[bytes, Writes | None]:
        """Return the reply to an entry, and the writes that apply it; None: it was applied before.

        Both are valid only if nothing is `missing`. last_number: recorded calls get the numbers after it.
        """
        state = self.state()
        state.head.last_number = last_number
        if (author := self._row(JOURNALS, key_of(entry.journal))) is not None:
            state.head.authors[entry.journal] = author[1], self.now_ms // SPAN_MS, author[3]
        read = {
            table: {key: rows[0] for (query, key), rows in self.found.items() if query is _BY_ID[table] and rows}
            for table in (RECORDS, TRANSACTIONS, CALLS)
        }
        earlier = [row[1] for rows in read.values() for row in rows.values()]
        begun = [one.begun for commit in entry.commits for one in (commit, *vars(commit).get("nested", ()))]
        index = 1 + max([self.now_ms * 1000, *earlier, *begun])
        reply = state.apply(index, entry)
        is_new = author is None or entry.number > author[1]
        self.stale = set(_stale(state, entry, reply, read[RECORDS])) if is_new else set()
        if self.missing or not is_new:
            return reply, None
        writes: Writes = {
            ("check", table): [row[: table.checked] for row in rows.values()] for table, rows in read.items() if rows
        }
        for table, key, row in rows_of(state.recent, index, self.now_ms // SPAN_MS):
            if table.checked and key not in read[table]:
                if row is not None:
                    writes.setdefault(("insert", table), []).append(row)
            else:
                writes.setdefault(("put" if row else "delete", table), []).append(row or (key,))
        return reply, {step: sorted(rows, key=itemgetter(0)) for step, rows in writes.items()}

    # ------------------------------------------------------------ Tables

    def _rows(self, query: str, key: object) -> Sequence[Row]:
        rows = self.found.get((query, key))
        if rows is None:
            self.missing.add((query, key))
        return rows or ()

    def _row(self, table: Table, key: object) -> Row | None:
        rows = self._rows(_BY_ID[table], key)
        return rows[0] if rows else None

    def add(self, lookup: Lookup, rows: Sequence[Row]) -> None:
        """Add the rows that a lookup has found."""
        self.found[lookup] = rows
        if lookup[0] in (_CALLS_OF, _CALL_NAMED, _PARKED, _DUE):
            for row in rows:
                self.found.setdefault((_BY_ID[CALLS], row[0]), [row])

    def record(self, actor: str) -> Record | None:
        row = self._row(RECORDS, key_of(actor))
        return None if row is None else (row[1], row[2], row[3])

    def repeated(self, actor: str) -> Sequence[Answer]:
        row = self._row(REPEATED, key_of(actor))
        return () if row is None else [(span, call, result) for span, call, result in json.loads(row[2])]

    def result(self, call: str, actor: str, spans: Sequence[int]) -> Result | None:
        if (row := self._row(*_place_of_result(call, actor))) is None:
            return None
        _, index, span, result = row
        # Entries of different nodes have no order, so a commit refuses all other attempts, whenever they began.
        return (span, index, None) if result is None else (span, _LAST, result.decode())

    def call(self, number: int) -> StoredCall | None:
        row = self._row(CALLS, number)
        return None if row is None else _stored_call(row)

    def number(self, actor: str, name: str) -> int | None:
        return next((row[0] for row in self._rows(_CALL_NAMED, _key_within(actor, name))), None)

    def numbers(self, actor: str) -> dict[str, int]:
        return {_stored_call(row)[1].name: row[0] for row in self._rows(_CALLS_OF, key_of(actor))}

    def due(self) -> Generator[tuple[int, int], None, None]:
        last = 1, 0
        while rows := self._rows(_DUE, last):
            for row in rows:
                last = row[4], row[0]
                yield last

    def parked(self, limit: int) -> list[StoredCall]:
        return [_stored_call(row) for row in self._rows(_PARKED, (limit,))]

    def spaces(self, actor: str) -> dict[str, Any]:
        return {}

    def index_keys(self, actor: str) -> bytes:
        return b""

    def names(self, start: str, end: str, limit: int) -> list[str]:
        rows = self._rows(_NAMES, (key_of(start)[:_PLAIN], key_of(end)[:_PLAIN] + b"\xff", limit))
        return [name for (actor,) in rows if start <= (name := actor.decode()) < end]
