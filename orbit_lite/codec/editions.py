"""What protobuf's editions add beyond `declarations.Rules`: which of them we know, and the JSON names of enum values.

Source: https://github.com/protocolbuffers/protobuf/blob/main/src/google/protobuf/descriptor.proto, and
json_enumvalue_options.proto beside it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.declarations import features_of, get
from orbit_lite.codec.errors import DecodeError, DescriptorError
from orbit_lite.codec.message import Message
from orbit_lite.codec.plan import raw_state
from orbit_lite.errors import quote

#: The numbers that stand for proto2, and for the editions 2023 and 2026.
PROTO2, FIRST_EDITION, LAST_EDITION = 998, 1000, 1002

#: The features that change how messages are read or written, by their numbers in FeatureSet, with the values we honour.
_HONOURED: Final = {
    1: ("field_presence", {1, 2, 3}),
    2: ("enum_type", {1, 2}),
    3: ("repeated_field_encoding", {1, 2}),
    4: ("utf8_validation", {2, 3}),
    5: ("message_encoding", {1, 2}),
}
#: What only protoc enforces: json_format, enforce_naming_style, default_symbol_visibility and enforce_proto_limits.
_OF_PROTOC: Final = range(6, 10)
#: The features from this number on belong to one language's generator.
_OF_LANGUAGES: Final = 1000

_PARTS: Final = ("message_type", "nested_type", "enum_type", "service", "extension", "field", "oneof_decl", "value")


@dataclass(eq=False, repr=False)
class _JsonOptions(Message):
    string: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class _ValueOptions(Message):
    """The EnumValueOptions of which only the extension `pb.enumvalue.json` is decoded."""

    json: _JsonOptions | None = betterproto.message_field(998, optional=True)  # noqa: RUF009  # it declares a field


def unhonoured(file: pb.FileDescriptorProto) -> str:
    """Return why no classes can be made for a file: its edition, or one of its features. Otherwise return ""."""
    syntax, name = get(file, "syntax", ""), quote(get(file, "name", ""))
    if syntax in ("", "proto2", "proto3"):
        return ""
    if not FIRST_EDITION <= get(file, "edition", 0) <= LAST_EDITION:
        return f"{name}: only proto2, proto3 and the editions 2023, 2024 and 2026 are supported"
    return next((f"{name}: {problem} is not supported" for problem in _unknown_features(file, "the file")), "")


def _unknown_features(descriptor: Any, place: str) -> Iterator[str]:
    features = features_of(descriptor)
    for field in () if features is None else betterproto.parse_fields(encode(features)):
        if field.number in _HONOURED:
            name, values = _HONOURED[field.number]
            if field.value not in values:
                yield f"features.{name} = {quote(str(field.value))} of {place}"
        elif field.number not in _OF_PROTOC and field.number < _OF_LANGUAGES:
            yield f"the feature with the number {field.number} of {place}"
    for attribute in _PARTS:
        for part in get(descriptor, attribute, ()) if attribute in raw_state(descriptor) else ():
            yield from _unknown_features(part, quote(get(part, "name", "")))


def json_names_of(enum: pb.EnumDescriptorProto) -> dict[str, str]:
    """Map the names of an enum's values to their `(pb.enumvalue.json).string`, if they have one.

    Raises DescriptorError if such an option is damaged, or if one name in JSON would stand for two numbers.
    """
    names: dict[str, str] = {}
    numbers: dict[str, int] = {}
    for value in get(enum, "value", ()):
        name, number = get(value, "name", ""), get(value, "number", 0)
        options = get(value, "options", None)
        try:
            if options is not None and (option := decode(_ValueOptions, encode(options)).json) is not None:
                names[name] = option.string
        except DecodeError as error:
            raise DescriptorError(f"{name}: its (pb.enumvalue.json) is not valid: {error.message}") from None
        for text in (name, names.get(name, name)):
            if numbers.setdefault(text, number) != number and names:
                raise DescriptorError(f"{name}: in JSON, {quote(text)!r} is also the name of another value")
    return names
