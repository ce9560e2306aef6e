"""Read JSON text with one kind of error, and write compact JSON text quickly where `json` has no encoder in C.

PyPy has no such encoder, and its generators are slow. The fast path takes only Python's exact types. At any other
value, `json` starts again with the whole value. So only `json` decides what a subclass means, and raises all errors.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from io import StringIO
from json import encoder
from json.encoder import encode_basestring
from math import isfinite
from typing import Any

from orbit_lite._base.fast import FAST

#: The most levels of nesting on the fast path. This limit also ends the walk through a value that contains itself.
_MAX_DEPTH = 128


class NestedTooDeeply(ValueError, RecursionError):
    """JSON has more levels than Python's stack. As a ValueError, it is handled like any other bad JSON."""

    def __str__(self) -> str:
        return "nested too deeply"


def parse_json(text: str | bytes, **options: Any) -> Any:
    """Return `json.loads(text, **options)`. Raises ValueError for any bad text. Use this for all text from outside.

    On PyPy, a `JSONDecodeError` is replaced by a new error with a fixed message. PyPy's own message may contain one
    byte of a multi-byte character, and then it cannot be formatted or logged. For the same reason, the original error
    is not chained to the new error.
    """
    try:
        return json.loads(text, **options)
    except RecursionError:
        raise NestedTooDeeply from None
    except json.JSONDecodeError as error:
        if sys.implementation.name != "pypy":
            raise
        problem = json.JSONDecodeError("Unexpected character", error.doc, error.pos)
    raise problem


def compact_writer(*, allow_nan: bool = True, check_circular: bool = True) -> Callable[[Any], str]:
    """Return a function that converts a value to JSON text without spaces, and with non-ASCII characters unescaped.

    The arguments, the function's results and its errors are those of `json.JSONEncoder`.
    """
    encode = json.JSONEncoder(
        ensure_ascii=False, separators=(",", ":"), allow_nan=allow_nan, check_circular=check_circular
    ).encode
    if not FAST or getattr(encoder, "c_make_encoder", None) is not None:
        return encode

    def write(value: Any) -> str:
        text = StringIO()  # on PyPy, this is cheaper than joining a list
        try:
            _add(value, text, _MAX_DEPTH)
            return text.getvalue()
        except (TypeError, ValueError, RecursionError):  # ValueError: an integer has too many digits
            pass
        return encode(value)

    return write


def _add(value: Any, text: StringIO, depth: int) -> None:
    """Append a value's JSON to `text`. Returning it would copy a long string again at each level of nesting.

    Raises TypeError for a value that is left to `json`, such as one with more than `depth` levels.
    """
    kind = type(value)
    if kind is str:
        text.write(encode_basestring(value))
    elif kind is int or (kind is float and isfinite(value)):
        text.write(repr(value))
    elif kind is bool:
        text.write("true" if value else "false")
    elif value is None:
        text.write("null")
    elif kind is dict and depth:
        _add_object(value, text, depth - 1)
    elif (kind is list or kind is tuple) and depth:
        _add_array(value, text, depth - 1)
    else:
        raise TypeError


def _add_object(members: dict[Any, Any], text: StringIO, depth: int) -> None:
    before = "{"
    for name, value in members.items():
        if type(name) is not str:
            raise TypeError
        text.write(before + encode_basestring(name) + ":")
        _add(value, text, depth)
        before = ","
    text.write("}" if members else "{}")


def _add_array(items: list[Any] | tuple[Any, ...], text: StringIO, depth: int) -> None:
    before = "["
    for item in items:
        text.write(before)
        _add(item, text, depth)
        before = ","
    text.write("]" if items else "[]")
