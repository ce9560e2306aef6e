"""Writes and reads the JSON lines of an export, which docs/reference/backups.md describes.

Reading a line gives back exactly the saved bytes. Saved bytes appear as JSON if writing that JSON gives the same bytes,
so that people can read and edit them. Otherwise the field's name ends with `_text` or `_base64`.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple, TypeVar

from orbit_lite._base.text import decode
from orbit_lite.actors.model.limits import LONGEST_KEY, LONGEST_NAME
from orbit_lite.actors.scheduled.schedule import check_time, next_time
from orbit_lite.actors.store.dump import Part
from orbit_lite.actors.store.keys import untyped_key, value_of
from orbit_lite.actors.turns.declared import key_of_position, position_of_key
from orbit_lite.actors.values.arguments import names_of, parse_arguments, read_names, split_stamps, with_stamps
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.actors.values.record import split_stamp, with_stamp
from orbit_lite.config import suggestion
from orbit_lite.errors import ParseError, SerializationError, quote
from orbit_lite.model import AddressableReference, Int32Key, Key, LaterCall
from orbit_lite.model.json import parse_strictly, write_json
from orbit_lite.model.rows import SpaceChange

_T = TypeVar("_T")

#: The fields that identify the first and the last line. The value of START is the version of the format.
START: Final = "orbit_lite_export"
END: Final = "end_of_export"
#: The field in the first line of a partial export. Its last line has `_PARTIAL_END` instead of END.
PARTIAL: Final = "partial"
_PARTIAL_END: Final = "end_of_partial_export"
#: The field of a line that says what a partial export lacks. Releases up to 0.3.0 refuse such a line.
LOSS: Final = "unreadable"
_VERSION: Final = 1
_KINDS: Final = {str: "text", int: "a whole number", bool: "true or false", dict: "an object", list: "an array"}
_LARGEST_NUMBER: Final = 1 << 62


def _forms(name: str) -> set[str]:
    return {name, f"{name}_text", f"{name}_base64"}


_ACTOR: Final = frozenset({"type", "key", "key_kind"})
_PART: Final = _ACTOR | _forms("state") | {"version", "stamp", "collections", "calls", "part", "more"}
_SPACE: Final = frozenset({"floor", "stamp", "rows", *_forms("header")})
_ROW: Final = frozenset({"key", "position", "key_hex", "value", "stamp", *_forms("data")})
_CALL: Final = frozenset({"name", "target", "method", "due_ms", "every", "stamps", "names", *_forms("arguments")})


class Loss(NamedTuple):
    """Data that is missing from an export because the store is damaged.

    Attributes:
        actor: the actor that is affected, or None if that is unknown.
    """

    problem: str
    actor: AddressableReference | None = None

    def __str__(self) -> str:
        if self.actor is None:
            return self.problem
        return quote(f"{self.actor.addressable_type}:{self.actor.key.value}", 200) + f": {self.problem}"


# ---------------------------------------------------------------- writing


def start_line(unix_ms: int, *, is_selection: bool = False, is_partial: bool = False) -> bytes:
    """Return the first line of an export that is taken at this time.

    Args:
        is_selection: only some types or actors were requested.
        is_partial: some of the requested data is lost.
    """
    fields = {START: _VERSION, "at": datetime.fromtimestamp(unix_ms // 1000, UTC).isoformat()}
    if is_selection:
        fields["selection"] = True
    if is_partial:
        fields[PARTIAL] = True
    return _line(fields)


def end_line(actors: int, *, is_partial: bool = False) -> bytes:
    """Return the last line of an export of this many actors. An export without that line counts as truncated."""
    return _line({_PARTIAL_END if is_partial else END: True, "actors": actors})


def loss_line(loss: Loss, remains: Part | None) -> bytes:
    """Return the line that describes lost data in a partial export.

    Args:
        remains: a part of the affected actor that could still be read, if there is any.
    """
    if remains is None or remains.is_empty:
        return _line({LOSS: str(loss)})
    return _line({LOSS: str(loss), "remains": _part_fields(remains)})


def line_of(part: Part) -> bytes:
    """Return the line of an export that has this actor, or this part of a large actor."""
    return _line(_part_fields(part))


def _part_fields(part: Part) -> dict[str, Any]:
    fields = _actor_fields(part.actor)
    if part.number > 1:
        fields["part"] = part.number
    elif part.state is None:
        fields["state"] = None
    else:
        state, stamp = split_stamp(part.state)
        fields |= {"version": part.version, **_bytes_field("state", state, dict)}
        if stamp:
            fields["stamp"] = stamp
    if part.spaces:
        fields["collections"] = {name: _space_fields(space) for name, space in part.spaces.items()}
    if part.calls:
        fields["calls"] = [_call_fields(call) for call in part.calls]
    if part.has_more:
        fields["more"] = True
    return fields


def has_type(lines: bytes, name: str) -> bool:
    """Return whether these lines, which `line_of` has written, contain an actor of the type `name`."""
    return b"\n" + _line({"type": name}).removesuffix(b"}\n") in b"\n" + lines


def _line(fields: Mapping[str, object]) -> bytes:
    return f"{write_json(fields)}\n".encode()


def _actor_fields(actor: AddressableReference) -> dict[str, Any]:
    fields: dict[str, Any] = {"type": actor.addressable_type, "key": actor.key.value}
    return fields | {"key_kind": "int32"} if isinstance(actor.key, Int32Key) else fields


def _bytes_field(name: str, data: bytes, kind: type) -> dict[str, Any]:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}
    with suppress(ValueError, RecursionError):
        if isinstance(value := parse_strictly(text), kind) and write_json(value) == text:
            return {name: value}
    return {f"{name}_text": text}


def _space_fields(space: SpaceChange) -> dict[str, Any]:
    fields = _bytes_field("header", space.header, list) if space.header else {}
    if space.floor:
        fields["floor"] = space.floor.hex()
    rows: list[dict[str, Any]] = []
    for key, saved in space.rows.items():
        data, stamp = split_stamp(saved or b"")
        rows.append(_key_field(key) | _value_field(data))
        if stamp != fields.get("stamp", ""):
            (fields if len(rows) == 1 else rows[-1])["stamp"] = stamp
    return fields | {"rows": rows}


def _key_field(key: bytes) -> dict[str, Any]:
    if len(key) == 8 and not key[0]:
        return {"position": position_of_key(key)}
    with suppress(Misfit):
        value = value_of(key)
        if isinstance(value, Decimal) and value.is_finite() and value.adjusted() < 19:
            value = int(value)
        if isinstance(value, str | int) and untyped_key(value) == key:
            return {"key": value}
    return {"key_hex": key.hex()}


def _value_field(data: bytes) -> dict[str, Any]:
    fields = _bytes_field("data", data, dict)
    return fields["data"] if [*fields.get("data", ())] == ["value"] else fields


def _call_fields(call: LaterCall) -> dict[str, Any]:
    fields = {"name": call.name, "target": _actor_fields(call.target), "method": call.method}
    arguments, stamps = split_stamps(call.arguments)
    fields |= _bytes_field("arguments", arguments.encode(), list)
    if stamps:
        fields["stamps"] = stamps
    names = names_of(parse_arguments(call.arguments)) if arguments != call.arguments else ()
    if names:
        fields["names"] = [*names]
    return {**fields, "due_ms": call.due, **({"every": call.every} if call.every else {})}


# ---------------------------------------------------------------- reading


def read_line(line: bytes) -> Part | str:
    """Parse one line of an export.

    Returns:
        A `Part` if the line has an actor's data. For any other line, a constant that names its kind: START for the
            first line, PARTIAL for the first line of an export that lacks some data, LOSS for a line that describes
            lost data, or END for the last line.

    Raises:
        ParseError: the line is invalid. The message has no subject, as in "is not UTF-8", so that the caller can put
            the line's number before it.
    """
    try:
        text = decode(line)
    except ValueError:
        raise ParseError("is not UTF-8: save the file as UTF-8, and uncompressed") from None
    try:
        fields = None if text.startswith("[") else parse_strictly(text)
    except json.JSONDecodeError as error:
        raise ParseError(
            f"is not one whole JSON value: {error.msg.removesuffix(' at')} at column {error.colno}"
        ) from None
    except (ValueError, RecursionError) as error:
        raise ParseError(f"is not JSON that can be saved: {error}") from None
    if type(fields) is not dict:
        raise ParseError("is no JSON object: each line must have one actor, and no array may enclose them")
    if START in fields:
        if (version := _get(fields, START, int)) != _VERSION:
            raise ParseError(f"begins an export of format {version}, and this node reads {_VERSION}: upgrade it")
        return PARTIAL if _get(fields, PARTIAL, bool, False) else START
    if LOSS in fields:
        return LOSS
    return END if END in fields or _PARTIAL_END in fields else _part(fields)


def _part(fields: dict[str, Any]) -> Part:
    _check_names(fields, _PART, "an actor")
    part = Part(_actor(fields), _get(fields, "version", int, 0), number=_get(fields, "part", int, 1))
    if part.number != 1:
        if not _forms("state").isdisjoint(fields):
            raise ParseError("only the first part of an actor has a state")
    elif fields.get("state", ...) is not None or len(_forms("state") & fields.keys()) > 1:
        part.state = with_stamp(_bytes(fields, "state", dict), _stamp(fields.get("stamp", "")))
    part.spaces = {name: _space(name, space) for name, space in _get(fields, "collections", dict, {}).items()}
    part.calls = [*map(_call, _get(fields, "calls", list, []))]
    part.has_more = _get(fields, "more", bool, False)
    return part


def _check_names(fields: object, known: frozenset[str], what: str) -> None:
    if not isinstance(fields, dict):
        raise ParseError(f"{what} must be a JSON object")
    if not known.issuperset(fields):
        name = min(fields.keys() - known)
        raise ParseError(f'{what} has no field "{quote(name)}"{suggestion(name, sorted(known))}')


def _get(fields: Mapping[str, Any], name: str, kind: type[_T], default: _T | None = None) -> _T:
    if name not in fields and default is None:
        raise ParseError(f'"{name}" is missing')
    if not isinstance(value := fields.get(name, default), kind) or type(value) is not kind:
        raise ParseError(f'"{name}" must be {_KINDS[kind]}')
    if kind is int and not 0 <= fields.get(name, 0) < _LARGEST_NUMBER:
        raise ParseError(f'"{name}" must be from 0 to {_LARGEST_NUMBER - 1}')
    return value


def _bytes(fields: Mapping[str, Any], name: str, kind: type) -> bytes:
    if len(_forms(name) & fields.keys()) > 1:
        raise ParseError(f'give only one of "{name}", "{name}_text" and "{name}_base64"')
    if f"{name}_text" in fields:
        return _get(fields, f"{name}_text", str).encode()
    if f"{name}_base64" not in fields:
        return write_json(_get(fields, name, kind)).encode()
    try:
        return b64decode(_get(fields, f"{name}_base64", str), validate=True)
    except ValueError:
        raise ParseError(f'"{name}_base64" is not Base64') from None


def _stamp(stamp: object) -> str:
    if not isinstance(stamp, str) or not re.fullmatch(r"[\w-]*", stamp, re.ASCII):
        raise ParseError("a stamp must stay as it was exported, or be left out")
    return stamp


def _hex(fields: Mapping[str, Any], name: str) -> bytes:
    try:
        return bytes.fromhex(_get(fields, name, str, ""))
    except ValueError:
        raise ParseError(f'"{name}" must be pairs of hex digits') from None


def _actor(fields: Mapping[str, Any]) -> AddressableReference:
    name, value = _get(fields, "type", str), fields.get("key", ...)
    if not 0 < len(name) <= LONGEST_NAME or ":" in name:
        raise ParseError(f'"type" must be a name of 1 to {LONGEST_NAME} characters without ":"')
    if not (value is None or type(value) is int or (type(value) is str and len(value) <= LONGEST_KEY)):
        raise ParseError(f'"key" must be text of at most {LONGEST_KEY:,} characters, a whole number, or null')
    kind = _get(fields, "key_kind", str, "")
    key = Int32Key(value) if kind == "int32" and type(value) is int else Key.of(value)
    if kind not in ("", key.kind.name.lower()):
        raise ParseError(f'"key_kind" is {quote(kind)!r}, but the key is of the kind {key.kind.name.lower()}')
    return AddressableReference(name, key)


def _space(name: str, fields: Any) -> SpaceChange:
    try:
        _check_names(fields, _SPACE, "it")
        header = None if _forms("header").isdisjoint(fields) else _bytes(fields, "header", list)
        pairs = [_row(row, fields.get("stamp", "")) for row in _get(fields, "rows", list, [])]
        rows, floor = dict(pairs), _hex(fields, "floor")
        if len(rows) < len(pairs):
            raise ParseError("two rows have the same key")
        if min(rows, default=floor) < floor:
            raise ParseError('a row lies below its "floor"')
    except ParseError as error:
        raise ParseError(f"collection {quote(name)!r}: {error.message}") from None
    return SpaceChange(rows, floor=floor, header=header)


def _row(fields: Any, stamp: object) -> tuple[bytes, bytes]:
    _check_names(fields, _ROW, "a row")
    if len(fields.keys() - {"stamp"}) != 2 or len({"key", "position", "key_hex"} & fields.keys()) != 1:
        raise ParseError('a row must have one of "key", "position" and "key_hex", and its value')
    if "key" not in fields:
        key = _hex(fields, "key_hex") if "key_hex" in fields else key_of_position(_get(fields, "position", int))
    elif type(fields["key"]) in (str, int):
        key = untyped_key(fields["key"])
    else:
        raise ParseError('the "key" of a row must be text or a whole number')
    data = write_json({"value": fields["value"]}).encode() if "value" in fields else _bytes(fields, "data", dict)
    return key, with_stamp(data, _stamp(fields.get("stamp", stamp)))


def _call(fields: Any) -> LaterCall:
    _check_names(fields, _CALL, "a call")
    name = _get(fields, "name", str)
    try:
        _check_names(target := _get(fields, "target", dict), _ACTOR, '"target"')
        due, every = check_time(_get(fields, "due_ms", int)), _get(fields, "every", str, "")
        if every:
            next_time(every, due, due)  # raises for a wrong rule
        if not isinstance(parse_strictly(arguments := _bytes(fields, "arguments", list)), list):
            raise ParseError("its arguments must be an array")
        stamps = _get(fields, "stamps", list, [])
        if stamps or "names" in fields:
            values = parse_arguments(arguments)
            names = read_names(fields["names"], len(values)) if "names" in fields else ()
            arguments = with_stamps(values, [*map(_stamp, stamps)], names).encode()
        return LaterCall(name, _actor(target), _get(fields, "method", str), arguments.decode(), due, every)
    except (ParseError, SerializationError, ValueError, RecursionError) as error:
        raise ParseError(f"call {quote(name)!r}: {getattr(error, 'message', error)}") from None
