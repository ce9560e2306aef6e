"""Refuse an assignment to a field's JSON or .proto name, or to a oneof's name, whose value would never be sent.

Each such name gets a descriptor on the message class. So a class needs no `__setattr__` hook for this, and an
assignment to a field costs nothing more.
"""

from __future__ import annotations

from collections.abc import Mapping
from inspect import getattr_static
from typing import Any, NoReturn

import betterproto

_ABSENT = object()


class _OtherName:
    """The descriptor for a name that is no field in Python.

    Args:
        meaning: what the name stands for, and what to write instead.
        method: the method of all messages that has this name, such as `load`, or `_ABSENT`. It stays readable.
    """

    __slots__ = ("_meaning", "_method", "_name")

    def __init__(self, name: str, meaning: str, method: Any) -> None:
        self._name = name
        self._meaning = meaning
        self._method = method

    def __get__(self, message: object, owner: type) -> object:
        if self._method is _ABSENT:
            self._refuse(owner)
        return self._method.__get__(message, owner)

    def __set__(self, message: object, value: object) -> NoReturn:
        self._refuse(type(message))

    def _refuse(self, cls: type) -> NoReturn:
        raise AttributeError(f"{cls.__name__} has no field {self._name!r}. {self._meaning}")


def refuse_names(cls: type, meanings: Mapping[str, str]) -> frozenset[str]:
    """Make a message class refuse assignments to some names, and return those that it refuses.

    A name stays as it is if the program's class defines it, for example as a property.

    Args:
        meanings: the error's advice for each name.
    """
    refused = set()
    for name, meaning in meanings.items():
        found = getattr_static(cls, name, _ABSENT)
        if not isinstance(found, _OtherName):  # otherwise a base class refuses it already
            if found is not _ABSENT and not _is_method_of_messages(cls, name):
                continue
            setattr(cls, name, _OtherName(name, meaning, found))
        refused.add(name)
    return frozenset(refused)


def listed_names(message: object) -> list[str]:
    """Return a message's names for `dir`, without those that only refuse. Programs read each name that `dir` lists."""
    cls = type(message)
    return [
        name
        for name in object.__dir__(message)
        if not isinstance(getattr_static(cls, name, None), _OtherName) or hasattr(cls, name)
    ]


def _is_method_of_messages(cls: type, name: str) -> bool:
    """Return whether a name is a public method that the class has inherited from betterproto or this library."""
    owner = next((base for base in cls.__mro__ if name in vars(base)), object)
    is_inherited = owner is betterproto.Message or owner.__module__.startswith("orbit_lite.codec.")
    return is_inherited and not name.startswith("_") and hasattr(vars(owner)[name], "__get__")
