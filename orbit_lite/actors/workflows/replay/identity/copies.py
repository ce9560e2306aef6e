"""Copies a step's arguments, so that neither the workflow nor a retry sees what an attempt has changed in them.

Python's own collections and records are copied. All other objects are shared with the original. So is a record that
something else keeps track of, such as a row of an ORM: it holds an opaque object outside its fields, and a copy would
share that object.

Objects with `__del__` and the object of a bound method are shared, too.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from typing import Any

from orbit_lite._base.new_types import FROZEN_DICTS
from orbit_lite.actors.workflows.replay.identity.data import leaf_text
from orbit_lite.actors.workflows.replay.identity.objects import SCALARS, Layout, layout_of

_DICTS = frozenset({dict, OrderedDict, defaultdict, Counter})
_LISTS = frozenset({list, deque})
_COLLECTIONS = _DICTS | _LISTS | {set, bytearray}
#: The most levels of tuples and frozendicts directly inside each other that are copied. Only these need recursion.
_MAX_TUPLES = 100


def deep_copy(value: Any, opaque: Mapping[int, object]) -> Any:
    """Return a deep copy of the collections and records in a value, even if they nest very deeply or form cycles.

    Args:
        opaque: the objects that must not be copied, by id.
    """
    copier = _Copier(opaque)
    duplicate = copier.copy(value)
    copier.finish()
    return duplicate


class _Copier:
    def __init__(self, opaque: Mapping[int, object]) -> None:
        self._copies: dict[int, Any] = dict(opaque)  # by the id of the original
        # The copies that still hold the items or attributes of their originals:
        self._collections: list[Any] = []
        self._records: list[tuple[object, Layout, dict[str, Any]]] = []

    def copy(self, value: Any, depth: int = 0) -> Any:
        """Return a copy of a value, which stays shallow until `finish` is called."""
        cls = type(value)
        if cls in SCALARS:
            return value
        if id(value) in self._copies:
            return self._copies[id(value)]
        if cls in _COLLECTIONS:
            duplicate = value.copy()
            self._collections.append(duplicate)
        elif _is_tuple(cls) and depth < _MAX_TUPLES:
            duplicate = tuple.__new__(cls, [self.copy(item, depth + 1) for item in value])
        elif cls in FROZEN_DICTS and depth < _MAX_TUPLES:
            duplicate = cls({key: self.copy(item, depth + 1) for key, item in value.items()})
        else:
            duplicate = self._copy_object(value)
        self._copies[id(value)] = duplicate
        return duplicate

    def finish(self) -> None:
        """Make the shallow copies deep, by replacing their items and attributes with copies."""
        while self._collections or self._records:
            if self._collections:
                self._copy_items(self._collections.pop())
                continue
            record, layout, attributes = self._records.pop()
            for name, value in attributes.items():
                if type(value) not in SCALARS:
                    layout.store(record, name, self.copy(value))

    def _copy_items(self, collection: Any) -> None:
        if type(collection) in _DICTS:
            for key, item in list(collection.items()):
                if type(item) not in SCALARS:
                    collection[key] = self.copy(item)
        elif type(collection) in _LISTS:
            items = [self.copy(item) for item in collection]
            collection.clear()
            collection.extend(items)

    def _copy_object(self, value: Any) -> Any:
        layout = layout_of(value)
        if layout is None or layout.has_finalizer:  # a copy's `__del__` would close what the original still uses
            return value
        attributes = layout.attributes_of(value)
        for name in attributes.keys() - layout.defaults.keys():
            if not name.startswith("__") and _is_opaque(attributes[name]):
                return value
        try:
            duplicate = _shallow_copy(value, layout, attributes)
        except Exception:  # noqa: BLE001  # its class refuses to be copied
            return value
        if duplicate is not value:
            self._records.append((duplicate, layout, attributes))
        return duplicate


def _shallow_copy(record: Any, layout: Layout, attributes: dict[str, Any]) -> Any:
    if layout.has_copy_method:
        return record.__copy__()
    duplicate = object.__new__(type(record))
    for name, value in attributes.items():
        layout.store(duplicate, name, value)
    return duplicate


def _is_tuple(cls: type) -> bool:
    """Return whether a class is `tuple` or a named tuple."""
    return cls is tuple or (issubclass(cls, tuple) and hasattr(cls, "_make"))


def _is_opaque(value: object) -> bool:
    cls = type(value)
    if cls in _COLLECTIONS or cls is frozenset or cls in FROZEN_DICTS or _is_tuple(cls):
        return False
    return leaf_text(value) is None and layout_of(value) is None
