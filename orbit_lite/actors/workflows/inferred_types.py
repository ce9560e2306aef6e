"""Infers a type annotation from values that come without one, such as the values of signals, so they can be saved."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any, TypedDict, Union, cast

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.model.limits import DEEPEST_VALUE
from orbit_lite.errors import SerializationError


def annotation_of(values: Iterable[Any], depth: int = 0) -> Any:
    """Return a type annotation that all these values fit. Raises SerializationError if they nest too deeply."""
    if depth > DEEPEST_VALUE:
        raise SerializationError("a value is nested too deeply, or contains itself")
    groups: dict[Any, list[Any]] = {}
    for value in {id(value): value for value in values}.values():
        groups.setdefault(dict if isinstance(value, DICTS) else type(value), []).append(value)
    members = tuple([_of_class(cls, group, depth + 1) for cls, group in groups.items()])
    return cast(Any, Union)[members] if members else Any


def _of_class(cls: Any, group: list[Any], depth: int) -> Any:
    if cls is dict:
        keys, items = [key for one in group for key in one], [item for one in group for item in one.values()]
        if all(type(key) is str for key in keys) and 0 < sum(isinstance(item, DICTS) for item in items) < len(items):
            # No union can have both a class and a dict.
            return _record(
                tuple(
                    (key, annotation_of([one[key] for one in group if key in one], depth))
                    for key in dict.fromkeys(keys)
                )
            )
        return cls[annotation_of(keys or [""], depth), annotation_of(items, depth)]
    if cls not in (list, tuple, set, frozenset, deque):
        return cls
    item = annotation_of([item for one in group for item in one], depth)
    return cls[item, ...] if cls is tuple else cls[item]


@lru_cache(256)
def _record(fields: tuple[tuple[str, Any], ...]) -> Any:
    return cast(Any, TypedDict)("Record", dict(fields), total=False)
