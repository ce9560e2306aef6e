"""What links the pages of a query: its cursor, and the order that a node remembers where no index has it.

A cursor is a JSON array in base64. The digest of its conditions and the id of its `Sorted` stand before that, written
in JSON's four white spaces, so nodes of 0.2.0 take the same cursors. Theirs have neither.
"""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

#: An actor's place in the result: a key, and the actor as text.
Position: TypeAlias = tuple[bytes, str]

_SPACES: Final = " \t\n\r"
#: Bytes of all remembered orders together, and what a position costs besides its own.
_MEMORY, _PER_POSITION = 64 << 20, 150
#: Seconds for which an order waits for its next page.
_KEPT = 60.0


def as_spaces(data: bytes) -> str:
    """Return bytes as a text that JSON passes over."""
    return "".join([_SPACES[byte >> shift & 3] for byte in data for shift in (0, 2, 4, 6)])


def write_cursor(spaces: str, parts: list[Any]) -> str:
    """Return a cursor."""
    return urlsafe_b64encode((spaces + json.dumps(parts)).encode()).decode()


def read_cursor(cursor: str) -> tuple[str, Any]:
    """Return what `write_cursor` got. Raises ValueError."""
    text = b64decode(cursor, b"-_", validate=True).decode()
    return text[: text.index("[")], json.loads(text)


@dataclass(slots=True)
class Sorted:
    """The positions of all matches after `start`. end: the last one, if memory had no room for those behind it."""

    start: Position
    positions: list[Position] = field(default_factory=list)
    end: Position | None = None
    size: int = 0
    is_by_id: bool = False  # as in `ActorPage`

    def add(self, positions: list[Position], sort: Callable[[list[Position]], None]) -> None:
        """Add positions before `end`, in any order."""
        self.positions += positions
        self.size += sum([len(key) + len(actor) + _PER_POSITION for key, actor in positions])
        if self.size > _MEMORY and len(self.positions) > 1:
            sort(self.positions)
            kept = self.positions[: len(self.positions) // 2]
            self.positions, self.end, self.size = [], kept[-1], 0
            self.add(kept, sort)


class Orders:
    """The orders of the queries whose next page may come, by id. Without one, that page scans again."""

    def __init__(self) -> None:
        self._kept: dict[str, tuple[Sorted, asyncio.TimerHandle]] = {}
        self._size = 0

    def keep(self, id: str, order: Sorted) -> None:
        """Remember an order for a while."""
        self.take(id)
        self._kept[id] = order, asyncio.get_running_loop().call_later(_KEPT, self.take, id, context=Context())
        self._size += order.size
        while self._size > _MEMORY:
            self.take(next(iter(self._kept)))

    def take(self, id: str) -> Sorted | None:
        """Return an order, and forget it."""
        if id not in self._kept:
            return None
        order, timer = self._kept.pop(id)
        timer.cancel()
        self._size -= order.size
        return order
