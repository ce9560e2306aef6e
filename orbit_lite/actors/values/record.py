"""Encodes an actor's state as the bytes that are saved: a JSON object of its fields, with hidden metadata.

The member `"$upgrades"` counts the upgrades that the state has had. A state with notes, or one that must be read
verbatim, has that name twice: `{"$upgrades":{"notes":[…],"verbatim":true},"$upgrades":0,…`. A release that knows no
notes sees only the second member. So it reads the state whatever its class is, and drops the notes when it changes the
values that they describe. A stamp hides in the same way, under a duplicate of the first name of the fields or of that
header: `{"price":"$STAMP","price":"1.5"}`.

Release 0.2.0 reads such a record because Python's `json` keeps the last of two members with one name. It drops the
stamp when it changes the values. Not every parser agrees: SQLite's `json_extract` returns the first member, which is
the stamp or the notes instead of the value.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any

from orbit_lite.actors.model.unknown_fields import reveal_unknown, with_unknown_of
from orbit_lite.actors.values.base import Run, placed
from orbit_lite.actors.values.notes import attach, detach, parts_of, place_of
from orbit_lite.actors.values.plain import Misfit, shown
from orbit_lite.model.json import parse_strictly, write_json

#: Turns the fields of a state, which are JSON values, into those of the next version: it changes or returns them.
Upgrade = Callable[[dict[str, Any]], Mapping[str, Any] | None]

UPGRADES = "$upgrades"
_START = f'{{"{UPGRADES}":'
_ANNOTATED = f"{_START}{{".encode()
_FIRST_NAME = re.compile(rb'(?:\{"\$upgrades":|\[*)\{("[^"\\]*":)')
_STAMPED = re.compile(_FIRST_NAME.pattern + rb'"\$([\w-]+)",(?=\1)')


def pack(fields: dict[str, Any], upgrades: int, run: Run) -> bytes:
    """Encode the JSON fields of an actor's state as the bytes to save.

    The bytes also record details that JSON lacks, such as time zones. And they record `upgrades`, the number of upgrade
    functions that have been applied to the state.

    Raises:
        Misfit: A field has a reserved name, or a value that JSON cannot carry.
    """
    if UPGRADES in fields:
        raise Misfit(f"has a field {UPGRADES}, and that name is taken")
    try:
        notes = detach(fields) if run.has_notes else None
        if not (notes or run.is_verbatim):
            return write_json({**fields, UPGRADES: upgrades} if upgrades else fields).encode()
        header = write_json({"notes": notes or [], "verbatim": run.is_verbatim})
        return f"{_START}{header},{write_json({UPGRADES: upgrades, **fields})[1:]}".encode()
    except (TypeError, ValueError) as error:
        raise placed(error, _unwritable(fields))  # noqa: B904  # `placed` keeps the cause


def with_stamp(data: bytes, stamp: str) -> bytes:
    """Embed a stamp (a record of which classes wrote the value) in JSON text, so that `json.loads` ignores it.

    The object's first key is duplicated, and the first of the two holds the stamp: `{"price":"$STAMP","price":"1.5"}`.
    If the stamp is empty, or the text does not begin with an object, return the text unchanged.
    """
    if not (stamp and (found := _FIRST_NAME.match(data))):
        return data
    return b'%b"$%b",%b' % (found[0], stamp.encode(), data[found.start(1) :])


def split_stamp(data: bytes) -> tuple[bytes, str]:
    """Undo `with_stamp`: return the JSON without its hidden stamp, and the stamp, which is empty if there is none."""
    if not (found := _STAMPED.match(data)):
        return data, ""
    return data[: found.start(1)] + data[found.end() :], found[2].decode()


def hidden_stamp(text: str | bytes) -> str:
    """Return the stamp (the record of which classes wrote a value) in JSON text, or an empty string if there is none.

    `with_stamp` hides the stamp under a duplicate key, so it does not appear in the value that `json.loads` returns.
    """
    return split_stamp(text.encode() if isinstance(text, str) else text)[1]


def _unwritable(fields: dict[str, Any]) -> str:
    """Return the path of the first value that JSON cannot carry, such as NaN or a string with a lone surrogate."""
    for path, part in parts_of(fields):
        try:
            write_json(list(part) if isinstance(part, dict) else None if isinstance(part, list) else part).encode()
        except (TypeError, ValueError):
            return place_of(path)
    return ""


def unpack(data: bytes, run: Run) -> tuple[dict[str, Any], int]:
    """Decode the bytes of a saved state. Return its fields as JSON, and how many upgrade functions it has had.

    Saved details that JSON lacks, such as time zones, are attached to the returned values. Two more saved facts go into
    `run`: which classes wrote the state (`stamp`), and whether loaded objects must get exactly the saved values even if
    their constructors change them (`is_verbatim`).

    Raises:
        Misfit: The bytes are not a state, or are damaged.
    """
    data, stamp = split_stamp(data)
    run.stamp = stamp or None
    try:
        fields = parse_strictly(data)
        if not isinstance(fields, dict) or type(upgrades := fields.pop(UPGRADES, 0)) is not int:
            raise Misfit("it is not the JSON object of a state")
        if data.startswith(_ANNOTATED):
            header, _ = json.JSONDecoder().raw_decode(data.decode(), len(_START))
            fields, run.is_verbatim = attach(fields, header["notes"], run), header["verbatim"]
        elif b"\t" in data:  # a query's match
            fields = reveal_unknown(fields, data.decode())
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        raise Misfit(f"is damaged: {error}") from error
    return fields, upgrades


def upgraded(fields: dict[str, Any], upgrade: Upgrade, names: Collection[str]) -> dict[str, Any]:
    """Run a user's upgrade function on JSON fields, and return the upgraded fields.

    Args:
        names: The names of the fields of today's class.

    Raises:
        Misfit: The function raises, or returns something unusable.
    """
    name = getattr(upgrade, "__name__", "")
    parts = [part for _, part in parts_of(fields)]
    try:
        result: object = upgrade(fields)
    except Exception as error:
        raise Misfit(f"cannot be read: its upgrade {name} raised {type(error).__name__}: {error}") from error
    if result is None or result is fields:
        return fields
    # `lambda fields: fields.pop("address")` returns a part of the fields by chance, `fields["inner"]` on purpose.
    is_part = any(result is part for part in parts) or any(result is part for _, part in parts_of(fields))
    if isinstance(result, Mapping):
        if is_part and len(result.keys() & names) <= len(fields.keys() & names):
            return fields
        return with_unknown_of(result if is_part else fields, dict(result))
    if is_part or isinstance(result, str | int | float | list):
        return fields
    raise Misfit(f"cannot be read: its upgrade {name} must change the fields or return a dict, not {shown(result)}")
