"""Reads and checks the whole content of a Raft store.

Entries form a chain: each entry's checksum covers that of the previous entry, and the state has the checksums of both
ends. So a row that was changed, moved, removed or replaced with an older row is noticed anywhere in the log.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from orbit_lite.model import LogEntry
from orbit_lite.raft import Stored
from orbit_lite.storage._kept import first_loaded
from orbit_lite.storage.changes import checksum_at
from orbit_lite.storage.database import reading
from orbit_lite.storage.rows import Damaged, State, load_entry
from orbit_lite.storage.snapshots import is_whole, pieces

__all__ = ["load"]

#: Below the index of every row, so that a row which should not be there is noticed.
_BEFORE_ALL = -(1 << 63)


def load(folder: Path, connection: sqlite3.Connection, state: State) -> Stored:
    """Check the content of a Raft store against its checksums, and return it. Raises StoreCorrupt, StoreFailed.

    The store may still hold old log entries for sending to members that lag behind. This node does not need them,
    because its snapshot covers them. Those entries are neither checked nor returned.
    """
    with reading(folder):
        entries = tuple(_entries(connection, state))
        if state.snapshot is not None and not is_whole(connection, state.snapshot):
            raise Damaged(f"snapshot {state.snapshot.meta.index} is not what was written")
        if (incoming := state.incoming) is not None:
            for _ in pieces(connection, incoming):  # which checks them
                pass
    return Stored(
        state.hard_state,
        None if state.snapshot is None else state.snapshot.meta,
        entries,
        None if incoming is None else (incoming.meta, incoming.received),
    )


def _entries(connection: sqlite3.Connection, state: State) -> list[LogEntry]:
    entries: list[LogEntry] = []
    first = first_loaded(connection, state)
    digest = checksum_at(connection, state, first - 1)
    after = first - 1 if first > state.base + 1 else _BEFORE_ALL
    query = "SELECT idx, term, timestamp_ms, command, checksum FROM entries WHERE idx > ? ORDER BY idx"
    with closing(connection.execute(query, (after,))) as cursor:
        for index, row in enumerate(cursor, first):
            if row[0] != index:
                raise Damaged(f"entry {index} is gone")
            entries.append(load_entry(row, digest))
            digest = row[4]
    if first - 1 + len(entries) != state.last or digest != state.last_checksum:
        raise Damaged(f"the log ends at {first - 1 + len(entries)}, not with the entry {state.last} that was written")
    return entries
