"""Tell whether an input holds more sub-messages than a limit allows, before any of them is built.

An empty sub-message takes 2 bytes on the wire, and up to 500 in memory, so a limit on bytes alone bounds memory badly.
A server asks here before it decodes a large request. The decoders themselves never count, so stored data always opens.

What counts, in bytes and in JSON alike:

- each value of a message type, also a time or a wrapper. A map's entry counts only as its value;
- a message that stores its unset fields, as those of betterproto's own classes do, counts as several (`weight_of`);
- in a list of enums, each number that the enum does not name, unless it is from 0 to 127. The others are shared.

Invalid input is counted up to its first fault. The decoder stops there at the latest, and reports the fault.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import accumulate, islice
from typing import Any, NamedTuple

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec.errors import CodecLimits
from orbit_lite.codec.plan import FieldPlan, Label, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.wire import GROUP_END, GROUP_START, LEN, VARINT, Fault, read_length, read_tag, skip, tag_of

#: The most that one message counts.
_HEAVIEST = 32

#: An input with at most this many fields, such as one large file, is counted without a search through all its bytes.
_FEW_FIELDS = 1000

_DEPTH = CodecLimits().max_depth


class _Counted(NamedTuple):
    """A field that counts.

    Attributes:
        weight: what each occurrence counts.
        inside: the class or the map whose fields are in the value, or None if nothing in the value counts.
        enum: the class of the items, if the field is a list of enums.
    """

    weight: int
    inside: type | FieldPlan | None = None
    enum: Any = None


def harmless_size(cls: type, most: int) -> int:
    """Return the size in bytes up to which an input for the class `cls` needs no count."""
    return 2 * most if plan_of(cls).lean else 2 * most // _HEAVIEST


def has_too_many(cls: type, data: bytes, most: int) -> bool:
    """Return whether the encoded message of class `cls` holds more than `most` sub-messages."""
    starts, heaviest = starts_of(cls)
    if len(data) // 2 * heaviest <= most:
        return False
    weights = _weights(cls, data)
    first = list(islice(weights, _FEW_FIELDS))
    if len(first) < _FEW_FIELDS:
        return sum(first) > most
    # Each value that counts has one of these bytes. The search for them is a hundred times as fast as the count.
    if (len(data) - len(data.translate(None, starts))) * heaviest <= most:
        return False
    return exceeds(weights, most - sum(first))


def exceeds(weights: Iterable[int], most: int) -> bool:
    return any(map(most.__lt__, accumulate(weights)))


def weight_of(field: FieldPlan) -> int:
    """Return what one value of a field counts, without what it contains."""
    if field.kind in SCALARS:
        return 0
    if field.cls is None or hasattr(field.cls, "_orbit_prepare"):
        return 1
    return min(2 + len(field.cls.__dataclass_fields__) // 16, _HEAVIEST)


def is_enum_list(field: FieldPlan) -> bool:
    return field.kind == "enum" and field.label is Label.REPEATED


def count_unnamed(enum: Any, numbers: Iterable[object]) -> int:
    named = enum._value_map_
    return sum(type(number) is int and not 0 <= number < 128 and number not in named for number in numbers)


@lru_cache(maxsize=4096)
def _counted(scope: type | FieldPlan) -> dict[int, _Counted]:
    """Return the fields that count by their tags, for a message class or for the entries of a map."""
    if isinstance(scope, FieldPlan):
        return {tag_of(2, LEN): _Counted(0, scope.cls)}  # the entry has counted, since its value may be missing
    counted = {}
    for field in plan_of(scope).fields:
        tag = tag_of(field.number, GROUP_START if field.delimited else LEN)
        if is_enum_list(field):
            counted[tag] = counted[tag_of(field.number, VARINT)] = _Counted(0, enum=field.cls)
        elif field.kind == "message":
            counted[tag] = _Counted(weight_of(field), field if field.label is Label.MAP else field.cls)
        elif field.kind not in SCALARS:
            counted[tag] = _Counted(1)
    return counted


@lru_cache(maxsize=4096)
def starts_of(cls: type) -> tuple[bytes, int]:
    """Return the bytes that can start a value that counts, at any depth of a message, and the most that one counts."""
    starts: set[int] = set()
    heaviest = 1
    scopes: list[type | FieldPlan] = [cls]
    seen = set(scopes)
    while scopes:
        with suppress(TypeError, NameError):  # a class that cannot be decoded matters only if it occurs
            for tag, field in _counted(scopes.pop()).items():
                heaviest = max(heaviest, field.weight)
                # A tag may be longer than necessary, and then starts like any long tag.
                starts.update(range(128, 256) if field.enum else (tag & 127, tag & 127 | 128))
                if field.inside is not None and field.inside not in seen:
                    seen.add(field.inside)
                    scopes.append(field.inside)
    return bytes(starts), heaviest


def _weights(cls: type, data: bytes) -> Iterator[int]:
    """Yield what each field counts, at every depth, in the order of the bytes."""
    fields, end = _counted(cls), len(data)
    outer: list[tuple[dict[int, _Counted], int]] = []  # the `fields` and the `end` of each message around this one
    pos = 0
    with suppress(Fault, IndexError):
        while pos < len(data) and len(outer) <= _DEPTH:
            if pos >= end:
                fields, end = outer.pop()
                continue
            tag = data[pos]
            pos += 1
            if tag > 127:
                tag, pos = read_tag(data, pos, tag)
            field = fields.get(tag)
            if field is None:
                if tag & 7 == GROUP_END and outer:
                    fields, end = outer.pop()
                else:
                    pos = skip(data, pos, end, tag, _DEPTH)
                yield 0
                continue
            start = pos
            if tag & 7 == LEN:
                size = data[pos]
                start += 1
                if size > 127:
                    size, start = read_length(data, start, size)
                pos = start + size
            elif tag & 7 == VARINT or field.inside is None:
                pos = skip(data, pos, end, tag, _DEPTH)
            else:
                pos = end  # a group ends at its closing tag
            if pos > end:
                return
            if field.enum is not None:
                yield count_unnamed(field.enum, SCALARS["enum"].unpack(data, start, pos))
                continue
            yield field.weight
            if field.inside is not None and start < pos:
                outer.append((fields, end))
                fields, end, pos = _counted(field.inside), pos, start
