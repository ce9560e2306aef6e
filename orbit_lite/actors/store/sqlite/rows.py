"""The tables for rows and index entries, which format 2 of the SQLite file adds.

The first write that needs these tables creates them in its own transaction. Until then older releases can open the
file. Each write deletes dropped rows (garbage) of twice its own size, so the file does not grow while there is garbage.
A copy of the file begins only once there is no garbage.
"""

# ruff: noqa: S608  # statements are put together from constants

from __future__ import annotations

import sqlite3
from binascii import crc32
from collections.abc import Collection, Generator, Iterator, Mapping
from contextlib import closing
from typing import Any, Final

from orbit_lite.actors.model.limits import LONGEST_INDEX_KEY, LONGEST_ROW_KEY
from orbit_lite.actors.store.index_entries import entries_of, signatures_of
from orbit_lite.actors.store.layers import OVERHEAD, Position, Recent, StoredSpace
from orbit_lite.actors.store.rows import pack_spaces, unpack_spaces
from orbit_lite.actors.store.sqlite.sql import COPY, batches, first, for_keys, put
from orbit_lite.storage.rows import Damaged

SCHEMA: Final = (
    "CREATE TABLE spaces (actor TEXT PRIMARY KEY, packed BLOB NOT NULL, checksum INTEGER NOT NULL) WITHOUT ROWID",
    # With a rowid, because values may be large.
    "CREATE TABLE rows (id INTEGER PRIMARY KEY, space BLOB NOT NULL, key BLOB NOT NULL, checksum INTEGER NOT NULL,"
    " value BLOB NOT NULL, UNIQUE (space, key))",
    "CREATE TABLE garbage (space BLOB PRIMARY KEY, below BLOB NOT NULL) WITHOUT ROWID",
    "CREATE TABLE index_keys (actor TEXT PRIMARY KEY, packed BLOB NOT NULL, checksum INTEGER NOT NULL) WITHOUT ROWID",
    "CREATE TABLE entries (name TEXT NOT NULL, key BLOB NOT NULL, actor TEXT NOT NULL, PRIMARY KEY (name, key, actor))"
    " WITHOUT ROWID",
)
#: What a file of format 1 implies: each saved actor has the empty signature. See `entries_of`.
_SIGNATURES: Final = "SELECT substr(actor, 1, instr(actor, ':')), x'', actor FROM main.records WHERE version > 0"
_IS_LIVE: Final = "NOT EXISTS (SELECT 1 FROM garbage WHERE garbage.space = rows.space AND rows.key < below)"
#: Above any key of a row or an index, and any signature, which is text.
_ALL: Final = b"\xff" * (max(LONGEST_ROW_KEY, LONGEST_INDEX_KEY) + 1)
#: Bytes of garbage that even the smallest write deletes.
_LEAST_SWEPT: Final = 1 << 20


def has_rows(connection: sqlite3.Connection) -> bool:
    """Return whether a records file has the tables for rows and index entries, which format 2 adds."""
    return bool(first(connection, "PRAGMA user_version")[0] >= 2)


def add_tables(connection: sqlite3.Connection) -> None:
    """Upgrade a records file to format 2 by adding the tables for rows, within the caller's transaction."""
    for statement in (*SCHEMA, "PRAGMA user_version=2", f"{COPY} entries {_SIGNATURES} ORDER BY actor"):
        connection.execute(statement).fetchall()


class RowTables:
    """Reads and writes rows and index entries in SQLite. The subclass `SqliteTables` opens the connections."""

    _reader: sqlite3.Connection
    _writer: sqlite3.Connection
    _is_format_2 = False

    def _has_rows(self) -> bool:
        """Return whether the file has the tables for actors' rows, which are created only when they are first needed.

        This asks the connection that is used for reading, because the two connections can disagree. While the reading
        connection has an unfinished statement, it does not see tables that the writing connection has just created.
        """
        self._is_format_2 = self._is_format_2 or has_rows(self._reader)
        return self._is_format_2

    def _packed(self, table: str, actor: str) -> bytes:
        query = f"SELECT packed, checksum FROM {table} WHERE actor = ?"
        row = first(self._reader, query, actor) if self._has_rows() else None
        return b"" if row is None else checked(actor.encode(), *row)

    def spaces(self, actor: str) -> Mapping[str, StoredSpace]:
        return unpack_spaces(self._packed("spaces", actor))

    def all_spaces(self) -> Iterator[tuple[str, Mapping[str, StoredSpace]]]:
        """Yield each actor that has row spaces (named groups of rows), together with its spaces by name."""
        for (actor,) in self._reader.execute("SELECT actor FROM spaces").fetchall() if self._has_rows() else ():
            yield actor, self.spaces(actor)

    def index_keys(self, actor: str) -> bytes:
        return self._packed("index_keys", actor)

    def row(self, space: bytes, key: bytes) -> bytes | None:
        query = "SELECT value, checksum FROM rows WHERE space = ? AND key = ?"
        row = first(self._reader, query, space, key) if self._has_rows() else None
        return None if row is None else checked(space + key, *row)

    def count_rows(self, space: bytes, keys: Collection[bytes]) -> int:
        if not keys or not self._has_rows():
            return 0
        query = "SELECT count(*) FROM rows WHERE space = ? AND key IN"
        return sum([count for (count,) in for_keys(self._reader, query, keys, space)])

    def scan_rows(
        self, space: bytes, start: bytes, end: bytes | None, is_reversed: bool
    ) -> Generator[tuple[bytes, bytes], None, None]:
        if self._has_rows():
            query = "SELECT key, value, checksum FROM rows WHERE space = ? AND key >= ? AND key < ? ORDER BY key"
            values = space, start, _ALL if end is None else end
            with closing(self._reader.execute(f"{query} DESC" if is_reversed else query, values)) as rows:
                for key, value, checksum in rows:
                    yield key, checked(space + key, value, checksum)

    def scan_index(self, index: str, start: Position, end: Position | None, is_reversed: bool) -> Iterator[Position]:
        limit = 16  # in growing pieces, so that no statement stays open
        while True:
            entries = self._entries(index, start, end, "DESC" if is_reversed else "ASC", limit)
            yield from entries
            if len(entries) < limit:
                return
            key, actor = entries[-1]
            start, end = (start, (key, actor)) if is_reversed else ((key, actor + "\0"), end)
            limit = min(4 * limit, 1024)

    def _entries(self, index: str, start: Position, end: Position | None, order: str, limit: int) -> list[Any]:
        if self._has_rows():
            query = (
                "SELECT key, actor FROM entries WHERE name = ? AND (key, actor) >= (?, ?) AND (key, actor) < (?, ?)"
                f" ORDER BY key {order}, actor {order} LIMIT ?"
            )
            return self._reader.execute(query, (index, *start, *(end or (_ALL, "")), limit)).fetchall()
        if index.partition(":")[2] or start[0]:
            return []
        past = f"{index[:-1]};"  # follows all actors of the type
        query = f"SELECT x'', actor FROM records WHERE actor >= ? AND actor < ? AND version > 0 ORDER BY actor {order}"
        bounds = max(index, start[1]), past if end is None or end[0] else min(past, end[1])
        return self._reader.execute(f"{query} LIMIT ?", (*bounds, limit)).fetchall()

    def _export_rows(self) -> Iterator[Recent]:
        if not self._has_rows():
            return
        execute = self._reader.execute
        for rows in batches(execute("SELECT actor, checksum, packed FROM spaces")):
            yield Recent(spaces={one: unpack_spaces(checked(one.encode(), data, crc)) for one, crc, data in rows})
        for rows in batches(execute("SELECT actor, checksum, packed FROM index_keys")):
            yield Recent(index_keys={one: checked(one.encode(), data, crc) for one, crc, data in rows})
        for rows in batches(execute(f"SELECT space, key, checksum, value FROM rows WHERE {_IS_LIVE}")):
            batch = Recent()
            for space, key, checksum, value in rows:
                batch.rows.setdefault(space, {})[key] = checked(space + key, value, checksum)
            yield batch

    # ------------------------------------------------------------ writing

    def _write_rows(self, recent: Recent) -> None:
        """Write the changes in `recent` to actors' rows and index entries.

        Call this inside a SQLite transaction, after the actors' records have been written.
        """
        writer = self._writer
        if not has_rows(writer):
            if not recent.spaces and not recent.rows and not any(recent.index_keys.values()):
                return
            add_tables(writer)
        self._write_packed("spaces", {actor: pack_spaces(all) for actor, all in recent.spaces.items()})
        written, gone = [], []
        for space, rows in recent.rows.items():
            seed = crc32(space)
            for key, value in sorted(rows.items()):
                if value is None:
                    gone.append((space, key))
                else:
                    written.append((space, key, crc32(value, crc32(key, seed)), value))
        found = ") AS gone CROSS JOIN rows ON space = column1 AND key = column2)"
        put(writer, "DELETE FROM rows WHERE id IN (SELECT id FROM (VALUES", gone, found)
        update = " ON CONFLICT (space, key) DO UPDATE SET checksum = excluded.checksum, value = excluded.value"
        put(writer, "INSERT INTO rows (space, key, checksum, value) VALUES", written, update)
        garbage = [(space, _ALL if floor is None else floor) for space, floor in recent.dropped.items()]
        put(writer, "REPLACE INTO garbage VALUES", garbage)
        self._sweep(_LEAST_SWEPT + 2 * recent.weight)
        self._write_entries(recent.index_keys)

    def _write_packed(self, table: str, changed: Mapping[str, bytes | None]) -> None:
        for_keys(
            self._writer, f"DELETE FROM {table} WHERE actor IN", [actor for actor in changed if not changed[actor]]
        )
        rows = [(actor, data, crc32(data, crc32(actor.encode()))) for actor, data in sorted(changed.items()) if data]
        put(self._writer, f"REPLACE INTO {table} VALUES", rows)

    def _write_entries(self, index_keys: Mapping[str, bytes | None]) -> None:
        query = "SELECT actor, packed, checksum FROM index_keys WHERE actor IN"
        stored = {one: checked(one.encode(), data, crc) for one, data, crc in for_keys(self._writer, query, index_keys)}
        changed: dict[str, bytes | None] = {}
        added, removed = [], []
        for actor, packed in index_keys.items():
            if packed == (earlier := stored.get(actor, b"")) == b"":  # it may be a new record
                added.append((signatures_of(actor), b"", actor))
                continue
            if (packed or b"") != earlier:
                changed[actor] = packed
            elif packed:
                continue
            old, new = entries_of(actor, earlier), entries_of(actor, packed)
            removed += [(*entry, actor) for entry in old - new]
            added += [(*entry, actor) for entry in (new - old if earlier else new)]  # else it may be a new record
        self._write_packed("index_keys", changed)
        self._writer.executemany("DELETE FROM entries WHERE name = ? AND key = ? AND actor = ?", removed).fetchall()
        put(self._writer, "INSERT OR IGNORE INTO entries VALUES", sorted(added))

    def has_garbage(self) -> bool:
        """Return whether dropped rows wait to be deleted. It uses the writer's connection, so no `write` may run."""
        return has_rows(self._writer) and first(self._writer, "SELECT 1 FROM garbage LIMIT 1") is not None

    def _sweep(self, budget: int) -> None:
        """Delete about `budget` bytes of garbage: rows that actors have dropped, but that are still in the file."""
        execute = self._writer.execute
        while budget > 0 and (garbage := first(self._writer, "SELECT space, below FROM garbage LIMIT 1")):
            query = "SELECT id, length(value) FROM rows WHERE space = ? AND key < ? ORDER BY key LIMIT 500"
            rows, swept = execute(query, garbage).fetchall(), []
            for row_id, size in rows:
                if budget > 0:
                    swept.append(row_id)
                    budget -= OVERHEAD + size
            for_keys(self._writer, "DELETE FROM rows WHERE id IN", swept)
            if not rows:
                execute("DELETE FROM garbage WHERE space = ?", garbage[:1]).fetchall()
                budget -= OVERHEAD // 2


def checked(name: bytes, value: object, checksum: int) -> bytes:
    """Verify a stored value against its checksum, and return the value.

    Args:
        name: The key under which the value is stored. The checksum covers it, too.

    Raises:
        Damaged: The checksum does not match.
    """
    if not isinstance(value, bytes) or checksum != crc32(value, crc32(name)):
        raise Damaged("a row of an actor is not what was written")
    return value
