"""Lets a query continue on its next page: by a cursor, and by a cached order if no index has the query's order.

A cursor is a JSON array in base64. Before the array stand a digest of the query's conditions and the id of its cached
order. Both are encoded in JSON's four whitespace characters, and a cursor may lack them.

A scan that sorts by a field without an index reads all actors twice. The cache holds the order of about 300,000 actors.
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
#: The most bytes for all cached orders together, and a position's overhead in bytes.
_MEMORY, _PER_POSITION = 64 << 20, 150
#: Seconds for which an order is cached for its next page.
_KEPT = 60.0


def as_spaces(data: bytes) -> str:
    """Encode bytes as a string of whitespace. A JSON parser ignores such a string in front of a JSON text.

    JSON has four whitespace characters, so each character encodes two bits.
    """
    return "".join([_SPACES[byte >> shift & 3] for byte in data for shift in (0, 2, 4, 6)])


def write_cursor(spaces: str, parts: list[Any]) -> str:
    """Build the cursor with which a query continues on its next page.

    The cursor is the base64 encoding of a JSON text. That text begins with `spaces`, and continues with `parts` as an
    array. `spaces` is a string of whitespace in which `as_spaces` has encoded further data. A JSON parser skips it.
    """
    return urlsafe_b64encode((spaces + json.dumps(parts)).encode()).decode()


def read_cursor(cursor: str) -> tuple[str, Any]:
    """Decode a cursor that `write_cursor` has made. Raises ValueError if it is malformed.

    Returns:
        The whitespace before the cursor's JSON array, which encodes further data (see `as_spaces`), and the parsed
        array.
    """
    text = b64decode(cursor, b"-_", validate=True).decode()
    return text[: text.index("[")], json.loads(text)


@dataclass(slots=True)
class Sorted:
    """The order of a query's remaining matches, cached so that further pages need not scan again.

    Attributes:
        start: the position after which `positions` begin.
        positions: the sort key and the actor of each match.
        end: the last position that was kept, if the later ones did not fit into memory.
        size: the estimated memory of `positions`, in bytes.
    """

    start: Position
    positions: list[Position] = field(default_factory=list)
    end: Position | None = None
    size: int = 0
    is_by_id: bool = False  # as in `ActorPage`

    def add(self, positions: list[Position], sort: Callable[[list[Position]], None]) -> None:
        """Add the positions of further matches. They may be unsorted, but must all come before `end`.

        If the list then exceeds its memory limit, sort it with `sort`, and keep only its first half.
        """
        self.positions += positions
        self.size += sum([len(key) + len(actor) + _PER_POSITION for key, actor in positions])
        if self.size > _MEMORY and len(self.positions) > 1:
            sort(self.positions)
            kept = self.positions[: len(self.positions) // 2]
            self.positions, self.end, self.size = [], kept[-1], 0
            self.add(kept, sort)


class Orders:
    """A cache of the sorted lists of matches of recent queries, by id.

    It lets a query fetch its next page without scanning the store again. If a list is no longer cached, the query
    scans again.
    """

    def __init__(self) -> None:
        self._kept: dict[str, tuple[Sorted, asyncio.TimerHandle]] = {}
        self._size = 0

    def keep(self, id: str, order: Sorted) -> None:
        """Cache the sorted list of a query's matches for a minute. Evict the oldest lists if the cache is too large."""
        self.take(id)
        self._kept[id] = order, asyncio.get_running_loop().call_later(_KEPT, self.take, id, context=Context())
        self._size += order.size
        while self._size > _MEMORY:
            self.take(next(iter(self._kept)))

    def take(self, id: str) -> Sorted | None:
        """Remove the sorted list of a query's matches from the cache and return it. Return None if it is not cached."""
        if id not in self._kept:
            return None
        order, timer = self._kept.pop(id)
        timer.cancel()
        self._size -= order.size
        return order
