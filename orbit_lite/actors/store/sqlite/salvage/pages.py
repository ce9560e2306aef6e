"""Reads the rows of an SQLite file page by page, so that a damaged page costs only its own rows.

SQLite itself stops at the first damage, refuses a file that is cut off, and writes beside a file that has a -wal file.
This reader writes nothing. It knows the b-trees and the write-ahead log of https://sqlite.org/fileformat2.html, for
files in UTF-8 without auto-vacuum. It cannot tell whether a value has changed: the caller checks that.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from io import BytesIO
from pathlib import Path
from typing import IO, Any, Final

#: The values of a row, of any type if it is damaged. In a table with rowids, the rowid replaces the first value if
#: that is NULL, as for an INTEGER PRIMARY KEY. In an index, it is the last value.
Row = list[Any]

_DEFAULT_PAGE_BYTES: Final = 4096
_PAGE_SIZES: Final = [1 << bits for bits in range(9, 17)]
_FILE_HEADER_BYTES: Final = 100
#: In the file's header: the first page of the list of free pages.
_FREE_LIST_AT: Final = 32
_USER_VERSION_AT: Final = 60
_APPLICATION_AT: Final = 68
#: A page's kind, its first free block, its number of cells, where they begin, and its fragmented bytes.
_PAGE_HEADER: Final = struct.Struct(">BHHHB")
_INDEX_INTERIOR: Final = 2
_TABLE_INTERIOR: Final = 5
_INDEX_LEAF: Final = 10
_TABLE_LEAF: Final = 13
#: Deeper than any tree that SQLite makes.
_MAX_DEPTH: Final = 24
#: Magic, format, page size, checkpoint, the two salts, and the two checksums.
_WAL_HEADER: Final = struct.Struct(">4I8s2I")
#: The page's number, the file's pages after a commit or else 0, the two salts, and the two checksums.
_FRAME_HEADER: Final = struct.Struct(">2I8s2I")
#: By its magic, the byte order of the words that a -wal file sums up.
_WAL_ORDERS: Final = {0x377F0682: "<", 0x377F0683: ">"}
#: The bytes of an integer, by its serial type.
_INTEGER_BYTES: Final = (0, 1, 2, 3, 4, 6, 8)


class _Unreadable(Exception):
    """A page or a cell is not what SQLite writes."""


_DAMAGE: Final = (_Unreadable, IndexError, ValueError, struct.error)


class PageFile:
    """Reads the rows of a possibly damaged SQLite file that nobody writes to. Close it at the end.

    A missing file counts as a file without pages.

    Args:
        with_wal: Whether to include the transactions in the -wal file.

    Attributes:
        roots: The first page of each table and index that the schema still names.
    """

    def __init__(self, path: Path, *, with_wal: bool = True) -> None:
        """Open the file and its -wal file. Raises OSError if one of them exists but cannot be opened."""
        with ExitStack() as opened:
            self._file = opened.enter_context(_open(path))
            self._wal = opened.enter_context(_open(Path(f"{path}-wal")) if with_wal else BytesIO())
            self._files = opened.pop_all()
        self._frames: dict[int, int] = {}  # where the -wal file has a page
        self._page_bytes = _DEFAULT_PAGE_BYTES
        self._count = 0
        self.roots: dict[str, int] = {}
        declared = int.from_bytes(_read(self._file, 16, 2))
        for page_bytes in (1 << 16 if declared == 1 else declared, _DEFAULT_PAGE_BYTES):  # the header may be damaged
            if page_bytes in _PAGE_SIZES and not self.roots:
                self._load(page_bytes)

    def close(self) -> None:
        self._files.close()

    def _load(self, page_bytes: int) -> None:
        self._page_bytes = page_bytes
        self._frames = _committed_frames(self._wal, page_bytes)
        self._count = max([self._file.seek(0, 2) // page_bytes, *self._frames])
        for row in self.schema():
            if row is not None and len(row) == 5 and isinstance(row[1], str) and isinstance(row[3], int):
                self.roots[row[1]] = row[3]

    @property
    def application(self) -> int:
        """The application id in the header."""
        return self._header_field(_APPLICATION_AT)

    @property
    def version(self) -> int:
        """The value of SQLite's `PRAGMA user_version`, read from the file's header."""
        return self._header_field(_USER_VERSION_AT)

    def _header_field(self, at: int) -> int:
        return int.from_bytes(self._page(1)[at : at + 4])

    def schema(self) -> Iterator[Row | None]:
        """Yield the rows of SQLite's schema table, which lists all tables and indexes.

        Yield None at each place where damage may have lost rows.
        """
        return self._walk(1, set(), 0)

    def rows(self, name: str) -> Iterator[Row | None]:
        """Yield the rows of a table or an index in order. Yield None at each place where damage may have lost rows."""
        return self._walk(self.roots.get(name, 0), set(), 0)

    def all_rows(self, name: str, shape: tuple[type | tuple[type, ...], ...]) -> Iterator[Row | None]:
        """Yield a table's rows whose values have the types in `shape`. Yield None at each place where rows may be lost.

        A table is a tree of pages. When a page is damaged, its children may be intact, but nothing links to them any
        more. So if any rows may be lost, this method finally searches all pages that are in use but belong to no tree,
        and yields their rows of this shape, too. Such a row may come from another table. Only a checksum in the row can
        tell.
        """
        has_gap = False
        for row in self.rows(name):
            if row is not None and _has_shape(row, shape):
                yield row
            else:
                has_gap = True
                yield None
        for number in self._stray_pages() if has_gap else ():
            with suppress(*_DAMAGE):
                cells = self._cells(number)
                yield from (row for _, row in cells if row is not None and _has_shape(row, shape))

    # ------------------------------------------------------------ pages

    def _page(self, number: int) -> bytes:
        """Return a page, or fewer bytes if it cannot be read."""
        if number in self._frames:
            return _read(self._wal, self._frames[number], self._page_bytes)
        if not 0 < number <= self._count:
            return b""
        return _read(self._file, (number - 1) * self._page_bytes, self._page_bytes)

    def _stray_pages(self) -> list[int]:
        known = {1}
        waiting = [1, *self.roots.values()]
        while waiting:
            number = waiting.pop()
            known.add(number)
            with suppress(*_DAMAGE):
                waiting += [child for child in self._children(number) if child not in known]
        trunks = set[int]()
        trunk = self._header_field(_FREE_LIST_AT)
        while trunk and trunk not in trunks:
            trunks.add(trunk)
            page = self._page(trunk)
            end = min(8 + 4 * int.from_bytes(page[4:8]), len(page))
            known.update(int.from_bytes(page[at : at + 4]) for at in range(8, end, 4))
            trunk = int.from_bytes(page[:4])
        return [number for number in range(2, self._count + 1) if number not in known and number not in trunks]

    def _children(self, number: int) -> list[int]:
        kind = self._page(number)[_FILE_HEADER_BYTES if number == 1 else 0]
        if kind not in (_INDEX_INTERIOR, _TABLE_INTERIOR):
            return []
        return [child for child, _ in self._cells(number) if child]

    def _walk(self, number: int, visited: set[int], depth: int) -> Iterator[Row | None]:
        if number in visited or depth > _MAX_DEPTH:
            yield None
            return
        visited.add(number)
        try:
            cells = self._cells(number)
        except _DAMAGE:
            yield None
            return
        for child, row in cells:
            if child:
                yield from self._walk(child, visited, depth + 1)
            if row != []:
                yield row

    def _cells(self, number: int) -> list[tuple[int, Row | None]]:
        """Return (child page, row) for each cell of a page.

        The child page is 0 if the cell has none. The row is empty if the cell has none, and None if it cannot be read.
        """
        page = self._page(number)
        if len(page) < self._page_bytes:
            raise _Unreadable
        start = _FILE_HEADER_BYTES if number == 1 else 0
        kind, free_block, count, content, fragments = _PAGE_HEADER.unpack_from(page, start)
        if kind not in (_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF):
            raise _Unreadable
        is_interior = kind in (_INDEX_INTERIOR, _TABLE_INTERIOR)
        places = struct.unpack_from(f">{count}H", page, start + (12 if is_interior else 8))
        cells: list[tuple[int, Row | None]] = []
        used = fragments + _free_bytes(page, free_block)
        for at in dict.fromkeys(places):
            try:
                child, row, end = self._cell(page, kind, at)
            except _DAMAGE:
                cells.append((0, None))
            else:
                cells.append((child, row))
                used += max(4, end - at)
        if is_interior:
            last_child = int.from_bytes(page[start + 8 : start + 12])
            cells.append((last_child, [] if last_child else None))
        if used == len(page) - (content or 1 << 16) or (0, None) in cells:
            return cells
        # The page has bytes that belong to no known cell, so a cell may be missing anywhere.
        return [(0, None), *(part for cell in cells for part in (cell, (0, None)))]

    def _cell(self, page: bytes, kind: int, at: int) -> tuple[int, Row | None, int]:
        """Parse the cell at offset `at` of a B-tree page. Return its child page, its row, and the offset of its end.

        The child page is 0 if the cell has none. The row is empty if the cell has none, and None if it cannot be read.
        """
        child = 0
        if kind in (_INDEX_INTERIOR, _TABLE_INTERIOR):
            child = int.from_bytes(page[at : at + 4])
            at += 4
            if not child:
                raise _Unreadable
        size, at = _varint(page, at)
        if kind == _TABLE_INTERIOR:
            return child, [], at
        rowid = None
        usable = self._page_bytes
        most = (usable - 12) * 64 // 255 - 23
        if kind == _TABLE_LEAF:
            rowid, at = _varint(page, at)
            most = usable - 35
        local = size
        if size > most:
            least = (usable - 12) * 32 // 255 - 23
            local = least + (size - least) % (usable - 4)
            if local > most:
                local = least
        end = at + local + 4 * (local < size)
        try:
            row = _values(page[at : at + local] + self._overflow(page[at + local : end], size - local))
        except _DAMAGE:
            return child, None, end
        if row[0] is None:
            row[0] = rowid
        return child, row, end

    def _overflow(self, link: bytes, size: int) -> bytes:
        """Return the rest of a large row, from a chain of pages."""
        if size > self._count * self._page_bytes:
            raise _Unreadable
        parts = []
        while size > 0:
            page = self._page(int.from_bytes(link))
            if len(page) < self._page_bytes:
                raise _Unreadable
            link = page[:4]
            parts.append(page[4 : 4 + size])
            size -= len(parts[-1])
        return b"".join(parts)


def _open(path: Path) -> IO[bytes]:
    return path.open("rb", buffering=0) if path.is_file() else BytesIO()


def _read(file: IO[bytes], at: int, size: int) -> bytes:
    try:
        file.seek(at)
        return file.read(size)
    except OSError:  # a bad sector
        return b""


def _has_shape(row: Row, shape: tuple[type | tuple[type, ...], ...]) -> bool:
    return len(row) == len(shape) and all(map(isinstance, row, shape))


def _free_bytes(page: bytes, at: int) -> int:
    """Return the total size of a SQLite page's free blocks, whose linked list ascends from offset `at`."""
    total = 0
    while 0 < at <= len(page) - 4:
        following, size = struct.unpack_from(">HH", page, at)
        total += size
        at = following if following > at else 0
    return total


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode SQLite's variable-length integer at position `at`. Return it and the position after it."""
    number = 0
    for end in range(at, at + 8):
        number = number << 7 | data[end] & 0x7F
        if data[end] < 0x80:
            return number, end + 1
    number = number << 8 | data[at + 8]
    return number - (number >> 63 << 64), at + 9


def _values(record: bytes) -> Row:
    """Parse the values of a row in SQLite's record format. None of our stores has floats, so they count as damage."""
    header_end, at = _varint(record, 0)
    start = header_end
    row: Row = []
    while at < header_end:
        serial_type, at = _varint(record, at)
        if serial_type >= 12:
            end = start + (serial_type - 12) // 2
            row.append(record[start:end].decode(errors="replace") if serial_type % 2 else record[start:end])
        elif serial_type in (0, 8, 9):
            end = start
            row.append(serial_type - 8 if serial_type else None)
        elif serial_type > 0:
            end = start + _INTEGER_BYTES[serial_type]
            row.append(int.from_bytes(record[start:end], signed=True))
        else:
            raise _Unreadable
        start = end
    if start != len(record) or not row:
        raise _Unreadable
    return row


def _committed_frames(wal: IO[bytes], page_bytes: int) -> dict[int, int]:
    """Return the position of each page's newest committed version in a -wal file. Stop at the first bad frame."""
    header = _read(wal, 0, _WAL_HEADER.size)
    if len(header) < _WAL_HEADER.size:
        return {}
    magic, _, declared, _, salts, *saved = _WAL_HEADER.unpack(header)
    order = _WAL_ORDERS.get(magic)
    if order is None or declared != page_bytes:
        return {}
    sums = _summed(order, header[:-8], [0, 0])
    committed: dict[int, int] = {}
    pending: dict[int, int] = {}
    at = _WAL_HEADER.size
    frame_bytes = _FRAME_HEADER.size + page_bytes
    if sums != saved:
        return {}
    while len(frame := _read(wal, at, frame_bytes)) == frame_bytes:
        number, pages, frame_salts, *saved = _FRAME_HEADER.unpack_from(frame)
        if frame_salts != salts:
            break
        sums = _summed(order, frame[:8] + frame[_FRAME_HEADER.size :], sums)
        if sums != saved:
            break
        pending[number] = at + _FRAME_HEADER.size
        if pages:
            committed |= pending
            pending.clear()
        at += frame_bytes
    return committed


def _summed(order: str, data: bytes, sums: list[int]) -> list[int]:
    first, second = sums
    for low, high in struct.iter_unpack(f"{order}2I", data):
        first = (first + low + second) & 0xFFFFFFFF
        second = (second + high + first) & 0xFFFFFFFF
    return [first, second]
