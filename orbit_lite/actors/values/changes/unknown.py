"""Keeps the fields that a newer class wrote and today's class does not know, and writes them back, as protobuf does.

Unknown fields belong to an object. When a method replaces an object of a state, as `dataclasses.replace` does, the new
object inherits them. It counts as the replacement if it has the same place in the state, or else the same first field,
which usually identifies an object.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from orbit_lite.actors.values.base import STATE, Run
from orbit_lite.actors.values.notes import parts_of
from orbit_lite.model.json import write_json

#: Attribute for the unknown fields of a dataclass that has a `__dict__`. So they stay with it in calls and copies, too.
UNKNOWN = "__orbit_unknown__"


class _Object(dict[str, Any]):
    """A JSON object with a reference to the Python object from which it was written.

    Attributes:
        source: The Python object.
        known: The JSON values of the fields that the object's class declares. Obsolete saved fields are not included.
    """

    source: object
    known: list[Any]


class _Tuple(list[Any]):
    """The JSON array of a named tuple, with a reference to the tuple from which it was written.

    Attributes:
        source: The named tuple.
        known: The JSON values of the fields that the tuple's class declares. Obsolete saved fields are not included.
    """

    source: object
    known: list[Any]


def keep(made: object, unknown: Any, run: Run) -> None:
    """Remember the saved fields that the class of the loaded object `made` lacks, so that they can be saved again.

    `unknown` is a dict of those fields, or a list if `made` is a named tuple. They are remembered only for actors'
    states.
    """
    if run.use is STATE:
        run.unknown[id(made)] = made, unknown


def with_unknown(source: object, written: Any, run: Run, own: Any = None) -> Any:
    """Return the JSON of the object `source`, including its unknown fields.

    Unknown fields were in the saved JSON from which the object was loaded, but its class lacks them. They are written
    back so that saving does not lose them.

    Args:
        written: The JSON of the fields that the class has.
        own: The unknown fields that are stored on the object itself. They are used if `run` has none for the object.
    """
    _, unknown = run.unknown.get(id(source), (None, own))
    whole: Any = _Object(written) if isinstance(written, dict) else _Tuple(written)
    whole.source, whole.known = source, list(written.values() if isinstance(written, dict) else written)
    if unknown:
        keep(source, unknown, run)
        run.seen.add(id(source))
        if isinstance(whole, dict):
            whole.update(unknown)
        else:
            whole.extend(unknown)
    return whole


def inherit(old: Any, new: Any, run: Run) -> bool:
    """Where an actor's method has replaced an object in the state, move the old object's unknown fields to the new one.

    Unknown fields are saved fields that the object's current class lacks. They are kept so that saving does not lose
    them.

    Args:
        old: The JSON of the state before the method.
        new: The JSON of the state after the method.

    Returns:
        Whether any object has inherited fields.
    """
    before, after = _objects(old), _objects(new)
    left: dict[tuple[type, str], list[Any]] = defaultdict(list)
    for key in before.keys() - after.keys():
        left[_identity(before[key])].append(before[key])
    kept = {key: entry for key, entry in run.unknown.items() if key in after}
    count = len(kept)

    def predecessor(part: Any, there: Any, *, is_item: bool) -> Any:
        if id(part.source) in before:
            return before[id(part.source)]
        has_left = type(getattr(there, "source", None)) is type(part.source) and id(there.source) not in after
        if has_left and (not is_item or there.known[:1] == part.known[:1]):
            return there
        if len(same := left.get(_identity(part), [])) == 1:
            return same[0]
        return there if has_left and there.known[1:] == part.known[1:] else None

    waiting: list[tuple[Any, Any, bool]] = [(new, old, False)]
    for part, earlier, is_item in waiting:
        there = earlier
        if isinstance(part, _Object | _Tuple):
            there = predecessor(part, earlier, is_item=is_item)
            if there is not None and id(there.source) in run.unknown:
                kept.setdefault(id(part.source), (part.source, run.unknown[id(there.source)][1]))
        if isinstance(part, dict):
            there = there if isinstance(there, dict) else {}
            waiting += [(item, there.get(name), False) for name, item in part.items()]  # it is a queue
        elif isinstance(part, list):
            if not isinstance(there, list) or (len(there) != len(part) and not isinstance(part, _Tuple)):
                there = [None] * len(part)
            waiting += [(item, other, type(part) is not _Tuple) for item, other in zip(part, there, strict=False)]
    run.unknown = kept
    return len(kept) > count


def _objects(written: Any) -> dict[int, Any]:
    return {
        id(part.source): part for _, part in parts_of(written, skip_plain=True) if isinstance(part, _Object | _Tuple)
    }


def _identity(part: Any) -> tuple[type, str]:
    return type(part.source), write_json(part.known[:1])
