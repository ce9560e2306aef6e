"""Implement a message's `to_dict` and `from_dict` (JSON values), and `to_pydict` and `from_pydict` (Python values).

The methods take betterproto's arguments, and are as lenient as betterproto's: they ignore unknown names, accept names
in any casing, and keep the type of a map's keys. They also read the dicts that betterproto's methods wrote.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import betterproto.lib.google.protobuf as pb
from betterproto.casing import camel_case, safe_snake_case, snake_case

from orbit_lite._base.patterns import late_pattern
from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.messages import MAX_DEPTH, JsonError, known_class, located
from orbit_lite.codec._json.reader import Reader
from orbit_lite.codec._json.tables import MOST_FIELDS, Column, Convert, Table, table_of
from orbit_lite.codec._json.writer import Writer
from orbit_lite.codec.enums import members_of
from orbit_lite.codec.given import entries_to_send, is_numpy, list_to_keep, list_to_send
from orbit_lite.codec.plan import FieldPlan, Label, converted, field_states, is_sent, plan_of, raw_state
from orbit_lite.codec.redaction import SECRET_MISFIT, without_secret
from orbit_lite.codec.values import with_nanosecond

Casing = Callable[[str], str]

#: Messages that stand for plain dicts, lists and values.
_PLAIN = (pb.Struct, pb.Value, pb.ListValue)

#: For fields and values of these classes, `from_dict` has the rules of canonical JSON.
_STRICT = (str, int)

#: Values of these classes are iterable, but do not stand for a list.
_NO_LISTS = (str, bytes, Mapping)

#: Finds the seventh to ninth digit of a time's fraction.
_BELOW_MICROSECOND = late_pattern(r":\d\d[.,]\d{6}(\d{1,3})", re.ASCII)

#: For each field's name: its position, its key in a dict, its column, and the function for its usual values, if any.
_Layout = Mapping[str, tuple[int, str, Column, Convert | None]]


class DictWriter:
    """Converts messages of a class to dicts.

    Args:
        casing: converts the name of a field to its key.
        defaults: whether to include the fields that are not set.
        python: whether to keep Python values, such as datetimes, and not convert them to JSON values.
    """

    def __init__(self, cls: type, casing: Casing, *, defaults: bool, python: bool) -> None:
        self._plain = _plain_types(cls)
        self._as_json = {*self._plain, *(() if python else (pb.Any, pb.FieldMask))}
        self._casing = casing
        self._defaults = defaults
        self._python = python
        self._layouts: dict[type, _Layout] = {}

    def write(self, message: Any, around: tuple[type, ...] = ()) -> dict[str, Any]:
        """Return the message as a dict.

        Args:
            around: the classes of the messages that enclose this one. They matter when unset fields are written with
                their defaults: a message type that contains itself would otherwise be expanded without end.
        """
        cls = type(message)
        layout = self._layouts.get(cls) or self._layout_of(cls)
        if self._defaults:
            return self._write_with_defaults(message, layout, (*around, cls))
        state = raw_state(message)
        written: dict[str, Any] = {}
        names: Iterable[str] = layout
        if len(layout) > MOST_FIELDS:
            names = sorted(filter(layout.__contains__, state), key=layout.__getitem__)
        for name in names:
            if name not in state:
                continue
            value = state[name]
            _, key, column, show = layout[name]
            if column.is_simple and type(value) is column.usual and value:
                written[key] = value if show is None else show(value)
            elif (column.field.oneof is None or _is_chosen(column.field, state)) and is_sent(column.field, value):
                written[key] = self._write_field(column, show, value, ())
        return written

    def _write_with_defaults(self, message: Any, layout: _Layout, around: tuple[type, ...]) -> dict[str, Any]:
        state = field_states(message)
        written = {}
        for name, (_, key, column, show) in layout.items():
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
                written[key] = self._write_field(column, show, value, around)
            elif not column.takes_null:  # for a Value or NullValue, None would be read back as a set null
                written[key] = None
        return written

    def _write_field(self, column: Column, show: Convert | None, value: Any, around: tuple[type, ...]) -> Any:
        write = self._write_single if column.is_single else self._write_several
        try:
            return write(column, show, value, around)
        except (JsonError, ValueError):
            if column.field.redacted:
                raise JsonError(column.name, SECRET_MISFIT) from None
            raise

    def _write_several(self, column: Column, show: Convert | None, value: Any, around: tuple[type, ...]) -> Any:
        if column.field.key is not None:
            entries = entries_to_send(value)
            return {_python_scalar(key): self._write_single(column, show, item, around) for key, item in entries}
        items = value if type(value) is list else list_to_send(value)
        if column.is_message and column.origin not in self._as_json:
            return [self.write(item, around) for item in items]
        if column.is_message or not set(map(type, items)) <= {column.usual}:
            return [self._write_single(column, show, item, around) for item in items]
        return list(items if show is None else map(show, items))

    def _write_single(self, column: Column, show: Convert | None, value: Any, around: tuple[type, ...]) -> Any:
        if type(value) is column.usual:
            return value if show is None else show(value)
        if not column.is_message:
            return value if self._python else _write_json(column, _python_scalar(value))
        if column.origin in self._as_json:
            try:
                return _write_json(column, value)
            except JsonError:  # an Any of an unknown type is shown as its two fields
                if column.origin in self._plain:
                    raise
        return self.write(value, around)

    def _layout_of(self, cls: Any) -> _Layout:
        """Return how to write each field of a class, in the dataclass's order."""
        table = table_of(cls)  # raises for a class that is no message
        layout: _Layout | None = table.layouts.get((self._casing, self._python))
        if layout is None:
            names = enumerate(field.name for field in dataclasses.fields(cls))
            layout = {name: (position, *self._entry(table, table.columns[name])) for position, name in names}
            if self._casing in (camel_case, snake_case):  # a program may make a new function for each call
                table.layouts[self._casing, self._python] = layout
        self._layouts[cls] = layout
        return layout

    def _entry(self, table: Table, column: Column) -> tuple[str, Column, Convert | None]:
        key = column.key
        if self._casing is not camel_case or self._python:
            cased = self._casing(column.name).rstrip("_")
            key = cased if _column_named(table, cased) in (column, None) else key
        if column.field.kind == "lax_string" and not self._python:
            return key, column, lambda text: text if text.isascii() else _write_json(column, text)
        return key, column, None if self._python else column.show


_READER = Reader()
_WRITER = Writer(False, known_class, checks=False)


def _write_json(column: Column, value: Any) -> Any:
    """Convert one value of a field as canonical JSON does, but without the encoder's checks. Raises JsonError."""
    if isinstance(value, datetime) and value.tzinfo is None:  # as betterproto does
        value = value.replace(tzinfo=UTC)
    if column.cls is pb.Struct and not all(isinstance(item, pb.Value) for item in value.fields.values()):
        return value.to_dict()  # betterproto's `Struct.from_dict` keeps plain values
    if column.is_message:
        value = converted(value, column.cls)
    elif column.cls is not None and column.origin is not pb.NullValue:
        value = members_of(column.cls)[value] if type(value) is int else column.cls.try_value(value)
    try:
        if column.is_message:
            return _WRITER.message(column.cls, value, MAX_DEPTH - 1)
        return value if column.show is None else column.show(value)
    except ValueError as error:
        raise located(column.name, error) from error.__cause__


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


def _column_named(table: Table, key: str) -> Column | None:
    return table.by_key.get(key) or table.by_key.get(safe_snake_case(key).removesuffix("_"))


def _python_scalar(value: Any) -> Any:
    return value.item() if type(value) is not str and (is_numpy(value, "number") or is_numpy(value, "bool_")) else value


def write_plain(message: Any) -> Any:
    """Return the dict, list or value that a Struct, ListValue or Value stands for. Raises ValueError."""
    try:
        return _WRITER.message(type(message), message, MAX_DEPTH)
    except ValueError as error:
        raise ValueError(located("$", error).message) from None


def read_plain(cls: type[Any], value: Any) -> Any:
    """Return the Struct, ListValue or Value for a dict, list or value. Raises ValueError."""
    with suppress(JsonError):  # most values have JSON's own classes, and need no converted copy
        return _READER.read(cls, value)
    try:
        return _READER.read(cls, _as_json(value, MAX_DEPTH))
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
    if isinstance(value, (list, tuple)) or (is_numpy(value, "ndarray") and value.ndim):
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

    def read(self, cls: type[Any], given: Mapping[str, Any], state: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Convert the dict `given` to the field values of a message of class `cls`. Return them by field name.

        Raises ValueError if the dict does not fit the class.

        Args:
            state: the fields of an existing message that is being updated. If it already has a sub-message that `given`
                also sets, the two sub-messages are merged.
        """
        if not hasattr(given, "items"):
            raise leaves.unexpected("a dict", given)
        table = table_of(cls)
        values = {}
        for key, value in given.items():
            column = table.by_key.get(key) or _column_named(table, key)
            if column is None or (value is None and not column.takes_null):
                continue
            before = state.get(column.name) if state and column.is_message else None
            read = self._read_single if column.is_single else self._read_several
            try:
                values[column.name] = read(column, value, before if state and is_sent(column.field, before) else None)
            except ValueError as error:
                problem = located("", without_secret(column.field, error)).problem
                raise ValueError(f"{cls.__name__}.{column.name}: {problem}") from None
        return values

    def merge(self, message: Any, given: Mapping[str, Any]) -> Any:
        """Set a message's fields from a dict, and return the message. Raises ValueError."""
        for name, value in self.read(type(message), given, raw_state(message)).items():
            setattr(message, name, value)
        message._serialized_on_wire = True
        return message

    def _read_several(self, column: Column, value: Any, before: Any) -> Any:
        if column.field.key is None:
            if type(value) is not list and (isinstance(value, _NO_LISTS) or not hasattr(value, "__iter__")):
                raise leaves.unexpected("a list", value)
            items = [self._read_single(column, item) for item in list_to_keep(value)]
            return items if before is None else [*list_to_send(before), *items]
        if not isinstance(value, Mapping):
            raise leaves.unexpected("a dict", value)
        keys = (leaves.read_key(column.field.key, leaves.show_key(key)) for key in value)
        items = [self._read_single(column, item) for item in value.values()]
        return (before or {}) | dict(zip(keys, items, strict=True))

    def _read_single(self, column: Column, value: Any, before: Any = None) -> Any:
        field = column.field
        if column.is_message:
            cls = column.cls
            if column.origin in self._plain:
                value = _as_json(value, MAX_DEPTH)
            elif isinstance(value, (dict, Mapping)) and not (column.origin is pb.Any and "@type" in value):
                return self.merge(plan_of(cls).new()[0] if before is None else converted(before, cls), value)
        elif not self._python and column.read and column.usual in _STRICT and type(value) in _STRICT:
            return column.read(value)
        elif self._python or isinstance(value, (datetime, timedelta)):
            return value
        elif isinstance(value, bytes):  # betterproto leaves bytes as they are in maps and wrappers
            return value if field.wrapped or field.key else leaves.read_scalar(field.kind, value.decode())
        elif field.kind == "bool" and isinstance(value, int):
            return bool(value)
        elif field.kind == "timestamp" and isinstance(value, str):
            return _read_time(value)
        elif (field.wrapped or field.kind) in ("float", "double") and isinstance(value, float):
            return value  # JSON would want NaN as text
        return _READER.single(column, _python_scalar(value), MAX_DEPTH)
