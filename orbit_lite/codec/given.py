"""Let fields accept more than lists, dicts and bytes, such as tuples, generators, buffers and numpy arrays.

This module never imports numpy. A program that passes a numpy value has imported numpy already.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

_TEXT = (str, bytes, bytearray, memoryview)
_KEPT = (list, *_TEXT)


def is_numpy(value: object, class_name: str) -> bool:
    """Return whether the value is an instance of numpy's class of this name."""
    return isinstance(value, getattr(sys.modules.get("numpy"), class_name, ()))


def bytes_to_send(value: Any) -> bytes:
    """Return the content of a buffer, row by row. Raises TypeError, or ValueError for a buffer that is closed."""
    if isinstance(value, (bytes, bytearray)):
        return bytes(value)
    found = type(value).__name__
    if not is_numpy(value, "generic"):  # numpy's numbers and strings are buffers, too
        with suppress(TypeError), memoryview(value) as view:
            if "O" not in "".join(view.format.split(":")[::2]):  # addresses of objects; names stand between colons
                return view.tobytes()
            found += " of Python objects"
    raise TypeError(f"expected bytes, found {found}")


def list_to_keep(value: Any) -> Any:
    """Convert a value that is assigned to a repeated field into a list, so that it can be read and sent many times.

    A value that is no collection is returned unchanged. The encoder refuses it later, and names the field.
    """
    if isinstance(value, _KEPT) or not isinstance(value, Iterable):
        return value
    if is_numpy(value, "ndarray"):
        array: Any = value
        if array.ndim == 0:
            return array
        if array.dtype.kind in "biuf":  # `tolist` would turn dates into numbers
            return array.tolist()
    return list(value)


def list_to_send(value: Any) -> list[Any]:
    """Return the items of a repeated field as a list, without changing the field's value.

    Raises TypeError if the value is no collection, or is an iterator, which reading would use up.
    """
    if isinstance(value, Iterator):
        raise TypeError(f"expected a list, found {type(value).__name__}, which can be read only once")
    items = list_to_keep(value)
    if isinstance(items, list):
        return items
    if isinstance(value, _TEXT) and not value:
        return []
    raise TypeError(f"expected a list, found {type(value).__name__}")


def entries_to_send(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return the keys and values of a map. Raises TypeError."""
    if hasattr(value, "items"):
        entries: Iterable[tuple[Any, Any]] = value.items()
        return entries
    if isinstance(value, (list, tuple)) and not value:
        return ()
    raise TypeError(f"expected a dict, found {type(value).__name__}")
