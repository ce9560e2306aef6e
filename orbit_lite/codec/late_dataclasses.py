"""Make a generated class a dataclass only when somebody asks for its fields. A program uses few classes of a large API.

Until then, the class has a stand-in for each attribute that `dataclass` would add. The codec itself never reads those:
it takes the fields from `_orbit_declared`, which has each `DeclaredField` by its name.
"""

from __future__ import annotations

import dataclasses
from typing import Any, ClassVar

from orbit_lite._base.annotations import annotations_of
from orbit_lite.codec.nullable import NullableMessage
from orbit_lite.codec.plan import UNSET, DescribedField

#: What `dataclass` adds to a class, apart from the defaults of its fields.
_OF_DATACLASSES = ("__dataclass_fields__", "__dataclass_params__", "__match_args__")

_OPTIONS = frozenset(DescribedField.__dataclass_fields__)
_NO_OPTIONS: dict[str, Any] = {}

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
        self._options = options or _NO_OPTIONS  # the garbage collector would visit each empty dict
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
    """Stands for one of `_OF_DATACLASSES` in all classes. A read puts the real attributes in place of all three."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, message: object, owner: type) -> object:
        for cls in owner.__mro__:
            if vars(cls).get(self._name) is self:  # another thread may have replaced it by now
                _finish(cls)
        return getattr(owner, self._name)


_STAND_INS = {name: _StandIn(name) for name in _OF_DATACLASSES}


def make_dataclass_later(cls: Any) -> None:
    """Let a message class with DeclaredFields become a dataclass when somebody first looks for that."""
    cls._orbit_declared = {name: value for name, value in vars(cls).items() if type(value) is DeclaredField}
    for name, stand_in in _STAND_INS.items():
        setattr(cls, name, stand_in)


def _finish(cls: Any) -> None:
    """Replace the stand-ins of a class.

    `dataclass` works on a twin of the class. So no thread sees a half-made class, and no lock is needed.
    """
    inherited = {name: getattr(super(cls, cls), name, None) for name in _OF_DATACLASSES}
    members = {name: field.for_dataclass() for name, field in cls._orbit_declared.items()}
    # `dataclass` looks the module up, and that of the class may have left `sys.modules` by now.
    members |= {"__annotations__": annotations_of(cls), "__doc__": cls.__doc__, "__module__": "builtins"}
    twin: Any = type(cls.__name__, (type("Base", (), inherited),), members)
    dataclasses.dataclass(init=False, eq=False, repr=False)(twin)
    if NullableMessage in cls.__mro__:
        twin.__dataclass_fields__[_UNKNOWN_FIELDS.name] = _UNKNOWN_FIELDS
    for name, stand_in in _STAND_INS.items():
        if vars(cls).get(name) is stand_in:
            setattr(cls, name, getattr(twin, name))
