"""Read descriptors without betterproto's hooks, and check them against protobuf's rules.

Descriptors come from peers. After `declared` has accepted a file, its names consist of letters, digits and underscores,
names and numbers are distinct, types are known, and map entries are well-formed. Types that the file mentions may still
be missing.

Source: https://github.com/protocolbuffers/protobuf/blob/main/src/google/protobuf/descriptor.proto.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.errors import DescriptorError
from orbit_lite.codec.plan import UNSET, raw_state
from orbit_lite.codec.wire import MAX_FIELD_NUMBER
from orbit_lite.errors import quote

_IDENTIFIER = re.compile(r"[A-Za-z_][A-Za-z0-9_]*", re.ASCII)
_KINDS: Final = {int(kind): str(kind.name).removeprefix("TYPE_").lower() for kind in pb.FieldDescriptorProtoType}

#: For each feature of an edition: the attribute of Rules that it sets, and the feature's value that means False.
_FEATURES: Final = {
    "field_presence": ("explicit", 2),
    "repeated_field_encoding": ("packed", 2),
    "message_encoding": ("delimited", 1),
    "enum_type": ("closed", 1),
    "utf8_validation": ("utf8", 3),
}

#: Types that a map's keys cannot have.
_NO_KEYS = frozenset({"float", "double", "bytes", "enum", "message", "group"})

#: The most levels of messages that are declared inside each other. protoc has the same limit.
_MAX_NESTING = 32

#: The most characters in a full name. Each declaration repeats the names of its package and of the messages around it.
_LONGEST_NAME = 1000

#: The most fields in one message. The time to build a dataclass grows with the square of their number.
_MOST_FIELDS = 4000


def _keep_type_hints(*classes: Any) -> None:
    """Let betterproto evaluate the annotations of these classes once, instead of twice for each field."""
    for cls in classes:
        hints_of: Any = cache(cls._type_hints.__func__)
        cls._type_hints = classmethod(hints_of)


_keep_type_hints(
    pb.FileDescriptorProto,
    pb.FileOptions,
    pb.DescriptorProto,
    pb.FieldDescriptorProto,
    pb.FieldOptions,
    pb.ServiceDescriptorProto,
    pb.MethodDescriptorProto,
)


@dataclass(frozen=True, slots=True)
class Rules:
    """The default behaviour of the fields in a .proto file, such as packing. The file's syntax or edition sets it."""

    explicit: bool  # singular scalars have presence
    packed: bool
    delimited: bool = False  # sub-messages are written as groups
    closed: bool = False  # enums take only the numbers that they name
    utf8: bool = True  # strings are checked
    is_edition: bool = False  # the file is written in an edition, and not in proto2 or proto3

    def of(self, features: Any) -> Rules:
        """Return a copy of these rules with the overrides from `features`, a FeatureSet of protobuf editions.

        If `features` is None, return the rules unchanged.
        """
        if features is None:
            return self
        changes = {}
        for name in given(features) & _FEATURES.keys():
            attribute, off = _FEATURES[name]
            changes[attribute] = get(features, name, 0) != off
        return dataclasses.replace(self, **changes)


def rules_of(file: pb.FileDescriptorProto) -> Rules:
    """Return the default behaviour of a .proto file's fields, such as packing, according to its syntax or edition."""
    syntax = get(file, "syntax", "") or "proto2"
    proto2 = syntax == "proto2"
    rules = Rules(
        explicit=syntax != "proto3", packed=not proto2, closed=proto2, utf8=not proto2, is_edition=syntax == "editions"
    )
    return rules.of(features_of(file))


def get(message: Any, name: str, default: Any) -> Any:
    """Return the value of a descriptor's field, or `default` if it is unset.

    This avoids ordinary attribute access. With betterproto, that would take 10 µs, and would set an unset field to its
    default.
    """
    value = raw_state(message)[name]
    return default if value is UNSET or value is None else value


def given(message: Any) -> set[str]:
    """Return the names of the fields that are set in a decoded message, even if they are set to their defaults."""
    return {name for name, value in raw_state(message).items() if value is not UNSET and value is not None}


def option(descriptor: Any, name: str, default: Any) -> Any:
    """Return the value of a standard option of a descriptor, such as `deprecated`, or `default` if it is unset."""
    options = get(descriptor, "options", None)
    return default if options is None else get(options, name, default)


def features_of(descriptor: Any) -> Any:
    """Return the FeatureSet in a descriptor's options, or None."""
    return option(descriptor, "features", None)


def kind_of(field: pb.FieldDescriptorProto) -> str:
    """Return the field's type as in a .proto file, or `enum`, `message` or `group`."""
    return _KINDS[int(get(field, "type", 0))]


def is_repeated(field: pb.FieldDescriptorProto) -> bool:
    """Return whether the field is repeated. A map field counts as repeated."""
    return bool(get(field, "label", 1) == 3)


def is_required(field: pb.FieldDescriptorProto) -> bool:
    """Return whether the field is `required`, or LEGACY_REQUIRED in an edition."""
    features = features_of(field)
    return bool(get(field, "label", 1) == 2 or (features is not None and get(features, "field_presence", 0) == 3))


def is_group(rules: Rules, field: pb.FieldDescriptorProto) -> bool:
    """Return whether a message field is encoded as a group, between a start tag and an end tag.

    Do not call this function for a map field.
    """
    return kind_of(field) == "group" or (kind_of(field) == "message" and rules.of(features_of(field)).delimited)


def is_map_entry(message: pb.DescriptorProto) -> bool:
    """Return whether the message describes the entries of a map field."""
    return bool(option(message, "map_entry", False))


def declared(file: pb.FileDescriptorProto) -> Iterator[tuple[str, Any]]:
    """Yield (full name, descriptor) for each message, enum, service and method. Raises DescriptorError."""
    package = get(file, "package", "")
    if len(package) > _LONGEST_NAME:
        raise DescriptorError(f"the package {quote(package)!r} has more than {_LONGEST_NAME} characters")
    if package and not all(_IDENTIFIER.fullmatch(part) for part in package.split(".")):
        raise DescriptorError(f"{quote(package)!r} is not a package name")
    scope = f"{package}." if package else ""
    for message in get(file, "message_type", ()):
        yield from _declared_in(scope, message, depth=0)
    for enum in get(file, "enum_type", ()):
        yield _checked_enum(scope, enum)
    for service in get(file, "service", ()):
        name = _full_name(scope, service)
        yield name, service
        for method in get(service, "method", ()):
            yield _full_name(f"{name}.", method), method


def extensions_of(file: pb.FileDescriptorProto) -> Iterator[tuple[str, pb.FieldDescriptorProto]]:
    """Yield (full name, descriptor) for each extension that the file declares. Raises DescriptorError."""
    messages = [(name, item) for name, item in declared(file) if isinstance(item, pb.DescriptorProto)]
    for scope, descriptor in [(get(file, "package", ""), file), *messages]:
        yield from extensions_in(scope, descriptor)


def extensions_in(scope: str, descriptor: Any) -> Iterator[tuple[str, pb.FieldDescriptorProto]]:
    """Yield (full name, descriptor) for each extension directly within a file or a message. Raises DescriptorError.

    Args:
        scope: the file's package, or the message's full name.
    """
    for field in get(descriptor, "extension", ()):
        name = _full_name(f"{scope}." if scope else "", field)
        if int(get(field, "type", 0)) not in _KINDS:
            raise DescriptorError(f"{name}: no such type")
        yield name, field


def _declared_in(scope: str, message: pb.DescriptorProto, depth: int) -> Iterator[tuple[str, Any]]:
    if depth > _MAX_NESTING:
        raise DescriptorError(f"{scope} messages are declared more than {_MAX_NESTING} levels inside each other")
    name = _full_name(scope, message)
    _check_fields(name, message)
    yield name, message
    for nested in get(message, "nested_type", ()):
        yield from _declared_in(f"{name}.", nested, depth + 1)
    for enum in get(message, "enum_type", ()):
        yield _checked_enum(f"{name}.", enum)


def _full_name(scope: str, descriptor: Any) -> str:
    name = scope + _checked(descriptor)
    if len(name) > _LONGEST_NAME:
        raise DescriptorError(f"the name {quote(name)!r} has more than {_LONGEST_NAME} characters")
    return name


def _checked(descriptor: Any) -> str:
    """Return the descriptor's name. Raises DescriptorError when protobuf does not allow it."""
    name = get(descriptor, "name", "")
    is_entry = isinstance(descriptor, pb.DescriptorProto) and is_map_entry(descriptor)
    if not _IDENTIFIER.fullmatch(name.lstrip("0123456789") if is_entry else name):  # the map `_1` has a `1Entry`
        raise DescriptorError(f"{quote(name)!r} is not a valid name in protobuf")
    return str(name)


def _checked_enum(scope: str, enum: pb.EnumDescriptorProto) -> tuple[str, pb.EnumDescriptorProto]:
    for value in get(enum, "value", ()):
        _checked(value)
    return _full_name(scope, enum), enum


def _check_fields(name: str, message: pb.DescriptorProto) -> None:
    """Raise DescriptorError if a message's field has a duplicate or invalid name or number, or an unknown type."""
    oneofs = [_checked(oneof) for oneof in get(message, "oneof_decl", ())]
    names, numbers = set(), set()
    if len(fields := get(message, "field", ())) > _MOST_FIELDS:
        raise DescriptorError(f"{name} has {len(fields)} fields, more than the limit of {_MOST_FIELDS}")
    for field in fields:
        field_name, number = _checked(field), get(field, "number", 0)
        if field_name in names or number in numbers:
            raise DescriptorError(f"{name}.{field_name}: the name or the number {number} is used twice")
        if not 1 <= number <= MAX_FIELD_NUMBER:
            raise DescriptorError(f"{name}.{field_name}: {number} is not a field number")
        if int(get(field, "type", 0)) not in _KINDS:
            raise DescriptorError(f"{name}.{field_name}: no such type")
        if get(field, "oneof_index", None) is not None and not 0 <= field.oneof_index < len(oneofs):
            raise DescriptorError(f"{name}.{field_name}: no such oneof")
        names.add(field_name)
        numbers.add(number)
    if is_map_entry(message) and (
        [get(one, "number", 0) for one in fields] != [1, 2] or kind_of(fields[0]) in _NO_KEYS
    ):
        raise DescriptorError(f"{name}: not a valid map entry")
