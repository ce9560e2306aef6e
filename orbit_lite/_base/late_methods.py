"""Frozen dataclasses whose `==`, `hash` and `repr` are compiled at their first use.

These three take almost half of the time that `dataclass` needs, and a short program uses them for few classes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar, dataclass_transform

T = TypeVar("T")

_LATE = ("__eq__", "__hash__", "__repr__")


class _StandIn:
    """Stands for one of `_LATE` in a class. Its first read puts the real methods in place of all three.

    `dataclass` writes them for a twin of the class. So no thread sees a half-made class, and no lock is needed.
    """

    def __init__(self, cls: Any, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        cls = self._cls
        inherited = {name: getattr(cls, name) for name in ("__dataclass_fields__", "__dataclass_params__")}
        twin = type(cls.__name__, (type("Base", (), inherited),), {"__doc__": "A twin.", "__module__": cls.__module__})
        dataclass(init=False, frozen=True)(twin)
        for name in _LATE:
            if type(vars(cls).get(name)) is _StandIn:
                setattr(cls, name, vars(twin)[name])
        return vars(twin)[self._name].__get__(instance, owner)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen_dataclass(*, kw_only: bool = False, slots: bool = True) -> Callable[[type[T]], type[T]]:
    """Return a decorator like `dataclass(frozen=True, slots=True)`, for a class that every client loads."""

    def decorate(plain: Any) -> Any:
        cls: Any = dataclass(frozen=True, slots=slots, kw_only=kw_only, eq=False, repr=False)(plain)
        cls.__dataclass_params__.eq = True
        cls.__dataclass_params__.repr = True  # pprint reads this
        for name in _LATE:
            if name not in vars(cls):
                setattr(cls, name, _StandIn(cls, name))
        return cls

    return decorate
