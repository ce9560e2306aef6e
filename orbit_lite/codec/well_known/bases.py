"""The base classes for our versions of protobuf's well-known types, which make all versions interchangeable.

One well-known type has up to three classes: betterproto's, ours for the default style, and ours for `--unset none`.
Our classes derive from betterproto's. An instance of any of the three can be used as either of the others: it passes
`isinstance`, it compares equal, and the encoder takes it.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from typing import Any, Self, TypeVar

import betterproto
import betterproto.lib.google.protobuf as pb
from betterproto.utils import hybridmethod

from orbit_lite.codec import generated
from orbit_lite.codec._json import extensions
from orbit_lite.codec._json.dicts import read_plain, write_plain
from orbit_lite.codec.message import Message
from orbit_lite.codec.plan import CLASSES, converted, raw_state

T = TypeVar("T")

#: Our classes, by their full name and by whether they are nullable.
_CLASSES: dict[tuple[str, bool], type[Any]] = {}

#: For each of our classes, the class of betterproto that it derives from.
_ORIGINS: dict[type, type] = {}


@typing.dataclass_transform(eq_default=False)
def well_known(name: str) -> Callable[[type[T]], type[T]]:
    """Return a decorator that declares a class as our version of the type `google.protobuf.{name}`."""
    full_name = f"google.protobuf.{name}"

    def declare(cls: Any) -> Any:
        generated.message(full_name)(cls)
        del CLASSES[full_name]  # that registry is for classes from a schema
        _CLASSES[full_name, generated.NullableMessage in cls.__mro__] = cls
        _ORIGINS[cls] = getattr(pb, name)
        return cls

    return declare


def class_named(full_name: str, *, nullable: bool) -> type[Any] | None:
    """Return the class for a message's full name, or None if it is unknown.

    The known classes are protobuf's well-known types, and all generated classes that have been imported.

    Args:
        nullable: for a well-known type, whether to prefer the class whose unset fields read as None. Code that is
            generated with `--unset none` uses that class.
    """
    return _CLASSES.get((full_name, nullable)) or _CLASSES.get((full_name, False)) or CLASSES.get(full_name)


def full_name_of(cls: type) -> str:
    """Return the name of a message class in its .proto file. Raises TypeError if the class does not know it."""
    if name := extensions.full_name_of(cls):
        return name
    raise TypeError(f"{cls.__name__} does not know its name in the .proto file: make it with `orbit-lite generate`")


class WellKnown(Message):
    """The base of our classes of the well-known types."""

    @classmethod
    def __subclasshook__(cls, subclass: type) -> bool:
        return True if _ORIGINS.get(cls) in subclass.__mro__ else NotImplemented

    def __eq__(self, other: object) -> bool:
        if type(self) in _ORIGINS and type(other) is not type(self) and isinstance(other, type(self)):
            other = converted(other, type(self))
        return super().__eq__(other)

    __hash__ = None


class PlainJson(WellKnown):
    """The base of Struct, ListValue and Value, which stand for a plain dict, list and value."""

    # pydantic sees only the dataclass. Without this, it would read a plain dict as an empty Struct.
    __pydantic_config__ = {"extra": "forbid"}  # noqa: RUF012

    def to_dict(self, casing: Any = betterproto.Casing.CAMEL, include_default_values: bool = False) -> Any:
        """Return the plain dict, list or value. Numbers are floats. Raises ValueError for NaN and infinity."""
        return write_plain(self)

    @hybridmethod
    def from_dict(cls: type[Self], value: Any) -> Self:  # type: ignore[misc]  # noqa: N805
        """Return the message for a plain dict, list or value. Raises ValueError for anything that JSON cannot hold."""
        return read_plain(cls, value)

    @from_dict.instancemethod  # type: ignore[no-redef]
    def from_dict(self, value: Any) -> Self:
        state = raw_state(type(self).from_dict(value))
        raw_state(self).clear()
        raw_state(self).update(state)
        return self


class PlainDict(PlainJson):
    """The base class of Struct. It converts plain Python values in `fields` to Value messages."""

    def __post_init__(self) -> None:
        # betterproto's `Struct.from_dict` keeps plain values in `fields`, and `converted` brings them here.
        given = raw_state(self).get("fields")
        if isinstance(given, Mapping) and not all(isinstance(value, pb.Value) for value in given.values()):
            cls: Any = self._orbit_fields["fields"].cls
            fields = {key: value if isinstance(value, cls) else cls.from_dict(value) for key, value in given.items()}
            raw_state(self)["fields"] = fields
