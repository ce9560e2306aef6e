"""Convert messages to JSON, and build them from JSON."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypeAlias

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec._given import list_to_send
from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.extensions import known_extensions, read_extensions
from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.errors import CodecLimits, DecodeError, DescriptorError
from orbit_lite.codec.plan import CLASSES, UNSET, FieldPlan, Label, converted, field_states, is_sent, json_name, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.values import join_duration, join_timestamp, split_duration, split_timestamp
from orbit_lite.errors import SerializationError, quote

Json: TypeAlias = Any  # dict[str, Json] | list[Json] | str | int | float | bool | None

#: Full name → class of a message in an Any, such as DescriptorPool.message. Raises LookupError or DescriptorError for
#: unknown names.
Types = Callable[[str], type[betterproto.Message]]

#: The most levels of nested messages, including the outermost, as in google.protobuf's JSON.
MAX_DEPTH = 100

#: Full name → class. These are always betterproto's own classes, which `orbit_lite.codec.json` knows.
WELL_KNOWN: dict[str, type[betterproto.Message]] = {
    f"google.protobuf.{cls.__name__}": cls
    for cls in (
        pb.Any,
        pb.BoolValue,
        pb.BytesValue,
        pb.DoubleValue,
        pb.Duration,
        pb.Empty,
        pb.FieldMask,
        pb.FloatValue,
        pb.Int32Value,
        pb.Int64Value,
        pb.ListValue,
        pb.StringValue,
        pb.Struct,
        pb.Timestamp,
        pb.UInt32Value,
        pb.UInt64Value,
        pb.Value,
    )
}

#: Messages that JSON shows as their single value, and the kind of that value.
WRAPPERS = {cls: kind for cls in WELL_KNOWN.values() if (kind := cls.__name__.removesuffix("Value").lower()) in SCALARS}
#: All messages that JSON shows as their only field.
BARE: tuple[type[Any], ...] = (*WRAPPERS, pb.ListValue, pb.Struct)
_ORIGINS: dict[str, type[Any]] = {**WELL_KNOWN, "google.protobuf.NullValue": pb.NullValue}
#: The limits for decoding. MAX_DEPTH levels in JSON can be twice as many in bytes, where a map entry is a message too.
LIMITS = CodecLimits(max_depth=2 * MAX_DEPTH)


class JsonError(SerializationError):
    """JSON that does not fit the message, or a message that JSON cannot show.

    Attributes:
        path: the place in the JSON, such as `$.operations[2].operationId`; `$` is the whole value.
    """

    orb_code = "ORB-1507"

    def __init__(self, path: str, problem: str, **context: object) -> None:
        super().__init__(f"{path}: {problem}", **context)  # type: ignore[arg-type]  # the same keywords
        self.path = path
        self.problem = problem


def known_class(full_name: str) -> type[betterproto.Message]:
    """Return the message class with this full protobuf name, or raise KeyError.

    This finds the well-known types, and the generated classes that this process has imported.
    """
    return WELL_KNOWN.get(full_name) or CLASSES[full_name]


def origin_of(cls: Any) -> Any:
    """If `cls` implements one of protobuf's well-known types, return betterproto's own class for that type.

    Return any other class unchanged.
    """
    return _ORIGINS.get(getattr(cls, "_full_name", ""), cls)


def class_of_url(url: str, types: Types, path: str) -> type[Any]:
    """Return the class of the message in an Any with this type URL. Raises JsonError."""
    _, slash, name = url.rpartition("/")
    if not slash or not name:
        raise JsonError(path, f'"{quote(url, 50)}" is not a type URL such as type.googleapis.com/package.Message')
    try:
        return types(name)
    except (DescriptorError, LookupError):
        raise JsonError(path, f'no message "{quote(name, 80)}" is known here') from None


def name_of(cls: Any) -> str:
    """Return the full .proto name of a message or enum class, or its Python name if the class records none."""
    name: str = getattr(cls, "_full_name", cls.__name__)
    return name


def shown(name: object) -> str:
    """Return the name of a JSON member as it appears in an error's path: on one line, and shortened."""
    return quote(name if isinstance(name, str) else repr(name), 80)


def member(path: str, name: object) -> str:
    """Append the map key `name` to a JSON path for an error message, as in `$.labels["name"]`."""
    return f'{path}["{shown(name)}"]'


def hint(name: object, known: Iterable[str]) -> str:
    """Return a suggestion to append to the error text for an unknown name.

    It has the closest known name, or else all known names if they are few. Otherwise it is empty.
    """
    known = list(dict.fromkeys(known))
    if close := difflib.get_close_matches(str(name)[:100], known, 1):
        return f"; did you mean {close[0]}?"
    return f"; it has {', '.join(known) or 'none'}" if len(known) <= 12 else ""


def no_such_field(message: str, name: object, known: Iterable[str]) -> str:
    """Return the problem with a name that is neither a field nor a known extension of a message."""
    if isinstance(name, str) and name.startswith("["):
        return f"{message} has no such extension here; check the name, and import the module that declares it"
    return f"{message} has no such field{hint(name, known)}"


def class_and_bytes(message: betterproto.Message) -> tuple[type[Any], bytes]:
    """Return a message's class and its encoding. Raises EncodeError.

    Writers decode these again: that drops empty values that reads have stored, and gives all values the right types.
    """
    cls = message.__class__  # the detail of an error only stands in for a message of this class
    return cls, encode(message) if type(message) is cls else bytes(message)


def too_deep(path: str) -> JsonError:
    return JsonError(path[:200], f"nested deeper than {MAX_DEPTH} messages")


class Reader:
    """Builds messages from JSON values.

    The methods take `path`, the place in the JSON for errors, and `depth`, the number of message levels that are still
    allowed, including the current level.

    Args:
        types: returns the class for the full name of a message in an Any.
        ignore_unknown: whether to skip fields and enum values that a class lacks.
        complete: whether a missing required field is an error.
    """

    def __init__(self, types: Types = known_class, *, ignore_unknown: bool = False, complete: bool = True) -> None:
        self._types = types
        self._ignore_unknown = ignore_unknown
        self._complete = complete
        self._names: dict[type[Any], dict[str, FieldPlan]] = {}
        self._special: dict[type[Any], Callable[[Any, Json, str, int], dict[str, Any]]] = {
            pb.Any: self._any,
            pb.Duration: lambda _cls, value, *_: _pair(leaves.read_duration(value)),
            pb.FieldMask: lambda _cls, value, *_: {"paths": leaves.mask_paths(value)},
            pb.Timestamp: lambda _cls, value, *_: _pair(leaves.read_timestamp(value)),
            pb.Value: self._value,
            **dict.fromkeys(BARE, self._bare),
        }

    def read(self, cls: type[Any], value: Json) -> Any:
        try:
            return self.message(cls, value, "$", MAX_DEPTH)
        except RecursionError as error:
            raise JsonError("$", "nested too deeply for what is left of the stack") from error

    def message(self, cls: type[Any], value: Json, path: str, depth: int) -> Any:
        if depth <= 0:
            raise too_deep(path)
        message, state = plan_of(cls).new()
        if special := self._special.get(origin_of(cls)):
            try:
                fields = special(cls, value, path, depth)
            except ValueError as error:
                raise JsonError(path, str(error)) from None
            state |= fields
            if origin_of(cls) is pb.Value:
                [state["_group_current"]["kind"]] = fields
        elif isinstance(value, dict):
            self._fields(cls, state, value, path, depth)
        else:
            raise JsonError(path, str(leaves.unexpected(f"an object ({name_of(cls)})", value)))
        return message

    def _fields(self, cls: type[Any], state: dict[str, Any], value: dict[Any, Json], path: str, depth: int) -> None:
        given: dict[str, str] = {}  # field or oneof → the name in JSON that set it
        known = self.names_of(cls)
        for name, item in value.items():
            field = known.get(name)
            place = f"{path}.{shown(name) if field is None else name}"
            if field is None:
                extension = known_extensions(cls).get(name) if str(name).startswith("[") else None
                if extension is None and not self._ignore_unknown:
                    raise JsonError(place, no_such_field(name_of(cls), name, known))
                if extension is not None and (item is not None or takes_null(extension.field)):
                    encoded = extension.encode(self._field(extension.field, item, place, depth))
                    state["_unknown_fields"] = state.get("_unknown_fields", b"") + encoded
                continue
            if (other := given.setdefault(field.name, name)) != name:
                raise JsonError(place, f"the same field is given as {shown(other)} too")
            if item is None and not takes_null(field):
                continue
            if (read := self._field(field, item, place, depth)) is UNSET:
                continue
            if field.oneof is not None:
                # The prefix keeps oneofs apart from fields: in Python, unlike in .proto, names may be equal.
                if (other := given.setdefault(f"oneof {field.oneof}", name)) != name:
                    raise JsonError(place, f"{shown(other)} is given too, and only one of {field.oneof} may be")
                state["_group_current"][field.oneof] = field.name
            state[field.name] = read
        for field in plan_of(cls).fields if self._complete else ():
            if field.required and not is_sent(field, state.get(field.name)):
                raise JsonError(f"{path}.{field.json_name}", "the field is required, and is not given")

    def names_of(self, cls: type[Any]) -> dict[str, FieldPlan]:
        names = self._names.get(cls)
        if names is None:
            fields = plan_of(cls).fields
            names = {field.proto_name: field for field in fields} | {field.json_name: field for field in fields}
            for field in fields:  # JSON that was saved by classes of betterproto's generator has Python's names
                names.setdefault(plain := field.name.removesuffix("_"), field)
                names.setdefault(json_name(plain), field)
            self._names[cls] = names
        return names

    def _field(self, field: FieldPlan, value: Json, path: str, depth: int) -> Any:
        if field.label is Label.REPEATED:
            if not isinstance(value, list):
                raise JsonError(path, str(leaves.unexpected("a list", value)))
            items = (self.single(field, item, f"{path}[{index}]", depth) for index, item in enumerate(value))
            return [item for item in items if item is not UNSET]
        if field.label is not Label.MAP:
            return self.single(field, value, path, depth)
        if not isinstance(value, dict):
            raise JsonError(path, str(leaves.unexpected("an object (a map)", value)))
        entries: dict[Any, Any] = {}
        for name, item in value.items():
            place = member(path, name)
            try:
                key = leaves.read_key(field.key or "", name)
            except ValueError as error:
                raise JsonError(place, f"the key: {error}") from None
            if key in entries:
                raise JsonError(place, f"the key {key} is given twice")
            entries[key] = self.single(field, item, place, depth)
        return {key: item for key, item in entries.items() if item is not UNSET}

    def single(self, field: FieldPlan, value: Json, path: str, depth: int) -> Any:
        """Convert one JSON value of a field, such as a list item. Return UNSET for an ignored unknown enum value."""
        if field.kind == "message":
            if value is None and origin_of(field.cls) is not pb.Value:
                raise JsonError(path, "null cannot be in a list or map")
            return self.message(field.cls or object, value, path, depth - 1)
        try:
            if field.kind == "enum":
                return read_enum(field, value, ignore_unknown=self._ignore_unknown)
            if field.kind == "timestamp":
                return join_timestamp(*leaves.read_timestamp(value), 0)
            if field.kind == "duration":
                return join_duration(*leaves.read_duration(value), 0)
            return leaves.read_scalar(field.wrapped or field.kind, value)
        except ValueError as error:
            raise JsonError(path, str(error)) from None

    def _bare(self, cls: type[Any], value: Json, path: str, depth: int) -> dict[str, Any]:
        if origin_of(cls) is pb.Struct and not isinstance(value, dict):
            raise leaves.unexpected("an object", value)
        [field] = plan_of(cls).fields
        return {field.name: self._field(field, value, path, depth)}

    def _value(self, cls: type[Any], value: Json, path: str, depth: int) -> dict[str, Any]:
        members: Any = self.names_of(cls)
        match value:
            case None:
                return {"null_value": members["null_value"].cls(0)}
            case bool():
                return {"bool_value": value}
            case str():
                return {"string_value": leaves.read_scalar("string", value)}
            case int() | float():
                return {"number_value": leaves.read_scalar("double", value)}
            case dict():
                return {"struct_value": self.message(members["struct_value"].cls, value, path, depth - 1)}
            case list():
                return {"list_value": self.message(members["list_value"].cls, value, path, depth - 1)}
        raise leaves.unexpected("a JSON value", value)

    def _any(self, _: type[Any], value: Json, path: str, depth: int) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise leaves.unexpected('an object with "@type"', value)
        if not value:
            return {}
        if "@type" not in value:
            raise ValueError('"@type" is missing, which says what the Any holds')
        url = value["@type"]
        try:
            leaves.read_scalar("string", url)
        except ValueError as error:
            raise JsonError(f"{path}.@type", str(error)) from None
        cls = class_of_url(url, self._types, f"{path}.@type")
        content = {name: item for name, item in value.items() if name != "@type"}
        if origin_of(cls) in self._special or (origin_of(cls) is pb.Empty and "value" in content):
            if "value" not in content or (len(content) > 1 and not self._ignore_unknown):
                raise ValueError(f'{name_of(cls)} goes into an Any as "@type" and "value", and nothing else')
            inside = self.message(cls, content["value"], f"{path}.value", depth - 1)
        else:
            inside = self.message(cls, content, path, depth - 1)
        return {"type_url": url, "value": encode(inside)}


def _pair(parts: tuple[int, int]) -> dict[str, Any]:
    return {"seconds": parts[0], "nanos": parts[1]}


def takes_null(field: FieldPlan) -> bool:
    """Return whether null is a value of the field. For other fields null means that the field is not set."""
    return origin_of(field.cls) in (pb.Value, pb.NullValue) and field.label not in (Label.REPEATED, Label.MAP)


def read_enum(field: FieldPlan, value: Json, *, ignore_unknown: bool) -> Any:
    """Convert a JSON name or number to a member of the field's enum. An open enum also accepts undeclared numbers."""
    cls: Any = field.cls
    names: dict[str, Any] = getattr(cls, "_by_json_name", cls._member_map_)
    if origin_of(cls) is pb.NullValue and value in (None, "NULL_VALUE"):
        return cls.try_value(0)
    if not isinstance(value, str):
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise leaves.unexpected(f"a name or number of {name_of(cls)}", value)
        number = leaves.read_integer(value)
        SCALARS["enum"].write(number)  # checks the range
        member = cls._value_map_.get(number) if field.closed else cls.try_value(number)
    elif (member := names.get(value)) is None and not hasattr(cls, "_full_name"):
        # betterproto's generator has removed the enum's name from the start of its members' names.
        member = names.get(value.removeprefix(re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", cls.__name__).upper() + "_"))
    if member is None and not ignore_unknown:
        raise ValueError(f'{name_of(cls)} has no "{quote(str(value), 50)}"{hint(value, names)}')
    return UNSET if member is None else member


class Writer:
    """Converts messages to JSON values.

    The methods take `path`, the place in the JSON for errors, and `depth`, the number of message levels that are still
    allowed, including the current level.

    Args:
        defaults: whether to include scalars, lists and maps that are not set.
        types: returns the class for the full name of a message in an Any.
        extensions: whether to include the known extensions.
    """

    def __init__(self, defaults: bool, types: Types, *, extensions: bool = False) -> None:
        self._extensions = extensions
        self._defaults = defaults
        self._types = types
        self._special: dict[type[Any], Callable[[Mapping[str, Any], str, int], Json]] = {
            pb.Any: self._any,
            pb.Duration: lambda state, *_: leaves.duration_text(_or(state, "seconds", 0), _or(state, "nanos", 0)),
            pb.FieldMask: lambda state, *_: leaves.mask_text(_or(state, "paths", [])),
            pb.Timestamp: lambda state, *_: leaves.timestamp_text(_or(state, "seconds", 0), _or(state, "nanos", 0)),
            pb.Value: self._value,
            **{cls: partial(self._bare, cls) for cls in BARE},
        }

    def write(self, message: betterproto.Message) -> Json:
        try:
            return self.message(self.read(*class_and_bytes(message), "$"), "$", MAX_DEPTH)
        except RecursionError as error:
            raise JsonError("$", "nested too deeply for what is left of the stack") from error

    def read(self, cls: type[Any], body: bytes, path: str) -> betterproto.Message:
        try:
            message: betterproto.Message = decode(cls, body, limits=LIMITS)
        except DecodeError as error:
            raise JsonError(path, f"broken inside: {error.message}") from error
        return message

    def message(self, message: betterproto.Message, path: str, depth: int) -> Json:
        if depth <= 0:
            raise too_deep(path)
        state = field_states(message)
        if special := self._special.get(origin_of(type(message))):
            try:
                return special(state, path, depth)
            except ValueError as error:
                raise JsonError(path, str(error)) from None
        shown = {}
        for field in plan_of(type(message)).fields:
            value = state[field.name]
            if value is UNSET and not self._defaults:
                continue
            place = f"{path}.{field.json_name}"
            if is_sent(field, value):
                shown[field.json_name] = self._field(field, value, place, depth)
            elif self._defaults and (default := _default(field)) is not None:
                shown[field.json_name] = self._field(field, default, place, depth)
        if state["_unknown_fields"] and self._extensions:
            try:
                extensions, _ = read_extensions(type(message), state["_unknown_fields"], LIMITS)
            except DecodeError as error:
                raise JsonError(path, f"an extension cannot be read: {error}") from error
            for field, value in extensions:
                shown[field.json_name] = self._field(field, value, f"{path}.{field.json_name}", depth)
        return shown

    def _field(self, field: FieldPlan, value: Any, path: str, depth: int) -> Json:
        if field.label is Label.REPEATED:
            items = enumerate(list_to_send(value))
            return [self.single(field, item, f"{path}[{index}]", depth) for index, item in items]
        if field.label is Label.MAP:
            named = ((leaves.show_key(key), item) for key, item in value.items())
            return {name: self.single(field, item, member(path, name), depth) for name, item in named}
        return self.single(field, value, path, depth)

    def single(self, field: FieldPlan, value: Any, path: str, depth: int) -> Json:
        if field.kind == "message":
            return self.message(converted(value, field.cls or object), path, depth - 1)  # type: ignore[arg-type]
        if field.kind == "enum":
            if origin_of(field.cls) is pb.NullValue:
                return None
            cls: Any = field.cls
            name = cls.try_value(value).name
            return int(value) if name is None else getattr(cls, "_proto_names", {}).get(name, name)
        try:
            if field.kind == "timestamp":
                return leaves.timestamp_text(*split_timestamp(value))
            if field.kind == "duration":
                return leaves.duration_text(*split_duration(value))
            return leaves.show_scalar(field.wrapped or field.kind, value)
        except ValueError as error:
            raise JsonError(path, str(error)) from None

    def _bare(self, cls: type[Any], state: Mapping[str, Any], path: str, depth: int) -> Json:
        [field] = plan_of(cls).fields
        return self._field(field, _or(state, field.name, _default(field)), path, depth)

    def _value(self, state: Mapping[str, Any], path: str, depth: int) -> Json:
        chosen = state["_group_current"]["kind"]
        if chosen is None or chosen == "null_value":  # an empty Value has no JSON form; null is the closest
            return None
        value = state[chosen]
        if isinstance(value, betterproto.Message):
            return self.message(value, path, depth - 1)
        shown = leaves.show_scalar("double", value) if chosen == "number_value" else value
        if chosen == "number_value" and isinstance(shown, str):
            raise ValueError(f"a Value cannot be {shown} in JSON, where it would be text")
        return shown

    def _any(self, state: Mapping[str, Any], path: str, depth: int) -> Json:
        url, body = _or(state, "type_url", ""), _or(state, "value", b"")
        if not url and not body:
            return {}
        cls = class_of_url(url, self._types, path)
        shown = self.message(self.read(cls, body, path), path, depth - 1)
        return {"@type": url, "value": shown} if origin_of(cls) in self._special else {"@type": url, **shown}


def _or(state: Mapping[str, Any], name: str, default: Any) -> Any:
    """Return the field's value, or the default when it is not set."""
    value = state[name]
    return default if value is UNSET or value is None else value


def _default(field: FieldPlan) -> Any:
    """Return the default value of a protobuf field, such as 0 or []. Return None for a field with explicit presence."""
    if field.label in (Label.REPEATED, Label.MAP):
        return [] if field.label is Label.REPEATED else {}
    if field.label is not Label.IMPLICIT or field.kind not in SCALARS:
        return None
    cls: Any = field.cls
    return cls.try_value(0) if field.kind == "enum" else SCALARS[field.kind].default
