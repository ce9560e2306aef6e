"""Parse the text format. The reader translates a text to the binary format, and the decoder builds the message."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

import betterproto.lib.google.protobuf as pb

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec._json.extensions import KnownExtension, known_extensions
from orbit_lite.codec._json.messages import LIMITS, MAX_DEPTH, JsonError, Types, class_of_url, name_of, no_such_field
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import DecodeError
from orbit_lite.codec.plan import UNSET, FieldPlan, Label, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.text.fields import is_type_url, parts_of, text_name
from orbit_lite.codec.text.scalars import read_scalar, skip_scalar
from orbit_lite.codec.text.tokens import Tokens
from orbit_lite.codec.values import join_duration, join_timestamp
from orbit_lite.codec.wire import GROUP_END, GROUP_START, LEN, Fault, tag_of, varint
from orbit_lite.errors import quote

_CLOSING = {"{": "}", "<": ">"}
_JOIN_TIME = {"timestamp": join_timestamp, "duration": join_duration}


class _Scope(NamedTuple):
    """The names that may stand between a pair of braces.

    Attributes:
        name: what errors call the message.
        reserved: the names of removed fields, whose values are skipped.
    """

    name: str
    fields: Mapping[str, FieldPlan]
    required: Collection[FieldPlan]
    extensions: Mapping[str, KnownExtension] = {}
    reserved: Collection[str] = ()
    is_any: bool = False


@lru_cache(maxsize=1024)
def _declared_scope(cls: Any) -> _Scope:
    """Return the scope of a class without its extensions, which a later import may add to."""
    fields = plan_of(cls).fields
    return _Scope(
        name=name_of(cls),
        fields={name: field for field in fields for name in (text_name(cls, field), field.proto_name)},
        required=[field for field in fields if field.required],
        reserved=getattr(cls, "_reserved_names", ()),
        is_any=origin_of(cls) is pb.Any,
    )


class Reader:
    """Reads one text. All methods raise ParseError.

    They take `depth`, the number of message levels that are still allowed, including the current level. As in JSON,
    times, wrappers and the entries of a map are no level.
    """

    def __init__(self, text: str | bytes, types: Types, *, ignore_unknown: bool) -> None:
        self._tokens = Tokens(text)
        self._types = types
        self._ignore_unknown = ignore_unknown
        self._ignored_values = 0  # of enums
        self._scopes: dict[type | FieldPlan, _Scope] = {}

    def read(self, cls: Any) -> Any:
        try:
            return decode(cls, self._fields(self._scope_of(cls), "", MAX_DEPTH), limits=LIMITS)
        except RecursionError:
            raise self._tokens.error("nested too deeply for what is left of the stack") from None
        except DecodeError as error:
            raise self._tokens.error(f"{error.path}: {error.problem}") from None

    def _scope_of(self, cls: Any) -> _Scope:
        if cls not in self._scopes:
            self._scopes[cls] = _declared_scope(cls)._replace(extensions=known_extensions(cls))
        return self._scopes[cls]

    def _scope_of_parts(self, field: FieldPlan) -> _Scope:
        if field not in self._scopes:
            parts = {part.name: part for part in parts_of(field)}
            # The empty message that stands in for a missing value would lack its required fields.
            needs_value = field.kind == "message" and self._scope_of(field.cls).required
            self._scopes[field] = _Scope(field.proto_name, parts, [parts["value"]] if needs_value else [])
        return self._scopes[field]

    def _open(self, depth: int) -> str:
        """Move past the opening bracket of a message, and return the bracket that will close it."""
        if self._tokens.current not in _CLOSING:
            raise self._tokens.unexpected('"{"')
        if depth <= 0:
            raise self._tokens.error(f"nested deeper than {MAX_DEPTH} messages")
        return _CLOSING[self._tokens.take()]

    def _fields(self, scope: _Scope, closing: str, depth: int) -> bytes:
        """Read the fields of a message and the token that closes it. Return the encoded fields."""
        tokens = self._tokens
        encoded = bytearray()
        given: dict[int | str, str] = {}  # a field's number or a oneof → the name that set it
        while tokens.current != closing:
            start = tokens.start
            name = self._name(closing)
            field = scope.extensions[name].field if name in scope.extensions else scope.fields.get(name)
            if field is not None:
                values = self._secret_field(field, depth) if field.redacted else self._field(field, depth)
                if values:  # an ignored enum value sets nothing
                    self._note(given, field, name, start)
                encoded += values
            elif scope.is_any and name.startswith("["):
                for part in scope.fields.values():
                    self._note(given, part, name, start)
                encoded += self._any(name[1:-1], start, depth)
            elif name in scope.reserved or self._ignore_unknown:
                self._skip_field(depth)
            else:
                problem = no_such_field(scope.name, name, [*scope.fields, *scope.extensions])
                raise tokens.error(f"{quote(name, 80)}: {problem}", start)
            tokens.skip(",", ";")
        for field in scope.required:
            if field.number not in given:
                raise tokens.error(f"{scope.name} ends without its required field {field.proto_name}")
        tokens.take()
        return bytes(encoded)

    def _name(self, closing: str) -> str:
        """Read a field's name. The name of an extension or of the type in an Any keeps its square brackets."""
        tokens = self._tokens
        if tokens.is_name:
            return tokens.take()
        if not tokens.skip("["):
            raise tokens.unexpected(f'the name of a field or "{closing}"' if closing else "the name of a field")
        parts = []
        while not tokens.skip("]"):
            if tokens.is_string or tokens.current in ("", ":", *_CLOSING):
                raise tokens.unexpected('"]"')
            parts.append(tokens.take())
        return f"[{''.join(parts)}]"

    def _note(self, given: dict[int | str, str], field: FieldPlan, name: str, start: int) -> None:
        """Record that a field is given, and refuse a second value where only one fits."""
        place = field.oneof or field.number
        if place in given and not _is_repeated(field):
            problem = "is given twice" if given[place] == name else f"cannot stand beside {quote(given[place], 80)}"
            raise self._tokens.error(f"{quote(name, 80)} {problem}", start)
        given[place] = name

    def _each_value(self) -> Iterator[None]:
        """Yield with the cursor at a single value, or at each value of a list. The caller reads the values."""
        if not self._tokens.skip("["):
            yield
        elif not self._tokens.skip("]"):
            yield
            while self._tokens.skip(","):
                yield
            self._tokens.expect("]")

    def _secret_field(self, field: FieldPlan, depth: int) -> bytes:
        with self._tokens.secret():
            return self._field(field, depth)

    def _field(self, field: FieldPlan, depth: int) -> bytes:
        """Read what follows a field's name, and return it encoded."""
        tokens = self._tokens
        scalar = SCALARS.get(field.kind) if field.key is None else None
        if not tokens.skip(":") and scalar is not None:
            raise tokens.unexpected('":"')
        if tokens.current == "[" and not _is_repeated(field):
            raise tokens.error(f"{field.proto_name} is not repeated, so it takes no list")
        encoded = bytearray()
        for _ in self._each_value():
            if scalar is not None:
                value = read_scalar(tokens, field, ignore_unknown=self._ignore_unknown)
                if value is UNSET:
                    self._ignored_values += 1
                else:
                    encoded += _tag(field, scalar.wire_type) + scalar.write(value)
            elif field.delimited:
                encoded += _tag(field, GROUP_START) + self._message(field, depth) + _tag(field, GROUP_END)
            else:
                ignored_before = self._ignored_values
                body = self._message(field, depth)
                # A map's entry goes with its ignored value, which would otherwise read as the enum's default.
                if field.kind != "enum" or self._ignored_values == ignored_before:
                    encoded += _tag(field, LEN) + SCALARS["bytes"].write(body)
        return bytes(encoded)

    def _message(self, field: FieldPlan, depth: int) -> bytes:
        """Read a value in braces, and return its encoded fields."""
        if field.key is None and field.kind == "message":
            return self._fields(self._scope_of(field.cls), self._open(depth - 1), depth - 1)
        start = self._tokens.start
        body = self._fields(self._scope_of_parts(field), self._open(depth), depth)
        if field.key is None and field.kind in _JOIN_TIME:  # the decoder would refuse it too, but knows no line
            time = decode(pb.Duration, body)
            try:
                _JOIN_TIME[field.kind](time.seconds, time.nanos, 0)
            except Fault as fault:
                raise self._tokens.error(fault.problem, start) from None
        return body

    def _any(self, url: str, start: int, depth: int) -> bytes:
        """Read the message behind a type's URL, and return the encoded fields of the Any that holds it."""
        if not is_type_url(url):
            raise self._tokens.error("expected a type URL such as [type.googleapis.com/package.Message]", start)
        try:
            cls = class_of_url(url, self._types, "")
        except JsonError as error:
            raise self._tokens.error(error.problem, start) from None
        self._tokens.skip(":")
        body = self._fields(self._scope_of(cls), self._open(depth - 1), depth - 1)
        # `==` compares an Any's bytes, so they must be those that `Any.pack` writes.
        return encode(pb.Any(url, encode(decode(cls, body, limits=LIMITS))))

    def _skip_field(self, depth: int) -> None:
        """Move past what follows the name of a field whose type is unknown."""
        tokens = self._tokens
        has_colon = tokens.skip(":")
        for _ in self._each_value():
            if has_colon and tokens.current not in _CLOSING:
                skip_scalar(tokens)
                continue
            closing = self._open(depth - 1)
            while not tokens.skip(closing):
                self._name(closing)
                self._skip_field(depth - 1)
                tokens.skip(",", ";")


def _is_repeated(field: FieldPlan) -> bool:
    return field.label in (Label.REPEATED, Label.MAP)


def _tag(field: FieldPlan, wire_type: int) -> bytes:
    return varint(tag_of(field.number, wire_type))
