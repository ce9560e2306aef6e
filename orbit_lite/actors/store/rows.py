"""Reads and changes the rows of actors, such as the items of their collections.

An actor's rows are grouped into named *spaces*, and stored under the id of their space. Clearing a space or deleting
its actor only forgets the id. Raising a space's *floor* only hides the keys below it. Neither touches a row: the tables
delete that garbage later, in pieces. So the cost of a call depends on the rows that it names, not on the size of its
collections.
"""

from __future__ import annotations

import json
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import closing
from hashlib import blake2b
from operator import countOf
from typing import Final

from orbit_lite.actors.store.layers import OVERHEAD, Layers, StoredSpace
from orbit_lite.model.records import Change
from orbit_lite.model.rows import SpaceChange

#: Stands for a space that does not exist.
NO_SPACE: Final = StoredSpace(b"", 0, b"", b"")


def pack_spaces(spaces: Mapping[str, StoredSpace]) -> bytes:
    """Encode the metadata of an actor's row spaces (named groups of rows) for storage. An empty mapping gives b""."""
    listed = {name: [one.id.hex(), one.size, one.floor.hex(), one.header.hex()] for name, one in spaces.items()}
    return json.dumps(listed).encode() if spaces else b""


def unpack_spaces(packed: bytes) -> dict[str, StoredSpace]:
    """Decode the result of `pack_spaces`: the metadata of an actor's row spaces (named groups of rows), by name."""
    if not packed:
        return {}
    return {
        name: StoredSpace(bytes.fromhex(space_id), size, bytes.fromhex(floor), bytes.fromhex(header))
        for name, (space_id, size, floor, header) in json.loads(packed).items()
    }


def new_space_id(change: Change, epoch: int, name: str) -> bytes:
    """Return a new id for a row space (a named group of an actor's rows) that `change` creates or clears.

    The id is a hash of the actor, its epoch, its new version and the space's name. It is unique, because no two changes
    of an actor have the same epoch and version.
    """
    seed = f"{epoch} {change.version} {len(name)} {name}{change.stored_actor}"
    return blake2b(seed.encode(), digest_size=16).digest()


class Rows:
    """Reads and changes the key-value rows in which actors store their collections.

    A read sees the stored tables, overlaid with the recent changes that are still in memory.
    """

    def __init__(self, layers: Layers) -> None:
        self._layers = layers

    def spaces(self, actor: str) -> Mapping[str, StoredSpace]:
        """Return the metadata of an actor's row spaces (named groups of rows), by name."""
        layers = self._layers
        for layer in (layers.recent, layers.before):
            if actor in layer.spaces:
                return layer.spaces[actor]
        return layers.tables.spaces(actor)

    def get(self, space: StoredSpace, key: bytes) -> bytes | None:
        """Return the value of a row, or None."""
        if key < space.floor:
            return None
        for rows in self._changed(space.id):
            if key in rows:
                return rows[key]
        return self._layers.tables.row(space.id, key)

    def scan(
        self, space: StoredSpace, start: bytes, end: bytes | None, is_reversed: bool
    ) -> Generator[tuple[bytes, bytes | None], None, None]:
        """Yield (key, value) for each row in `space` with start <= key < end. The caller must close the generator."""
        layers, bounds = self._layers, (max(start, space.floor), end, is_reversed)
        in_memory = layers.recent, layers.before
        changed = [layer.rows.get(space.id, {}) for layer in in_memory]
        scans = []
        for layer, rows in zip(in_memory, changed, strict=True):
            if rows and space.id not in layer.sorted_rows:  # most spaces are written without ever being scanned
                layer.sorted_rows[space.id].update(rows)
            scans.append(_with_values(layer.sorted_rows[space.id].scan(*bounds) if rows else (), rows))
        with closing(layers.tables.scan_rows(space.id, *bounds)) as written:
            yield from layers.merged([*scans, written], changed, 0, is_reversed)

    def _changed(self, space_id: bytes) -> list[dict[bytes, bytes | None]]:
        """Return the changes in memory to one row space (a named group of rows), as one dict for each batch of changes.

        The newest batch comes first. Each dict maps a row's key to its new value, or to None if the row was deleted.
        """
        layers = self._layers
        return [rows for layer in (layers.recent, layers.before) if (rows := layer.rows.get(space_id))]

    # ------------------------------------------------------------ changes

    def apply(self, change: Change, epoch: int) -> None:
        """Apply the part of a change that writes or deletes its actor's rows.

        Args:
            epoch: The number of the actor's activation. It is passed separately because `change.epoch` is only a
                placeholder (UNCLAIMED) if the change creates the actor.
        """
        recent = self._layers.recent
        earlier = recent.spaces.get(change.stored_actor) or (self.spaces(change.stored_actor) if change.read else {})
        spaces = recent.spaces[change.stored_actor] = {**earlier}
        for name, changed in change.spaces.items():
            space = spaces.pop(name, NO_SPACE)
            if changed.is_cleared and space is not NO_SPACE:
                recent.dropped[space.id] = None
                space = NO_SPACE
            space = self._change(space.id or new_space_id(change, epoch, name), space, changed)
            if space.header or space.size != 0:
                spaces[name] = space
        recent.size += OVERHEAD * len(spaces)

    def delete(self, actor: str) -> None:
        """Drop all rows of an actor."""
        for space in self.spaces(actor).values():
            self._layers.recent.dropped[space.id] = None
            self._layers.recent.spaces[actor] = {}

    def _change(self, space_id: bytes, space: StoredSpace, change: SpaceChange) -> StoredSpace:
        _, size, floor, header = space
        rows = change.rows
        if change.floor > floor:
            floor = change.floor
            if space is not NO_SPACE:
                self._layers.recent.dropped[space_id] = floor
        if floor or size is None:
            size = None
            if rows and min(rows) < floor:
                rows = {key: value for key, value in rows.items() if key >= floor}
        else:
            size += len(rows) - countOf(rows.values(), None) - (self._count(space_id, rows) if size else 0)
        self.write(space_id, rows)
        return tuple.__new__(StoredSpace, (space_id, size, floor, header if change.header is None else change.header))

    def write(self, space_id: bytes, rows: Mapping[bytes, bytes | None]) -> None:
        """Write rows into a row space (a named group of rows). A value of None deletes the row.

        This does not update the count of rows that is stored for the space.
        """
        if rows:
            recent = self._layers.recent
            recent.rows.setdefault(space_id, {}).update(rows)
            if space_id in recent.sorted_rows:
                recent.sorted_rows[space_id].update(rows)
            recent.size += OVERHEAD * len(rows)

    def _count(self, space_id: bytes, keys: Iterable[bytes]) -> int:
        """Return how many of these keys exist in the row space (named group of rows) with the id `space_id`."""
        count, unknown, layers = 0, set(keys), self._layers
        for layer in (layers.recent, layers.before):
            if rows := layer.rows.get(space_id):
                known = [*filter(rows.__contains__, unknown)]
                count += len(known) - countOf(map(rows.get, known), None)
                unknown.difference_update(known)
        return count + layers.tables.count_rows(space_id, sorted(unknown)) if unknown else count


def _with_values(keys: Iterable[bytes], rows: Mapping[bytes, bytes | None]) -> Iterator[tuple[bytes, bytes | None]]:
    return ((key, rows[key]) for key in keys)
