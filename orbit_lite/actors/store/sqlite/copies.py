"""Streams the records file as of one moment while writes go on, without a second copy on the disk.

A copy consists of the file's own bytes, which every release can read. In WAL mode only a checkpoint changes those
bytes, and only the writer makes checkpoints. Before each checkpoint, the writer saves the pages that the checkpoint
will overwrite and that a copy has yet to read.

A read transaction would fix the moment, too. But the -wal file would then grow with every write for as long as the
receiver takes. Here a page costs disk space once at most, and none if it is new, free or already sent. A copy fails if
its saved pages outgrow the disk's free space, so that the node's writes do not fail.

Free pages, and the unused parts of the other pages, are sent as zeros, because they may contain deleted data.
"""

from __future__ import annotations

import os
import tempfile
import threading
import weakref
from array import array
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from orbit_lite._base.files import free_bytes
from orbit_lite.actors.store.sqlite.pages import (
    FRAME_HEADER,
    LOCK_POSITION,
    WAL_HEADER,
    Header,
    clear_unused,
    leave_wal_mode,
    parse_trunk,
)
from orbit_lite.raft import StoreFailed
from orbit_lite.storage.rows import Damaged

#: Prefix of files that can be deleted after a crash.
DRAFT: Final = "draft-"
#: Bytes of a piece of a copy. It is a multiple of every page size, and a divisor of `LOCK_POSITION`.
PIECE_BYTES: Final = 1 << 20
#: Pages that one read may span. Beside a busy event loop, each further read waits for the GIL.
_MAX_SPAN: Final = 64
#: The place of a page that is still in the database. The places of saved pages count from 1.
_IN_DATABASE: Final = 0
#: The place of a page that has no content.
_NOWHERE: Final = -1


class _Frame(NamedTuple):
    """One page in SQLite's -wal file.

    Attributes:
        number: The page's number in the database.
        pages: The database's size in pages if this frame ends a commit, else 0.
    """

    number: int
    pages: int
    content: memoryview


class Copies:
    """Keeps the copies of one SQLite database consistent while they are being streamed and writes go on.

    A WAL checkpoint overwrites pages of the database file. Before each checkpoint, this class saves the old content of
    the pages that a copy has yet to read. Only the database's writer calls the methods, between transactions.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()  # protects the position in the file, and the copies
        self._file: IO[bytes] | None = None
        self._copies = weakref.WeakSet[Copy]()
        self._page_bytes = 0
        self._salt = b""  # changes when SQLite begins the -wal file anew
        self._seen = 0  # frames with that salt for which the copies have saved their pages

    @property
    def are_open(self) -> bool:
        """Whether any copy has pages left to read."""
        return any(copy.is_open for copy in self._copies)

    def begin(self, page_bytes: int, pages: int, waiting: range) -> Copy:
        """Begin a copy of the database in its present state, and return the `Copy` from which to stream the bytes.

        Call this after a WAL checkpoint. Raises OSError.

        Args:
            page_bytes: The size of a page.
            pages: How many pages the database has.
            waiting: The positions, from 0, of the frames that are still only in the -wal file. An open reader can keep
                a checkpoint from moving the last frames into the database file.
        """
        if self._file is None:
            self._file = self._path.open("rb", buffering=0)
            weakref.finalize(self, self._file.close)
        self._page_bytes = page_bytes
        copy = Copy(self._path.parent, self._file, self._lock, page_bytes, pages)
        with self._open_wal() as wal:
            self._salt = _salt_of(wal)
            self._seen = waiting.stop
            copy.save((number, page) for number, page in self._latest_pages(wal, waiting) if number <= pages)
        self._copies.add(copy)
        return copy

    def prepare_checkpoint(self) -> None:
        """Before a WAL checkpoint, let each unfinished copy of the database save the pages that will be overwritten.

        If a copy cannot save its pages, that copy is aborted.
        """
        copies = [copy for copy in self._copies if copy.is_open]
        if not copies:
            return
        try:
            changed = self._changed_pages(max(copy.pages for copy in copies))
        except OSError as error:
            self._fail_all(str(error))
            return
        for copy in copies:
            copy.save_from_database(changed)

    def close(self) -> None:
        """Make all open copies fail, and close the database file.

        Close SQLite's connections first, because closing any descriptor of a file drops the process's locks on that
        file.
        """
        self._fail_all("the node stops, or gets its records from another member")
        with self._lock:
            if self._file is not None:
                self._file.close()

    def _fail_all(self, problem: str) -> None:
        for copy in self._copies:
            copy.fail(problem)

    def _changed_pages(self, pages: int) -> list[int]:
        """Return the numbers of the database pages that have changed since the last call, according to the -wal file.

        If the database has shrunk, the removed pages count as changed, up to the page number `pages`.
        """
        changed = set[int]()
        with self._open_wal() as wal:
            salt = _salt_of(wal)
            if salt != self._salt:
                self._salt = salt
                self._seen = 0
            for count, frame in enumerate(self._frames(wal, self._seen), self._seen + 1):
                changed.add(frame.number)
                if frame.pages:
                    self._seen = count  # frames after the last commit may be written again
                    changed.update(range(frame.pages + 1, pages + 1))
        return sorted(changed)

    def _latest_pages(self, wal: IO[bytes], positions: range) -> Iterator[tuple[int, memoryview]]:
        """Yield (page number, content) for each page in the -wal file's frames at `positions`.

        If several of these frames hold the same page, only the newest content is yielded.
        """
        frames = zip(positions, self._frames(wal, positions.start), strict=False)
        latest = {frame.number: position for position, frame in frames}
        for position, frame in zip(positions, self._frames(wal, positions.start), strict=False):
            if latest[frame.number] == position:
                yield frame.number, frame.content

    def _open_wal(self) -> IO[bytes]:
        return open(f"{self._path}-wal", "rb", buffering=0)

    def _frames(self, wal: IO[bytes], first: int) -> Iterator[_Frame]:
        """Yield the frames of SQLite's -wal file, from the position `first` on.

        SQLite reuses the file by overwriting it from the start, so old frames may follow the current frames. Stop at
        the first old frame.
        """
        frame_bytes = FRAME_HEADER.size + self._page_bytes
        wal.seek(WAL_HEADER.size + first * frame_bytes)
        while data := memoryview(wal.read(PIECE_BYTES // self._page_bytes * frame_bytes)):
            for start in range(0, len(data) - frame_bytes + 1, frame_bytes):
                number, pages, salt = FRAME_HEADER.unpack_from(data, start)
                if salt != self._salt:
                    return
                yield _Frame(number, pages, data[start + FRAME_HEADER.size : start + frame_bytes])


class Copy:
    """Streams the bytes of a SQLite database as they were when the copy began, while writes go on.

    Before the database's writer overwrites a page, it saves the old content for this copy. Only one thread at a time
    may read the copy.

    Args:
        folder: The folder for the temporary file that holds the saved pages.
        database: The open database file, which all copies share.
        lock: Protects that file's seek position, and the state of all copies.
        page_bytes: The size of a page.
        pages: How many pages the database has.
    """

    def __init__(self, folder: Path, database: IO[bytes], lock: threading.Lock, page_bytes: int, pages: int) -> None:
        self.pages = pages
        self.size = pages * page_bytes
        self._folder = folder
        self._database = database
        self._lock = lock
        self._page_bytes = page_bytes
        self._places = array("i", [_IN_DATABASE]) * (pages + 1)  # by the page's number
        self._next = 1  # the first page that was not read yet
        self._saved: IO[bytes] | None = None
        self._saved_pages = 0
        self._problem = ""
        self._trunks: dict[int, int] = {}  # the bytes that each trunk of the free list uses
        if self.size > LOCK_POSITION:
            self._places[LOCK_POSITION // page_bytes + 1] = _NOWHERE

    @property
    def is_open(self) -> bool:
        """Whether this copy of the database has pages left to read, and has not been aborted."""
        return self._next <= self.pages and not self._problem

    # ------------------------------------------------------------ the writer

    def save(self, pages: Iterable[tuple[int, bytes | memoryview]]) -> None:
        """Put database pages, given as (number, content), into a temporary file, from which this copy later reads them.

        If the disk has no room for them, the copy is aborted, and further reads of it raise.
        """
        content = bytearray()
        numbers = []
        try:
            for number, page in pages:
                numbers.append(number)
                content += page
                if len(content) >= PIECE_BYTES:
                    self._append(numbers, content)
                    numbers.clear()
                    content.clear()
                if not self.is_open:
                    return
            if numbers:
                self._append(numbers, content)
        except OSError as error:
            self.fail(f"{error.strerror or error}. Free some space, or try again at a quieter time")

    def save_from_database(self, numbers: Iterable[int]) -> None:
        """Save the current content of these pages, before they are overwritten in the database file.

        Pages that the copy has already read or saved are skipped. `numbers` must be sorted.
        """
        first = self._next
        needed = [number for number in numbers if first <= number <= self.pages and not self._places[number]]
        self.save(self._read_database(needed))

    def _read_database(self, numbers: Sequence[int]) -> Iterator[tuple[int, memoryview]]:
        for span in _spans(numbers):
            with self._lock:
                pages = _read_pages(self._database, span, self._page_bytes)
            yield from zip(span, pages, strict=True)

    def _append(self, numbers: Sequence[int], content: bytearray) -> None:
        free = free_bytes(self._folder) - len(content)
        if self._saved_pages * self._page_bytes + len(content) > free:
            raise OSError("the pages that have changed meanwhile take half of the disk's free space")
        with self._lock:
            if not self.is_open:
                return
            if self._saved is None:
                self._saved = tempfile.TemporaryFile(prefix=DRAFT, dir=self._folder)  # noqa: SIM115  # see `fail`
            self._saved.seek(0, os.SEEK_END)
            self._saved.write(content)
            self._saved.flush()
            for number in numbers:
                self._saved_pages += 1
                if self._places[number] == _IN_DATABASE:
                    self._places[number] = self._saved_pages

    def fail(self, problem: str) -> None:
        """Abort this copy of the database: free the pages that were saved for it, and make further reads raise."""
        with self._lock:
            self._problem = self._problem or problem
            if self._saved is not None:
                with suppress(OSError):  # it could not write its buffer, which nobody needs, and is closed all the same
                    self._saved.close()

    # ------------------------------------------------------------ the reader

    def close(self) -> None:
        """Stop this copy of the database, even if it is unfinished, and free the pages that were saved for it."""
        self.fail("it was closed")

    def pieces(self) -> Iterator[bytes]:
        """Yield the bytes of the database as it was when this copy began. A copy can be read only once.

        Raises StoreFailed, Damaged, OSError.
        """
        header = Header.parse(self._read(1, 1))
        self._skip_free_pages(header.first_trunk)
        while self._next <= self.pages:
            first = self._next
            count = min(PIECE_BYTES // self._page_bytes, self.pages + 1 - first)
            piece = self._read(first, count)
            self._next = first + count
            clear_unused(piece, header)
            for number in filter(self._trunks.__contains__, range(first, first + count)):
                start = (number - first) * self._page_bytes
                used = self._trunks[number]
                piece[start + used : start + self._page_bytes] = bytes(self._page_bytes - used)
            if first == 1:
                leave_wal_mode(piece)
            yield bytes(piece)

    def _skip_free_pages(self, trunk: int) -> None:
        while trunk:
            following, free, used = parse_trunk(self._read(trunk, 1))
            if trunk in self._trunks or not all(1 < number <= self.pages for number in (trunk, *free)):
                raise Damaged("its list of free pages is not what was written")
            self._trunks[trunk] = used
            with self._lock:
                for number in free:
                    self._places[number] = _NOWHERE
            trunk = following

    def _read(self, first: int, count: int) -> bytearray:
        """Return `count` consecutive pages from the page number `first` on, as they were when this copy began."""
        size = self._page_bytes
        content = bytearray(count * size)
        with self._lock:
            if self._problem:
                raise StoreFailed(f"{self._folder}: the copy of the records was given up: {self._problem}")
            skipped = size if (first - 1) * size == LOCK_POSITION else 0
            self._database.seek((first - 1) * size + skipped)
            data = self._database.read(len(content) - skipped)
            content[skipped : skipped + len(data)] = data
            starts = {}  # of the saved pages in the content, by their places
            for offset, place in enumerate(self._places[first : first + count]):
                if place == _NOWHERE:
                    content[offset * size : (offset + 1) * size] = bytes(size)
                elif place != _IN_DATABASE:
                    starts[place] = offset * size
            if self._saved is not None:
                for span in _spans(sorted(starts)):
                    for place, page in zip(span, _read_pages(self._saved, span, size), strict=True):
                        content[starts[place] : starts[place] + size] = page
        return content


def _salt_of(wal: IO[bytes]) -> bytes:
    """Read the salt from the header of SQLite's -wal file, or return b"" if the file is empty.

    The salt is a value that changes whenever SQLite restarts the -wal file. `wal` must be positioned at its start.
    """
    header = wal.read(WAL_HEADER.size)
    return WAL_HEADER.unpack(header)[0] if len(header) == WAL_HEADER.size else b""


def _spans(numbers: Iterable[int]) -> Iterator[list[int]]:
    """Group sorted page numbers, so that one read can get each group.

    The file is divided into blocks of `_MAX_SPAN` pages, and no group crosses the boundary of a block. SQLite's
    lock-byte page is the first page of a block, so it never lies between two pages of a group.
    """
    span: list[int] = []
    for number in numbers:
        if span and (number - 1) // _MAX_SPAN != (span[0] - 1) // _MAX_SPAN:
            yield span
            span = []
        span.append(number)
    if span:
        yield span


def _read_pages(file: IO[bytes], span: Sequence[int], page_bytes: int) -> list[memoryview]:
    """Read the database pages whose numbers are in the sorted list `span`. Pages past the file's end are zeros."""
    size = (span[-1] - span[0] + 1) * page_bytes
    file.seek((span[0] - 1) * page_bytes)
    data = memoryview(file.read(size).ljust(size, b"\0"))
    starts = ((number - span[0]) * page_bytes for number in span)
    return [data[start : start + page_bytes] for start in starts]
