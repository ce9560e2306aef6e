"""Dataclasses as entries of the log: a JSON list with the name of the class, and then its fields in their order."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import cache
from types import UnionType
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints

from orbit_lite.actors.model.references import reference_from_json, reference_to_json
from orbit_lite.model.identifiers import AddressableReference, NodeId
from orbit_lite.model.json import parse_strictly

_Entry = TypeVar("_Entry")

#: What reading raises, besides ParseError, for anything that was not written here.
UNREADABLE: Final = (ValueError, TypeError, LookupError, OverflowError, RecursionError)

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


def write_entry(entry: object, **options: Any) -> bytes:
    """Encode a dataclass as a log entry: a JSON list with the name of its class, followed by its fields' values.

    Args:
        options: passed to `json.dumps`. They affect the stored bytes, so they are part of the log format of the state
            machine that passes them.
    """
    return json.dumps([type(entry).__name__, *to_json(entry)], **options).encode()


def read_entry(kinds: Mapping[str, type[_Entry]], data: bytes) -> _Entry:
    """Decode a log entry into the dataclass that it names. `kinds` has the allowed classes by name.

    Raises ParseError, or one of the errors in UNREADABLE.
    """
    name, *values = parse_strictly(data)
    entry: _Entry = from_json(kinds[name], values)
    return entry


def to_json(value: Any) -> Any:
    """Convert the value of a log entry's field to a JSON value. A dataclass becomes a list of its fields' values."""
    match value:
        case AddressableReference():
            return reference_to_json(value)
        case NodeId():
            return str(value)
        case datetime():
            return (value - _EPOCH) // _MILLISECOND
        case tuple():
            return [to_json(item) for item in value]
        case _ if hasattr(value, "__dataclass_fields__"):
            return [to_json(getattr(value, name)) for name in value.__dataclass_fields__]
    return value


def from_json(kind: Any, value: Any) -> Any:
    """Convert a JSON value back to a field of the type `kind`.

    Raises ParseError, or one of the errors in UNREADABLE.
    """
    if get_origin(kind) is UnionType and type(None) in get_args(kind) and len(get_args(kind)) == 2:
        return None if value is None else from_json(get_args(kind)[0], value)
    if get_origin(kind) is tuple:
        return tuple(from_json(get_args(kind)[0], item) for item in value)
    if kind is AddressableReference:
        return reference_from_json(value)
    if kind is NodeId:
        return NodeId.parse(value)
    if kind is datetime:
        return _EPOCH + from_json(int, value) * _MILLISECOND
    if hasattr(kind, "__dataclass_fields__"):
        return kind(*(from_json(hint, item) for hint, item in zip(_fields(kind).values(), value, strict=True)))
    if kind in (str, int, bool) and type(value) is not kind:
        raise TypeError(f"{type(value).__name__} instead of {kind.__name__}")
    return value


@cache
def _fields(kind: type[Any]) -> dict[str, Any]:
    """Return the types of a dataclass's fields."""
    hints = get_type_hints(kind)
    return {field.name: hints[field.name] for field in dataclasses.fields(kind)}
