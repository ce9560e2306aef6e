"""Print declarations in the .proto language, for people who explore a service by reflection.

In a file with the same syntax, package and imports, protoc reads a printed declaration as the one that was written.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from textwrap import indent
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.declarations import Rules, features_of, get, given, is_map_entry, is_repeated, kind_of, option
from orbit_lite.codec.editions import json_names_of
from orbit_lite.codec.plan import json_name
from orbit_lite.errors import quote

_SHOWN_FEATURES = {"field_presence", "repeated_field_encoding", "message_encoding", "utf8_validation", "enum_type"}
_ESCAPES = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t"}


class Printer:
    """Prints the declarations of one .proto file.

    Args:
        rules: the rules of that file.
        declarations: the descriptors of all known declarations, by full name.
        packages: the names of all known packages.
    """

    def __init__(self, rules: Rules, declarations: Mapping[str, Any], packages: Collection[str]) -> None:
        self._rules = rules
        self._declarations = declarations
        self._packages = {scope for package in packages for scope in _scopes(package)}

    def declaration(self, full_name: str, descriptor: Any) -> str:
        """Return the declaration of a message, enum, service, method or extension, with all that it contains."""
        scope = full_name.rpartition(".")[0]
        if isinstance(descriptor, pb.DescriptorProto):
            return _block("message", descriptor, self._body(full_name, descriptor))
        if isinstance(descriptor, pb.EnumDescriptorProto):
            return self._enum(descriptor)
        if isinstance(descriptor, pb.ServiceDescriptorProto):
            methods = [self._method(full_name, method) for method in get(descriptor, "method", ())]
            return _block("service", descriptor, methods)
        if isinstance(descriptor, pb.FieldDescriptorProto):
            return self._extension(scope, descriptor)
        return self._method(scope, descriptor)

    def _method(self, scope: str, method: pb.MethodDescriptorProto) -> str:
        request, reply = (self._type(scope, get(method, f"{way}_type", "")) for way in ("input", "output"))
        if get(method, "client_streaming", False):
            request = f"stream {request}"
        if get(method, "server_streaming", False):
            reply = f"stream {reply}"
        deprecated = " { option deprecated = true; }" if _deprecation(method) else ";"
        return f"rpc {get(method, 'name', '')}({request}) returns ({reply}){deprecated}"

    def _enum(self, enum: pb.EnumDescriptorProto) -> str:
        numbers = [get(value, "number", 0) for value in get(enum, "value", ())]
        options = ["allow_alias = true"] if len(set(numbers)) < len(numbers) else []
        body = [f"option {text};" for text in options + _features(enum)]
        json_names = json_names_of(enum)
        for value in get(enum, "value", ()):
            name = get(value, "name", "")
            in_json = [f"(pb.enumvalue.json).string = {_literal(json_names[name])}"] if name in json_names else []
            body.append(f"{name} = {int(get(value, 'number', 0))}{_options(_deprecation(value) + in_json)};")
        return _block("enum", enum, [*body, *self._reserved(enum, last=0)])

    def _body(self, scope: str, message: pb.DescriptorProto) -> Iterator[str]:
        """Yield the declarations in the message whose full name is `scope`."""
        extensions = get(message, "extension", ())
        fields = [*get(message, "field", ()), *extensions]
        groups = {get(field, "type_name", "") for field in fields if self._is_group(field)}
        yield from map(self._enum, get(message, "enum_type", ()))
        for nested in get(message, "nested_type", ()):
            full_name = f"{scope}.{get(nested, 'name', '')}"
            if not is_map_entry(nested) and f".{full_name}" not in groups:  # their fields declare those
                yield self.declaration(full_name, nested)
        yield from self._fields(scope, message)
        yield from (self._extension(scope, field) for field in extensions)
        yield from _ranges("extensions", get(message, "extension_range", ()), last=1)
        yield from self._reserved(message, last=1)

    def _extension(self, scope: str, field: pb.FieldDescriptorProto) -> str:
        return f"extend {self._type(scope, field.extendee)} {_braces([self._field(scope, field)])}"

    def _fields(self, scope: str, message: pb.DescriptorProto) -> Iterator[str]:
        """Yield the declarations of a message's fields.

        The members of a oneof are yielded together as one block, at the position of the first member.
        """
        fields = get(message, "field", ())
        oneofs = get(message, "oneof_decl", ())
        printed = set()
        for field in fields:
            if not _is_member(field):
                yield self._field(scope, field)
            elif (index := get(field, "oneof_index", 0)) not in printed:
                printed.add(index)
                members = [item for item in fields if _is_member(item) and get(item, "oneof_index", 0) == index]
                yield _block("oneof", oneofs[index], [self._field(scope, item) for item in members])

    def _field(self, scope: str, field: pb.FieldDescriptorProto) -> str:
        type_name = get(field, "type_name", "")
        inner = self._message_within(scope, type_name)
        number = f"= {get(field, 'number', 0)}{_options(_field_options(field))}"
        if inner is not None and is_map_entry(inner):
            key, value = get(inner, "field", ())
            return f"map<{kind_of(key)}, {self._type_of(scope, value)}> {get(field, 'name', '')} {number};"
        if inner is not None and self._is_group(field):
            body = _braces(self._body(type_name.removeprefix("."), inner))
            return f"{self._label(field)}group {get(inner, 'name', '')} {number} {body}"
        return f"{self._label(field)}{self._type_of(scope, field)} {get(field, 'name', '')} {number};"

    def _message_within(self, scope: str, type_name: str) -> pb.DescriptorProto | None:
        """Return the message of this name if it is declared directly in `scope`, as map entries and groups are."""
        full_name = type_name.removeprefix(".")
        found = self._declarations.get(full_name)
        return found if isinstance(found, pb.DescriptorProto) and full_name.rpartition(".")[0] == scope else None

    def _is_group(self, field: pb.FieldDescriptorProto) -> bool:
        return kind_of(field) == "group" and not self._rules.is_edition

    def _label(self, field: pb.FieldDescriptorProto) -> str:
        if is_repeated(field):
            return "repeated "
        if self._rules.is_edition or _is_member(field):
            return ""
        if get(field, "label", 1) == 2:
            return "required "
        return "optional " if self._rules.explicit or get(field, "proto3_optional", False) else ""

    def _reserved(self, descriptor: Any, *, last: int) -> Iterator[str]:
        """Yield the `reserved` lines of a message or an enum. `last` is as in `_ranges`."""
        yield from _ranges("reserved", get(descriptor, "reserved_range", ()), last=last)
        if names := get(descriptor, "reserved_name", ()):
            yield f"reserved {', '.join(map(_escaped if self._rules.is_edition else _literal, names))};"

    def _type_of(self, scope: str, field: pb.FieldDescriptorProto) -> str:
        kind = kind_of(field)
        return self._type(scope, get(field, "type_name", "")) if kind in ("enum", "message", "group") else kind

    def _type(self, scope: str, type_name: str) -> str:
        """Return the shortest form of a type's name that no other declaration hides within `scope`."""
        full_name = type_name.removeprefix(".")
        scopes = _scopes(scope)
        for depth, outer in enumerate(scopes):
            prefix = f"{outer}." if outer else ""
            if full_name.startswith(prefix):
                name = full_name.removeprefix(prefix)
                first = name.partition(".")[0]
                if not any(self._is_taken(f"{inner}.{first}") for inner in scopes[:depth]):
                    return _escaped(name)
        return _escaped(f".{full_name}")

    def _is_taken(self, full_name: str) -> bool:
        return full_name in self._declarations or full_name in self._packages


def _scopes(scope: str) -> list[str]:
    """Return a scope and those around it, from the inside out. The last is the empty one."""
    parts = scope.split(".") if scope else []
    return [".".join(parts[:length]) for length in range(len(parts), -1, -1)]


def _block(what: str, descriptor: Any, body: Iterable[str]) -> str:
    return f"{what} {get(descriptor, 'name', '')} {_braces(body)}"


def _braces(body: Iterable[str]) -> str:
    inside = "\n".join(body)
    return f"{{\n{indent(inside, '  ')}\n}}" if inside else "{}"


def _is_member(field: pb.FieldDescriptorProto) -> bool:
    return "oneof_index" in given(field) and not get(field, "proto3_optional", False)


def _field_options(field: pb.FieldDescriptorProto) -> list[str]:
    options = []
    if (packed := option(field, "packed", None)) is not None:
        options.append(f"packed = {str(packed).lower()}")
    usual_name = json_name(get(field, "name", ""))
    if get(field, "json_name", usual_name) != usual_name:
        options.append(f"json_name = {_literal(get(field, 'json_name', ''))}")
    if "default_value" in given(field):
        options.append(f"default = {_default(kind_of(field), get(field, 'default_value', ''))}")
    return options + _deprecation(field) + _features(field)


def _default(kind: str, text: str) -> str:
    if kind == "string":
        return _literal(text)
    if kind == "bytes":  # the descriptor has them with escapes already
        return '"' + re.sub(r"(?s)(\\[!-~])|.", lambda match: match[1] or _escaped(match[0]), text) + '"'
    return quote(text)


def _features(descriptor: Any) -> list[str]:
    if not (features := features_of(descriptor)):
        return []
    return [f"features.{name} = {get(features, name, None)}" for name in sorted(given(features) & _SHOWN_FEATURES)]


def _options(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _deprecation(descriptor: Any) -> list[str]:
    return ["deprecated = true"] if option(descriptor, "deprecated", False) else []


def _ranges(keyword: str, ranges: Iterable[Any], *, last: int) -> Iterator[str]:
    """Yield the line that lists some ranges of numbers, if there are any.

    Args:
        last: what to subtract from a range's stored end: 1 for a message, whose ends are exclusive, and 0 for an enum.
    """
    texts = []
    for numbers in ranges:
        start, end = get(numbers, "start", 0), get(numbers, "end", 0) - last
        texts.append(str(start) if start == end else f"{start} to {end}")
    if texts:
        yield f"{keyword} {', '.join(texts)};"


def _literal(text: str) -> str:
    return f'"{_escaped(text)}"'


def _escaped(text: str) -> str:
    """Return a peer's text with protoc's escapes for all that could end a string, a line, or deceive a terminal."""
    return "".join(_ESCAPES.get(char) or (char if char.isprintable() else _octal(char)) for char in text)


def _octal(char: str) -> str:
    return "".join(f"\\{byte:03o}" for byte in char.encode(errors="surrogateescape"))
