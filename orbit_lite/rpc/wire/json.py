"""Convert the messages of a served call from JSON and to it. Unknown fields are skipped, as in the binary format."""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

import betterproto
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_lite._base.json_text import compact_writer, parse_json
from orbit_lite.codec._json.counting import json_has_too_many
from orbit_lite.codec._json.messages import known_class
from orbit_lite.codec._json.reader import Reader
from orbit_lite.codec._json.writer import Writer
from orbit_lite.codec.counting import harmless_size
from orbit_lite.errors import OrbitError, quote
from orbit_lite.rpc.wire.errors import ResourceExhausted
from orbit_lite.rpc.wire.serialization import Coded
from orbit_lite.rpc.wire.sub_messages import most_sub_messages, too_many_sub_messages

#: The files with messages whose JSON is no object.
_NO_OBJECTS = {
    f"google/protobuf/{name}.proto" for name in ("duration", "field_mask", "struct", "timestamp", "wrappers")
}
_writer = Writer(False, known_class, extensions=True)
_dump = compact_writer(check_circular=False)


def as_json(cls: type, max_size: int) -> Coded | None:
    """Return the JSON codec for a message class of betterproto or google.protobuf, and None for other classes.

    Args:
        max_size: the server's `max_message_size`, which sets the limit on a request's sub-messages.
    """
    if issubclass(cls, betterproto.Message):
        return Coded(_write, partial(_read, Reader(ignore_unknown=True), max_size), (cls,))
    if any(base.__module__ == "google.protobuf.message" for base in cls.__mro__):
        return Coded(_write_google, _read_google, (cls, import_module("google.protobuf.json_format")))
    return None


def _write(message: Any, cls: type) -> bytes:
    _check_class(message, cls)
    return _writer.utf8(message)


def _read(reader: Reader, max_size: int, data: bytes, cls: type) -> object:
    try:
        value = parse_json(data)
        _check_count(cls, max_size, data, value)
        return reader.read(cls, value)
    except ResourceExhausted:
        raise
    except OrbitError as error:
        raise _invalid(cls, error.message) from None
    except ValueError as error:
        raise _invalid(cls, str(error)) from None


def _write_google(message: Any, cls: Any, json_format: Any) -> bytes:
    _check_class(message, cls)
    return _dump(json_format.MessageToDict(message, descriptor_pool=cls.DESCRIPTOR.file.pool)).encode()


def _read_google(data: bytes, cls: Any, json_format: Any) -> object:
    try:
        value = parse_json(data)
        if not isinstance(value, dict) and cls.DESCRIPTOR.file.name not in _NO_OBJECTS:
            raise TypeError("expected an object")  # ParseDict would take a text or a list for unknown fields
        return json_format.ParseDict(value, cls(), ignore_unknown_fields=True, descriptor_pool=cls.DESCRIPTOR.file.pool)
    except Exception as error:  # noqa: BLE001  # it raises many classes for values that do not fit
        raise _invalid(cls, str(error)) from None


def _check_class(message: object, cls: type) -> None:
    if not isinstance(message, cls):
        raise TypeError(f"message must be {cls.__name__}, not {type(message).__name__}")


def _invalid(cls: type, problem: str) -> GRPCError:
    return GRPCError(Status.INVALID_ARGUMENT, f"the request is not the JSON of {cls.__name__}: {quote(problem)}")


def _check_count(cls: type, max_size: int, text: bytes, value: object) -> None:
    """Raise ResourceExhausted if `value`, the parsed JSON `text` of a request, has too many sub-messages."""
    most = most_sub_messages(max_size)
    # In JSON, 3 bytes make two messages: the Value and the ListValue of `[],`.
    if 2 * len(text) > harmless_size(cls, most) and json_has_too_many(cls, text, value, most):
        raise too_many_sub_messages(most)
