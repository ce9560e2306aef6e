"""What a node last saw of the records that have spaces or index keys. It saves a read before each commit.

It is only a guess: each statement that relies on it checks it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

#: Bytes in each of the two generations, and roughly those of an actor besides its texts.
_GENERATION: Final = 4 << 20
_OVERHEAD: Final = 400


class Seen(NamedTuple):
    """A record that was committed, without its state. index_keys, spaces: packed."""

    epoch: int
    version: int
    index_keys: bytes = b""
    spaces: bytes = b""


class SeenRecords:
    """Keeps those that were noted last."""

    def __init__(self) -> None:
        self._types: set[str] = set()
        self._newer: dict[str, Seen] = {}
        self._older: dict[str, Seen] = {}
        self._bytes = 0

    def is_plain(self, actor: str) -> bool:
        """Return whether no actor of this type was seen with spaces or index keys."""
        return not self._types or actor.partition(":")[0] not in self._types

    def get(self, actor: str) -> Seen | None:
        """Return what was noted of an actor, or None."""
        return self._newer.get(actor) or self._older.get(actor)

    def note(self, actor: str, epoch: int, version: int, index_keys: bytes, spaces: bytes) -> None:
        """Keep a record that the database has had."""
        if index_keys or spaces:
            self._types.add(actor.partition(":")[0])
        elif self.is_plain(actor):
            return
        if (replaced := self._newer.get(actor)) is None:
            self._bytes += _OVERHEAD + len(actor)
        else:
            self._bytes -= len(replaced.index_keys) + len(replaced.spaces)
        self._bytes += len(index_keys) + len(spaces)
        self._newer[actor] = Seen(epoch, version, index_keys, spaces)
        if self._bytes > _GENERATION:
            self._older, self._newer, self._bytes = self._newer, {}, 0
