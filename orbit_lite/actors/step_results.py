"""Encodes the result of a workflow step as JSON, with notes beside it for the details that JSON cannot hold.

Only the step's own workflow reads the result, so it can keep more than a reply: time zones, and the floats that JSON
has no number for. Those floats stand in the JSON as the texts "nan", "inf" and "-inf".

A quoted or postponed annotation may name a class of an enclosing function, if the function's body uses that class.
"""

from __future__ import annotations

import math
from typing import Any, Final

from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.model.json_values import as_builtin, json_copy, parse_result, render_json
from orbit_lite.actors.model.unknown_fields import UNKNOWN_FIELDS, has_unknown
from orbit_lite.actors.values.arguments import MAX_DEPTH
from orbit_lite.actors.values.base import RESULT, Run, refused
from orbit_lite.actors.values.forms import Form
from orbit_lite.actors.values.notes import attach, detach, note_of, noted
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.errors import SerializationError
from orbit_lite.model.json import parse_strictly, write_json

_FLOAT: Final = {"float": True}
_CONTAINERS: tuple[Any, ...] = (*DICTS, list, tuple)


def write_step_result(value: object, form: Form | None, name: str) -> str:
    """Encode a step's result as one line of JSON. Raises SerializationError.

    If the result has details that JSON cannot hold, such as time zones or NaN, a second line describes them.
    """
    written = value if form is None else form.dump(value, name, keeps_notes=True)
    try:
        text = render_json(written, name)
    except SerializationError:
        written = _floats_as_texts(written, name, MAX_DEPTH)
        text = render_json(written, name)
    else:
        if not note_of(written):
            return text
    if has_unknown(written):  # the second line has them, so the first need not hide them
        text = write_json(json_copy(written, name))
    return f"{text}\n{write_json(detach(written))}"


def _floats_as_texts(value: Any, name: str, depth: int) -> Any:
    """Return a copy of a JSON value in which NaN and the infinities, which JSON cannot hold, are strings.

    Each such string carries a note that it stands for a float, so that it can be converted back.
    """
    value = as_builtin(value)
    if isinstance(value, float) and not math.isfinite(value):
        return noted(float.__repr__(value), _FLOAT, Run(RESULT))
    if not isinstance(value, _CONTAINERS):
        return value
    if not depth:
        raise SerializationError(f"{name}: nested more than {MAX_DEPTH} levels deep, or within itself")
    copy: object
    if isinstance(value, DICTS):
        copy = {key: _floats_as_texts(item, name, depth - 1) for key, item in value.items()}
    else:
        copy = [_floats_as_texts(item, name, depth - 1) for item in value]
    return noted(copy, note_of(value), Run(RESULT)) if note_of(value) else copy


def read_step_result(text: str, notes: str, form: Form | None, name: str, stamp: str) -> Any:
    """Decode a step's result that `write_step_result` has encoded. Raises SerializationError.

    Args:
        text: the first line of the encoding, which is the result as JSON.
        notes: the second line, with the details that JSON cannot hold, such as time zones; "" if there is none.
        form: converts JSON to the result's type; None for plain JSON.
        name: what error messages call the result.
        stamp: identifies the version that the result's classes had when the result was saved.
    """
    value = parse_result(text)
    if not notes:
        return value if form is None else form.load(value, name, stamp=stamp, is_for_work=True)
    groups = parse_strictly(notes)
    value = _with_floats(value, [path for note, paths in groups if note == _FLOAT for path in paths])
    if form is None:
        return value
    if form.plain is None:
        others = [[note, paths] for note, paths in groups if note != _FLOAT]
        return form.load(attach(value, others, Run(RESULT)), name, stamp=stamp, is_for_work=True)
    try:
        return form.plain.check(value)
    except Misfit as error:
        raise refused(name, error) from error


def only_known_fields(text: str, notes: str) -> tuple[str, str]:
    """Return the two lines of a step's result without the unknown fields of its messages."""
    if "\t" in text and has_unknown(value := parse_result(text)):
        text = write_json(value)
    if UNKNOWN_FIELDS in notes:
        notes = write_json([[note, paths] for note, paths in parse_strictly(notes) if UNKNOWN_FIELDS not in note])
    return text, notes


def _with_floats(value: Any, paths: list[list[str | int]]) -> Any:
    holder = [value]
    for path in paths:
        *outer, last = 0, *path
        parent: Any = holder
        for step in outer:
            parent = parent[step]
        parent[last] = float(parent[last])
    return holder[0]
