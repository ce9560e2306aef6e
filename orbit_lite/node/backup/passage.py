"""Checks a backup while it streams to a file, or to or from a pipe, so that the check needs no extra copy.

When a backup is written, its final hash is withheld until all else is done. So no reader accepts a backup that ended
early.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, TypeAlias

from orbit_lite.model import LogEntry
from orbit_lite.node.backup.past import Past
from orbit_lite.raft import StoreCorrupt
from orbit_lite.raft.pieces import END, pieces_in
from orbit_lite.storage.backup import (
    DIGEST_BYTES,
    Backup,
    BackupReport,
    Progress,
    as_damage,
    keys_part,
    new_digest,
    pieces_of,
    read_header,
)
from orbit_lite.storage.rows import _load_entries

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

#: Is offered a machine's state, with the backup's description and the machine's name. It either reads all pieces and
#: returns True, or declines and returns False.
Diverter: TypeAlias = Callable[[BackupReport, Past, str, Iterator[bytes]], bool]

#: Bytes to read from a pipe at a time.
_PIPE_BYTES: Final = 1 << 20


class Passage:
    """Forwards the pieces of a backup file to a writer, and hashes them on the way.

    A backup file ends with a hash of its content. That hash is written only by `finish`, so the copy is not a valid
    backup until then.

    Args:
        write: Called with the bytes, from first to last.
        name: What error messages call the backup.

    Attributes:
        size: The number of bytes written so far.
    """

    def __init__(self, write: Callable[[bytes], object], name: object = "the backup") -> None:
        self.size = 0
        self._write_on = write
        self._name = name
        self._digest = new_digest()
        self._held = b""  # the latest bytes, which are the hash if no more follow

    def add(self, piece: bytes) -> bytes:
        """Take the next piece of the backup, write it, and return the bytes that were written. Raises OSError.

        A backup ends with its hash, and any piece may be the last. So as many bytes as a hash has are always held back,
        and are written with the next piece.
        """
        data = self._held + piece
        self._held = data[-DIGEST_BYTES:]
        return self._write(data[:-DIGEST_BYTES])

    def check(self, written: Iterator[bytes]) -> tuple[BackupReport, Past]:
        """Check a backup while it is being written, and verify its hash at the end.

        Args:
            written: An iterator that passes each piece of the backup to `add`, and yields the bytes that `add` returns.
                This method consumes it, and lets its exceptions propagate.

        Returns:
            The backup's description, and the certificates and earlier restores of its cluster.

        Raises:
            StoreCorrupt: The backup is damaged.
        """
        with io.BufferedReader(_Joined(written)) as source, as_damage(self._name):
            report, past = _read_log(self._name, source)
        for _ in written:
            pass
        self.check_hash()
        return report, past

    def check_hash(self) -> str:
        """Verify the backup's hash after its last piece was added, and return it. Raises StoreCorrupt."""
        if self._held != self._digest.digest():
            raise StoreCorrupt(f"{self._name}: it is not what was written; take another backup")
        return self._held.hex()

    def finish(self, keys: str = "") -> None:
        """Complete a backup that was checked: write the cluster's keys, if any, and the final hash. Raises OSError."""
        if keys:
            self._write(keys_part(keys))
        self._write(self._digest.digest())

    def _write(self, data: bytes) -> bytes:
        self._write_on(data)
        self._digest.update(data)
        self.size += len(data)
        return data


def read_pipe(pipe: IO[bytes], spool: Path, divert: Diverter, progress: Progress) -> Backup:
    """Read a backup from a pipe into the file `spool`, check it, and open it.

    It raises the same errors as `read_backup`, and exceptions of `divert` propagate.

    Args:
        spool: The file that receives the copy.
        divert: Called with the state of each `LargeStateMachine` in the backup. It may store that state elsewhere and
            return True, and `spool` then gets an empty state instead. At the time of this call, the backup has not been
            verified yet, and may still turn out to be damaged.
        progress: Called with the number of bytes that were read.
    """
    passage = Passage(lambda _: progress("reading", passage.size), spool)
    written = map(passage.add, iter(partial(pipe.read, _PIPE_BYTES), b""))
    with spool.open("wb") as out, _Tee(_Joined(written), out) as source, as_damage(spool):
        report, past = _read_log(spool, source)
        for name in report.machines:
            source.is_copying = False
            is_taken = divert(report, past, name, pieces_in(source))
            source.is_copying = True
            if is_taken:
                source.copy(END)
            else:
                for _ in pieces_in(source):
                    pass
        while source.read(_PIPE_BYTES):  # the keys
            pass
        digest = passage.check_hash()
        out.write(source.digest.digest())
    backup = Backup(spool, progress)
    backup.digest = digest
    backup.size = passage.size + DIGEST_BYTES
    return backup


def _read_log(name: object, source: IO[bytes]) -> tuple[BackupReport, Past]:
    """Read the first part of a backup file: its header, its Raft snapshot and its log entries.

    `source` is left at the next part, which has the state of each `LargeStateMachine`, such as the actors' records.
    """
    header = read_header(name, source)
    entries: list[LogEntry] = []
    snapshot = pieces_of(source, header.snapshot.size if header.snapshot else 0)
    past = Past(header.snapshot, snapshot, _noted(islice(_load_entries(source), header.entries), entries))
    return header.report(entries), past


def _noted(entries: Iterator[LogEntry], notes: list[LogEntry]) -> Iterator[LogEntry]:
    for entry in entries:
        notes.append(entry)
        yield entry


class _Joined(io.RawIOBase):
    """Presents an iterator of byte strings as one readable file."""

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


class _Tee(io.BufferedReader):
    """A reader that copies all that `read` and `readline` return to the file `out`, while `is_copying` is set.

    Attributes:
        digest: The hash of the copy.
    """

    def __init__(self, source: io.RawIOBase, out: IO[bytes]) -> None:
        super().__init__(source)
        self.is_copying = True
        self.digest = new_digest()
        self._out = out

    def read(self, size: int | None = -1, /) -> bytes:
        return self.copy(super().read(size))

    def readline(self, size: int | None = -1, /) -> bytes:
        return self.copy(super().readline(size))

    def copy(self, data: bytes) -> bytes:
        if self.is_copying:
            self._out.write(data)
            self.digest.update(data)
        return data
