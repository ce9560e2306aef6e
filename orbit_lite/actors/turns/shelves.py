"""Keeps the calls of an actor from encoding every value that is lent to its tasks; see `tracking`.

Any code may change a lent value at any time, so each call must look at all of them. Encoding a value takes about a
hundred times as long as comparing it with a snapshot. So lent values rest on *shelves*, each with one snapshot. A shelf
goes back to the live values when one of its values changes, is read, or is replaced. A call then spends about
0.3 ms on 1,000 small values.
"""

from __future__ import annotations

from collections.abc import Iterable, KeysView, Sequence
from typing import Any, Final, NamedTuple

from orbit_lite.actors.turns.ended_rows import Row, rows_ended_by
from orbit_lite.actors.turns.tracking import HAS_COUNTS, Live, Tracked, parts_of
from orbit_lite.actors.values.snapshot import Snapshot, snapshot_of
from orbit_lite.model.rows import SpaceChange

#: The values on one shelf.
_SIZE: Final = 64


class _Shelf(NamedTuple):
    tracked: Sequence[Tracked]
    values: list[Any]
    snapshot: Snapshot
    parts: frozenset[int]


class Shelves:
    """Holds unchanged lent values apart from the live ones, to which it returns them when they need attention."""

    __slots__ = ("_by_row", "_most", "_shelves")

    def __init__(self) -> None:
        self._shelves: dict[int, _Shelf] = {}
        self._by_row: dict[Row, _Shelf] = {}
        self._most = 0

    def __bool__(self) -> bool:
        return bool(self._shelves)

    def fill(self, live: Live) -> None:
        """Move the lent values from `live` to full shelves. Without reference counts, few values are lent anyway."""
        lent = [tracked for tracked in live.values.values() if tracked.is_lent] if HAS_COUNTS else []
        is_first = not self._shelves
        for end in range(_SIZE, len(lent), _SIZE):
            tracked = lent[end - _SIZE : end]
            values = [each.value for each in tracked]
            snapshot = snapshot_of(values, sum([len(each.written) for each in tracked]) + 2 * _SIZE)
            if snapshot is not None and not any(each.has_changed() for each in tracked):  # a thread may change them
                shelf = _Shelf(tracked, values, snapshot, frozenset(parts_of(*values)))
                self._shelves[id(shelf)] = shelf
                self._by_row.update({each.row: shelf for each in tracked})
                live.remove(tracked)
        if is_first:
            self._most = 2 * len(self._by_row)

    def take_changed(self, live: Live) -> None:
        """Return the shelves on which a value may have changed."""
        self._take([shelf for shelf in self._shelves.values() if not shelf.snapshot.matches(shelf.values)], live)

    def take_rows(self, rows: Iterable[Row], live: Live) -> None:
        """Return the shelves that have these rows."""
        self._take([self._by_row[row] for row in rows if row in self._by_row], live)

    def take_ended(self, space: str, change: SpaceChange, dropped: range, live: Live) -> None:
        """Return the shelves with the rows that a change replaces or deletes; see `Live.forget`."""
        self.take_rows(rows_ended_by(self._by_row, space, change, dropped), live)

    def take_doubtful(self, in_state: KeysView[int], live: Live) -> None:
        """Return the shelves whose values may have to lose their loans, as those that share a part with the state.

        A shelf hides whether code still refers to its values. So all are returned whenever their number has doubled.
        """
        if len(self._by_row) > self._most:
            self.take_all(live)
        else:
            self._take([shelf for shelf in self._shelves.values() if not in_state.isdisjoint(shelf.parts)], live)

    def take_all(self, live: Live) -> None:
        """Return all shelves."""
        self._take([*self._shelves.values()], live)

    def _take(self, shelves: Iterable[_Shelf], live: Live) -> None:
        for shelf in shelves:
            if self._shelves.pop(id(shelf), None) is not None:
                for tracked in shelf.tracked:
                    del self._by_row[tracked.row]
                    live.add(tracked)
