"""Decides whether a deploy may have renamed a field or a collection, whose data would then read as empty.

A *layout* has the names that one version of an actor class saves. A deploy may add names, or remove some. If it does
both, nobody can tell a rename, so the new class is refused, unless it also has a new upgrade.

The layouts of a type are saved in one record, the latest last. A class is compared with the latest layout, not with the
one that wrote an actor, so a field may be added long after another was removed. Every listed layout stays allowed,
which lets old and new nodes restart in any order during a deploy or a rollback.

The state's fields and the collections' names count together. The fields of each collection's items count by themselves,
and those of protobuf messages not at all.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.collections.discovery import declare_collections
from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.model.refusals import REFUSED
from orbit_lite.actors.state import StateType
from orbit_lite.actors.values.changes.names import FieldNames, field_names
from orbit_lite.actors.values.fields import hint_of
from orbit_lite.errors import quote
from orbit_lite.model import AddressableReference, StringKey

#: The type of the records that have the layouts. The key is the name of the actor type.
LAYOUTS: Final = "$layouts"
#: The part of a layout that describes the state. Each other part describes a collection, which cannot have this name.
_STATE: Final = "state"
_MOST_LAYOUTS: Final = 32
_MOST_BYTES: Final = 500_000

#: A layout as JSON. Each part is an object with the members "upgrades" and "fields".
Saved: TypeAlias = dict[str, dict[str, Any]]


def record_of(actor_type: str) -> AddressableReference:
    """Return the reference under which the layouts of a type are saved."""
    return AddressableReference(LAYOUTS, StringKey(actor_type))


@dataclass(frozen=True, slots=True)
class _Part:
    names: FieldNames
    upgrades: int

    @classmethod
    def of(cls, annotation: Any, values: StateType) -> _Part:
        # A nested class may have upgrades, too: those of an actor that has it as its state.
        nested = sum(len(upgrades) for owners in values.form.owners for upgrades in owners.values())
        return cls(field_names(annotation), len(values.upgrades) + nested)

    def since(self, earlier: dict[str, Any]) -> tuple[list[str], list[str]]:
        """Return the removed and the added fields for which no upgrade answers."""
        return self.names.since(earlier["fields"]) if earlier["upgrades"] == self.upgrades else ([], [])


class Layout:
    """The names of the fields and collections that a durable actor class saves."""

    def __init__(self, actor_type: ActorDefinition, states: StateType) -> None:
        self._type = actor_type.name
        self._parts = {_STATE: _Part.of(hint_of(actor_type.cls, "state", states.cls), states)}
        for collection in declare_collections(actor_type.cls):
            self._parts[collection.space] = _Part.of(collection.value_hint, collection.values)
        self._saved: Saved = {
            name: {"upgrades": part.upgrades, "fields": part.names.paths} for name, part in self._parts.items()
        }

    @property
    def is_empty(self) -> bool:
        """Whether the layout has no name that a later deploy could remove."""
        return len(self._parts) == 1 and not any(self._parts[_STATE].names.paths.values())

    def is_latest(self, record: bytes | None) -> bool:
        """Return whether the record of the type's layouts ends with this one."""
        return _read(record)[-1:] == [self._saved]

    def added_to(self, record: bytes | None) -> bytes:
        """Return the record of the type's layouts with this one as the latest."""
        return _ending_with(self._saved, record)

    def problem(self, record: bytes | None) -> str:
        """Return why this layout may not follow those in the type's record, and how to go on; "" if it may."""
        layouts = _read(record)
        if not layouts or self._saved in layouts:
            return ""
        latest = layouts[-1]
        lost_fields, new_fields = self._parts[_STATE].since(latest[_STATE])
        lost_collections = sorted(latest.keys() - self._parts.keys())
        new_collections = sorted(self._parts.keys() - latest.keys())
        removed = [*(f"state.{path}" for path in lost_fields), *lost_collections]
        added = [*(f"state.{path}" for path in new_fields), *new_collections]
        if removed and added:
            cures = []
            if lost_fields and new_fields:
                cures.append("If a field was renamed, append a function to `@actor(…, upgrades=[…])`")
            if lost_collections and new_collections:
                cures.append(f"If a collection was renamed, give it `saved_as={quote(lost_collections[0])!r}`")
            return self._refusal(removed, added, cures or ["To move data, keep both, and move it in `on_activate`"])
        for name in sorted(latest.keys() & self._parts.keys() - {_STATE}):
            removed, added = self._parts[name].since(latest[name])
            if removed and added:
                cure = "If a field was renamed, append a function to the collection's `upgrades=[…]`"
                prefixed = [[f"{name}[…].{path}" for path in paths] for paths in (removed, added)]
                return self._refusal(prefixed[0], prefixed[1], [cure])
        return ""

    def _refusal(self, removed: Sequence[str], added: Sequence[str], cures: Sequence[str]) -> str:
        return (
            f"the class of {self._type} removes `{quote(', '.join(removed), 100)}` and adds "
            f"`{quote(', '.join(added), 100)}`, {REFUSED}{'. '.join(cures)}. If the changes "
            "are unrelated, deploy them one after the other, or run "
            f"`orbit-lite actors delete '{LAYOUTS}' {shell_word(self._type)}`"
        )


def without_latest(record: bytes | None) -> bytes:
    """Return a type's record so that any layout may follow, while a rollback to a listed one stays allowed."""
    return _ending_with({_STATE: {"upgrades": 0, "fields": {}}}, record)


def _ending_with(latest: Saved, record: bytes | None) -> bytes:
    layouts = [*(layout for layout in _read(record) if layout != latest), latest][-_MOST_LAYOUTS:]
    while len(written := json.dumps({"layouts": layouts}).encode()) > _MOST_BYTES and layouts:
        del layouts[0]
    return written


def _read(record: bytes | None) -> list[Saved]:
    layouts: list[Saved] = json.loads(record)["layouts"] if record else []
    return layouts
