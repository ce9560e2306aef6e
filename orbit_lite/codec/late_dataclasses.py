"""Make a generated class a dataclass only when somebody asks for its fields. A program uses few classes of a large API.

Until then, the class has a stand-in for each attribute that `dataclass` would add. The codec itself never reads those:
it takes the fields from `_orbit_declared`, which has each `DeclaredField` by its name.
"""

from __future__ import annotations

import dataclasses
from typing import Any, ClassVar

from orbit_lite._base.annotations import annotations_of
from orbit_lite.codec.message import Message
from orbit_lite.codec.nullable import NullableMessage
from orbit_lite.codec.plan import UNSET, DescribedField

#: What `dataclass` adds to a class, apart from the defaults of its fields.
_OF_DATACLASSES = ("__dataclass_fields__", "__dataclass_params__", "__match_args__")

#: The bases of a class that inherits no field.
_BASES_WITHOUT_FIELDS = ((Message,), (NullableMessage,))

_OPTIONS = frozenset(DescribedField.__dataclass_fields__)

#: An extra entry for `__dataclass_fields__`, by which `dataclasses.replace` keeps a message's unknown fields: `replace`
#: passes every entry to the constructor. `fields` and `asdict` hide it, since `dataclass` has not made it.
_UNKNOWN_FIELDS: Any = dataclasses.field(default=b"")
_UNKNOWN_FIELDS.name = "_unknown_fields"
_UNKNOWN_FIELDS.type = ClassVar[bytes]


class DeclaredField:
    """A field with the arguments of `generated.field`. It reads as its default until its class's first use."""

    __slots__ = ("_described", "_empty", "_kind", "_options", "number")

    def __init__(self, number: int, kind: str, empty: Any, options: dict[str, Any]) -> None:
        self.number = number
        self._kind = kind
        self._empty = empty
        self._options = options
        self._described: DescribedField | None = None
        if options and not _OPTIONS.issuperset(options):
            self.described()  # raises, so that a module from a later release fails at its import

    def __get__(self, message: object, owner: type | None = None) -> object:
        if callable(self._empty):
            return UNSET
        return None if self._options.get("optional") else self._empty

    def described(self) -> DescribedField:
        """Return betterproto's metadata of the field."""
        if self._described is None:
            self._described = DescribedField(self.number, self._kind, **self._options)
        return self._described

    def for_dataclass(self) -> Any:
        """Return the field as `dataclass` needs it."""
        metadata = {"betterproto": self.described()}
        if callable(self._empty):
            return dataclasses.field(default_factory=self._empty, metadata=metadata)
        return dataclasses.field(default=self.__get__(None), metadata=metadata)


class _StandIn:
    """Stands for one of `_OF_DATACLASSES` in a class. Its first read puts the real attributes in place of all three.

    `dataclass` works on a twin of the class. So no thread sees a half-made class, and no lock is needed.
    """

    __slots__ = ("_cls", "_name")

    def __init__(self, cls: Any, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, message: object, owner: type | None = None) -> object:
        cls = self._cls
        members = {name: field.for_dataclass() for name, field in cls._orbit_declared.items()}
        # `dataclass` looks the module up, and that of the class may have left `sys.modules` by now.
        members |= {"__annotations__": annotations_of(cls), "__doc__": cls.__doc__, "__module__": "builtins"}
        twin = type(cls.__name__, (), members)
        _apply_dataclass(twin, nullable=NullableMessage in cls.__mro__)
        for name in _OF_DATACLASSES:
            if type(vars(cls).get(name)) is _StandIn:
                setattr(cls, name, getattr(twin, name))
        return getattr(cls, self._name)


def make_dataclass(cls: Any) -> None:
    """Make a message class a dataclass. That happens at once only if the class may inherit fields."""
    declared = {name: value for name, value in vars(cls).items() if type(value) is DeclaredField}
    if cls.__bases__ in _BASES_WITHOUT_FIELDS:
        cls._orbit_declared = declared
        for name in _OF_DATACLASSES:
            setattr(cls, name, _StandIn(cls, name))
        return
    for name, field in declared.items():
        setattr(cls, name, field.for_dataclass())
    _apply_dataclass(cls, nullable=NullableMessage in cls.__mro__)


def _apply_dataclass(cls: Any, *, nullable: bool) -> None:
    dataclasses.dataclass(init=False, eq=False, repr=False)(cls)
    if nullable:
        cls.__dataclass_fields__[_UNKNOWN_FIELDS.name] = _UNKNOWN_FIELDS
