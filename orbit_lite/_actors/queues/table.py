"""The rows of a queue's actor: JSON values in ordered groups, whose first rows stay in memory."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from orbit_lite._actors.runs.spaces import QUEUE, RunRows
from orbit_lite._store.keys import after

#: Rows in memory for a group, and groups in memory.
_ROWS, _GROUPS = 64, 128
#: After all keys.
_TOP = "~"


@dataclass(slots=True)
class _Page:
    """All rows of a group whose keys are below `end`."""

    rows: dict[str, Any]
    end: str


class Table:
    """Keys are ASCII, and no group's name begins another's. A turn ends with `flush`, or else the table is void."""

    def __init__(self, rows: RunRows) -> None:
        self._rows = rows
        self._pages: dict[str, _Page] = {}
        self._written: dict[str, Any] = {}

    async def scan(self, group: str, limit: int | None = None) -> AsyncIterator[tuple[str, Any]]:
        """Yield the keys and values of a group."""
        self.flush()
        async for key, data in self._rows.reader(QUEUE).scan(group.encode(), after(group.encode()), limit=limit):
            yield key[len(group) :].decode(), json.loads(data)

    async def _page(self, group: str) -> _Page:
        page = self._pages.pop(group, None)
        if page is None or (not page.rows and page.end != _TOP):
            size = 2 if page is None else _ROWS  # among many keys, a page is dropped before its second use
            rows = {key: value async for key, value in self.scan(group, size)}
            page = _Page(rows, max(rows) + "\0" if len(rows) == size else _TOP)
        if len(self._pages) >= _GROUPS:
            del self._pages[next(iter(self._pages))]
        self._pages[group] = page
        return page

    async def first(self, group: str) -> tuple[str, Any]:
        """Return the first key of a group and its value. The key is empty if there is none."""
        rows = (await self._page(group)).rows
        return (key := min(rows, default="")), rows.get(key)

    async def get(self, group: str, key: str = "") -> Any:
        """Return a value, or None."""
        if key < (page := await self._page(group)).end:
            return page.rows.get(key)
        if group + key in self._written:
            return self._written[group + key]
        return json.loads(await self._rows.reader(QUEUE).get((group + key).encode()) or "null")

    def put(self, group: str, key: str, value: Any) -> None:
        """Write a row. None deletes it."""
        self._written[group + key] = value
        if (page := self._pages.get(group)) is None or key >= page.end:
            return
        page.rows[key] = value
        if value is None:
            del page.rows[key]
        elif len(page.rows) > _ROWS:
            page.end = max(page.rows)
            del page.rows[page.end]

    def flush(self) -> None:
        """Give the changes to the running turn."""
        written, self._written = self._written, {}
        if rows := {key.encode(): None if one is None else json.dumps(one).encode() for key, one in written.items()}:
            self._rows.write(QUEUE, rows)
