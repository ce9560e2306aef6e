"""Write messages in the text format, with the layout of google.protobuf."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec._json.extensions import read_extensions
from orbit_lite.codec._json.messages import LIMITS, MAX_DEPTH, JsonError, Types, class_and_bytes, class_of_url
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.binary import decode
from orbit_lite.codec.errors import DecodeError, EncodeError
from orbit_lite.codec.plan import FieldPlan, Label, is_sent, number_of, plan_of, raw_state
from orbit_lite.codec.text.fields import is_type_url, parts_of, text_name
from orbit_lite.codec.text.scalars import show_scalar, show_string
from orbit_lite.codec.values import split_duration, split_timestamp
from orbit_lite.codec.wire import GROUP_START, LEN, VARINT, Fault, split_fields

_SPLIT: dict[str, Any] = {"timestamp": split_timestamp, "duration": split_duration, "wrapper": lambda value: [value]}


class Writer:
    """Writes one message.

    The methods take `depth`, the number of message levels that are still allowed, including the current level.
    """

    def __init__(self, types: Types, *, unknown_fields: bool) -> None:
        self._types = types
        self._unknown_fields = unknown_fields
        self._lines: list[str] = []
        self._indent = ""
        self._path: list[str] = []  # the names before the open braces; after an error, they lead to its place

    def write(self, message: Any) -> str:
        """Return the message's text. Raises EncodeError."""
        cls, data = class_and_bytes(message)
        try:
            self._message(decode(cls, data, limits=LIMITS), MAX_DEPTH)
        except (DecodeError, ValueError, RecursionError) as error:
            raise EncodeError(".".join([cls.__name__, *self._path])[:200], str(error)) from error
        return "".join(self._lines)

    def _line(self, text: str) -> None:
        self._lines.append(self._indent + text + "\n")

    def _open(self, name: str) -> None:
        self._line(name + " {")
        self._path.append(name)
        self._indent += "  "

    def _close(self) -> None:
        self._path.pop()
        self._indent = self._indent[2:]
        self._line("}")

    def _message(self, message: Any, depth: int) -> None:
        if depth <= 0:
            raise ValueError(f"nested deeper than {MAX_DEPTH} messages")
        cls = type(message)
        state = raw_state(message).copy()  # PyPy reads a plain dict faster than an instance's
        unknown = state.get("_unknown_fields", b"")
        content = self._unpack(message) if origin_of(cls) is pb.Any else None
        if content is not None:
            self._open(f"[{message.type_url}]")
            self._message(content, depth - 1)
            self._close()
        else:
            fields = plan_of(cls).held(state)
            if unknown:
                extensions, unknown = read_extensions(cls, unknown, LIMITS)
                state = state | {field.name: value for field, value in extensions}
                fields = sorted(fields + [field for field, _ in extensions], key=number_of)
            for field in fields:
                if is_sent(field, state[field.name]):
                    self._field(text_name(cls, field), field, state[field.name], depth)
        if self._unknown_fields:
            self._unknown(split_fields(bytes(unknown), LIMITS.max_depth), depth)

    def _unpack(self, packed: Any) -> Any:
        """Return the message in an Any, or None if the Any can only be shown as its two fields."""
        with suppress(JsonError, DecodeError):
            if is_type_url(packed.type_url):
                return decode(class_of_url(packed.type_url, self._types, ""), packed.value, limits=LIMITS)
        return None

    def _field(self, name: str, field: FieldPlan, value: Any, depth: int) -> None:
        if field.label is Label.MAP:
            key_field, value_field = parts_of(field)
            is_in_any = "/" in "".join(self._path)  # there, another order would be other bytes
            for key in value if is_in_any else sorted(value):
                self._open(name)
                self._single("key", key_field, key, depth)
                self._single("value", value_field, value[key], depth)
                self._close()
        elif field.label is Label.REPEATED:
            for item in value:
                self._single(name, field, item, depth)
        else:
            self._single(name, field, value, depth)

    def _single(self, name: str, field: FieldPlan, value: Any, depth: int) -> None:
        if field.kind == "message":
            self._open(name)
            self._message(value, depth - 1)
            self._close()
        elif field.kind in _SPLIT:
            self._open(name)
            for part, item in zip(parts_of(field), _SPLIT[field.kind](value), strict=True):
                if is_sent(part, item):
                    self._single(part.name, part, item, depth)
            self._close()
        else:
            self._line(name + ": " + show_scalar(field, value))

    def _unknown(self, fields: list[tuple[int, bytes, bytes]], depth: int) -> None:
        """Write fields by their numbers, as `protoc --decode_raw` does: bytes that are a valid message get braces."""
        for tag, _, body in fields:
            number, wire_type = divmod(tag, 8)
            inner = None
            if wire_type == GROUP_START:
                inner = split_fields(body, LIMITS.max_depth, closing=tag + 1)
            elif wire_type == LEN and body and depth > 1:
                with suppress(Fault, IndexError):
                    inner = split_fields(body, depth - 2)
            if inner is not None:
                self._open(str(number))
                self._unknown(inner, depth - 1)
                self._close()
            elif wire_type == LEN:
                self._line(f"{number}: {show_string(body)}")
            elif wire_type == VARINT:
                self._line(f"{number}: {sum((byte & 127) << 7 * index for index, byte in enumerate(body))}")
            else:
                self._line(f"{number}: 0x{body[::-1].hex()}")
