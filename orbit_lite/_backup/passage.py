"""Checks a backup while it passes to its file or pipe, so that nobody stores it for that, or reads it again.

Its hash is held back until all else is done. So whatever ends early is no backup to any reader.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from itertools import islice
from typing import IO, TYPE_CHECKING, Final

from orbit_lite._backup.file import (
    DIGEST_BYTES,
    BackupReport,
    as_damage,
    keys_part,
    new_digest,
    pieces_of,
    read_header,
)
from orbit_lite._backup.past import Past
from orbit_lite.model import LogEntry
from orbit_lite.raft import StoreCorrupt
from orbit_lite.storage.rows import _load_entries

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

#: What errors call a backup that has no file yet.
_NAME: Final = "the backup"


class Passage:
    """Writes the pieces of a backup to `out`, which need not be seekable. size: the bytes written so far."""

    def __init__(self, out: IO[bytes]) -> None:
        self.size = 0
        self._out = out
        self._digest = new_digest()
        self._held = b""  # the latest bytes, which are the hash if no more follow

    def add(self, piece: bytes) -> bytes:
        """Take the next piece, and return the bytes that this has written. Raises OSError."""
        data = self._held + piece
        self._held = data[-DIGEST_BYTES:]
        return self._write(data[:-DIGEST_BYTES])

    def check(self, written: Iterator[bytes]) -> tuple[BackupReport, Past]:
        """Describe the backup, from all that `add` returns. Raises StoreCorrupt, and what `written` raises."""
        with io.BufferedReader(Joined(written)) as source, as_damage(_NAME):
            header = read_header(_NAME, source)
            entries: list[LogEntry] = []
            snapshot = pieces_of(source, header.snapshot.size if header.snapshot else 0)
            past = Past(header.snapshot, snapshot, _noted(islice(_load_entries(source), header.entries), entries))
        for _ in written:
            pass
        if self._held != self._digest.digest():
            raise StoreCorrupt(f"{_NAME} is not what the node has written; take another one")
        return header.report(entries), past

    def finish(self, keys: str = "") -> None:
        """End a backup that was checked, with these keys in it. Raises OSError."""
        if keys:
            self._write(keys_part(keys))
        self._write(self._digest.digest())

    def _write(self, data: bytes) -> bytes:
        self._out.write(data)
        self._digest.update(data)
        self.size += len(data)
        return data


def _noted(entries: Iterator[LogEntry], notes: list[LogEntry]) -> Iterator[LogEntry]:
    for entry in entries:
        notes.append(entry)
        yield entry


class Joined(io.RawIOBase):
    """Pieces as one file."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        target = memoryview(buffer)
        size = min(len(target), len(self._rest))
        target[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
