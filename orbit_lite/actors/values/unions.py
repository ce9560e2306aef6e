"""The converter of a union.

A member is written as `{"Order": …}`, unless it is plain JSON or a literal, or the only member besides None.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from types import NoneType
from typing import Any, Literal, get_args, get_origin

from orbit_lite.actors.model.json_values import as_builtin
from orbit_lite.actors.values.base import Converter, Run, misfit
from orbit_lite.actors.values.changes.members import widening
from orbit_lite.actors.values.plain import Misfit, constraints_of, name_of, plain_of
from orbit_lite.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class _Member:
    """One member of a union.

    Attributes:
        tag: The name under which its values are written, as in `{"Order": …}`; None if they are written bare.
    """

    converter: Converter
    tag: str | None


def of_union(
    annotation: Any, args: Sequence[Any], build: Callable[..., Converter], default: Any, field: str | None
) -> Converter:
    """Return the converter of a union.

    Args:
        args: The union's members. None of them is an alias or a union.
        build: Returns the converter of a member.
        default: The factory of the field's default, if there is one.
        field: The field's name, or None. With a name, the converter also reads values that were saved before their type
            joined the union. Such values lack the tag that names their type, as in `{"Order": …}`.
    """
    others = [arg for arg in args if arg is not NoneType]
    if len(others) == 1:
        return _of_optional(build(others[0], default))
    members = [_Member(build(arg), tag_of(arg)) for arg in args]
    tagged = {member.tag: member.converter for member in members if member.tag is not None}
    bare = [member.converter for member in members if member.tag is None]
    kinds = [kind for plain in map(plain_of, args) if plain is not None for kind in plain.kinds & {list, dict}]
    if len(tagged) + len(bare) < len(members) or len(set(kinds)) < len(kinds):
        raise ConfigurationError(f"two members of {name_of(annotation)} look the same in JSON")
    if tagged and dict in kinds:
        raise ConfigurationError(f"JSON cannot tell the members of {name_of(annotation)} apart: one is any object")
    as_is = frozenset[type]().union(*(converter.as_is for converter in bare))
    orders: dict[type, list[_Member]] = {}

    def dump(value: Any, run: Run) -> Any:
        cls, depth = type(value), run.depth
        if cls in as_is:
            return value
        if cls not in orders:
            builtin = as_builtin(value)
            if type(builtin) is not cls:
                return dump(builtin, run)
            orders[cls] = sorted(members, key=lambda member: _distance(cls, member.converter.cls))
        errors = []
        for member in orders[cls]:
            try:
                written = member.converter.dump(value, run)
            except Misfit as error:
                errors.append(error)
                run.depth = depth
            else:
                return written if member.tag is None else {member.tag: written}
        raise errors[0] if orders[cls][0].converter.cls is cls else misfit(annotation, value)

    def load(value: Any, run: Run) -> Any:
        if type(value) in as_is:
            return value
        if isinstance(value, dict) and len(value) == 1 and (tag := next(iter(value))) in tagged:
            return tagged[tag].load(value[tag], run)
        for converter in bare:
            try:
                return converter.load(value, run)
            except Misfit:
                continue
        raise misfit(annotation, value)

    is_text = not tagged and all(converter.is_text for converter in bare)
    if field is not None and tagged:
        return Converter(dump, widening(field, {tag: one.load for tag, one in tagged.items()}, load))
    return Converter(dump, load, as_is=as_is, is_text=is_text)


def tag_of(member: Any) -> str | None:
    """Return the tag under which a union writes this member, such as "Order"; None if the member needs no tag."""
    if constraints_of(member):
        member = get_args(member)[0]
    if get_origin(member) is Literal:
        enums = [type(arg).__name__ for arg in get_args(member) if isinstance(arg, Enum)]
        return enums[0] if enums else None
    return name_of(get_origin(member) or member) if plain_of(member) is None else None


def _distance(cls: type, member: type | None) -> float:
    """Rank how well a member of a union matches a value of class `cls`. A lower result is a better match.

    The rank is the member's position in `cls.__mro__`, and members that are not in it come last. Pass None as `member`
    for a `Literal`. It ranks after `cls` itself, but before the base classes.
    """
    if member is None:
        return 0.5
    return cls.__mro__.index(member) if member in cls.__mro__ else len(cls.__mro__)


def _of_optional(inner: Converter) -> Converter:
    def dump(value: Any, run: Run) -> Any:
        if value is None:
            return None
        if (written := inner.dump(value, run)) is None:
            raise Misfit("looks the same as None in JSON")
        return written

    def load(value: Any, run: Run) -> Any:
        return None if value is None else inner.load(value, run)

    return Converter(dump, load, as_is=inner.as_is | {NoneType})
