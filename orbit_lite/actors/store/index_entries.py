"""Maintains the indexes over actors' states: applies changes to them, scans them, and enforces unique keys.

Each change carries all of its actor's index keys. So no user code runs here, and a change by a class without indexes
leaves no outdated entry. An actor's *signature* is the set of the indexes that it has. Signatures are the keys of one
more index, so a few look-ups tell whether any actor of a type lacks an index. The keys that a prepared actor has
reserved are in hidden indexes, too.

An index is ready exactly when no record lacks it. That rule needs no build phases, and it heals after a deploy that has
mixed two versions of a class.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from heapq import merge
from itertools import chain, filterfalse

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.store.layers import OVERHEAD, Layers, Position, Recent, SortedKeys
from orbit_lite.errors import quote
from orbit_lite.model.records import Change
from orbit_lite.model.rows import pack_index_keys, unpack_index_keys
from orbit_proto.orbit import lite


def signatures_of(actor: str) -> str:
    """Return the name of the internal index of an actor's type. For the type `Type`, that name is "Type:".

    The internal index records, for each actor of the type, which other indexes list that actor. The stored names of
    those other indexes all begin with "Type:", too.
    """
    return actor[: actor.index(":") + 1]


def reservations_of(index: str) -> str:
    """Return the stored name of the hidden index that has the reserved keys of the unique index `index`.

    An actor reserves its new keys when it prepares a two-phase commit, so that no other actor takes them before the
    outcome is known.
    """
    return f":{index}"


def entries_of(actor: str, packed: bytes | None) -> set[tuple[str, bytes]]:
    """Return an actor's index entries, each as (stored name of the index, key).

    Args:
        packed: The actor's keys in all its indexes, encoded as bytes. None if the actor is not saved.
    """
    if packed is None:
        return set()
    prefix, keys = signatures_of(actor), unpack_index_keys(packed)
    entries = {(prefix, _signature(frozenset([key.name for key in keys if not key.is_reserved])))}
    for name, key, _, is_reserved in keys:
        if key is not None:
            entries.add((reservations_of(prefix + name) if is_reserved else prefix + name, key))
    return entries


@lru_cache(256)
def _signature(names: frozenset[str]) -> bytes:
    return json.dumps(sorted(names)).encode() if names else b""


class IndexEntries:
    """Reads and changes the indexes of all actor types. It combines the stored tables with recent changes in memory."""

    def __init__(self, layers: Layers) -> None:
        self._layers = layers

    def packed(self, actor: str) -> bytes:
        """Return an actor's keys in all its indexes, encoded as bytes; empty if it has none."""
        layers = self._layers
        for layer in (layers.recent, layers.before):
            if actor in layer.index_keys:
                return layer.index_keys[actor] or b""
        return layers.tables.index_keys(actor)

    def scan(self, index: str, start: Position, end: Position | None, is_reversed: bool = False) -> Iterator[Position]:
        """Return the (key, actor) entries of an index with start <= entry < end.

        Args:
            index: The stored name of the index.
        """
        layers, bounds = self._layers, (start, end, is_reversed)
        in_memory = layers.recent, layers.before
        scans = [
            *(_sorted(layer, index).scan(*bounds) for layer in in_memory),
            layers.tables.scan_index(index, *bounds),
        ]
        return layers.merged(scans, [layer.index_keys for layer in in_memory], 1, is_reversed)

    def holders(self, index: str, key: bytes, after: str = "", is_reversed: bool = False) -> Iterator[str]:
        """Return the actors that have this key in an index, sorted.

        Args:
            after: If given, return only the actors that follow this actor.
        """
        start, end = (key, ""), (key + b"\0", "")
        if after:
            start, end = (start, (key, after)) if is_reversed else ((key, after + "\0"), end)
        return (actor for _, actor in self.scan(index, start, end, is_reversed))

    def lacking(self, prefix: str, names: Collection[str], after: str = "", is_reversed: bool = False) -> Iterator[str]:
        """Return the saved actors of a type that are not yet listed in all of the indexes `names`, sorted.

        If `names` is empty, return all saved actors of the type.

        Args:
            prefix: The type's name and a colon, as `signatures_of` returns it.
        """
        sources, start = [], b""
        while (first := next(self.scan(prefix, (start, ""), None), None)) is not None:
            signature, start = first[0], first[0] + b"\0"
            if not names or not set(json.loads(signature or "[]")).issuperset(names):
                sources.append(self.holders(prefix, signature, after, is_reversed))
        return iter(merge(*sources, reverse=is_reversed))

    # ------------------------------------------------------------ changes

    def replace(self, actor: str, packed: bytes | None) -> None:
        """Replace all index keys of an actor.

        Args:
            packed: The actor's new keys in all its indexes, encoded as bytes. None if the actor's record is deleted.
        """
        recent = self._layers.recent
        recent.unsorted.setdefault(actor, recent.index_keys.get(actor))
        recent.index_keys[actor] = packed
        if packed:
            recent.size += OVERHEAD + len(packed)

    def fill(self, actor: str, packed: bytes) -> None:
        """Set an actor's keys in the indexes that `packed` names. Its keys in all other indexes stay as they are.

        Args:
            packed: The new keys, each with the name of its index, encoded as bytes.
        """
        new = unpack_index_keys(packed)
        names = {key.name for key in new}
        kept = [key for key in unpack_index_keys(self.packed(actor)) if key.is_reserved or key.name not in names]
        self.replace(actor, pack_index_keys([*kept, *new]))

    def refusal(self, changes: Sequence[Change]) -> lite.RefusedCommit | None:
        """Return why a commit must be refused because of a unique index, or None if it may proceed.

        It is refused if two actors would have the same key in such an index. It is also refused if it adds a key to a
        unique index that does not list all actors yet, because an unlisted actor may have the same key.

        The check looks at the keys as they would be after the whole commit. So two actors may swap their keys in one
        commit.
        """
        after = {
            one.stored_actor: None if one.state is None else one.stored_keys
            for one in changes
            if one.version != one.read
        }
        gained = [(actor, name, key) for actor, packed in after.items() for name, key in self._gained(actor, packed)]
        if not gained:
            return None
        within: dict[tuple[str, bytes], list[str]] = {}
        for actor, packed in after.items():
            for entry in entries_of(actor, packed):
                within.setdefault(entry, []).append(actor)
        for actor, name, key in gained:
            index = signatures_of(actor) + name
            rivals = (
                other
                for one in (index, reservations_of(index))
                for other in chain(within.get((one, key), ()), filterfalse(after.__contains__, self.holders(one, key)))
                if other != actor
            )
            if (holder := next(rivals, None)) is not None:
                reason = f"{quote(holder)} has the same key in the unique index {quote(name)!r} as {quote(actor)}"
                return lite.RefusedCommit(reason=reason, index=name, actor=actor, holder=holder)
        for prefix, name in sorted({(signatures_of(actor), name) for actor, name, _ in gained}):
            signatures = [signature for index, signature in within if index == prefix]
            if any(name not in json.loads(signature or "[]") for signature in signatures) or any(
                actor not in after for actor in self.lacking(prefix, [name])
            ):
                reason = f"the unique index {quote(name)!r} is not ready: some actors lack it"
                return lite.RefusedCommit(reason=reason, index=name)
        return None

    def _gained(self, actor: str, packed: bytes | None) -> list[tuple[str, bytes]]:
        """Return the keys in unique indexes that are in `packed`, but that the actor does not have yet.

        Each is returned as (index name, key). Keys that the actor only reserves while it prepares a two-phase commit
        are included.

        Args:
            packed: The actor's new keys in all its indexes, encoded as bytes.
        """
        if not packed or packed == self._layers.recent.index_keys.get(actor):
            return []
        keys = unpack_index_keys(packed)
        wanted = [(one.name, one.key) for one in keys if (one.is_unique or one.is_reserved) and one.key is not None]
        held = {(one.name, one.key) for one in unpack_index_keys(self.packed(actor))} if wanted else set()
        return [entry for entry in wanted if entry not in held]


def _sorted(layer: Recent, wanted: str) -> SortedKeys[Position]:
    """Return the sorted entries that a set of recent changes has for the index `wanted`.

    A write only notes which actor's keys have changed. This function first merges those changes into the sorted entries
    of all indexes. So the cost of sorting falls on scans, and not on writes.
    """
    for actor, earlier in layer.unsorted.items():
        entries = entries_of(actor, layer.index_keys[actor])
        for index, key in entries ^ entries_of(actor, earlier):
            layer.sorted_entries[index].update({(key, actor): actor if (index, key) in entries else None})
    layer.unsorted.clear()
    return layer.sorted_entries.get(wanted) or SortedKeys()
