"""Build and read betterproto messages without changing which fields are present.

Reading an unset attribute of a betterproto message returns a default, and stores an empty list, map or sub-message. So
this module reads no attributes: `fields` returns the raw state, with PLACEHOLDER for unset fields, and the readers
below only look at that. `build` makes messages in which None leaves a field unset.

The rules of presence:

- a sub-message is absent when it is PLACEHOLDER, None, or stored by an attribute read: an empty one that was never
  received, built here, given an argument or assigned to;
- a Timestamp is absent when it is PLACEHOLDER or None;
- only one member of a oneof may differ from PLACEHOLDER and None;
- scalars without `optional` have no presence in proto3: zero is a value like any other.

Readers raise ConversionError with the field's name; the converter of the enclosing message puts its own name before it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, TypeAlias, TypeVar

import betterproto

from orbit_lite.codec.plan import field_states, plan_of
from orbit_lite.errors import ConversionError, ParseError

_M = TypeVar("_M", bound=betterproto.Message)
_T = TypeVar("_T")

#: Raw state of a message: field name → value or PLACEHOLDER.
Fields: TypeAlias = Mapping[str, object]

_PLACEHOLDER = betterproto.PLACEHOLDER
_plan_of = functools.cache(plan_of)  # a cache is faster than a look into the class


def fields(message: betterproto.Message) -> Fields:
    """Return a message's raw state: each field's value by name, or a placeholder if unset. Do not write to it."""
    # No isinstance: Message is an ABC, so that test would cost more than all the rest.
    try:
        return field_states(message)
    except TypeError:  # betterproto's parser stores a number for a wrong wire type
        raise _mismatch("", "a message", message) from None


def build(cls: type[_M], /, **values: object) -> _M:
    """Return a message of the class `cls` with these fields. A value of None leaves its field unset.

    If the result is put into another message, it counts as set there, and is sent even if it has no fields. For
    example, a transaction's YES vote is such an empty sub-message.
    """
    plan = _plan_of(cls)
    message, state = plan.new()
    for name, value in values.items():
        if name not in plan.by_name:
            raise TypeError(f"{cls.__name__} has no field {name!r}")
        if value is not None:
            state[name] = value
            if plan.oneofs and (oneof := plan.by_name[name].oneof) is not None:
                state["_group_current"][oneof] = name
    return message  # type: ignore[no-any-return]  # an _M


def is_present(message: betterproto.Message, name: str) -> bool:
    """Return whether a message's field is set. The module's docstring says when each kind of field counts as set.

    This leaves the message unchanged, whereas reading an unset field as an attribute may store a default in it.
    """
    value = fields(message)[name]
    if _plan_of(type(message)).by_name[name].oneof is not None:
        return value is not _PLACEHOLDER and value is not None
    return not _is_absent(value)


def _is_absent(value: object) -> bool:
    """Return whether the stored value of a sub-message field means "unset". The field must not be in a oneof."""
    if value is _PLACEHOLDER or value is None:
        return True
    # `a.b.c = 1` does not mark `a` as present, so its content counts too.
    return getattr(value, "_serialized_on_wire", True) is False and not value


def _mismatch(name: str, expected: str, value: object) -> ConversionError:
    return ConversionError(name, f"expected {expected}, found {type(value).__name__}")


def text(state: Fields, name: str, longest: int | None = None) -> str:
    """Return the string field `name` of a message's raw state. Raises ConversionError.

    Args:
        longest: the most characters allowed.
    """
    value = state[name]
    if value is _PLACEHOLDER:
        return ""
    if not isinstance(value, str):
        raise _mismatch(name, "text", value)
    if longest is not None and len(value) > longest:
        raise _too_long(name, value, longest)
    return value


def _too_long(name: str, value: str, longest: int) -> ConversionError:
    return ConversionError(name, f"{len(value)} characters, at most {longest} are allowed")


def _collection(state: Fields, name: str, kind: type[list[Any] | dict[Any, Any]], most: int | None = None) -> Any:
    """Return a repeated field or a map from a message's raw state, without checking its items.

    Args:
        kind: `list` or `dict`.
        most: the most items allowed.
    """
    value = state[name]
    if value is _PLACEHOLDER:
        return kind()
    if not isinstance(value, kind):
        raise _mismatch(name, "a list" if kind is list else "a map", value)
    if most is not None and len(value) > most:
        raise ConversionError(name, f"{len(value)} items, at most {most} are allowed")
    return value


def optional_text(state: Fields, name: str) -> str | None:
    """Return a string field with explicit presence, or None."""
    return None if state[name] is None else text(state, name)


def octets(state: Fields, name: str) -> bytes:
    """Return a bytes field."""
    value = state[name]
    if value is _PLACEHOLDER:
        return b""
    if not isinstance(value, bytes):
        raise _mismatch(name, "bytes", value)
    return value


def number(state: Fields, name: str, low: int, high: int) -> int:
    """Return an integer field. Raises ConversionError unless it is between `low` and `high`, inclusive."""
    value = state[name]
    if value is _PLACEHOLDER:
        return 0
    if not isinstance(value, int) or isinstance(value, bool):
        raise _mismatch(name, "an integer", value)
    if not low <= value <= high:
        raise ConversionError(name, f"{int(value)} is out of range")
    return value


def int32(state: Fields, name: str) -> int:
    """Return an int32 or enum field."""
    return number(state, name, -(1 << 31), (1 << 31) - 1)


def int64(state: Fields, name: str) -> int:
    """Return an int64 field."""
    return number(state, name, -(1 << 63), (1 << 63) - 1)


def uint32(state: Fields, name: str) -> int:
    """Return a uint32 field."""
    return number(state, name, 0, (1 << 32) - 1)


def uint64(state: Fields, name: str) -> int:
    """Return a uint64 field."""
    value = state[name]
    return value if type(value) is int and 0 <= value < 1 << 64 else number(state, name, 0, (1 << 64) - 1)


def double(state: Fields, name: str) -> float:
    """Return a double field."""
    value = state[name]
    if value is _PLACEHOLDER:
        return 0.0
    if not isinstance(value, float | int):
        raise _mismatch(name, "a number", value)
    return value


def flag(state: Fields, name: str) -> bool:
    """Return a bool field."""
    value = state[name]
    if value is _PLACEHOLDER:
        return False
    if not isinstance(value, bool):
        raise _mismatch(name, "a bool", value)
    return value


def texts(state: Fields, name: str, *, most: int | None = None, longest: int | None = None) -> tuple[str, ...]:
    """Return a repeated string field of a message's raw state. Raises ConversionError.

    Args:
        most: the most items allowed.
        longest: the most characters allowed in each item.
    """
    value = _collection(state, name, list, most)
    for position, item in enumerate(value):
        if not isinstance(item, str):
            raise _mismatch(f"{name}[{position}]", "text", item)
        if longest is not None and len(item) > longest:
            raise _too_long(f"{name}[{position}]", item, longest)
    return tuple(value)


def pairs(state: Fields, name: str, *, most: int | None = None, longest: int | None = None) -> dict[str, str]:
    """Return a map<string, string> field of a message's raw state. Raises ConversionError.

    Args:
        most: the most entries allowed.
        longest: the most characters allowed in a key or a value.
    """
    value = _collection(state, name, dict, most)
    for key, item in value.items():
        if not isinstance(key, str) or not isinstance(item, str):
            raise ConversionError(name, "expected text for text")
        if longest is not None and (len(key) > longest or len(item) > longest):
            raise _too_long(name, max(key, item, key=len), longest)
    return dict(value)


def counts(state: Fields, name: str, kind: type[_T], *, most: int) -> dict[_T, int]:
    """Return a map field with uint32 values from a message's raw state. Raises ConversionError.

    Args:
        kind: the type of the map's keys.
        most: the most entries allowed.
    """
    value = _collection(state, name, dict, most)
    if not all(isinstance(key, kind) and isinstance(item, int) and item >= 0 for key, item in value.items()):
        raise ConversionError(name, f"expected counts by {kind.__name__}")
    return dict(value)


def enum_number(state: Fields, name: str, members: Mapping[int, _T]) -> _T:
    """Return the entry of `members` for the number in an enum field. Raises ConversionError if there is none."""
    value = int32(state, name)
    try:
        return members[value]
    except KeyError:
        raise ConversionError(name, f"unknown enum number {int(value)}") from None


def timestamp(state: Fields, name: str) -> datetime:
    """Return a required google.protobuf.Timestamp field."""
    value = state[name]
    if value is _PLACEHOLDER or value is None:
        raise ConversionError(name, "missing")
    if not isinstance(value, datetime):
        raise _mismatch(name, "a Timestamp", value)
    return value


def required(state: Fields, name: str, convert: Callable[[Any], _T]) -> _T:
    """Return the sub-message in the field `name`, converted by `convert`. Raises ConversionError if it is absent."""
    value = state[name]
    if _is_absent(value):
        raise ConversionError(name, "missing")
    return inside(name, convert, value)


def optional(state: Fields, name: str, convert: Callable[[Any], _T]) -> _T | None:
    """Return the sub-message in the field `name`, converted by `convert`, or None if it is absent."""
    value = state[name]
    return None if _is_absent(value) else inside(name, convert, value)


def each(state: Fields, name: str, convert: Callable[[Any], _T]) -> tuple[_T, ...]:
    """Return the items of the repeated field `name`, each converted by `convert`."""
    value = _collection(state, name, list)
    return tuple(inside(f"{name}[{position}]", convert, item) for position, item in enumerate(value))


def one_of(state: Fields, group: str, members: Mapping[str, Callable[[Any], _T]]) -> _T:
    """Convert the set member of the oneof `group`. Raises ConversionError unless exactly one member is set.

    Args:
        members: the function that converts each member, by the member's name.
    """
    chosen = [name for name in members if state[name] is not _PLACEHOLDER and state[name] is not None]
    if len(chosen) != 1:
        names = ", ".join(chosen or members)
        problem = f"contradictory: {names} are all set" if chosen else f"missing: one of {names}"
        raise ConversionError(group, problem)
    return inside(chosen[0], members[chosen[0]], state[chosen[0]])


def inside(name: str, convert: Callable[[Any], _T], value: object) -> _T:
    """Return `convert(value)`. If that raises ConversionError, put the field's `name` at the front of its path."""
    try:
        return convert(value)
    except ConversionError as error:
        raise error.inside(name) from error.__cause__
    except TypeError as error:
        error.add_note(f"in the field {name}")
        raise


def domain(name: str, make: Callable[..., _T], *values: object) -> _T:
    """Return `make(*values)`, where `make` builds one of the library's own value types from a message's fields.

    If `make` raises ParseError, raise ConversionError for the field `name` instead.
    """
    try:
        return make(*values)
    except ParseError as error:
        raise ConversionError(name, error.message) from error
