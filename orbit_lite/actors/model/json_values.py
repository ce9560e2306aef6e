"""Checks that a call's argument or result is a JSON value, and converts a result from and to its text."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from contextlib import suppress
from json.encoder import encode_basestring
from typing import Any

from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.model.limits import DEEPEST_VALUE, MOST_INTEGER_BITS
from orbit_lite.actors.model.unknown_fields import copy_note, hide_unknown, reveal_unknown
from orbit_lite.errors import Executed, SerializationError, quote
from orbit_lite.model.json import kind_of, parse_strictly, write_json
from orbit_lite.model.messages import Json, JsonText

#: Integers between these are written without checking their size.
LOW, HIGH = -(1 << 64), 1 << 64

#: Types whose values need no copy.
SCALARS = frozenset({str, int, float, bool, type(None)})


def parse_result(text: JsonText, *, peer: str | None = None, method: str | None = None) -> Json:
    """Parse the JSON text of a call's result, as another node has sent it.

    Raises SerializationError if the text is not JSON. That error says that the call may have run nevertheless.
    """
    try:
        whole = text if isinstance(text, str) else text.decode()
        value: Json = parse_strictly(whole)
        if "\t" in whole:
            value = reveal_unknown(value, whole)
    except (ValueError, RecursionError) as error:
        problem = f"the result cannot be read: {shown_start(text)!r} is not JSON: {describe_problem(error)}"
        raise SerializationError(problem, executed=Executed.MAYBE, peer=peer, method=method) from error
    return value


def render_json(value: object, name: str) -> str:
    """Return a value as JSON text, which hides the unknown fields of its messages for `parse_result`.

    Raises:
        SerializationError: The value is not a JSON value. The message begins with `name`.
    """
    if type(value) is int and LOW < value < HIGH:
        return repr(value)
    texts = simple_texts((value,))
    if texts is not None:
        return texts[0]
    copy = json_copy(value, name)
    return write_json(copy) if type(copy) is dict or type(copy) is list else hide_unknown(copy, write_json(copy))


def simple_texts(values: Sequence[object]) -> list[str] | None:
    """Return the JSON text of each value, if all are small integers, ASCII strings, booleans or None.

    Otherwise return None: `json_copy` has to check the values.
    """
    texts = []
    for value in values:
        if type(value) is int and LOW < value < HIGH:
            texts.append(repr(value))
        elif type(value) is str and value.isascii():
            texts.append(encode_basestring(value))
        elif value is None:
            texts.append("null")
        elif type(value) is bool:
            texts.append("true" if value else "false")
        else:
            return None
    return texts


def json_copy(value: object, name: str, depth: int = DEEPEST_VALUE) -> Json:
    """Check that a value is JSON, and return a deep copy of it. Tuples become lists, and frozendicts dicts.

    With the copy, a call within one node delivers the same value as a call that is serialized for another node. So of
    all notes, it keeps only the unknown fields of messages.

    Raises:
        SerializationError: The value is not JSON. The message begins with `name`.
    """
    if value is None or (type(value) is int and LOW < value < HIGH) or isinstance(value, bool):
        return value
    if type(value) is str and value.isascii():
        return value
    if isinstance(value, str):
        _check_text(value, name)
        return str.__str__(value)  # JSON keeps only the text of a subclass, such as an enum
    if isinstance(value, int):
        if value.bit_length() > MOST_INTEGER_BITS:
            raise SerializationError(f"{name}: integer of more than {MOST_INTEGER_BITS} bits")
        return int.__index__(value)
    if isinstance(value, float):
        if not math.isfinite(value):
            raise SerializationError(f"{name}: {value} is not JSON")
        return float.__float__(value)
    if depth <= 0:
        raise SerializationError(f"{name}: nested more than {DEEPEST_VALUE} levels deep, or within itself")
    if isinstance(value, (list, tuple)):  # PyPy builds a union in Python code
        items = [item if type(item) is str and item.isascii() else json_copy(item, name, depth - 1) for item in value]
        return items if type(value) is list else copy_note(value, items)
    if isinstance(value, DICTS):
        copy: dict[str, Json] = {}
        for key, item in value.items():
            if type(key) is type(item) is str and key.isascii() and item.isascii():
                copy[key] = item
                continue
            if not isinstance(key, str):
                raise SerializationError(f"{name}: names in a JSON object are text, not {type(key).__name__}")
            _check_text(key, name)
            copy[str.__str__(key)] = json_copy(item, name, depth - 1)
        return copy if type(value) is dict else copy_note(value, copy)
    builtin = as_builtin(value)
    if type(builtin) in SCALARS:
        return json_copy(builtin, name)
    raise SerializationError(f"{name}: {kind_of(value)} is not a JSON value")


def as_builtin(value: Any) -> Any:
    """Convert a numpy number or bool, or a lazy Django string, to the builtin type. Return other values unchanged."""
    lazy: Any = getattr(sys.modules.get("django.utils.functional"), "Promise", ())
    if isinstance(value, lazy):
        with suppress(TypeError):  # it stands for no text. `str` would hide that.
            return str.__str__(value + "")
    scalar: Any = getattr(sys.modules.get("numpy"), "generic", ())
    return value.item() if isinstance(value, scalar) and value.dtype.kind in "biuf" else value


def _check_text(text: str, name: str) -> None:
    if text.isascii():
        return
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise SerializationError(f"{name}: text {quote(text, 80)!r} holds a lone surrogate") from error


def shown_start(text: JsonText) -> str:
    start = text[:320]  # enough for the 80 characters that are quoted, of up to four bytes each
    return quote(start if isinstance(start, str) else start.decode(errors="replace"), 80)


def describe_problem(error: Exception) -> str:
    if isinstance(error, UnicodeEncodeError):
        return "lone surrogate"
    return "nested too deeply" if isinstance(error, RecursionError) else str(error)
