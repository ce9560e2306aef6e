"""Reads and writes the rows of a queue's actor, so that most turns need not read the store.

A queue mostly asks for the first row of a group. So the first rows of the groups that it has used last stay in memory.

A ticket that gets its slot at once passes through several groups in one turn. Every member of the cluster would apply
the deletion of each such row, so the table leaves out deletions of rows that the store is known not to have.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from typing import Any, Final, Generic, NamedTuple, TypeVar

from orbit_lite.actors.queues.rows import Group
from orbit_lite.actors.runs.layout import QUEUE
from orbit_lite.actors.runs.spaces import Spaces
from orbit_lite.actors.store.keys import after

_Value = TypeVar("_Value")

#: Rows of one group in memory.
_MAX_PAGE_ROWS: Final = 64
#: Rows that the first use of a group reads. Among many queue keys, a page is dropped before its second use.
_FIRST_PAGE_ROWS: Final = 2
#: Groups in memory.
_MAX_PAGES: Final = 128
#: It sorts after all keys, which are ASCII.
_AFTER_ALL: Final = "~"

#: Writes a named tuple as an array, and a dataclass as an object.
_ENCODER: Final = json.JSONEncoder(default=vars)


class Row(NamedTuple, Generic[_Value]):
    """A value, and its key within its group."""

    key: str
    value: _Value


@dataclass(slots=True)
class _Page(Generic[_Value]):
    """The cached first rows of a group: all its rows whose keys are below `end`."""

    rows: dict[str, _Value]
    end: str

    def lacks(self, key: str) -> bool:
        """Return whether the cached rows prove that the group has no row with this key."""
        return key < self.end and key not in self.rows


class Table:
    """A write-back cache of one queue's rows, which lasts over several turns.

    Each turn must end with `flush`; otherwise the table must be discarded.
    """

    def __init__(self, spaces: Spaces) -> None:
        self._spaces = spaces
        #: By the name of their group; the last one was used last.
        self._pages: dict[str, _Page[Any]] = {}
        #: The changes since the last flush, by the whole key. None stands for a deleted row.
        self._unflushed: dict[str, Any] = {}
        #: The keys of those changes that add a row.
        self._added: set[str] = set()
        #: What `read_ahead` has found last, by the whole key. `flush` removes the rows that it changes.
        self._read_ahead: dict[bytes, bytes | None] = {}

    async def read_ahead(self, rows: Iterable[tuple[Group[Any], str]]) -> None:
        """Prefetch in one read those of these rows that `get` would otherwise read from the store one by one."""
        whole_keys = []
        for group, key in rows:
            page = self._pages.get(group.name)
            if page is not None and key >= page.end:
                whole_keys.append((group.name + key).encode())
        self._read_ahead = {}
        if len(whole_keys) > 1:
            self._read_ahead = await self._spaces.reader(QUEUE).get_several(whole_keys)

    async def get(self, group: Group[_Value], key: str = "") -> _Value | None:
        """Return the value of a row, if there is one."""
        page = await self._page(group)
        if key < page.end:
            return page.rows.get(key)
        whole_key = group.name + key
        if whole_key in self._unflushed:
            value: _Value | None = self._unflushed[whole_key]
            return value
        stored_key = whole_key.encode()
        if stored_key in self._read_ahead:
            data = self._read_ahead[stored_key]
        else:
            data = await self._spaces.reader(QUEUE).get(stored_key)
        return group.parse(json.loads(data)) if data else None

    async def first(self, group: Group[_Value]) -> Row[_Value] | None:
        """Return the first row of a group, if it has one."""
        rows = (await self._page(group)).rows
        if not rows:
            return None
        key = min(rows)
        return Row(key, rows[key])

    async def scan(self, group: Group[_Value], limit: int | None = None) -> AsyncIterator[Row[_Value]]:
        """Yield the rows of a group, in order."""
        self.flush()
        prefix = group.name.encode()
        async for whole_key, data in self._spaces.reader(QUEUE).scan(prefix, after(prefix), limit=limit):
            yield Row(whole_key[len(prefix) :].decode(), group.parse(json.loads(data)))

    async def _page(self, group: Group[_Value]) -> _Page[_Value]:
        """Return a group's cached page, reading it if needed. The page has the group's first row, if any exists."""
        page = self._pages.pop(group.name, None)
        if page is None:
            page = await self._read_page(group, _FIRST_PAGE_ROWS)
        elif not page.rows and page.end != _AFTER_ALL:
            page = await self._read_page(group, _MAX_PAGE_ROWS)
        if len(self._pages) >= _MAX_PAGES:
            del self._pages[next(iter(self._pages))]
        self._pages[group.name] = page
        return page

    async def _read_page(self, group: Group[_Value], size: int) -> _Page[_Value]:
        rows = {row.key: row.value async for row in self.scan(group, size)}
        if len(rows) < size:
            return _Page(rows, _AFTER_ALL)
        return _Page(rows, max(rows) + "\0")

    def put(self, group: Group[_Value], key: str, value: _Value, *, is_new: bool = False) -> None:
        """Write a row.

        Pass `is_new=True` if the row certainly does not exist yet. If such a row is deleted before the next `flush`, no
        deletion has to be sent to the store.
        """
        whole_key = group.name + key
        page = self._pages.get(group.name)
        is_new = is_new or (page is not None and page.lacks(key))
        if is_new and whole_key not in self._unflushed:  # else the store may still have it
            self._added.add(whole_key)
        self._unflushed[whole_key] = value
        if page is None or key >= page.end:
            return
        page.rows[key] = value
        if len(page.rows) > _MAX_PAGE_ROWS:
            page.end = max(page.rows)
            del page.rows[page.end]

    def delete(self, group: Group[_Value], key: str) -> None:
        """Delete a row, if there is one."""
        whole_key = group.name + key
        page = self._pages.get(group.name)
        if whole_key in self._added:
            self._added.remove(whole_key)
            del self._unflushed[whole_key]
        elif page is None or not page.lacks(key):
            self._unflushed[whole_key] = None
        if page is not None:
            page.rows.pop(key, None)

    def flush(self) -> None:
        """Add the buffered row changes to the running call of the queue's actor, so that they commit with that call."""
        rows: dict[bytes, bytes | None] = {}
        for whole_key, value in self._unflushed.items():
            rows[whole_key.encode()] = None if value is None else _ENCODER.encode(value).encode()
        for changed_key in rows.keys() & self._read_ahead.keys():
            del self._read_ahead[changed_key]
        self._unflushed.clear()
        self._added.clear()
        if rows:
            self._spaces.write(QUEUE, rows)
