"""Cheaper versions of betterproto's `==` and assignment, with the same results, for the classes of a DescriptorPool.

betterproto's own versions read their bookkeeping through its `__getattribute__` hook, several times for each field.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

import betterproto

from orbit_lite.codec.message import are_nan
from orbit_lite.codec.plan import UNSET, raw_state, without_buffers

_SCALARS = frozenset({str, bytes, int, float, bool})


def are_equal(message: Any, other: Any) -> Any:
    """Compare two messages, as `__eq__`."""
    if type(message) is not type(other):
        return NotImplemented
    state = raw_state(without_buffers(message))
    other_state = raw_state(without_buffers(other))
    for name in type(message)._betterproto.meta_by_field_name:
        value = state.get(name, UNSET)
        other_value = other_state.get(name, UNSET)
        if value is other_value:
            continue
        if value is UNSET:
            value = message._get_field_default(name)
        elif other_value is UNSET:
            other_value = message._get_field_default(name)
        if not (value == other_value or are_nan(value, other_value)):
            return False
    return True


def taking_buffers(method: Callable[..., Any]) -> Any:
    """Wrap a method of betterproto that only reads a message, and expects `bytes` in each such field."""
    return wraps(method)(lambda message, *values, **named: method(without_buffers(message), *values, **named))


def assign(message: Any, name: str, value: object) -> None:
    """Set an attribute, as `__setattr__`."""
    if type(value) not in _SCALARS:  # `isinstance` is slow for an abstract class
        send_if_fieldless(value)
    state = raw_state(message)
    if name != "_serialized_on_wire":
        state["_serialized_on_wire"] = True
    if "_group_current" in state:  # it is missing while the constructor runs
        metadata = type(message)._betterproto
        oneof = metadata.oneof_group_by_field.get(name)
        if oneof is not None:
            for member in metadata.oneof_field_by_group[oneof]:
                state[member.name] = UNSET
            state["_group_current"][oneof] = name
    object.__setattr__(message, name, value)


def send_if_fieldless(value: object) -> None:
    """Mark a field's new value as present if it is a message whose class has no fields."""
    if isinstance(value, betterproto.Message) and not cast(Any, value)._betterproto.meta_by_field_name:
        value._serialized_on_wire = True
