"""Read and write the single values of the text format: numbers, booleans, enums and strings."""

from __future__ import annotations

import math
import re
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec._json import values as leaves
from orbit_lite.codec._json.messages import hint, name_of, read_enum
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.enums import members_of
from orbit_lite.codec.plan import UNSET, FieldPlan
from orbit_lite.codec.text.tokens import Tokens
from orbit_lite.errors import quote

_INTEGER = re.compile(r"0[xX][0-9A-Fa-f]+|0[0-7]*|[1-9][0-9]*")
_FLOAT = re.compile(r"((?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fF]?")
_BOOLEANS = {"true": True, "True": True, "t": True, "false": False, "False": False, "f": False}
_UNSIGNED = ("uint32", "uint64", "fixed32", "fixed64")
#: The least number that rounds to infinity as a 32-bit float.
_FLOAT_OVERFLOW = 2.0**128 - 2.0**103

_NAMED_ESCAPES = {ord(character): f"\\{name}" for character, name in zip("\n\r\t\"'\\", "nrt\"'\\", strict=True)}
#: The text of each byte. It lists plain characters too, because `translate` is slow for those that it does not find.
_OF_BYTES = [_NAMED_ESCAPES.get(byte, chr(byte) if 32 <= byte < 127 else f"\\{byte:03o}") for byte in range(256)]
#: `surrogateescape` has turned each byte that is no text into the character U+DC00 plus that byte.
_OF_CHARACTERS = {byte if byte < 128 else 0xDC00 + byte: text for byte, text in enumerate(_OF_BYTES)}


def show_scalar(field: FieldPlan, value: Any) -> str:
    """Return the text for one value of a scalar or enum field."""
    if isinstance(value, (str, bytes)):
        return show_string(value)
    if field.kind == "enum":
        cls: Any = field.cls
        name = "NULL_VALUE" if value == 0 and origin_of(cls) is pb.NullValue else members_of(cls)[value].name
        return str(int(value) if name is None else getattr(cls, "_proto_names", {}).get(name, name))
    if field.kind == "float" and math.isfinite(value):
        value = leaves.show_scalar("float", value)
    return str(value).lower()


def show_string(value: str | bytes) -> str:
    """Return text or bytes in quotation marks, on one line."""
    if not isinstance(value, str) and not value.isascii():
        return f'"{"".join([_OF_BYTES[byte] for byte in value])}"'
    text = value if isinstance(value, str) else value.decode("ascii")
    if not text.isprintable() or '"' in text or "'" in text or "\\" in text:
        text = text.translate(_OF_CHARACTERS)
    return f'"{text}"'


def read_scalar(tokens: Tokens, field: FieldPlan, *, ignore_unknown: bool) -> Any:
    """Read one value of a scalar or enum field. Return UNSET for an ignored enum value. Raises ParseError."""
    start = tokens.start
    try:
        match field.kind:
            case "bytes":
                return tokens.take_string()
            case "string":
                return tokens.take_string().decode()
            case "lax_string":
                return tokens.take_string().decode(errors="surrogateescape")
            case "float" | "double":
                return _read_float(tokens, field.kind)
            case "bool":
                return _read_bool(tokens)
            case "enum":
                return _read_enum(tokens, field, ignore_unknown=ignore_unknown)
        if field.kind in _UNSIGNED and tokens.current == "-":
            raise ValueError(f"a {field.kind} has no sign")
        return leaves.read_scalar(field.kind, _read_integer(tokens, "an integer"))
    except UnicodeDecodeError:
        raise tokens.error("the string's escapes are not UTF-8", start) from None
    except ValueError as error:
        raise tokens.error(str(error), start) from None


def skip_scalar(tokens: Tokens) -> None:
    """Move past a value of any scalar type. Raises ParseError."""
    if tokens.is_string:
        tokens.take_string()
        return
    tokens.skip("-")
    if not (tokens.is_name or _INTEGER.fullmatch(tokens.current) or _FLOAT.fullmatch(tokens.current)):
        raise tokens.unexpected("a value")
    tokens.take()


def _read_integer(tokens: Tokens, expected: str) -> int:
    sign = -1 if tokens.skip("-") else 1
    if not _INTEGER.fullmatch(tokens.current):
        raise tokens.unexpected(expected)
    digits = tokens.take().lower()
    if len(digits.lstrip("0x")) > 22:  # 64 bits in octal; converting a long number takes quadratic time
        raise ValueError("the number is outside the range of all integers")
    if digits.startswith("0x"):
        return sign * int(digits, 16)
    return sign * int(digits, 8 if digits.startswith("0") else 10)


def _read_float(tokens: Tokens, kind: str) -> float:
    is_negative = tokens.skip("-")
    number = _FLOAT.fullmatch(tokens.current)
    if number is None and tokens.current.lower() not in ("inf", "infinity", "nan"):
        raise tokens.unexpected("a decimal number")
    value = float(number[1] if number else tokens.current)
    tokens.take()
    if kind == "float" and value >= _FLOAT_OVERFLOW:
        value = math.inf
    return -value if is_negative else value


def _read_bool(tokens: Tokens) -> bool:
    if tokens.current in _BOOLEANS:
        return _BOOLEANS[tokens.take()]
    if not re.fullmatch("(?:0[xX])?0*[01]", tokens.current):
        raise tokens.unexpected("true or false")
    return tokens.take().endswith("1")


def _read_enum(tokens: Tokens, field: FieldPlan, *, ignore_unknown: bool) -> Any:
    cls: Any = field.cls
    value = tokens.take() if tokens.is_name else _read_integer(tokens, f"a name or number of {name_of(cls)}")
    member = read_enum(field, value, ignore_unknown=True)
    if member is UNSET and not ignore_unknown:
        names = [show_scalar(field, known) for known in cls]
        raise ValueError(f'{name_of(cls)} has no "{quote(str(value), 50)}"{hint(value, names)}')
    if member is UNSET or isinstance(value, int):
        return member
    # JSON also takes Python's names. A file with these would work in no other implementation.
    renamed = getattr(cls, "_proto_names", None)
    if renamed is not None and value not in renamed.values() and (value in renamed or value not in cls._member_map_):
        raise ValueError(f'{name_of(cls)} has no "{value}"; did you mean {show_scalar(field, member)}?')
    return member
