"""Kept entries: log entries that a snapshot covers, and that stay on disk only because other members lack them.

They are the oldest rows of the table `entries`, in the same chain of checksums. They may be gigabytes, so they are not
loaded with the rest, and are checked only when they are read. The table `kept` says where they end. Earlier releases
ignore that table, and load all rows.
"""

from __future__ import annotations

import sqlite3
from binascii import unhexlify
from typing import Final, NamedTuple

from orbit_lite.model import LogEntry
from orbit_lite.storage import changes
from orbit_lite.storage.database import Transaction
from orbit_lite.storage.rows import Damaged, State, load_entry

#: Most bytes that one transaction drops. SQLite may overwrite them, through its -wal file.
_MAX_DROPPED_BYTES: Final = 8 << 20
#: Most entries that one transaction drops.
_MAX_DROPPED_ENTRIES: Final = 20_000
#: The entries, or else the bytes, at which `read_some` stops.
_BATCH_ENTRIES: Final = 1000
_BATCH_BYTES: Final = 1 << 20

# Both queries return one row: beside a busy event loop, each row may wait 5 ms for the GIL.
_LENGTHS: Final = "SELECT group_concat(length(command)) FROM entries WHERE idx BETWEEN ? AND ?"
_PACKED: Final = """
SELECT group_concat(idx || ' ' || term || ' ' || timestamp_ms || ' ' || hex(command) || ' ' || hex(checksum))
FROM (SELECT * FROM entries WHERE idx BETWEEN ? AND ? ORDER BY idx)
"""


class Packed(NamedTuple):
    """Consecutive log entries in the raw form in which one SQL query returns them. `unpack` parses and checks them.

    Attributes:
        before: The checksum of the log entry that precedes the first of these entries.
        rows: One text with all the entries, which are separated by commas.
        indices: The log indices of the entries.
    """

    before: bytes
    rows: bytes
    indices: range


def keep_before(transaction: Transaction, index: int) -> None:
    """Record that the log entries before `index` need not be loaded when the store is opened.

    A snapshot covers these entries. They stay on disk only because other members still lack them.
    """
    connection = transaction.connection
    connection.execute("CREATE TABLE IF NOT EXISTS kept (id INTEGER PRIMARY KEY, before_idx INTEGER NOT NULL)")
    connection.execute("INSERT OR REPLACE INTO kept VALUES (1, ?)", (index,))


def first_loaded(connection: sqlite3.Connection, state: State) -> int:
    """Return the index of the first log entry to load when the store is opened.

    A snapshot covers all earlier entries. Those that are still on disk stay there only because other members lack them.
    """
    first = state.base + 1
    if state.snapshot is None or not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'kept'").fetchall():
        return first
    rows = connection.execute("SELECT before_idx FROM kept").fetchall()
    if len(rows) != 1 or type(rows[0][0]) is not int:  # the row has no checksum: any value leaves the log whole
        return first
    return max(first, min(rows[0][0], state.snapshot.meta.index + 1))


def read(connection: sqlite3.Connection, state: State, first: int, last: int, max_bytes: int) -> Packed:
    """Read the log entries from the index `first` to `last`, but stop early once they reach about `max_bytes`.

    The entries `first` and `first + 1` are always read, even if that goes beyond `last` or `max_bytes`.

    Raises:
        LookupError: The entry `first` was already dropped from the log.
        Damaged: The entry before `first` is missing. Its checksum is needed to verify the entries that follow.
    """
    if first <= state.base:
        raise LookupError(f"entry {first} was dropped")
    last = max(first + 1, _fitting(connection, first, last, max_bytes)[0])
    return _pack(connection, state, first, last)


def read_some(connection: sqlite3.Connection, state: State, first: int) -> Packed:
    """Read a small batch of log entries from the index `first` on. Raises Damaged."""
    last, _ = _fitting(connection, first, min(state.last, first + _BATCH_ENTRIES - 1), _BATCH_BYTES)
    return _pack(connection, state, first, last)


def _pack(connection: sqlite3.Connection, state: State, first: int, last: int) -> Packed:
    [(rows,)] = connection.execute(_PACKED, (first, last)).fetchall()
    return Packed(changes.checksum_at(connection, state, first - 1), rows or b"", range(first, last + 1))


def unpack(packed: Packed) -> list[LogEntry]:
    """Parse the entries that `read` has returned, and verify their checksums. Raises Damaged."""
    entries = []
    before = packed.before
    try:
        for row in packed.rows.split(b","):
            index, term, timestamp_ms, command, digest = row.split(b" ")
            checksum = unhexlify(digest)
            entries.append(load_entry((int(index), int(term), int(timestamp_ms), unhexlify(command), checksum), before))
            before = checksum
    except ValueError as error:
        raise Damaged(f"entry {packed.indices[0] + len(entries)} cannot be read") from error
    if len(entries) != len(packed.indices):
        raise Damaged(f"entry {packed.indices[0] + len(entries)} is gone")
    return entries


def drop_some(transaction: Transaction, before: int) -> None:
    """Delete the oldest log entries whose index is below `before`.

    One call deletes only a limited number of entries and bytes, so some of these entries may remain.
    """
    first = transaction.state.base + 1
    limit = min(before - 1, first + _MAX_DROPPED_ENTRIES)
    last, size = _fitting(transaction.connection, first, limit, _MAX_DROPPED_BYTES)
    changes.drop_before(transaction, last + 1)
    transaction.data_bytes += size


def _fitting(connection: sqlite3.Connection, first: int, last: int, max_bytes: int) -> tuple[int, int]:
    """Measure the log entries from `first` on, until they reach `max_bytes` or the index `last`.

    Return the index of the last entry that was measured, and the total bytes.
    """
    [(lengths,)] = connection.execute(_LENGTHS, (first, last)).fetchall()
    size = 0
    for index, length in enumerate(lengths.split(b",") if lengths else (), first):
        size += int(length)
        if size >= max_bytes:
            return index, size
    return last, size
