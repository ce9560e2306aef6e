"""Exceptions that keep their class on the way to the caller, because the actor's class registers them.

They travel as JSON: the name of the class, its `args`, and its attributes. The caller's copy is made from these without
calling `__init__`, which may take other arguments.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from orbit_lite.model.json import parse_strictly

__all__ = ["read_exception", "write_exception"]

#: An exception travels in the metadata of the reply, which must stay small.
_LONGEST = 4_096


def write_exception(error: BaseException) -> str:
    """Return the exception as ASCII text; empty if it holds more than a few JSON values."""
    attributes = {name: value for name, value in vars(error).items() if not name.startswith("__")}
    try:
        text = json.dumps([type(error).__name__, error.args, attributes], allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError):
        return ""
    return text.replace("\x7f", "\\u007f") if len(text) <= _LONGEST else ""


def read_exception(text: str, classes: Sequence[type[BaseException]]) -> BaseException | None:
    """Rebuild the exception from its text; None: it is none of these classes."""
    try:
        name, args, attributes = parse_strictly(text)
        cls = next(cls for cls in classes if cls.__name__ == name)
        error = cls.__new__(cls, *args)
        error.args = tuple(args)
        vars(error).update({name: value for name, value in attributes.items() if not name.startswith("__")})
    except (ValueError, TypeError, AttributeError, StopIteration, RecursionError):
        return None  # another version of the class may have written it
    return error
