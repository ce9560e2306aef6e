"""Detects that a value has not changed, without converting it to JSON.

A snapshot refers to every part of the value, and compares by identity, so 1 and True differ. It keeps the parts in
columns, such as one field of all objects of a class, because Python's builtins then do the loops. It may report a
change where there is none, but it never misses a change.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from functools import partial
from itertools import chain
from operator import attrgetter, is_
from typing import Any

from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.values.fields import fields_of, is_message, is_model, is_record
from orbit_lite.actors.values.scalars import SCALARS
from orbit_lite.actors.values.texts import TEXTS

IMMUTABLE = (*SCALARS, *TEXTS, Enum)
_MAPS = (*DICTS, OrderedDict, Counter, defaultdict)
_ARRAYS = (list, tuple, set, frozenset, deque)
_OF_MODELS = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")

#: Returns one column, as the objects are now.
_Reader = Callable[[], Iterable[Any]]


class Snapshot:
    """Remembers which objects a value consists of, so that `matches` can later tell whether the value was modified.

    Attributes:
        classes: The classes of the value and of all objects nested in it.
    """

    __slots__ = ("_parts", "_root", "_shapes", "classes")

    def __init__(self, root: object) -> None:
        self._root = root
        self._parts: list[tuple[_Reader, list[Any]]] = []
        self._shapes: list[tuple[_Reader, list[Any]]] = []  # lengths and the like, which compare by equality
        self.classes: frozenset[type] = frozenset()

    def matches(self, value: object) -> bool:
        """Return whether this snapshot was taken of the very object `value`, and the object is unchanged since."""
        try:
            return (
                value is self._root
                and all(list(read()) == shape for read, shape in self._shapes)
                and all(all(map(is_, read(), parts)) for read, parts in self._parts)
            )
        except Exception:  # noqa: BLE001  # a field is deleted, or its descriptor raises: converting will say so
            return False

    def _add(self, cls: type, objects: list[Any]) -> Iterator[list[Any]]:
        """Add objects of one class to the snapshot, and yield lists of the values that are nested in them.

        For example, one list has the value of the same field from each of the objects.

        Raises:
            TypeError: Snapshots do not support the class.
        """
        shapes, readers = _readers(cls, objects)
        self._shapes += [(read, list(read())) for read in (partial(map, shape, objects) for shape in shapes)]
        for read in readers:
            self._parts.append((read, column := list(read())))
            yield column


def snapshot_of(value: object, most: int) -> Snapshot | None:
    """Return a `Snapshot` that can later tell whether the value was modified.

    Return None if the value contains more than `most` objects, or an object whose changes a snapshot cannot detect.
    """
    snapshot, level = Snapshot(value), {type(value): [value]}
    classes = set(level)
    try:
        while level and most > 0:
            columns = [column for cls, objects in level.items() for column in snapshot._add(cls, objects)]
            level = defaultdict(list)
            for column in columns:
                most -= len(column)
                classes |= (kinds := set(map(type, column)))
                for cls in kinds:
                    if cls is not object and not issubclass(cls, IMMUTABLE):
                        level[cls] += column if len(kinds) == 1 else [part for part in column if type(part) is cls]
    except Exception:  # noqa: BLE001  # as in `matches`
        return None
    snapshot.classes = frozenset(classes)
    return None if level else snapshot


def _readers(cls: Any, objects: list[Any]) -> tuple[list[Callable[[Any], Any]], list[_Reader]]:
    """Return two lists of functions with which a snapshot inspects objects of class `cls`.

    Each function in the first list takes one object, and returns a property to compare, such as its length. Each
    function in the second list returns nested values from all `objects`, such as the values of one field.
    """
    items = partial(chain.from_iterable, objects)
    if cls in _MAPS:
        shapes: list[Any] = [len, attrgetter("default_factory")] if cls is defaultdict else [len]
        return shapes, [items, lambda: chain.from_iterable(map(cls.values, objects))]
    if cls in _ARRAYS or (issubclass(cls, tuple) and hasattr(cls, "_fields")):
        return [len], [items]
    if cls is bytearray:
        return [bytes], []
    if is_message(cls):
        return [type], [partial(map, vars, objects)]
    if not is_record(cls):
        raise TypeError(cls)
    names = [*cls.model_fields, *_OF_MODELS] if is_model(cls) else [field.name for field in fields_of(cls)]
    return [type], [partial(map, attrgetter(name), objects) for name in names]
