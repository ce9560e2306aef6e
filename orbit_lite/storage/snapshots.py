"""Snapshots as rows: pieces of at most 256 KiB, each with a checksum of its position and bytes.

A snapshot is valid when the state refers to its number. Rows with other numbers are left from interrupted writes.
"""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Final

from orbit_lite.storage.rows import Damaged, Held, State, checksum

PIECE_BYTES: Final = 256 * 1024  # the default size of the chunks that a leader sends


def add(connection: sqlite3.Connection, number: int, at: int, data: bytes) -> int:
    """Store `data` as part of the snapshot `number`, at the byte offset `at`. Return the offset just after `data`."""
    for begin in range(0, len(data), PIECE_BYTES):
        piece = data[begin : begin + PIECE_BYTES]
        connection.execute("INSERT INTO pieces VALUES (?, ?, ?, ?)", (number, at, piece, _checksum(at, piece)))
        at += len(piece)
    return at


def drop(connection: sqlite3.Connection, number: int) -> None:
    connection.execute("DELETE FROM pieces WHERE snapshot = ?", (number,))


def drop_unreferenced(connection: sqlite3.Connection, state: State) -> None:
    kept = [held.number for held in (state.snapshot, state.incoming) if held is not None]
    connection.execute("DELETE FROM pieces WHERE snapshot NOT IN (?, ?)", (*kept, *[0] * (2 - len(kept))))


def pieces(connection: sqlite3.Connection, held: Held) -> Iterator[bytes]:
    """Yield the stored bytes of the snapshot, in order. Raises Damaged when they are not what was written."""
    at = 0
    rows = "SELECT at, data, checksum FROM pieces WHERE snapshot = ? ORDER BY at"
    with closing(connection.execute(rows, (held.number,))) as cursor:
        for found, data, stored in cursor:
            _check(held, at, found, data, stored)
            at += len(data)
            yield data
    if at != held.received:
        raise Damaged(f"snapshot {held.meta.index}: it has {at} bytes, but {held.received} were written")


def is_whole(connection: sqlite3.Connection, held: Held) -> bool:
    """Return whether the stored bytes of the snapshot `held` have the size and checksum that its metadata states."""
    digest = hashlib.blake2b(digest_size=32)
    for piece in pieces(connection, held):
        digest.update(piece)
    return held.received == held.meta.size and digest.hexdigest() == held.meta.checksum


def read(connection: sqlite3.Connection, held: Held, offset: int, size: int) -> bytes:
    """Return at most `size` bytes of a stored snapshot, from `offset` on. Raises Damaged if a checksum fails."""
    end = min(offset + size, held.received)
    if offset >= end:
        return b""
    rows = connection.execute(
        "SELECT at, data, checksum FROM pieces WHERE snapshot = :number AND at < :end"
        " AND at >= (SELECT max(at) FROM pieces WHERE snapshot = :number AND at <= :offset) ORDER BY at",
        {"number": held.number, "offset": offset, "end": end},
    ).fetchall()
    first = at = rows[0][0] if rows else -1
    for found, data, stored in rows:
        _check(held, at, found, data, stored)
        at += len(data)
    if at < end:
        raise Damaged(f"snapshot {held.meta.index}: the bytes from {max(at, offset)} on are gone")
    return b"".join(data for _, data, _ in rows)[offset - first : end - first]


def _check(held: Held, at: int, found: object, data: object, stored: object) -> None:
    if found != at or type(data) is not bytes or _checksum(at, data) != stored:
        raise Damaged(f"snapshot {held.meta.index}: the piece at byte {at} is not what was written")


def _checksum(at: int, data: bytes) -> bytes:
    return checksum(at.to_bytes(8, "big"), data)
