"""The base of the classes that `generate --unset none` writes: a field with presence is None while it is not set.

These messages are ordinary dataclasses. A read never creates a sub-message, so a sub-message is present unless it is
None. An assignment stores the value unchanged. Only a class with a oneof has a `__setattr__` hook, which clears the
other members.
"""

from __future__ import annotations

from math import isnan
from typing import Any

from orbit_lite.codec._given import entries_to_send, list_to_send
from orbit_lite.codec.faults import check_own_values
from orbit_lite.codec.message import Message
from orbit_lite.codec.plan import UNSET, FieldPlan, Label, has_content, is_sent, raw_state


class NullableMessage(Message):
    """A message whose unset sub-messages, oneof members and scalars with presence read as None."""

    _orbit_nullable = True

    # pydantic would write bytes as UTF-8, which most are not.
    __pydantic_config__ = {"ser_json_bytes": "base64", "val_json_bytes": "base64"}  # noqa: RUF012

    def _orbit_check(self) -> None:
        # This makes pydantic refuse a request with a number out of range, which would otherwise fail when it is sent.
        check_own_values(self)

    def _orbit_assign(self, name: str, value: Any) -> None:
        field = self._orbit_fields.get(name)
        if field is not None and field.oneof is not None:
            self._orbit_choose(field.oneof, name, value)
            if value is None or value is UNSET:
                raw_state(self).pop(name, None)
                return
        object.__setattr__(self, name, value)

    __setattr__ = _orbit_assign

    def is_set(self, name: str) -> bool:
        """Return whether a field would be encoded.

        A field with presence is encoded unless it is None. Any other field is encoded unless it has its default.
        """
        return is_sent(self._orbit_fields[name], raw_state(self).get(name))

    def _orbit_sent(self) -> dict[str, Any]:
        """Return a dict of the fields that encoding this message would write, in the order of their numbers."""
        state = raw_state(self)
        fields = (field for name, field in self._orbit_fields.items() if name in state)
        return {field.name: state[field.name] for field in fields if is_sent(field, state[field.name])}

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        values = self._orbit_sent()
        other_values = other._orbit_sent()
        if values.keys() != other_values.keys():
            return False
        if not all(_are_equal(self._orbit_fields[name], values[name], other_values[name]) for name in values):
            return False
        return not self._orbit_times or self._orbit_has_nanoseconds_of(other)

    __hash__ = None

    def __bool__(self) -> bool:
        return has_content(self)

    def __repr__(self) -> str:
        shown = ", ".join(f"{name}={value!r}" for name, value in self._orbit_sent().items())
        return f"{type(self).__name__}({shown})"


def _are_equal(field: FieldPlan, value: Any, other: Any) -> bool:
    """Return whether two values of a field are equal. NaN equals NaN, or a message would differ from its copy."""
    if field.label is Label.REPEATED:
        items = list_to_send(value)
        other_items = list_to_send(other)
        return len(items) == len(other_items) and all(map(_is_same, items, other_items))
    if field.label is Label.MAP:
        entries = dict(entries_to_send(value))
        other_entries = dict(entries_to_send(other))
        return entries.keys() == other_entries.keys() and all(_is_same(entries[k], other_entries[k]) for k in entries)
    return _is_same(value, other)


def _is_same(value: Any, other: Any) -> bool:
    if isinstance(value, float) and isinstance(other, float) and isnan(value):
        return isnan(other)
    return bool(value == other)
