"""The tail: a preallocated file with the newest writes of a Raft store, which its database does not have yet.

Most writes only append entries. In the tail that costs one block, whereas a SQLite transaction costs four statements
and several pages. The next transaction moves the tail's entries into the database, and the tail begins again at its
first byte.

A write is one frame: its size, a checksum, the store's state after the write, and its entries.

- Each frame begins a block, so a torn write damages no acknowledged write.
- The checksum covers the checksum of the previous state, which has the write's number. So a stale frame never fits.
- Reading ends at the first frame that does not fit. The high-water mark tells whether that frame was acknowledged.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from orbit_lite._base.system.files import BINARY, sync, sync_directory
from orbit_lite.storage.rows import EntryRow, checksum

_BYTES: Final = 1 << 20
_BLOCK: Final = 4096
_HEAD: Final = struct.Struct(">I8s")  # bytes that follow, checksum
_ROW: Final = struct.Struct(">qqqI8s")  # index, term, timestamp_ms, bytes of the command, checksum
_FLAGS: Final = os.O_RDWR | os.O_CREAT | BINARY


def read_tail(path: Path, state: bytes) -> tuple[bytes, list[EntryRow]]:
    """Read the writes that are in the tail file, but not in the database yet. Raises OSError.

    Args:
        state: The store's encoded state as the database has it. Only writes that continue from this state are read.

    Returns:
        The encoded state after the last of these writes, and the log entries that they have added.
    """
    content, rows, at = path.read_bytes() if path.exists() else b"", list[EntryRow](), 0
    while at + _HEAD.size <= len(content):
        size, digest = _HEAD.unpack_from(content, at)
        frame = content[at + _HEAD.size : at + _HEAD.size + size]
        if checksum(checksum(state), frame) != digest:
            break
        state, _, entries = frame.partition(b"\n")
        rows += _rows_in(entries)
        at += _in_blocks(_HEAD.size + size)
    return state, rows


def unchecked_writes(path: Path) -> Iterator[tuple[bytes, list[EntryRow]]]:
    """Yield every write that can be found in a Raft store's tail file, the file for its most recent writes.

    Each item is the store's encoded state after the write, and the write's log entries. No checksum is verified, so the
    results may include outdated or damaged writes. Raises OSError.
    """
    content = path.read_bytes() if path.exists() else b""
    for at in range(0, len(content) - _HEAD.size, _BLOCK):
        size, _ = _HEAD.unpack_from(content, at)
        state, _, entries = content[at + _HEAD.size : at + _HEAD.size + size].partition(b"\n")
        with suppress(struct.error):
            yield state, _rows_in(entries)


def _rows_in(entries: bytes) -> list[EntryRow]:
    rows: list[EntryRow] = []
    end = 0
    while end < len(entries):
        index, term, timestamp_ms, length, digest = _ROW.unpack_from(entries, end)
        end += _ROW.size + length
        rows.append((index, term, timestamp_ms, entries[end - length : end], digest))
    return rows


def _in_blocks(size: int) -> int:
    return size + -size % _BLOCK


class Tail:
    """The open tail file, to which a Raft store appends its writes before it moves them into the database.

    Call `wipe` first: until then, `add` refuses every write. Every method may raise OSError.
    """

    def __init__(self, path: Path, rows: list[EntryRow]) -> None:
        self._path = path
        self._descriptor = os.open(path, _FLAGS, 0o644)
        self._size = 0
        #: The entries that the database lacks, and the bytes of their frames.
        self.rows, self.used = rows, 0

    def add(self, before: bytes, state: bytes, rows: Sequence[EntryRow]) -> bool:
        """Append a write and make it durable. Return False, and write nothing, if it does not fit.

        Args:
            before: The checksum of the store's state before the write.
            state: The store's state after the write.
        """
        parts = [state, b"\n"]  # JSON has no line break
        for index, term, timestamp_ms, command, digest in rows:
            parts += _ROW.pack(index, term, timestamp_ms, len(command), digest), command
        frame = b"".join(parts)
        if (end := self.used + _in_blocks(_HEAD.size + len(frame))) > self._size:
            return False
        self._write(self.used, _HEAD.pack(len(frame), checksum(before, frame)) + frame)
        self.sync()
        self.used = end
        self.rows += rows
        return True

    def restart(self) -> None:
        """Continue writing at the tail file's first byte, because the database now has all earlier writes."""
        self.rows, self.used = [], 0

    def wipe(self) -> None:
        """Fill the whole file with zeros, which erases the writes that were left in it.

        This also allocates the file's disk blocks, so that no later write changes the file's size.
        """
        for at in range(0, _BYTES, _BLOCK):  # Linux would cache one large write as one piece, and sync all of it
            self._write(at, bytes(_BLOCK))
        self.sync()
        sync_directory(self._path.parent)
        self._size = _BYTES

    def _write(self, at: int, data: bytes) -> None:
        os.lseek(self._descriptor, at, os.SEEK_SET)
        while data:
            data = data[os.write(self._descriptor, data) :]

    def sync(self) -> None:
        sync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)
