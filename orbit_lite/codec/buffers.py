"""Detach a message from the buffers that it shows, so that their owner may overwrite them before it is encoded."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import repeat
from operator import is_not
from typing import Any

import betterproto

from orbit_lite.codec.given import bytes_to_send, list_to_send
from orbit_lite.codec.plan import PACKABLE, UNSET, WRITE_ERRORS, FieldPlan, Label, M, plan_of, raw_state, with_state

#: A field's value of one of these classes shows no buffer.
_WITHOUT_BUFFER = frozenset({bytes, type(None), type(UNSET)})
#: From this many messages on, a list is first searched by columns.
_MANY_ROWS = 8


def detached(message: M) -> M:
    """Return the message, or a copy that has the content of each buffer in place of that buffer, at any depth.

    A buffer is a value such as a bytearray in a `bytes` field, or an array in a repeated field of numbers. Parts
    without buffers are shared with the original. A value that cannot be sent stays, for the encoder to refuse.
    """
    try:
        return _detached(message)
    except (RecursionError, NameError, *WRITE_ERRORS):
        return message


def _detached(message: M) -> M:
    fields = _fields_with_buffers(type(message))
    if not fields:
        return message
    state = raw_state(message)
    changes: dict[str, object] = {}
    for field in fields:
        value = state.get(field.name)
        if type(value) in _WITHOUT_BUFFER:
            continue
        with suppress(*WRITE_ERRORS):
            own = _detached_value(field, value)
            if own is not value:
                changes[field.name] = own
    return with_state(message, state | changes) if changes else message


def _detached_value(field: FieldPlan, value: Any) -> object:
    """Return a field's value itself if it shows no buffer, and otherwise a copy. Repeated values become a list."""
    if _is_list_of_numbers(field):
        return list_to_send(value)
    detach: Any = _detached if field.kind == "message" else bytes_to_send
    if field.label is Label.MAP:
        entries = dict(value)  # in one step, since another thread may change the map
        if _are_many_plain_rows(field, list(entries.values())):
            return value
        items = list(map(detach, entries.values()))
        return dict(zip(entries, items, strict=True)) if any(map(is_not, items, entries.values())) else value
    if field.label is Label.REPEATED:
        given = list_to_send(value)  # this replaces any other iterable, which may not give its items again
        if _are_many_plain_rows(field, given):
            return given
        items = list(map(detach, given))
        return items if any(map(is_not, items, given)) else given
    return detach(value)


def _are_many_plain_rows(field: FieldPlan, items: list[Any]) -> bool:
    return field.kind == "message" and len(items) >= _MANY_ROWS and _are_plain_rows(field.cls, items)


def _are_plain_rows(cls: Any, rows: list[Any]) -> bool:
    """Return True if no message of a list shows a buffer, or False if one may. For speed, this reads whole columns."""
    if set(map(type, rows)) != {cls}:
        return False
    states = list(map(raw_state, rows))
    return all(
        _is_plain_column(field, list(map(dict.get, states, repeat(field.name)))) for field in _fields_with_buffers(cls)
    )


def _is_plain_column(field: FieldPlan, column: list[Any]) -> bool:
    """Return True if none of these values of a field shows a buffer, or False if one may."""
    classes = set(map(type, column)) - _WITHOUT_BUFFER
    if not classes:
        return True
    if _is_list_of_numbers(field):
        return classes == {list}
    # Lists and maps are not joined: if rows contain each other, the column would multiply at each level.
    if field.kind != "message" or field.label in (Label.REPEATED, Label.MAP):
        return False
    return _are_plain_rows(field.cls, [value for value in column if type(value) not in _WITHOUT_BUFFER])


def _is_list_of_numbers(field: FieldPlan) -> bool:
    return field.label is Label.REPEATED and field.kind in PACKABLE


def _fields_with_buffers(cls: type[Any]) -> Sequence[FieldPlan]:
    """Return the fields of a class that can hold a buffer, themselves or in a message at any depth."""
    fields: Sequence[FieldPlan] | None = vars(cls).get("_orbit_buffers")  # `vars` ignores those of a base class
    if fields is None:
        if not issubclass(cls, betterproto.Message):
            return ()
        fields = [field for field in plan_of(cls).fields if _can_hold_buffer(field, set())]
        cls._orbit_buffers = fields  # type: ignore[attr-defined]
    return fields


def _can_hold_buffer(field: FieldPlan, seen: set[type]) -> bool:
    if field.kind != "message" or field.cls is None:
        return "bytes" in (field.kind, field.wrapped) or _is_list_of_numbers(field)
    if field.cls in seen:
        return False
    seen.add(field.cls)
    try:
        fields = plan_of(field.cls).fields
    except (NameError, TypeError):  # the encoder refuses such a class only in a field that is set
        return True
    return any(_can_hold_buffer(inner, seen) for inner in fields)
