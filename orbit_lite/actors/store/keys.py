"""Encodes values as keys: bytes that sort like the values. The format is stored, so it never changes.

Collections and indexes use these keys.

- Equal values have the same key, and a smaller value has a smaller key.
- No key is a prefix of another key, so more bytes can follow a key.
- A key depends on the value alone. So it survives a change from `int` to `float`, from `str` to an enum with the same
  values, or from `T` to `T | None`.

The first byte tells the kind of value, and kinds sort in this order:

    kind                        what follows
    None
    bool, int, float, Decimal   sign; decimal exponent in 2 bytes; ASCII digits; 0. A negative number inverts the bits
    str, bytes                  UTF-8 or the bytes, with 0 written as 1 1, and 1 as 1 2; then 0
    UUID                        its 16 bytes
    date                        its ordinal in 3 bytes
    datetime, without and       microseconds since the year 1, plus 2**71, in 9 bytes; with a time zone: in UTC
      with a time zone
    timedelta                   microseconds, in the same way
    tuple                       the keys of its items; then 0

An enum member is encoded as its value, or as its name if that value has no key. A key drops the details in which equal
values may differ: the sign of zero, the trailing zeros of a Decimal, or a time zone. A time with a zone is its instant.

Since keys are plain bytes, SQLite and PostgreSQL order them alike, and need to know no types.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from functools import partial
from types import NoneType
from typing import Any, Final, Literal, get_args, get_origin
from uuid import UUID

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.base import misfit
from orbit_lite.actors.values.build import members_of
from orbit_lite.actors.values.fields import hint_of
from orbit_lite.actors.values.plain import Misfit, name_of
from orbit_lite.errors import ConfigurationError

NONE: Final = b"\x08"
_NUMBER: Final = b"\x10"
_TEXT: Final = b"\x20"
_BYTES: Final = b"\x28"
_UUID: Final = b"\x30"
_DATE: Final = b"\x40"
NAIVE: Final = b"\x44"
AWARE: Final = b"\x48"
_DURATION: Final = b"\x4c"
_TUPLE: Final = b"\x60"

_NAMES = {_NUMBER: "number", _TEXT: "str", _BYTES: "bytes", _UUID: "UUID", _DATE: "date", _DURATION: "timedelta"}
_NAMES |= {NAIVE: "datetime", AWARE: "datetime"}

_LOWEST, _NEGATIVE, _ZERO, _POSITIVE, _HIGHEST = (_NUMBER + bytes([sign]) for sign in range(1, 6))
_END = b"\x00"
_INVERTED = bytes(range(255, -1, -1))
_MICROSECOND = timedelta(microseconds=1)
_YEAR_ONE = datetime.min  # noqa: DTZ901
#: A float represents every integer up to this number exactly.
_EXACT = 2**53


@dataclass(frozen=True, slots=True)
class Keys:
    """Encodes the values of one annotated type as keys, which are bytes that sort like the values, and decodes them.

    Attributes:
        kinds: The possible first bytes of the keys. A key's first byte tells its kind of value, such as number or str.
        encode: Returns the key of a value. Raises Misfit if the value does not fit the annotation.
        prefix: Takes the beginning of a string, bytes or tuple. It returns the bytes with which the keys of all values
            with that beginning start. Raises Misfit.
        items: For tuples, a description of the kinds of their items, such as "str, number"; see `shape`.
    """

    kinds: frozenset[bytes]
    encode: Callable[[Any], bytes]
    prefix: Callable[[Any], bytes]
    _make: Callable[[Any], Any]
    items: str = ""

    @property
    def shape(self) -> str:
        """A description of the kinds of values, other than None, that these keys encode, such as "(str, number)".

        This description is saved. If it differs after a change of the user's class, the saved keys no longer fit.
        """
        return " | ".join(sorted({_NAMES.get(kind, f"({self.items})") for kind in self.kinds - {NONE}})) or "None"

    def decode(self, key: bytes) -> Any:
        """Return the value of a key. Raises Misfit if the key was made for another annotation."""
        return self._make(value_of(key))


def keys_of(annotation: Any) -> Keys:
    """Return the key encoder for an annotation. Raises ConfigurationError if its values cannot be keys."""
    try:
        return _keys(annotation)
    except RecursionError as error:
        raise ConfigurationError(f"{name_of(annotation)} contains itself, so it cannot be a key") from error


def after(prefix: bytes) -> bytes:
    """Return the smallest bytes that sort after every key with this prefix: the exclusive end of a prefix scan."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def value_of(key: bytes) -> Any:
    """Decode a key without knowing its annotation: numbers become Decimals, and enum members their values.

    Raises:
        Misfit: The bytes are not a key.
    """
    try:
        value, end = _read(key, 0)
    except (ValueError, LookupError, ArithmeticError, RecursionError) as error:
        raise Misfit("is not a key") from error
    if end != len(key):
        raise Misfit("is not a key")
    return value


def item_hints(annotation: Any, count: int) -> Sequence[Any] | None:
    """Return the annotations of a tuple's items, or None if the annotation allows no tuple.

    For a tuple of any length, such as `tuple[int, ...]`, the item's annotation is repeated `count` times.
    """
    for member in members_of(annotation):
        if isinstance(cls := get_origin(member) or member, type) and issubclass(cls, tuple):
            if (names := getattr(cls, "_fields", None)) is not None:
                return [hint_of(member, name) for name in names]
            return get_args(member)[:1] * count if get_args(member)[-1:] == (...,) else get_args(member)
    return None


def has_kinds(annotation: Any, value: Any) -> bool:
    """Return whether a decoded key has a kind (number, string, ...) that the annotation allows.

    `value` comes from `value_of`. The items of a tuple are checked, too.
    """
    if isinstance(value, tuple) and (hints := item_hints(annotation, len(value))) is not None:
        return len(hints) == len(value) and all(map(has_kinds, hints, value))
    return untyped_key(value)[:1] in keys_of(annotation).kinds


@lru_cache(256)
def without_key(header: bytes) -> bytes:
    """Return the stored header of a dict collection without any user data in it.

    The header has a sample key, which shows what kinds of values the dict's keys are. Release 0.2.0 used a real key as
    the sample, and kept it even after that key was deleted. This replaces the sample with a blank key of the same
    kinds, such as `(0, "")` for `(5, "a")`.

    Any other header is returned unchanged.
    """
    with suppress(ValueError, TypeError, Misfit):
        if header.startswith(b'["dict"'):
            kind, key_type, text = json.loads(header)
            sample = _blank(value_of(key)) if (key := bytes.fromhex(text)).startswith(_TUPLE) else key[:1]
            return json.dumps([kind, key_type, sample.hex()], ensure_ascii=False).encode()
    return header


def _blank(value: Any) -> bytes:
    """Replace a value with an empty or zero value of the same kind, and return that encoded as a sortable key.

    For example, `(5, "a")` gives the key of `(0, "")`.
    """
    if isinstance(value, tuple):
        return _TUPLE + b"".join(map(_blank, value)) + _END
    blanks = None, 0, "", b"", UUID(int=0), date.min, _YEAR_ONE, _YEAR_ONE.replace(tzinfo=UTC), timedelta()
    return next(key for key in map(untyped_key, blanks) if key[0] == untyped_key(value)[0])


# ------------------------------------------------------------ the format


def _number(value: float | Decimal) -> bytes:
    if isinstance(value, int) and 0 < value < _EXACT:
        digits = b"%d" % value
        return b"%b\x80%c%b\x00" % (_POSITIVE, len(digits) - 1, digits.rstrip(b"0"))
    # The shortest text of a small float sorts like the float, among floats and integers.
    exact = Decimal(float.__repr__(value) if isinstance(value, float) and abs(value) < _EXACT else value)
    if exact.is_nan():
        raise Misfit("is NaN, which equals nothing")
    if exact.is_infinite():
        return _LOWEST if exact.is_signed() else _HIGHEST
    if exact.is_zero():
        return _ZERO
    if abs(exact.adjusted()) >= 0x8000:
        raise Misfit("has an exponent past the limit of 32,767")
    digits = bytes([0x30 + digit for digit in exact.as_tuple().digits]).rstrip(b"0")
    rest = (exact.adjusted() + 0x8000).to_bytes(2) + digits + _END
    return _NEGATIVE + rest.translate(_INVERTED) if exact.is_signed() else _POSITIVE + rest


def _bytes(value: bytes, kind: bytes = _BYTES) -> bytes:
    return kind + bytes(value).replace(b"\x01", b"\x01\x02").replace(_END, b"\x01\x01") + _END


def _text(value: str) -> bytes:
    try:
        return _bytes(str.encode(value), _TEXT)
    except UnicodeEncodeError as error:
        raise Misfit("has a lone surrogate") from error


def _span(value: timedelta, kind: bytes = _DURATION) -> bytes:
    return kind + (value // _MICROSECOND + (1 << 71)).to_bytes(9)


def _moment(value: datetime) -> bytes:
    since, offset = value.replace(tzinfo=None) - _YEAR_ONE, value.utcoffset()
    return _span(since, NAIVE) if offset is None else _span(since - offset, AWARE)


def _read(key: bytes, at: int) -> tuple[Any, int]:
    """Decode the sortable key that begins at position `at`. Return its value, and the position after it."""
    kind, start = key[at : at + 1], at + 1
    if kind in (_TEXT, _BYTES):
        end = key.index(_END, start)
        data = key[start:end].replace(b"\x01\x01", _END).replace(b"\x01\x02", b"\x01")
        return data.decode() if kind == _TEXT else data, end + 1
    if kind == _NUMBER:
        return _read_number(key, at)
    if kind == _TUPLE:
        items = []
        while key[start] != 0:
            item, start = _read(key, start)
            items.append(item)
        return tuple(items), start + 1
    size, make = _FIXED[kind]
    return make(int.from_bytes(key[start : start + size])), start + size


def _read_number(key: bytes, at: int) -> tuple[Decimal, int]:
    sign = key[at : at + 2]
    if sign not in (_NEGATIVE, _POSITIVE):
        return Decimal({_LOWEST: "-Infinity", _ZERO: "0", _HIGHEST: "Infinity"}[sign]), at + 2
    end = key.index(_END if sign == _POSITIVE else b"\xff", at + 4)
    rest = key[at + 2 : end] if sign == _POSITIVE else key[at + 2 : end].translate(_INVERTED)
    digits, whole = rest[2:].decode(), int.from_bytes(rest[:2]) - 0x8000 + 1
    digits = digits.ljust(whole, "0") if whole <= 28 else digits  # 100, not 1E+2
    return Decimal(f"{'-' if sign == _NEGATIVE else ''}{digits}E{whole - len(digits)}"), end + 1


def _read_span(number: int) -> timedelta:
    return (number - (1 << 71)) * _MICROSECOND


def _read_aware(number: int) -> datetime:
    since = _read_span(number)
    nearest = min(max(since, timedelta()), datetime.max - _YEAR_ONE)  # noqa: DTZ901
    # In the first and the last hours of the calendar, UTC may have no date for the instant.
    return (_YEAR_ONE + nearest).replace(tzinfo=UTC if nearest == since else timezone(nearest - since))


#: Kind → how many bytes follow it, and the function that makes a value of those bytes, read as an integer.
_FIXED: dict[bytes, tuple[int, Callable[[int], Any]]] = {
    NONE: (0, lambda _: None),
    _UUID: (16, lambda number: UUID(int=number)),
    _DATE: (3, date.fromordinal),
    NAIVE: (9, lambda number: _YEAR_ONE + _read_span(number)),
    AWARE: (9, _read_aware),
    _DURATION: (9, _read_span),
}

#: Class → its kinds, the classes accepted for it, and their encoder. A subclass comes before its base.
_SCALARS: dict[type, tuple[tuple[bytes, ...], Any, Callable[[Any], bytes]]] = {
    NoneType: ((NONE,), NoneType, lambda _: NONE),
    bool: ((_NUMBER,), bool, _number),
    int: ((_NUMBER,), int, _number),
    float: ((_NUMBER,), (float, int), _number),
    Decimal: ((_NUMBER,), (Decimal, int), _number),
    str: ((_TEXT,), str, _text),
    bytes: ((_BYTES,), (bytes, bytearray, memoryview), _bytes),
    UUID: ((_UUID,), UUID, lambda value: _UUID + value.bytes),
    datetime: ((NAIVE, AWARE), datetime, _moment),
    date: ((_DATE,), date, lambda value: _DATE + value.toordinal().to_bytes(3)),
    timedelta: ((_DURATION,), timedelta, _span),
}


def untyped_key(value: Any) -> bytes:
    """Encode a value as a sortable key by its runtime type, without an annotation.

    The values of enum members and literals need this, because they have no annotation.
    """
    if isinstance(value, Enum):
        try:
            return untyped_key(value.value)
        except Misfit:
            return _text(value.name)
    if isinstance(value, tuple):
        return _TUPLE + b"".join(map(untyped_key, value)) + _END
    for cls, (_, _, write) in _SCALARS.items():
        if isinstance(value, cls):
            return write(value)
    raise Misfit("has no key")


# ------------------------------------------------------------ annotations


def _keys(annotation: Any) -> Keys:
    members = list(dict.fromkeys(members_of(annotation)))
    if float in members and int in members:
        members.remove(int)  # it passes for a float
    choices = [choice for member in members if get_origin(member) is Literal for choice in get_args(member)]
    parts = [_of_class(member) for member in members if get_origin(member) is not Literal]
    if choices:
        parts.append(_of_choices(annotation, choices))
    return parts[0] if len(parts) == 1 else _of_union(annotation, parts)


def _of_class(annotation: Any) -> Keys:
    cls = get_origin(annotation) or annotation
    if isinstance(cls, type):
        if issubclass(cls, Flag):
            return _of_flags(cls)
        if issubclass(cls, Enum):
            return _of_choices(cls, cls)
        if issubclass(cls, tuple) and annotation is not tuple:
            return _of_tuple(annotation, cls)
        if issubclass(cls, tuple(_SCALARS)):
            return _of_scalar(cls)
        if cls.__module__ == "pydantic.types" and cls.__name__.endswith(("Datetime", "Date")):  # such as PastDate
            return _of_scalar(date if cls.__name__.endswith("Date") else datetime)
        if cls.__module__ == "pydantic.networks" and cls.__name__ == "EmailStr":
            return _of_scalar(str)
    kinds = "str, int, float, bool, bytes, None, Decimal, UUID, date, datetime, timedelta, enums, and tuples of them"
    raise ConfigurationError(f"{name_of(annotation)} cannot be a key; these can: {kinds}")


def _of_scalar(cls: type) -> Keys:
    base = next(base for base in _SCALARS if issubclass(cls, base))
    kinds, passing, write = _SCALARS[base]

    def encode(value: Any) -> bytes:
        if not isinstance(value, passing) or (base is date and isinstance(value, datetime)):
            raise misfit(cls, value)
        return write(value)

    def make(value: Any) -> Any:
        made: Any = _as_number(value, base) if kinds == (_NUMBER,) and isinstance(value, Decimal) else value
        if type(made) is not base and not (base is float and type(made) is int):
            raise misfit(cls, value)
        if cls is base:
            return made
        return _as_subclass(made, cls)

    prefix = (lambda value: encode(value)[:-1]) if base in (str, bytes) else partial(_no_prefix, cls)
    return Keys(frozenset(kinds), encode, prefix, make)


def _as_subclass(value: Any, cls: Any) -> Any:
    if isinstance(value, date):
        return cls.fromisoformat(value.isoformat())
    if isinstance(value, timedelta):
        return cls(value.days, value.seconds, value.microseconds)
    return cls(value.hex if isinstance(value, UUID) else value)


def _as_number(value: Decimal, cls: type) -> Any:
    """Convert a number that was decoded from a key to `cls`: bool, int, float or Decimal.

    If `cls` cannot represent the number, the converted value would encode to a different key. In that case, return an
    int for a whole number, and the Decimal itself for any other.
    """
    is_whole = value.is_finite() and value == value.to_integral_value()
    if cls is float and (float(value) == value or _number(float(value)) == _number(value)):
        return float(value)
    if cls is Decimal or not is_whole:
        return value
    return bool(value) if cls is bool and value in (0, 1) else int(value)


def _no_prefix(annotation: Any, _: object) -> bytes:
    raise Misfit(f"cannot be a prefix of {name_of(annotation)}: only texts, bytes and tuples have prefixes")


def _of_choices(annotation: Any, choices: Iterable[Any]) -> Keys:
    """Return the `Keys` that encodes the members of an enum, or the values of a `Literal`, as sortable keys.

    For an enum, the encoder also accepts a member's `value` in place of the member.
    """
    known: dict[bytes, Any] = {}
    for choice in choices:
        if known.setdefault(untyped_key(choice), choice) != choice:
            raise ConfigurationError(f"two members of {name_of(annotation)} would have the same key")

    def encode(value: Any) -> bytes:
        with suppress(Misfit, KeyError):
            if known[key := untyped_key(value)] == value or not isinstance(value, Enum):
                return key
        raise misfit(annotation, value)

    kinds = frozenset(key[:1] for key in known)
    prefix = _of_scalar(str).prefix if _TEXT in kinds else partial(_no_prefix, annotation)
    return Keys(kinds, encode, prefix, lambda value: known[encode(value)])


def _of_flags(cls: type[Flag]) -> Keys:
    def member(value: Any) -> Flag:
        try:
            return cls(_as_number(value, int) if isinstance(value, Decimal) else value)
        except (ValueError, TypeError) as error:
            raise misfit(cls, value) from error

    return Keys(frozenset({_NUMBER}), lambda value: _number(member(value).value), partial(_no_prefix, cls), member)


def _of_tuple(annotation: Any, cls: Any) -> Keys:
    names, args = getattr(cls, "_fields", None), get_args(annotation)
    is_open = names is None and args[-1:] == (...,)
    parts = [_keys(hint) for hint in item_hints(annotation, 1) or ()]

    def paired(value: Any, *, is_whole: bool) -> Iterable[tuple[Keys, Any]]:
        if not isinstance(value, tuple):
            raise misfit(annotation, value)
        if not is_open and (len(value) > len(parts) or (is_whole and len(value) < len(parts))):
            raise Misfit(f"must be {name_of(annotation)}, not a tuple of {len(value)}")
        return zip(parts * len(value) if is_open else parts, value, strict=False)

    def prefix(value: Any, *, is_whole: bool = False) -> bytes:
        key = _TUPLE
        for position, (part, item) in enumerate(paired(value, is_whole=is_whole)):
            try:
                key += part.encode(item)
            except Misfit as error:
                error.place = f"[{position}]{error.place}"
                raise
        return key

    def make(value: Any) -> Any:
        items = [part._make(item) for part, item in paired(value, is_whole=True)]
        return cls(items) if names is None else cls._make(items)

    items = ", ".join([part.shape for part in parts] + ["..."] * is_open)
    return Keys(frozenset({_TUPLE}), lambda value: prefix(value, is_whole=True) + _END, prefix, make, items)


def _of_union(annotation: Any, parts: Sequence[Keys]) -> Keys:
    kinds = frozenset[bytes]().union(*(part.kinds for part in parts))
    if len(kinds) < sum(len(part.kinds) for part in parts):
        raise ConfigurationError(f"keys cannot tell the members of {name_of(annotation)} apart")
    others = [part for part in parts if part.kinds != {NONE}]

    def first(functions: Sequence[Callable[[Any], Any]], value: Any) -> Any:
        errors = []
        for function in functions:
            try:
                return function(value)
            except Misfit as error:
                errors.append(error)
        raise errors[0] if len(others) == 1 else misfit(annotation, value)

    ordered = [*others, *(part for part in parts if part.kinds == {NONE})]
    return Keys(
        kinds,
        partial(first, [part.encode for part in ordered]),
        partial(first, [part.prefix for part in others]),
        partial(first, [part._make for part in ordered]),
        "".join(part.items for part in parts),
    )
