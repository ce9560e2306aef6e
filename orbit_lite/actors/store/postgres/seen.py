"""Caches the records, rows and scheduled calls that a node last saw or wrote, to avoid reads before a commit.

The cache is only a guess: each statement that relies on it checks it, and no query is answered from it. So another
node's transaction, or a failover that loses writes, costs one more attempt and nothing else.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final, NamedTuple

from orbit_lite.actors.store.postgres.schema import Row

#: The bytes in each of the cache's two generations, and the estimated overhead of one actor.
_GENERATION: Final = 4 << 20
_OVERHEAD: Final = 400
#: Rows of one actor, and scheduled calls of all, that are remembered.
MOST_ROWS: Final = 8
_MOST_CALLS: Final = 2_000
_PER_ROW: Final = 100


class Seen(NamedTuple):
    """A cached copy of an actor's committed record. It omits the actor's state.

    Attributes:
        index_keys: The actor's index keys, encoded as in the database.
        spaces: The metadata of the actor's row spaces (named groups of rows), encoded as in the database.
        has_row: Maps a row's id to whether that row exists in this version of the actor. It covers only some rows.
    """

    epoch: int
    version: int
    index_keys: bytes = b""
    spaces: bytes = b""
    has_row: Mapping[bytes, bool] = {}

    @property
    def size(self) -> int:
        """An estimate of the bytes that this record takes in memory, besides `_OVERHEAD`."""
        return len(self.index_keys) + len(self.spaces) + sum(map(len, self.has_row)) + _PER_ROW * len(self.has_row)


class SeenRecords:
    """A bounded cache of the actors' records and scheduled calls that this node has recently read or written.

    It caches records only for actor types that have rows or index keys.
    """

    def __init__(self) -> None:
        self._types: set[str] = set()
        self._newer: dict[str, Seen] = {}
        self._older: dict[str, Seen] = {}
        self._bytes = 0
        #: By `name_id`.
        self.calls: OrderedDict[bytes, Row] = OrderedDict()

    def is_plain(self, actor: str) -> bool:
        """Return whether the actor's type seems to store only a state, and neither collection rows nor index keys.

        This is a guess. It is True until this cache receives a record of that type with rows or index keys.
        """
        return not self._types or actor.partition(":")[0] not in self._types

    def get(self, actor: str) -> Seen | None:
        """Return the cached record of an actor, or None."""
        return self._newer.get(actor) or self._older.get(actor)

    def note(self, actor: str, record: Seen) -> None:
        """Cache a record that was read from the database or committed to it."""
        if record.index_keys or record.spaces:
            self._types.add(actor.partition(":")[0])
        elif self.is_plain(actor):
            return
        if (replaced := self._newer.get(actor)) is None:
            self._bytes += _OVERHEAD + len(actor)
        else:
            self._bytes -= replaced.size
        self._bytes += record.size
        self._newer[actor] = record
        if self._bytes > _GENERATION:
            self._older, self._newer, self._bytes = self._newer, {}, 0

    def note_call(self, name_id: bytes, row: Row) -> None:
        """Cache the row of a scheduled call that this node has written."""
        self.calls[name_id] = row
        if len(self.calls) > _MOST_CALLS:
            self.calls.popitem(last=False)
