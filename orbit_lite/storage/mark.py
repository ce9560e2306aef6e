"""Detects that a Raft store has lost its last writes, by a high-water mark: the last write's number, in its own file.

SQLite silently drops everything after a damaged frame of its write-ahead log. If a -wal file is removed, an older but
intact database remains. So each write has a number, which the database stores with a checksum of the state. Once the
database is durable, both are copied to the high-water mark, durably, before the next write begins. Numbers count
writes, not entries, so truncating the log does not lower them.

The file has two records, each in its own block, which alternate by the parity of the number. At opening they mean:

====================  ====================================================================================
both intact           The higher number n may have been acknowledged. The database must be at n, with the
                      state whose checksum was noted, or at n + 1 if the system failed before noting that.
one intact, at n      The other was torn while n + 1 was written, when the database was durable already,
                      or it was damaged. The database must be at n + 1, so that no lost write stays hidden.
none intact           Nothing is known, so nothing can be trusted.
====================  ====================================================================================

Number 0 means that the store is being created.
"""

from __future__ import annotations

import hashlib
import os
import struct
from pathlib import Path
from typing import Final

from orbit_lite._base.files import put_in_place
from orbit_lite._base.system.files import BINARY, sync

_RECORD: Final = struct.Struct(">8sQ16s8s")  # magic, number, store id, checksum of the state
_MAGIC: Final = b"ORBMARK1"
_CHECKSUM_BYTES: Final = 16
_BLOCK: Final = 4096  # no disk writes less at once, so a torn write never damages the other record


class Mark:
    """The high-water mark: a small file that records the number of a Raft store's last write.

    The object keeps the file open. Every method may raise OSError.

    Attributes:
        records: The file's two records. Each is a tuple of the write's number, the store's id and the checksum of the
            store's state, or None if the record is damaged.
    """

    def __init__(self, path: Path, *, is_writable: bool = True) -> None:
        self._descriptor = os.open(path, (os.O_RDWR if is_writable else os.O_RDONLY) | BINARY)
        content = os.read(self._descriptor, 2 * _BLOCK)
        self.records = [_read(content[at : at + _BLOCK], slot) for slot, at in enumerate((0, _BLOCK))]

    @classmethod
    def create(cls, path: Path, store_id: bytes) -> None:
        """Create the high-water mark file of a new store, with the write number 0.

        The space for both of the file's records is allocated now, so later writes never change the file's size.
        """
        draft = path.with_name(path.name + ".new")
        draft.write_bytes(_dump(0, store_id, bytes(8)).ljust(2 * _BLOCK, b"\0"))
        put_in_place(draft, path)

    @property
    def number(self) -> int | None:
        """The number of the store's last write, according to this file.

        The file has two records, and the higher number among the intact ones counts. None if both are damaged.
        """
        return max((record[0] for record in self.records if record is not None), default=None)

    @property
    def store_id(self) -> bytes | None:
        """The id of the Raft store to which this file belongs; None if both of the file's two records are damaged."""
        return next((record[1] for record in self.records if record is not None), None)

    def note(self, number: int, store_id: bytes, checksum: bytes) -> None:
        """Record the write `number` in the high-water mark file. That write must already be durable in the database.

        Call `sync` next, to make the record durable. After an OSError, the file may still show the previous write.
        """
        record, slot = _dump(number, store_id, checksum), number % 2
        os.lseek(self._descriptor, slot * _BLOCK, os.SEEK_SET)
        if os.write(self._descriptor, record) != len(record):
            raise OSError("the mark was written in part")
        self.records[slot] = (number, store_id, checksum)

    def sync(self) -> None:
        """Make the high-water mark durable."""
        sync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


def problem_with(mark: Mark, number: int, store_id: bytes, checksum: bytes) -> str | None:
    """Check that a Raft store's database has lost no writes, by comparing its last write with the high-water mark.

    The high-water mark is a separate file that records the number of the store's last write.

    Returns:
        Why the database cannot be trusted, or None if it has every acknowledged write.
    """
    whole = [record for record in mark.records if record is not None]
    if not whole:
        return "its mark cannot be read, so nobody knows whether it is complete"
    if any(record[1] != store_id for record in whole):
        return "its mark belongs to another store"
    noted, _, noted_checksum = max(whole)
    if number < noted:
        return f"it ends with write {number}, and {noted} were acknowledged"
    if number > noted + 1:
        return f"it holds {number} writes and its mark is of write {noted}: one of the two was replaced"
    if number == noted and len(whole) == 1 and noted:
        return (
            f"a record of its mark cannot be read, which may say that more than its {number} writes were acknowledged"
        )
    if number == noted and checksum != noted_checksum:
        return f"write {number} in it is not the one that was acknowledged"
    return None


def _dump(number: int, store_id: bytes, checksum: bytes) -> bytes:
    body = _RECORD.pack(_MAGIC, number, store_id, checksum)
    return body + hashlib.blake2b(body, digest_size=_CHECKSUM_BYTES).digest()


def _read(block: bytes, slot: int) -> tuple[int, bytes, bytes] | None:
    if len(block) < _RECORD.size + _CHECKSUM_BYTES:
        return None
    magic, number, store_id, checksum = _RECORD.unpack_from(block)
    if magic != _MAGIC or number % 2 != slot or not block.startswith(_dump(number, store_id, checksum)):
        return None
    return number, store_id, checksum
