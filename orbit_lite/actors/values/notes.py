"""Notes keep the details of a state or an argument that JSON lacks, such as a time zone or the bound of a deque.

A value with a note is an instance of a subclass of str, int, float, list or dict, and behaves as usual. So the note
follows the value when an upgrade function moves it, and stays with it among the fields that a class does not know.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from orbit_lite.actors.model.unknown_fields import NotedDict, NotedList
from orbit_lite.actors.values.base import Run
from orbit_lite.model.json import write_json

Path = tuple[str | int, ...]
_Note = dict[str, Any]

_NONE: _Note = {}
_PLAIN = frozenset({str, int, float, bool, type(None)})


class _Text(str):  # noqa: SLOT000  # a subclass of str can have no slot for the note
    pass


class _Int(int):
    pass


class _Float(float):
    pass


_NOTED: dict[type, type] = {int: _Int, float: _Float, str: _Text, list: NotedList, dict: NotedDict}


def noted(value: Any, note: _Note, run: Run) -> Any:
    """Return a JSON value with a note attached. A note is a detail that JSON cannot express, such as a time zone.

    A builtin such as `str` cannot have attributes, so it is first converted to a subclass.
    """
    run.has_notes = True
    if type(value) in _NOTED:
        value = _NOTED[type(value)](value)
    value.orbit_note = note
    return value


def note_of(value: object) -> _Note:
    """Return the note attached to a JSON value, such as its time zone, or an empty dict if it has none."""
    return getattr(value, "orbit_note", _NONE)


def parts_of(value: Any, *, skip_plain: bool = False) -> Iterator[tuple[Path, Any]]:
    """Yield a JSON value and every value nested in it, each as (path, value).

    Args:
        skip_plain: Whether to leave out nested scalars, unless they carry a note (an attached detail that JSON lacks,
            such as a time zone).
    """
    skipped = _PLAIN if skip_plain else ()
    waiting: list[tuple[Path, Any]] = [((), value)]
    for path, part in waiting:
        yield path, part
        if isinstance(part, dict | list):
            items = part.items() if isinstance(part, dict) else enumerate(part)
            waiting += [((*path, step), item) for step, item in items if type(item) not in skipped]


def place_of(path: Path) -> str:
    """Format a path into a JSON value as error messages show it, such as `.items[3]`."""
    return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)


def detach(value: Any) -> list[Any]:
    """Collect the notes in a JSON value. A note is a detail that JSON lacks, such as a time zone, attached to a part.

    Return a list of pairs [note, paths], where the paths lead to all parts that carry this note.
    """
    groups: dict[str, list[Any]] = {}
    for path, part in parts_of(value, skip_plain=True):
        if note := note_of(part):
            groups.setdefault(write_json(note), [note, []])[1].append(list(path))
    return list(groups.values())


def attach(value: Any, notes: list[Any], run: Run) -> Any:
    """Put notes (details that JSON lacks, such as a time zone) back on the parts of a JSON value, and return the value.

    `notes` is a list of pairs [note, paths], as `detach` returns it.
    """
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
    """Compare two JSON values, and return the paths at which they differ, such as `.items[3]`.

    Equal parts also count as different if they carry different notes (details that JSON lacks, such as a time zone).
    """
    if isinstance(one, dict) and isinstance(other, dict):
        pairs = [(name, one.get(name, ...), other.get(name, ...)) for name in one | other]
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        pairs = list(zip(range(len(one)), one, other, strict=True))
    else:
        is_equal = one == other or all(isinstance(part, float) and math.isnan(part) for part in (one, other))
        return [] if is_equal and note_of(one) == note_of(other) else [""]
    places = [place_of((step,)) + place for step, *pair in pairs for place in difference(*pair)]
    return places or ([] if note_of(one) == note_of(other) else [""])
