"""Build the Hypothesis strategy behind `strategies.protos`: messages of any class, as a peer can send them."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, timedelta
from random import Random
from string import ascii_lowercase
from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec import encode
from orbit_lite.codec._json.extensions import KnownExtension, full_name_of, known_extensions
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.descriptors import WELL_KNOWN
from orbit_lite.codec.plan import CLASSES, FieldPlan, Label, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.values import split_duration, split_timestamp
from orbit_lite.codec.wire import MAX_FIELD_NUMBER, tag_of, varint
from orbit_lite.converters.presence import build

try:
    from hypothesis import given, settings
    from hypothesis import strategies as st
    from hypothesis.strategies import SearchStrategy
    from hypothesis.vendor import pretty
except ModuleNotFoundError as error:
    if error.name != "hypothesis":
        raise
    raise ModuleNotFoundError(
        'drawing messages needs Hypothesis: pip install "orbit-lite[testing]"', name="hypothesis"
    ) from error

#: The values of some fields of a message, by name.
_Values = SearchStrategy[dict[str, Any]]

_TEN_THOUSAND_YEARS = timedelta(seconds=315_576_000_000)  # the range of google.protobuf.Duration
_KINDS: Mapping[str, SearchStrategy[Any]] = {
    **dict.fromkeys(("int32", "sint32", "sfixed32"), st.integers(-(1 << 31), (1 << 31) - 1)),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), st.integers(-(1 << 63), (1 << 63) - 1)),
    **dict.fromkeys(("uint32", "fixed32"), st.integers(0, (1 << 32) - 1)),
    **dict.fromkeys(("uint64", "fixed64"), st.integers(0, (1 << 64) - 1)),
    **dict.fromkeys(("string", "lax_string"), st.text(max_size=20)),
    "bool": st.booleans(),
    "float": st.floats(width=32),
    "double": st.floats(),
    "bytes": st.binary(max_size=20),
    "timestamp": st.datetimes(timezones=st.just(UTC)),
    "duration": st.timedeltas(-_TEN_THOUSAND_YEARS, _TEN_THOUSAND_YEARS),
}
_UNKNOWN_TYPE = "type.googleapis.com/orbit.lite.testing.UnknownMessage"
# Not `from_regex`, for which Hypothesis first spends seconds on its tables of Unicode.
_WORDS = st.lists(st.sampled_from(ascii_lowercase), min_size=1, max_size=5).map("".join)
_MASK_NAMES = st.lists(_WORDS, min_size=1, max_size=2).map("_".join)
_MASK_PATHS = st.lists(_MASK_NAMES, min_size=1, max_size=3).map(".".join)

#: How often a path through a message may lead back to a type, or into an Any. Hypothesis gives up on huge examples.
_RECURSIONS = 4


class Messages:
    """The strategies for one message class and all that it contains.

    The methods take `depth`, the number of recursions that are still allowed.

    Args:
        module: the module whose generated classes an Any may hold, besides the well-known types.
        unknown_fields: whether to add fields that the classes lack, and to draw an Any of an unknown type.
        texts: draws the values of string fields.
    """

    def __init__(self, module: str, *, unknown_fields: bool, texts: SearchStrategy[str] = _KINDS["string"]) -> None:
        self._kinds = {**_KINDS, "string": texts, "lax_string": texts}
        self._packable = [cls for cls in CLASSES.copy().values() if cls.__module__ == module]
        self._unknown_fields = unknown_fields
        self._strategies: dict[tuple[type, int], SearchStrategy[Any]] = {}
        # Cached, so that an import during a test does not change what Hypothesis replays.
        self._extensions_of = functools.cache(_extensions_of)
        self._reached_from: Callable[[Any], set[Any]] = functools.cache(self._find_reached)

    def of(self, cls: Any, depth: int = _RECURSIONS) -> SearchStrategy[Any]:
        if (cls, depth) not in self._strategies:
            pretty.for_type_by_name(cls.__module__, cls.__name__, _show)
            # Deferred, because a class may contain itself.
            self._strategies[cls, depth] = st.deferred(lambda: self._messages(cls, depth))
        return self._strategies[cls, depth]

    def _messages(self, cls: Any, depth: int) -> SearchStrategy[Any]:
        well_known = self._well_known(cls, depth)
        parts = self._parts(cls, depth) if well_known is None else [well_known]
        has_unknown = self._unknown_fields and full_name_of(cls) not in WELL_KNOWN
        unknown = _unknown_fields(cls) if has_unknown else st.just(b"")
        return st.tuples(st.tuples(*parts), unknown).map(lambda drawn: self._build(cls, *drawn))

    def _build(self, cls: Any, parts: tuple[dict[str, Any], ...], unknown: bytes) -> Any:
        values = _merged(parts)
        extensions = [extension for extension in self._extensions_of(cls) if extension.key in values]
        unknown = b"".join(extension.encode(values.pop(extension.key)) for extension in extensions) + unknown
        message = build(cls, **values)
        if unknown:
            message._unknown_fields = unknown
        return message

    def _fields_of(self, cls: Any) -> list[FieldPlan]:
        return [*plan_of(cls).fields, *(extension.field for extension in self._extensions_of(cls))]

    def _find_reached(self, cls: Any) -> set[Any]:
        """Return a message class, and the classes of all messages that it may contain."""
        reached = {cls}
        waiting = [cls]
        while waiting:
            new = {field.cls for field in self._fields_of(waiting.pop()) if field.kind == "message"} - reached
            reached |= new
            waiting += new
        return reached

    def _parts(self, cls: Any, depth: int) -> list[_Values]:
        """Return the strategies that together draw the fields and extensions of a message."""
        required: dict[str, SearchStrategy[Any]] = {}
        optional: dict[str, SearchStrategy[Any]] = {}
        oneofs: dict[str, list[_Values]] = {}
        rare: list[_Values] = []  # a message gets only a few of these
        for field in self._fields_of(cls):
            recurs = field.kind == "message" and cls in self._reached_from(field.cls)
            if recurs and depth == 0 and not field.required:
                continue
            values = self._field(field, max(depth - recurs, 0))
            if field.required:
                required[field.name] = values
            elif field.oneof is not None:
                oneofs.setdefault(field.oneof, []).append(st.fixed_dictionaries({field.name: values}))
            elif recurs or depth < _RECURSIONS:
                rare.append(st.fixed_dictionaries({field.name: values}))
            else:
                optional[field.name] = values
        parts = [st.fixed_dictionaries(required, optional=optional)]
        parts += [st.one_of(st.just({}), *members) for members in oneofs.values()]
        if rare:
            parts.append(st.lists(st.one_of(rare), max_size=min(len(rare), 4)).map(_merged))
        return parts

    def _field(self, field: FieldPlan, depth: int) -> SearchStrategy[Any]:
        values = self._single(field, depth)
        if field.key is not None:
            return st.dictionaries(self._kinds[field.key], values, max_size=3)
        return st.lists(values, max_size=3) if field.label is Label.REPEATED else values

    def _single(self, field: FieldPlan, depth: int) -> SearchStrategy[Any]:
        cls: Any = field.cls
        if field.kind == "message":
            return self.of(cls, depth)
        if field.kind != "enum":
            return self._kinds[field.wrapped or field.kind]
        members = st.sampled_from(list(cls))
        return (
            members
            if field.closed or origin_of(cls) is pb.NullValue
            else (members | _KINDS["int32"]).map(cls.try_value)
        )

    def _well_known(self, cls: Any, depth: int) -> _Values | None:
        """Draw the fields of a well-known type that has rules for its values. Return None for any other class."""
        origin = origin_of(cls)
        if origin is pb.Any:
            classes = st.sampled_from([pb.Empty, *(other for other in WELL_KNOWN.values() if other is not pb.Any)])
            if self._packable and depth > 0:
                classes |= st.sampled_from(self._packable)
            known = classes.flatmap(lambda other: self.of(other, max(depth - 1, 0))).map(_packed)
            if not self._unknown_fields:
                return known
            return known | st.fixed_dictionaries(
                {"type_url": st.just(_UNKNOWN_TYPE), "value": _unknown_fields(pb.Empty)}
            )
        if origin is pb.Timestamp:
            return _KINDS["timestamp"].map(split_timestamp).map(_time)
        if origin is pb.Duration:
            return _KINDS["duration"].map(split_duration).map(_time)
        if origin is pb.FieldMask:
            return st.fixed_dictionaries({"paths": st.lists(_MASK_PATHS, max_size=3)})
        if origin is pb.Value:  # it has exactly one member, and only the numbers of JSON
            members = {field.name: self._single(field, depth) for field in plan_of(cls).fields}
            members["number_value"] = st.floats(allow_nan=False, allow_infinity=False)
            return st.one_of([st.fixed_dictionaries({name: values}) for name, values in members.items()])
        return None


class Sampler:
    """Draws single messages outside of a test.

    Hypothesis gets its choices as bytes. With a seed, its draws would also depend on the constants in imported modules.

    Args:
        random: the source of all choices.
        pieces: the parts of which strings consist.
    """

    def __init__(self, random: Random, pieces: list[str]) -> None:
        self._random = random
        self._texts = st.lists(st.sampled_from(pieces), max_size=4).map("".join)
        self._drawn: list[Any] = []
        self._fuzzer_of = functools.cache(self._make_fuzzer)

    def draw(self, cls: Any) -> Any:
        """Return a message, or None if the bytes did not suffice for it."""
        self._fuzzer_of(cls)(self._random.randbytes(1024))
        return self._drawn.pop() if self._drawn else None

    def _make_fuzzer(self, cls: Any) -> Any:
        @settings(database=None, deadline=None)
        @given(Messages(cls.__module__, unknown_fields=False, texts=self._texts).of(cls))
        def keep(message: Any) -> None:
            self._drawn.append(message)

        return keep.hypothesis.fuzz_one_input  # type: ignore[attr-defined]  # `given` adds it


def _extensions_of(cls: Any) -> list[KnownExtension]:
    """Return the extensions of a class by their numbers, without those that share a number."""
    extensions = sorted(known_extensions(cls).values(), key=lambda extension: extension.number)
    uses = Counter(extension.number for extension in extensions)
    return [extension for extension in extensions if uses[extension.number] == 1]


def _unknown_fields(cls: Any) -> SearchStrategy[bytes]:
    """Draw up to two encoded fields whose numbers belong to no field and no extension of the class."""
    taken = {field.number for field in plan_of(cls).fields}
    taken.update(extension.number for extension in known_extensions(cls).values())
    taken.update(getattr(cls, "_utf8_extensions", ()))

    def encoded(number: int, kind: str, value: object) -> bytes:
        while number in taken:
            number = number % MAX_FIELD_NUMBER + 1
        return varint(tag_of(number, SCALARS[kind].wire_type)) + SCALARS[kind].write(value)

    kinds = ("uint64", "fixed32", "fixed64", "bytes")
    fields = [st.builds(encoded, st.integers(1, MAX_FIELD_NUMBER), st.just(kind), _KINDS[kind]) for kind in kinds]
    return st.lists(st.one_of(fields), max_size=2).map(b"".join)


def _merged(parts: Any) -> dict[str, Any]:
    return {name: value for part in parts for name, value in part.items()}


def _packed(message: Any) -> dict[str, Any]:
    return {"type_url": f"type.googleapis.com/{full_name_of(type(message))}", "value": encode(message)}


def _time(parts: tuple[int, int]) -> dict[str, Any]:
    return {"seconds": parts[0], "nanos": parts[1]}


def _show(message: Any, printer: Any, cycle: bool) -> None:
    # Hypothesis would read every attribute of a dataclass, which fails on an unset oneof and sets all other fields.
    if _has_unknown_fields(message):  # `repr` hides them, though they may be why the test fails
        printer.text(f"{type(message).__name__}.FromString({encode(message)!r})")
    else:
        printer.text(repr(message))


def _has_unknown_fields(value: Any) -> bool:
    """Return whether a message, list or dict holds an extension or another unknown field, at any depth."""
    if isinstance(value, betterproto.Message):
        return bool(value._unknown_fields) or _has_unknown_fields(vars(value))
    if isinstance(value, dict):
        value = list(value.values())
    return isinstance(value, list) and any(map(_has_unknown_fields, value))
