"""What a node last saw or wrote of records, rows and scheduled calls. It saves the reads before a commit.

It is only a guess: each statement that relies on it checks it, and no query is answered from it. So another node's
transaction, or a failover that loses writes, costs one more attempt and nothing else.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final, NamedTuple

from orbit_lite._store.postgres.schema import Row

#: Bytes in each of the two generations, and roughly those of an actor besides its texts.
_GENERATION: Final = 4 << 20
_OVERHEAD: Final = 400
#: Rows of one actor, and scheduled calls of all, that are remembered.
MOST_ROWS: Final = 8
_MOST_CALLS: Final = 2_000
_PER_ROW: Final = 100


class Seen(NamedTuple):
    """A record that was committed, without its state. index_keys, spaces: packed.

    has_row: by the ids of some rows, whether they exist at this version.
    """

    epoch: int
    version: int
    index_keys: bytes = b""
    spaces: bytes = b""
    has_row: Mapping[bytes, bool] = {}

    @property
    def size(self) -> int:
        """Its bytes in memory besides `_OVERHEAD`, roughly."""
        return len(self.index_keys) + len(self.spaces) + sum(map(len, self.has_row)) + _PER_ROW * len(self.has_row)


class SeenRecords:
    """Keeps the records with spaces or index keys, and the scheduled calls, that were noted last."""

    def __init__(self) -> None:
        self._types: set[str] = set()
        self._newer: dict[str, Seen] = {}
        self._older: dict[str, Seen] = {}
        self._bytes = 0
        #: By `name_id`.
        self.calls: OrderedDict[bytes, Row] = OrderedDict()

    def is_plain(self, actor: str) -> bool:
        """Return whether no actor of this type was seen with spaces or index keys."""
        return not self._types or actor.partition(":")[0] not in self._types

    def get(self, actor: str) -> Seen | None:
        """Return what was noted of an actor, or None."""
        return self._newer.get(actor) or self._older.get(actor)

    def note(self, actor: str, record: Seen) -> None:
        """Keep a record that the database has had."""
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
        """Keep a scheduled call that this node has written."""
        self.calls[name_id] = row
        if len(self.calls) > _MOST_CALLS:
            self.calls.popitem(last=False)
