"""Reads the bytes of SQLite's files, as its document "Database File Format" describes them. No I/O."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

from orbit_lite.storage.rows import Damaged

#: Bytes at the start of a database, before the content of its first page.
HEADER_BYTES: Final = 100
#: Position of the page that SQLite locks and never fills. Windows lets nobody read it.
LOCK_POSITION: Final = 1 << 30
#: The start of a -wal file; its field is the salt that each valid frame repeats.
WAL_HEADER: Final = struct.Struct(">16x8s8x")
#: Precedes each page in a -wal file: the page's number; the database's size if the frame ends a commit, or 0; the salt.
FRAME_HEADER: Final = struct.Struct(">II8s8x")

_MAGIC: Final = b"SQLite format 3\0"
#: Page size, pages, the first trunk of the free list, and the largest root page if the file has pointer maps.
_HEADER: Final = struct.Struct(">16xH10xII16xI")
#: The start of a trunk of the free list: the next trunk, and how many free pages this one lists.
_TRUNK: Final = struct.Struct(">II")
#: The start of a page of a b-tree: its type, its first free block, its cells, and where their content begins.
_TREE_PAGE: Final = struct.Struct(">BHHH")
#: The start of a free block: the next one, and its own size.
_FREE_BLOCK: Final = struct.Struct(">HH")
#: The size of the header of a b-tree's page, by its type.
_TREE_HEADER_BYTES: Final = {2: 12, 5: 12, 10: 8, 13: 8}
#: Pages outside b-trees begin with a page number. Below this number, its first byte cannot look like a b-tree's type.
_MAX_CLEARED_PAGES: Final = 2 << 24
#: The largest page, whose size does not fit into two bytes.
_MAX_PAGE_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True)
class Header:
    """The fields that we need from the header of a SQLite file.

    Attributes:
        page_bytes: The size of a page.
        pages: How many pages the file has. Their numbers begin at 1.
        first_trunk: The page at which the list of free pages begins; 0 if there are none.
        has_pointer_maps: Whether the file was made with `auto_vacuum`.
    """

    page_bytes: int
    pages: int
    first_trunk: int
    has_pointer_maps: bool

    @classmethod
    def parse(cls, data: bytes | bytearray) -> Header:
        """Read the start of a database. Raises Damaged."""
        if len(data) < HEADER_BYTES or not data.startswith(_MAGIC):
            raise Damaged("it is no SQLite file")
        page_bytes, pages, first_trunk, largest_root = _HEADER.unpack_from(data)
        return cls(_MAX_PAGE_BYTES if page_bytes == 1 else page_bytes, pages, first_trunk, bool(largest_root))

    @property
    def size(self) -> int:
        """The size of the whole database in bytes."""
        return self.pages * self.page_bytes


def parse_trunk(page: bytes | bytearray) -> tuple[int, tuple[int, ...], int]:
    """Parse a trunk page of SQLite's list of free pages.

    Returns:
        The number of the next trunk or 0, the free pages that this trunk lists, and the bytes of it that are in use.

    Raises:
        Damaged: The list does not fit into the page.
    """
    following, count = _TRUNK.unpack_from(page)
    used = _TRUNK.size + 4 * count
    if used > len(page):
        raise Damaged("its list of free pages is not what was written")
    return following, struct.unpack_from(f">{count}I", page, _TRUNK.size), used


def leave_wal_mode(start: bytearray) -> None:
    """Switch WAL mode off in a database's header, so that SQLite opens it without a -wal or -shm file."""
    start[18:20] = b"\1\1"


def clear_unused(pages: bytearray, header: Header) -> None:
    """Zero the unused parts of b-tree pages, where SQLite leaves copies of the rows that it has moved.

    Nothing changes if b-tree pages cannot be recognized by their first byte, as in a huge file or one with pointer
    maps.

    Args:
        pages: Whole pages of a database. Its first page, which has only the schema, stays as it is.
        header: The database's header.
    """
    if header.has_pointer_maps or header.pages >= _MAX_CLEARED_PAGES:
        return
    for start in range(0, len(pages), header.page_bytes):
        header_bytes = _TREE_HEADER_BYTES.get(pages[start])
        if header_bytes is None:
            continue
        _, block, cells, content = _TREE_PAGE.unpack_from(pages, start)
        end = header_bytes + 2 * cells
        if end < content <= header.page_bytes:
            pages[start + end : start + content] = bytes(content - end)
        while end <= block <= header.page_bytes - _FREE_BLOCK.size:  # the blocks ascend, and 0 ends their chain
            following, size = _FREE_BLOCK.unpack_from(pages, start + block)
            end = block + size
            if size < _FREE_BLOCK.size or end > header.page_bytes:
                break
            pages[start + block + _FREE_BLOCK.size : start + end] = bytes(size - _FREE_BLOCK.size)
            block = following
