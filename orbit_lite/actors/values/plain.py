"""Recognizes annotations whose values are already JSON, such as `list[int]`, and quickly checks that a value fits.

Most methods take and return only such plain values, which need no conversion (see `forms`).
"""

from __future__ import annotations

import sys
from collections import abc
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from types import NoneType, UnionType
from typing import Annotated, Any, ForwardRef, Literal, NewType, Union, get_args, get_origin

from orbit_lite._base.annotations import resolve
from orbit_lite.actors.model.unknown_fields import has_unknown
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.model import Json
from orbit_lite.model.json import kind_of, parse_strictly, write_json

_SCALARS: dict[object, frozenset[type]] = {
    None: frozenset({NoneType}),
    NoneType: frozenset({NoneType}),
    bool: frozenset({bool}),
    int: frozenset({int}),
    float: frozenset({float, int}),  # PEP 484: an int is a float
    str: frozenset({str}),
}
_CONTAINERS: dict[object, type] = {
    list: list,
    abc.Sequence: list,
    abc.Collection: list,
    abc.Iterable: list,
    dict: dict,
    abc.Mapping: dict,
    abc.MutableMapping: dict,
}


class Misfit(ValueError):
    """A value does not fit its annotation. The message says what is wrong.

    Attributes:
        place: The path to the part that does not fit, such as `[3].price`.
    """

    place = ""


@dataclass(frozen=True, slots=True)
class Plain:
    """Checks values against an annotation whose values are already JSON, such as `list[int]`.

    Attributes:
        name: The annotation as error messages show it.
        kinds: The types that a value may have.
        items: For `list` and `dict`, the check of their items.
    """

    name: str
    kinds: frozenset[type]
    items: Mapping[type, Plain] = field(default_factory=dict)

    def fits(self, value: object) -> bool:
        """Return whether the value fits the annotation."""
        kind = type(value)
        if kind not in self.kinds:
            return False
        inside = self.items.get(kind)
        if inside is None:
            return True
        values: Iterable[object] = value.values() if isinstance(value, dict) else value  # type: ignore[assignment]  # a list
        if inside.items:
            return all(map(inside.fits, values))
        return inside.kinds.issuperset(map(type, values))

    def check(self, value: Any) -> Any:
        """Return the value if it fits the annotation, or else raise Misfit."""
        if self.fits(value):
            return value
        if has_unknown(value):  # it was sent as a message, and is taken as plain JSON
            return self.check(parse_strictly(write_json(value)))
        raise Misfit(f"must be {self.name}, not {shown(value)}")


@dataclass(frozen=True, eq=False)
class Constraints:
    """The items of an `Annotated`'s metadata that restrict its values, such as `Gt(0)`."""

    remarks: tuple[Any, ...]


@dataclass(frozen=True)
class Named:
    """A forward reference (a type's name in quotes), by which a recursive type alias refers to itself.

    Attributes:
        module: The module in which to look up the name.
        prepare: Normalizes the annotation that the name stands for. It is the function `hints.prepared`.
    """

    name: str
    module: str
    prepare: Callable[[Any, str], Any]

    def value(self) -> Any:
        """Return the annotation that the name stands for. Raises ConfigurationError if the name is undefined."""
        try:
            hint = resolve(self.name, getattr(sys.modules.get(self.module), "__dict__", {}))
        except NameError as error:
            raise ConfigurationError(f"{error}; define it at the top level of {self.module}") from error
        return self.prepare(getattr(hint, "__value__", hint) if get_origin(hint) is None else hint, self.module)

    def __str__(self) -> str:
        return self.name


#: Any JSON value. It is never checked.
ANYTHING = Plain("a JSON value", frozenset({NoneType, bool, int, float, str, list, dict}))


def plain_of(annotation: object, within: tuple[Named, ...] = ()) -> Plain | None:
    """Return the check for an annotation whose values are already JSON, or None if its values need converting.

    Args:
        within: The recursive aliases that enclose the annotation.
    """
    if isinstance(annotation, Named):  # unless it allows all JSON, only its converter can check the values
        whole = ANYTHING if annotation in within else plain_of(annotation.value(), (*within, annotation))
        return whole if whole is None or whole is ANYTHING else Plain(annotation.name, frozenset())
    if annotation is Any or annotation is object or _is_json(annotation):
        return ANYTHING
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        return plain_of(args[0], within)
    if isinstance(annotation, NewType):
        return plain_of(annotation.__supertype__)
    if origin in (Union, UnionType):
        return _union(annotation, args, within)
    name = name_of(annotation)
    if annotation in _SCALARS:
        return Plain(name, _SCALARS[annotation])
    kind = _CONTAINERS.get(annotation if origin is None else origin)
    if kind is None:
        return None
    if kind is dict and args and (args[0].__origin__ if constraints_of(args[0]) else args[0]) is not str:
        return None
    inside = plain_of(args[-1], within) if args else ANYTHING
    if inside is None:
        return None
    return Plain(name, frozenset({kind}), {} if inside is ANYTHING else {kind: inside})


def constraints_of(annotation: object) -> list[Constraints]:
    """Return the constraints in the metadata of an `Annotated` type, without those of nested types.

    The annotation must already have been normalized by `hints.prepared`.
    """
    return [remark for remark in getattr(annotation, "__metadata__", ()) if isinstance(remark, Constraints)]


def _is_json(annotation: object) -> bool:
    """Return whether the annotation is the quoted name "Json", by which the type alias `Json` refers to itself."""
    return isinstance(annotation, ForwardRef) and annotation.__forward_arg__ in ("Json", Json)


def _union(annotation: object, args: tuple[object, ...], within: tuple[Named, ...]) -> Plain | None:
    kinds: set[type] = set()
    items: dict[type, Plain] = {}
    for arg in args:
        part = plain_of(arg, within)
        if part is None or (part.kinds & kinds & {list, dict}):  # `forms` tells two kinds of lists apart
            return None
        kinds |= part.kinds
        items |= part.items
    if kinds == ANYTHING.kinds and not items:
        return ANYTHING
    return Plain(name_of(annotation), frozenset(kinds), items)


def name_of(annotation: object) -> str:
    """Return an annotation as it is written in a program, without the names of modules."""
    if annotation is None or annotation is NoneType:
        return "None"
    if isinstance(annotation, type) and not get_args(annotation):
        return annotation.__name__
    args = get_args(annotation)
    if get_origin(annotation) in (Union, UnionType):
        return " | ".join(map(name_of, args))
    if found := constraints_of(annotation):
        return f"Annotated[{', '.join([name_of(args[0]), *map(repr, found[-1].remarks)])}]"
    if get_origin(annotation) is Literal:
        return f"Literal[{', '.join(map(repr, args))}]"
    if args:
        inside = ", ".join("..." if arg is ... else name_of(arg) for arg in args)
        return f"{name_of(get_origin(annotation))}[{inside}]"
    return str(annotation).removeprefix("typing.")


def shown(value: object) -> str:
    """Return a short description of a value for an error message."""
    if isinstance(value, str):
        return f"the text {quote(value, 40)!r}"
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    if isinstance(value, int) and value.bit_length() > 128:
        return "a large integer"  # Python refuses to write the largest ones
    return quote(repr(value), 40) if isinstance(value, int | float | NoneType) else f"a {kind_of(value)}"
