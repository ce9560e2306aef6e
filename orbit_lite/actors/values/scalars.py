"""Converters of numbers, texts, enums and literals."""

from __future__ import annotations

from enum import Enum
from types import NoneType
from typing import Any, get_args

from orbit_lite.actors.model.json_values import as_builtin
from orbit_lite.actors.values.base import Converter, Run, misfit
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.json import write_json


def _float(value: Any) -> float:
    if isinstance(value, float):
        return float.__float__(value)
    return float(value) if abs(value) <= 2**53 else int(value)  # a float would round it


#: Type → the types accepted for it, and the function that makes JSON of them. bool comes before its base, int.
SCALARS: dict[type, tuple[Any, Any]] = {
    NoneType: (NoneType, lambda _: None),
    bool: (bool, bool),
    int: (int, int),
    float: ((float, int), _float),
    str: (str, str.__str__),
}


def of_scalar(cls: type) -> Converter:
    """Return the converter of None, bool, int, float or str, or of a subclass of one of these."""
    base = next(base for base in SCALARS if issubclass(cls, base))
    passing, exactly = SCALARS[base]

    def dump(value: Any, _: Run) -> Any:
        if not isinstance(value, passing):
            value = as_builtin(value)
            if not isinstance(value, passing):
                raise misfit(cls, value)
        return exactly(value)

    def load(value: Any, _: Run) -> Any:
        if not isinstance(value, passing) or (type(value) is bool and base is not bool):
            raise misfit(cls, value)
        return exactly(value) if cls is base else cls(value)

    return Converter(dump, load, cls, frozenset({cls} & SCALARS.keys()), is_text=base is str)


def _written(member: Enum) -> Any:
    """Return the JSON of an enum member: its value, or its name if the value is not JSON."""
    try:
        write_json(member.value).encode()
    except (TypeError, ValueError):
        return member.name
    return _listed(member.value)


def _listed(value: Any) -> Any:
    if isinstance(value, Enum):
        return _listed(value.value)
    return [_listed(item) for item in value] if isinstance(value, tuple | list) else value


def of_enum(cls: type[Enum]) -> Converter:
    """Return the converter of an enum or of flags."""
    written = {member.name: _written(member) for member in cls.__members__.values()}
    members = {write_json(value): cls[name] for name, value in written.items()}
    if len(members) < len(written):
        raise ConfigurationError(f"two members of {cls.__name__} look the same in JSON")
    is_plain = all(type(member.value) in SCALARS and member.value == written[member.name] for member in cls)

    def dump(value: Any, _: Run) -> Any:
        if not isinstance(value, cls):
            equal = [member for member in cls if member == value]  # as "red" for a member of a StrEnum
            if not equal:
                raise misfit(cls, value)
            value = equal[0]
        return written.get(value.name, value.value)  # flags can be combined

    def load(value: Any, _: Run) -> Any:
        if not is_plain and (text := write_json(value)) in members:
            return members[text]
        try:
            return cls(value)
        except ValueError as error:
            raise Misfit(f"is refused: {error}") from error

    return Converter(dump, load, cls, is_text=all(type(value) is str for value in written.values()))


def of_literal(annotation: Any) -> Converter:
    """Return the converter between the values of a `Literal` annotation and JSON."""
    choices = [(arg, _written(arg) if isinstance(arg, Enum) else arg) for arg in get_args(annotation)]
    if any(isinstance(arg, bytes) for arg, _ in choices):
        raise ConfigurationError(f"no JSON stands for {annotation}")

    def choose(value: Any, side: int) -> tuple[Any, Any]:
        equal = [choice for choice in choices if choice[side] == value]
        if not equal:
            raise misfit(annotation, value)
        return next((choice for choice in equal if type(choice[side]) is type(value)), equal[0])  # 1 equals True

    is_text = all(type(written) is str for _, written in choices)
    return Converter(lambda value, _: choose(value, 0)[1], lambda value, _: choose(value, 1)[0], is_text=is_text)
