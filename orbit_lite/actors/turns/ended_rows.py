"""Tells which rows a change of a collection replaces or deletes, so that their values are no longer tracked."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, TypeAlias

from orbit_lite.actors.turns.declared import key_of_position
from orbit_lite.model.rows import SpaceChange

#: A space and a key.
Row: TypeAlias = tuple[str, bytes]


def forget_ended(values: dict[Row, Any], space: str, change: SpaceChange, dropped: range) -> None:
    """Remove the rows that a change replaces or deletes from `values`."""
    if values:
        for row in rows_ended_by(values, space, change, dropped):
            values.pop(row, None)


def rows_ended_by(rows: Collection[Row], space: str, change: SpaceChange, dropped: range) -> list[Row]:
    """Return at least those of `rows` that a change replaces or deletes. `dropped` are positions that a list loses."""
    written = [(space, key) for key in change.rows]
    if change.is_cleared or len(dropped) > len(rows):
        return written + [row for row in rows if row[0] == space and (change.is_cleared or row[1] < change.floor)]
    return written + [(space, key_of_position(position)) for position in dropped]
