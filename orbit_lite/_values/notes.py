"""Notes: what a value of a state or an argument has besides its JSON, such as a time zone or the bound of a deque.

A noted value is a text, list or dict like any other. So its note follows it when an upgrade function moves it, and
stays with it among the fields that a class does not know.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from orbit_lite._values.base import Run
from orbit_lite.model.json import write_json

Path = tuple[str | int, ...]
_Note = dict[str, Any]

_NONE: _Note = {}
_PLAIN = frozenset({str, int, float, bool, type(None)})


class _Text(str):  # noqa: SLOT000  # a subclass of str can have no slot for the note
    pass


class _List(list[Any]):
    pass


class _Dict(dict[str, Any]):
    pass


class _Int(int):
    pass


class _Float(float):
    pass


_NOTED: dict[type, type] = {int: _Int, float: _Float, str: _Text, list: _List, dict: _Dict}


def noted(value: Any, note: _Note, run: Run) -> Any:
    """Return the JSON value with this note."""
    run.has_notes = True
    if type(value) in _NOTED:
        value = _NOTED[type(value)](value)
    value.orbit_note = note
    return value


def note_of(value: object) -> _Note:
    """Return the note of a JSON value; empty if it has none."""
    return getattr(value, "orbit_note", _NONE)


def parts_of(value: Any, *, skip_plain: bool = False) -> Iterator[tuple[Path, Any]]:
    """Yield a JSON value and all that is in it, with their paths. skip_plain: only scalars with notes."""
    skipped = _PLAIN if skip_plain else ()
    waiting: list[tuple[Path, Any]] = [((), value)]
    for path, part in waiting:
        yield path, part
        if isinstance(part, dict | list):
            items = part.items() if isinstance(part, dict) else enumerate(part)
            waiting += [((*path, step), item) for step, item in items if type(item) not in skipped]


def place_of(path: Path) -> str:
    """Return a path as errors show it."""
    return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)


def detach(value: Any) -> list[Any]:
    """Return the notes in a JSON value as JSON: a list of [note, paths]."""
    groups: dict[str, list[Any]] = {}
    for path, part in parts_of(value, skip_plain=True):
        if note := note_of(part):
            groups.setdefault(write_json(note), [note, []])[1].append(list(path))
    return list(groups.values())


def attach(value: Any, notes: list[Any], run: Run) -> Any:
    """Put notes from `detach` into the JSON value, and return it."""
    holder = [value]
    for note, paths in notes:
        if not isinstance(note, dict):
            raise TypeError("a note is an object")
        for path in paths:
            parent, last = holder, 0
            for step in path:
                parent, last = parent[last], step
            parent[last] = noted(parent[last], note, run)
    return holder[0]


def difference(one: Any, other: Any) -> list[str]:
    """Return the places at which two JSON values, or their notes, differ."""
    if isinstance(one, dict) and isinstance(other, dict):
        pairs = [(name, one.get(name, ...), other.get(name, ...)) for name in one | other]
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        pairs = list(zip(range(len(one)), one, other, strict=True))
    else:
        is_equal = one == other or all(isinstance(part, float) and math.isnan(part) for part in (one, other))
        return [] if is_equal and note_of(one) == note_of(other) else [""]
    places = [place_of((step,)) + place for step, *pair in pairs for place in difference(*pair)]
    return places or ([] if note_of(one) == note_of(other) else [""])
