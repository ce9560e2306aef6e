"""Implement a message's `to_dict` and `from_dict` (JSON values), and `to_pydict` and `from_pydict` (Python values).

The methods take betterproto's arguments, and are as lenient as betterproto's: they ignore unknown names, accept names
in any casing, and keep the type of a map's keys. They also read the dicts that betterproto's methods wrote.
"""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import betterproto.lib.google.protobuf as pb
from betterproto.casing import camel_case, safe_snake_case, snake_case

from orbit_lite.codec._given import entries_to_send, is_numpy, list_to_keep, list_to_send
from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.messages import MAX_DEPTH, JsonError, Reader, Writer, known_class, origin_of, takes_null
from orbit_lite.codec.plan import FieldPlan, Label, converted, field_states, is_sent, plan_of, raw_state
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.values import with_nanosecond

Casing = Callable[[str], str]

#: Messages that stand for plain dicts, lists and values.
_PLAIN = (pb.Struct, pb.Value, pb.ListValue)

#: Finds the seventh to ninth digit of a time's fraction.
_BELOW_MICROSECOND = re.compile(r":\d\d[.,]\d{6}(\d{1,3})", re.ASCII)


class _Column(NamedTuple):
    """How to write one field of a message into a dict.

    Attributes:
        key: the field's key in the dict.
        is_single: whether the field is neither a list nor a map.
        usual: the class of the field's usual values, which take a fast path. None if the field has no fast path.
        show: converts a usual value that is no message. None if the value needs no conversion.
    """

    key: str
    field: FieldPlan
    is_single: bool
    usual: Any
    show: Callable[[Any], Any] | None


class DictWriter:
    """Converts messages of a class to dicts.

    Args:
        casing: converts the name of a field to its key.
        defaults: whether to include the fields that are not set.
        python: whether to keep Python values, such as datetimes, and not convert them to JSON values.
    """

    def __init__(self, cls: type, casing: Casing, *, defaults: bool, python: bool) -> None:
        self._plain = _plain_types(cls)
        self._casing = casing
        self._defaults = defaults
        self._python = python
        self._columns: dict[type, dict[str, _Column]] = {}

    def write(self, message: Any, around: tuple[type, ...] = ()) -> dict[str, Any]:
        """Return the message as a dict.

        Args:
            around: the classes of the messages that enclose this one. They matter when unset fields are written with
                their defaults: a message type that contains itself would otherwise be expanded without end.
        """
        cls = type(message)
        columns = self._columns.get(cls) or self._columns_of(cls)
        if self._defaults:
            return self._write_with_defaults(message, columns, (*around, cls))
        state = raw_state(message)
        written: dict[str, Any] = {}
        for name in columns:
            if name not in state:
                continue
            value = state[name]
            key, field, is_single, usual, show = columns[name]
            if field.oneof is not None and not _is_chosen(field, state):
                continue
            if is_single and type(value) is usual:
                if field.kind == "message":
                    if value._serialized_on_wire:
                        written[key] = self.write(value)
                        continue
                elif value:
                    written[key] = value if show is None else show(value)
                    continue
            if is_sent(field, value):
                written[key] = self._write_field(columns[name], value, ())
        return written

    def _write_with_defaults(
        self, message: Any, columns: Mapping[str, _Column], around: tuple[type, ...]
    ) -> dict[str, Any]:
        state = field_states(message)
        written = {}
        for name, column in columns.items():
            field = column.field
            value = state[name]
            if field.oneof is not None and (value is None or not _is_chosen(field, state)):
                continue
            if not is_sent(field, value):
                is_endless = field.label is Label.IMPLICIT and field.cls in around
                value = None if is_endless else getattr(message, name)
            if value is None and not column.is_single:
                value = ()
            if value is not None:
                written[column.key] = self._write_field(column, value, around)
            elif not takes_null(field):  # for a Value or NullValue, None would be read back as a set null
                written[column.key] = None
        return written

    def _write_field(self, column: _Column, value: Any, around: tuple[type, ...]) -> Any:
        if column.is_single:
            return self._write_single(column, value, around)
        if column.field.key is not None:
            return {
                _python_scalar(key): self._write_single(column, item, around) for key, item in entries_to_send(value)
            }
        items = value if type(value) is list else list_to_send(value)
        if column.field.kind == "message" or not set(map(type, items)) <= {column.usual}:
            return [self._write_single(column, item, around) for item in items]
        return list(items if column.show is None else map(column.show, items))

    def _write_single(self, column: _Column, value: Any, around: tuple[type, ...]) -> Any:
        field = column.field
        if type(value) is column.usual:
            if field.kind == "message":
                return self.write(value, around)
            return value if column.show is None else column.show(value)
        if field.kind != "message":
            return value if self._python else self._write_json(field, _python_scalar(value))
        origin = origin_of(field.cls)
        if origin in self._plain or (origin in (pb.Any, pb.FieldMask) and not self._python):
            try:
                return self._write_json(field, value)
            except JsonError:  # an Any of an unknown type is shown as its two fields
                if origin in self._plain:
                    raise
        return self.write(value, around)

    def _write_json(self, field: FieldPlan, value: Any) -> Any:
        if isinstance(value, datetime) and value.tzinfo is None:  # as betterproto does
            value = value.replace(tzinfo=UTC)
        if field.cls is pb.Struct and not all(isinstance(item, pb.Value) for item in value.fields.values()):
            return value.to_dict()  # betterproto's `Struct.from_dict` keeps plain values
        return _WRITER.single(field, value, field.name, MAX_DEPTH)

    def _columns_of(self, cls: Any) -> dict[str, _Column]:
        """Return how to write each field of a class (its `_Column`), by field name, in the dataclass's order."""
        plan = plan_of(cls)  # raises for a class that is no message
        if "_orbit_columns" not in vars(cls):
            cls._orbit_columns = {}
        columns = cls._orbit_columns.get((self._casing, self._python))
        if columns is None:
            fields = {field.name: field for field in plan.fields}
            reader = Reader()
            columns = {one.name: self._column(cls, fields[one.name], reader) for one in dataclasses.fields(cls)}
            if self._casing in (camel_case, snake_case):  # a program may make a new function for each call
                cls._orbit_columns[self._casing, self._python] = columns
        self._columns[cls] = columns
        return columns  # type: ignore[no-any-return]

    def _column(self, cls: Any, field: FieldPlan, reader: Reader) -> _Column:
        key = field.json_name
        if self._casing is not camel_case or self._python:
            cased = self._casing(field.name).rstrip("_")
            key = cased if _field_named(reader, cls, cased) in (field, None) else key
        usual, show = _short_way(field)
        is_single = field.label not in (Label.REPEATED, Label.MAP)
        return _Column(key, field, is_single, usual, None if self._python else show)


_WRITER = Writer(False, known_class)


def _short_way(field: FieldPlan) -> tuple[type | None, Callable[[Any], Any] | None]:
    """Return the pair (class, function) with which a field's values are quickly converted to JSON.

    A value of exactly that class is passed to the function, and other values take the general, slower path. The class
    is None if the field has no fast path. The function is None if the values need no conversion.
    """
    if origin_of(field.cls) in (*_PLAIN, pb.Any, pb.FieldMask, pb.NullValue):
        return None, None
    if field.kind == "message":
        return field.cls, None
    if field.kind == "enum":
        proto_names = getattr(field.cls, "_proto_names", {})
        return field.cls, lambda member: proto_names.get(member.name, member.name) or int(member)
    if field.kind == "lax_string":
        return str, lambda text: text if text.isascii() else _WRITER.single(field, text, field.name, MAX_DEPTH)
    if field.kind not in SCALARS:
        return None, None
    usual = type(SCALARS[field.kind].default)
    if field.kind in leaves.WIDE:
        return usual, str
    return usual, functools.partial(leaves.show_scalar, field.kind) if usual in (float, bytes) else None


def _is_chosen(member: FieldPlan, state: Mapping[str, Any]) -> bool:
    """Return whether `member` is the field that is currently set in its oneof.

    `state` is the message's `__dict__`. Having a value there is not enough, because a constructor may have stored
    values for several fields of the oneof.
    """
    return bool(state["_group_current"][member.oneof] == member.name)


def _plain_types(cls: type) -> tuple[type, ...]:
    """Return the well-known types that appear as plain values in the dicts of this class: Struct, Value and ListValue.

    The result is empty for classes from betterproto's generator, which treat these types as ordinary messages.
    """
    return _PLAIN if hasattr(cls, "_full_name") else ()


def _field_named(reader: Reader, cls: type[Any], key: str) -> FieldPlan | None:
    names = reader.names_of(cls)
    return names.get(key) or names.get(safe_snake_case(key).removesuffix("_"))


def _python_scalar(value: Any) -> Any:
    return value.item() if is_numpy(value, "number") or is_numpy(value, "bool_") else value


def write_plain(message: Any) -> Any:
    """Return the dict, list or value that a Struct, ListValue or Value stands for. Raises ValueError."""
    try:
        return _WRITER.message(message, "$", MAX_DEPTH)
    except JsonError as error:
        raise ValueError(error.message) from None


def read_plain(cls: type[Any], value: Any) -> Any:
    """Return the Struct, ListValue or Value for a dict, list or value. Raises ValueError."""
    try:
        return Reader().read(cls, _as_json(value, MAX_DEPTH))
    except JsonError as error:
        raise ValueError(error.message) from None


def _as_json(value: Any, depth: int) -> Any:
    """Convert nested tuples, mappings, numpy values and Structs to JSON's classes.

    A value without a JSON form is returned unchanged, and the reader refuses it later.
    """
    if depth == 0 or value is None or type(value) in (str, int, float, bool):
        return value
    if isinstance(value, _PLAIN):
        return write_plain(value)
    if isinstance(value, Mapping):
        return {key: _as_json(item, depth - 1) for key, item in value.items()}
    if isinstance(value, list | tuple) or (is_numpy(value, "ndarray") and value.ndim):
        return [_as_json(item, depth - 1) for item in list_to_keep(value)]
    return _python_scalar(value)


def _read_time(text: str) -> datetime:
    """Parse any form of ISO 8601 that `datetime.fromisoformat` reads, and keep its nanoseconds."""
    digits = _BELOW_MICROSECOND.search(text)
    return with_nanosecond(datetime.fromisoformat(text), int(digits[1].ljust(3, "0")) if digits else 0)


class DictReader:
    """Converts dicts to messages of a class.

    Args:
        python: whether the dicts hold Python values, such as datetimes, instead of JSON values.
    """

    def __init__(self, cls: type, *, python: bool) -> None:
        self._plain = _plain_types(cls)
        self._python = python
        self._reader = Reader()

    def read(self, cls: type[Any], given: Mapping[str, Any], state: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Convert the dict `given` to the field values of a message of class `cls`. Return them by field name.

        Raises ValueError if the dict does not fit the class.

        Args:
            state: the fields of an existing message that is being updated. If it already has a sub-message that `given`
                also sets, the two sub-messages are merged.
        """
        if not hasattr(given, "items"):
            raise leaves.unexpected("a dict", given)
        values = {}
        for key, value in given.items():
            field = _field_named(self._reader, cls, key)
            if field is None or (value is None and not takes_null(field)):
                continue
            before = state[field.name] if state and field.kind == "message" else None
            try:
                values[field.name] = self._read_field(field, value, before if is_sent(field, before) else None)
            except (JsonError, ValueError) as error:
                raise ValueError(f"{cls.__name__}.{field.name}: {getattr(error, 'problem', error)}") from None
        return values

    def merge(self, message: Any, given: Mapping[str, Any]) -> Any:
        """Set a message's fields from a dict, and return the message. Raises ValueError."""
        for name, value in self.read(type(message), given, field_states(message)).items():
            setattr(message, name, value)
        message._serialized_on_wire = True
        return message

    def _read_field(self, field: FieldPlan, value: Any, before: Any) -> Any:
        if field.label is Label.REPEATED:
            if isinstance(value, str | bytes | Mapping) or not hasattr(value, "__iter__"):
                raise leaves.unexpected("a list", value)
            items = [self._read_single(field, item) for item in list_to_keep(value)]
            return items if before is None else [*list_to_send(before), *items]
        if field.label is Label.MAP:
            if not isinstance(value, Mapping):
                raise leaves.unexpected("a dict", value)
            keys = (leaves.read_key(field.key or "", leaves.show_key(key)) for key in value)
            items = [self._read_single(field, item) for item in value.values()]
            return (before or {}) | dict(zip(keys, items, strict=True))
        return self._read_single(field, value, before)

    def _read_single(self, field: FieldPlan, value: Any, before: Any = None) -> Any:
        cls: Any = field.cls
        if field.kind == "message":
            origin = origin_of(cls)
            if origin in self._plain:
                value = _as_json(value, MAX_DEPTH)
            elif isinstance(value, Mapping) and not (origin is pb.Any and "@type" in value):
                return self.merge(plan_of(cls).new()[0] if before is None else converted(before, cls), value)
        elif self._python or isinstance(value, datetime | timedelta):
            return value
        elif isinstance(value, bytes):  # betterproto leaves bytes as they are in maps and wrappers
            return value if field.wrapped or field.key else leaves.read_scalar(field.kind, value.decode())
        elif field.kind == "bool" and isinstance(value, int):
            return bool(value)
        elif field.kind == "timestamp" and isinstance(value, str):
            return _read_time(value)
        elif (field.wrapped or field.kind) in ("float", "double") and isinstance(value, float):
            return value  # JSON would want NaN as text
        return self._reader.single(field, _python_scalar(value), field.name, MAX_DEPTH)
