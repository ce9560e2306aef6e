"""Convert messages to JSON values, and to JSON text."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite._base.fast import FAST
from orbit_lite._base.json_text import compact_writer
from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.extensions import known_extensions, read_extensions
from orbit_lite.codec._json.messages import (
    LIMITS,
    MAX_DEPTH,
    Json,
    JsonError,
    Misfit,
    TooDeep,
    Types,
    at,
    class_and_bytes,
    class_of_url,
    located,
)
from orbit_lite.codec._json.tables import BARE, Column, Table, origin_of, table_of
from orbit_lite.codec._json.writer_source import field_writer, message_printer, message_writer
from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import DecodeError
from orbit_lite.codec.plan import UNSET, WRITE_ERRORS, converted, raw_state
from orbit_lite.codec.redaction import without_secret
from orbit_lite.errors import SerializationError

_dump = compact_writer(check_circular=False)


class Writer:
    """Converts messages to JSON values.

    The JSON shows what a peer would decode from the message's bytes. Most messages hold just that, and are converted as
    they are. At any other value, such as a tuple, a numpy integer or an unknown field, and at any error, `write`
    starts again with a decoded copy. So only the encoder decides what such a value means, and if it is valid.

    The compiled functions of writer_source.py convert fields, lists and maps. They call this class for what depends on
    its options, and for the well-known types.

    The inner methods take `depth` and raise ValueError, as those of `Reader` do.

    Args:
        defaults: whether to include scalars, lists and maps that are not set.
        types: returns the class for the full name of a message in an Any.
        extensions: whether to include the known extensions.
        plain_masks: whether to refuse a FieldMask with a path such as `*`.
        checks: whether to raise Unusual for messages and keys that may differ from their decoded copies.

    Attributes:
        adds_members: whether `finish` may add to the fields that are set.
        decoded: the decoded copy with which `write` has started again. While it is None, no field was unknown.
    """

    decoded: betterproto.Message | None = None

    def __init__(
        self, defaults: bool, types: Types, *, extensions: bool = False, plain_masks: bool = False, checks: bool = True
    ) -> None:
        self._plain_masks = plain_masks
        self._extensions = extensions
        self._defaults = defaults
        self._types = types
        self.checks = checks
        self.adds_members = defaults or (extensions and not checks)

    def write(self, message: betterproto.Message) -> Json:
        try:
            return self.message(message.__class__, message, MAX_DEPTH)
        except (*WRITE_ERRORS, SerializationError, RecursionError):
            writer = Writer(
                self._defaults, self._types, extensions=self._extensions, plain_masks=self._plain_masks, checks=False
            )
        try:
            cls, body = class_and_bytes(message)
            self.decoded = _decoded(cls, body)
            return writer.message(cls, self.decoded, MAX_DEPTH)
        except ValueError as error:
            raise located("$", error) from error.__cause__
        except RecursionError as error:
            raise JsonError("$", "nested too deeply for what is left of the stack") from error

    def utf8(self, message: betterproto.Message) -> bytes:
        """Return what `write` returns as compact text."""
        if FAST and not self.adds_members:
            parts: list[str] = []
            try:
                _printer_of(message.__class__)(self, message, parts, MAX_DEPTH)
                return "".join(parts).encode()
            except (*WRITE_ERRORS, SerializationError, RecursionError):
                pass
        return _dump(self.write(message)).encode()

    def message(self, cls: type[Any], message: Any, depth: int) -> Json:
        return _writer_of(cls)(self, message, depth)

    def converted(self, message: Any, cls: type[Any]) -> Any:
        """Return a message that has unknown fields, or is not exactly of the class `cls`, in the form of that class."""
        if self.checks:
            raise leaves.Unusual
        return converted(message, pb.Value if origin_of(cls) is pb.Value else cls)

    def key(self, kind: str, key: Any) -> str:
        """Return a map's key as the name of a JSON member."""
        if self.checks:
            _, _, check = leaves.functions_of(kind)
            check(key)
        return key if type(key) is str else leaves.show_key(key)

    def finish(self, table: Table, message: Any, shown: dict[str, Json], depth: int) -> Json:
        """Return the fields that are set, with the defaults and the extensions if they are wanted."""
        if self._defaults:
            shown = {
                column.key: shown[column.key] if column.key in shown else _default_of(column)
                for column in table.columns.values()
                if column.key in shown or column.default is not None
            }
        if table.required and self.checks and not shown.keys() >= table.required.keys():
            raise leaves.Unusual
        if self._extensions and not self.checks and message._unknown_fields:
            self._add_extensions(table.cls, message._unknown_fields, shown, depth)
        return shown

    def _add_extensions(self, cls: type[Any], unknown: bytes, shown: dict[str, Json], depth: int) -> None:
        try:
            extensions, _ = read_extensions(cls, unknown, LIMITS)
        except DecodeError as error:
            raise Misfit(f"an extension cannot be read: {error}") from error
        for field, value in extensions:
            column = table_of(known_extensions(cls)[field.json_name].holder).columns["value"]
            try:
                shown[field.json_name] = _field_writer_of(column)(self, value, depth)
            except ValueError as error:
                problem = without_secret(field, error)
                raise at(f".{field.json_name}", problem) from problem.__cause__

    def special(self, table: Table, message: Any, depth: int) -> Json:
        """Return an Any, a FieldMask, a Duration or a Timestamp in its own form."""
        state = raw_state(_decoded(table.cls, encode(message)) if self.checks else message)
        state = {name: value for name, value in state.copy().items() if value is not None and value is not UNSET}
        if table.special is pb.Any:
            return self._any(state.get("type_url", ""), state.get("value", b""), depth)
        if table.special is pb.FieldMask:
            return leaves.mask_text(state.get("paths", []), plain=self._plain_masks)
        show = leaves.duration_text if table.special is pb.Duration else leaves.timestamp_text
        return show(state.get("seconds", 0), state.get("nanos", 0))

    def _any(self, url: str, body: bytes, depth: int) -> Json:
        if not url and not body:
            return {}
        cls = class_of_url(url, self._types, "", at)
        shown = self.message(cls, _decoded(cls, body), depth - 1)
        return {"@type": url, **shown} if table_of(cls).special is None else {"@type": url, "value": shown}


def _decoded(cls: type[Any], body: bytes) -> Any:
    try:
        return decode(cls, body, limits=LIMITS)
    except DecodeError as error:
        raise Misfit(f"broken inside: {error.message}") from error


def _default_of(column: Column) -> Json:
    return column.write(column.default) if column.is_single else type(column.default)()


#: Takes the writer, a value and the depth.
Write = Callable[[Writer, Any, int], Json]


def _writer_of(cls: type[Any]) -> Write:
    """Return the function that converts a message of a class. It is made on first use."""
    table = table_of(cls)
    if table.writer is None:
        if table.special is None:
            table.writer = message_writer(table, _writer_of)
        else:
            table.writer = _value_writer(table) if table.special is pb.Value else _special_writer(table)
    return table.writer


def _field_writer_of(column: Column) -> Write:
    """Return the function that converts the whole value of a field. It is made on first use."""
    if column.writer is None:
        column.writer = field_writer(column, _writer_of)
    return column.writer


def _printer_of(cls: type[Any]) -> Callable[[Writer, Any, list[str], int], None]:
    """Return the function that appends the text of a message of a class to a list. It is made on first use."""
    table = table_of(cls)
    if table.printer is None:

        def print_value(writer: Writer, message: Any, parts: list[str], depth: int) -> None:
            parts.append(_dump(_writer_of(table.cls)(writer, message, depth)))

        table.printer = message_printer(table, _printer_of) or print_value
    return table.printer


def _special_writer(table: Table) -> Write:
    cls = table.cls
    bare = next(iter(table.columns.values())) if table.special in BARE else None

    def write(writer: Writer, message: Any, depth: int) -> Json:
        if type(message) is not cls or message._unknown_fields:
            message = writer.converted(message, cls)
        if depth <= 0:
            raise TooDeep
        if bare is None:
            return writer.special(table, message, depth)
        value = raw_state(message).get(bare.name)
        return _field_writer_of(bare)(writer, bare.default if value is None or value is UNSET else value, depth)

    return write


def _value_writer(table: Table) -> Write:
    cls = table.cls

    def write(writer: Writer, message: Any, depth: int) -> Json:
        if type(message) is not cls or message._unknown_fields:
            message = writer.converted(message, cls)
        if depth <= 0:
            raise TooDeep
        chosen = message._group_current["kind"]
        if chosen is None or (chosen == "null_value" and not writer.checks):
            return None  # an empty Value has no JSON form; null is the closest
        value: Any = raw_state(message).get(chosen)
        column = table.columns[chosen]
        if not writer.checks and type(value) is not column.usual and isinstance(value, betterproto.Message):
            return _writer_of(type(value))(writer, value, depth - 1)
        if chosen == "number_value" and not math.isfinite(value):
            raise ValueError(f"a Value cannot be {leaves.show_scalar('double', value)} in JSON, where it would be text")
        if not writer.checks:
            return value
        return _writer_of(column.cls)(writer, value, depth - 1) if column.is_message else column.write(value)

    return write
