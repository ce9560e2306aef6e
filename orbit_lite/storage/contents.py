"""Reads and checks the whole content of a Raft store.

Entries form a chain: each entry's checksum covers that of the previous entry, and the state has the checksums of both
ends. So a row that was changed, moved, removed or replaced with an older row is noticed anywhere in the log.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from hashlib import blake2b
from pathlib import Path

from orbit_lite.model import LogEntry
from orbit_lite.raft import Stored
from orbit_lite.storage.changes import checksum_at
from orbit_lite.storage.database import Database, reading
from orbit_lite.storage.kept import first_loaded, read_some, unpack
from orbit_lite.storage.rows import Damaged, State, load_entry
from orbit_lite.storage.snapshots import is_whole, pieces, read

#: Below the index of every row, so that a row which should not be there is noticed.
_BEFORE_ALL = -(1 << 63)
#: Bytes of a snapshot that are read while writes wait.
_STEP_BYTES = 1 << 20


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


def _load_between_writes(database: Database) -> Stored:
    """Do what `load` does, in short steps between which another thread may write. Ignore an incoming snapshot.

    Raises:
        StoreCorrupt: The store is damaged, or a write has replaced entries or the snapshot meanwhile.
        StoreFailed: The store cannot be read.
    """
    connection = database.connection
    entries: list[LogEntry] = []
    with reading(database.folder):
        with database.lock:
            database.check()
            database._move_tail()
            state = database.state
            first = first_loaded(connection, state)
        while first <= state.last:
            with database.lock:
                database.check()
                packed = read_some(connection, state, first)
            entries += unpack(packed)
            first = packed.indices.stop
            if first > state.last and not packed.rows.endswith(state.last_checksum.hex().upper().encode()):
                raise Damaged(f"the log does not end with the entry {state.last} that was written")
        if (held := state.snapshot) is not None:
            digest = blake2b(digest_size=32)
            for offset in range(0, held.meta.size, _STEP_BYTES):
                with database.lock:
                    database.check()
                    piece = read(connection, held, offset, _STEP_BYTES)
                digest.update(piece)
            if digest.hexdigest() != held.meta.checksum:
                raise Damaged(f"snapshot {held.meta.index} is not what was written")
    return Stored(state.hard_state, None if held is None else held.meta, tuple(entries))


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
