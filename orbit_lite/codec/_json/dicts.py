"""The dict methods of messages: `to_dict` and `from_dict` with JSON's values, and the `pydict` pair with Python's.

They take betterproto's arguments and are as lenient: unknown names are passed over, names may have any casing, and the
keys of a map keep their type. They also read what betterproto's methods wrote.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

import betterproto.lib.google.protobuf as pb
from betterproto.casing import camel_case, safe_snake_case

from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.messages import MAX_DEPTH, JsonError, Reader, Writer, known_class, takes_null
from orbit_lite.codec.plan import FieldPlan, Label, field_states, is_sent, plan_of

Casing = Callable[[str], str]

#: Messages that stand for plain dicts, lists and values.
_PLAIN = (pb.Struct, pb.Value, pb.ListValue)


class Dicts:
    """Converts messages of a class to dicts and back. python: values stay as they are, and do not become JSON's."""

    def __init__(self, cls: type, *, python: bool) -> None:
        self._plain = _PLAIN if hasattr(cls, "_full_name") else ()  # earlier classes take these as ordinary messages
        self._python = python
        self._reader = Reader()
        self._writer = Writer(False, known_class)

    def write(self, message: Any, casing: Casing, defaults: bool, around: tuple[type, ...] = ()) -> dict[str, Any]:
        """Return the message as a dict. around: the classes of the messages that it is in."""
        cls, state = type(message), field_states(message)
        fields, around = {field.name: field for field in plan_of(cls).fields}, (*around, cls)

        def single(field: FieldPlan, value: Any) -> Any:
            if field.kind != "message":
                return value if self._python else self._write_json(field, value)
            if field.cls in self._plain or (field.cls in (pb.Any, pb.FieldMask) and not self._python):
                try:
                    return self._write_json(field, value)
                except JsonError:  # an Any of an unknown type is shown as its two fields
                    if field.cls in self._plain:
                        raise
            return self.write(value, casing, defaults, around)

        written: dict[str, Any] = {}
        for field in (fields[declared.name] for declared in dataclasses.fields(cls)):
            value = state[field.name]
            if field.oneof and (value is None or state["_group_current"][field.oneof] != field.name):
                continue
            if not is_sent(field, value):
                if not defaults:
                    continue
                is_endless = field.label is Label.IMPLICIT and field.cls in around
                value = None if is_endless else getattr(message, field.name)
            if field.label is Label.MAP:
                value = {key: single(field, item) for key, item in (value or {}).items()}
            elif field.label is Label.REPEATED:
                value = [single(field, item) for item in value or ()]
            elif value is not None:
                value = single(field, value)
            elif takes_null(field):  # None would set it
                continue
            written[self._key(cls, field, casing)] = value
        return written

    def _write_json(self, field: FieldPlan, value: Any) -> Any:
        if isinstance(value, datetime) and value.tzinfo is None:  # as betterproto does
            value = value.replace(tzinfo=UTC)
        if field.cls is pb.Struct and not all(isinstance(item, pb.Value) for item in value.fields.values()):
            return value.to_dict()  # betterproto's `Struct.from_dict` keeps plain values
        return self._writer.single(field, value, field.name, MAX_DEPTH)

    def _key(self, cls: type[Any], field: FieldPlan, casing: Casing) -> str:
        if casing is camel_case and not self._python:
            return field.json_name
        key = casing(field.name).rstrip("_")
        return key if self._field(cls, key) in (field, None) else field.json_name

    def _field(self, cls: type[Any], key: str) -> FieldPlan | None:
        names = self._reader.names_of(cls)
        return names.get(key) or names.get(safe_snake_case(key).removesuffix("_"))

    def read(self, cls: type[Any], given: Mapping[str, Any], state: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Return the values of the fields that a dict gives, merged with the sub-messages in `state`."""
        if not hasattr(given, "items"):
            raise leaves.unexpected("a dict", given)
        values = {}
        for key, value in given.items():
            field = self._field(cls, key)
            if field is None or (value is None and not takes_null(field)):
                continue
            before = state[field.name] if state and field.kind == "message" else None
            try:
                values[field.name] = self._read_field(field, value, before if is_sent(field, before) else None)
            except (JsonError, ValueError) as error:
                raise ValueError(f"{cls.__name__}.{field.name}: {getattr(error, 'problem', error)}") from None
        return values

    def merge(self, message: Any, given: Mapping[str, Any]) -> Any:
        """Set the fields that a dict gives, and return the message. Raises ValueError."""
        for name, value in self.read(type(message), given, field_states(message)).items():
            setattr(message, name, value)
        message._serialized_on_wire = True
        return message

    def _read_field(self, field: FieldPlan, value: Any, before: Any) -> Any:
        if field.label is Label.REPEATED:
            if isinstance(value, str | bytes | Mapping) or not hasattr(value, "__iter__"):
                raise leaves.unexpected("a list", value)
            return [*(before or ()), *(self._read_single(field, item) for item in value)]
        if field.label is Label.MAP:
            if not isinstance(value, Mapping):
                raise leaves.unexpected("a dict", value)
            keys = (leaves.read_key(field.key or "", leaves.show_key(key)) for key in value)
            items = (self._read_single(field, item) for item in value.values())
            return (before or {}) | dict(zip(keys, items, strict=True))
        return self._read_single(field, value, before)

    def _read_single(self, field: FieldPlan, value: Any, before: Any = None) -> Any:
        cls: Any = field.cls
        if field.kind == "message":
            is_json = cls in self._plain or not isinstance(value, Mapping) or (cls is pb.Any and "@type" in value)
            if not is_json:
                return self.merge(plan_of(cls).new()[0] if before is None else before, value)
        elif self._python or isinstance(value, datetime | timedelta):
            return value
        elif isinstance(value, bytes):  # betterproto leaves bytes as they are in maps and wrappers
            return value if field.wrapped or field.key else leaves.read_scalar(field.kind, value.decode())
        elif field.kind == "bool" and isinstance(value, int):
            return bool(value)
        elif field.kind == "timestamp" and isinstance(value, str):
            return datetime.fromisoformat(value)
        elif (field.wrapped or field.kind) in ("float", "double") and isinstance(value, float):
            return value  # JSON would want NaN as text
        return self._reader.single(field, value, field.name, MAX_DEPTH)
