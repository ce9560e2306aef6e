"""Makes a copy of an actor's state read-only, so that a change which could not be saved raises where it is made."""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Callable
from copy import deepcopy
from functools import cache
from typing import Any, NoReturn

from orbit_lite._base.new_types import FROZEN_DICTS
from orbit_lite.actors.call import current_call
from orbit_lite.actors.values.purity import CHANGING
from orbit_lite.errors import CommitRefused

_log = logging.getLogger("orbit_lite.actors")

_CONTAINERS = (list, dict, set, deque, bytearray)


def refuse_change(*_: object, **__: object) -> NoReturn:
    """Raise CommitRefused, because a task has tried to change a read-only copy of the actor's state.

    A warning is logged too. The error may end a background task that nobody awaits, and would then go unnoticed.
    """
    _log.warning("a task of %s gets CommitRefused: it cannot change the actor now", current_call.get() or "a method")
    raise CommitRefused(
        "this task cannot change the actor now: its method or transaction has failed or only reads, another call or a "
        "transaction has the state, or the actor was deactivated. Await the task in its method, or let it call the "
        "actor through `self.context.actor(…)`",
        retryable=False,
    )


def freeze(value: Any) -> Any:
    """Return an equal value that refuses changes at any depth. The argument is consumed: do not use it afterwards."""
    cls: Any = type(value)
    if isinstance(value, tuple):
        return tuple.__new__(cls, map(freeze, value))
    if cls in FROZEN_DICTS:
        return cls({key: freeze(item) for key, item in value.items()})
    if isinstance(value, _CONTAINERS):
        return _freeze_container(value)
    if _has_fields(cls):
        _convert_fields(value, freeze)
        object.__setattr__(value, "__class__", _frozen_class(cls))
    return value


def thaw(value: Any) -> Any:
    """Replace the frozen parts of a value by ordinary copies, and return it. Its mutable parts keep their identity."""
    cls: Any = type(value)
    if value.__class__ is not cls:
        return deepcopy(value)
    if isinstance(value, tuple):
        return tuple.__new__(cls, map(thaw, value))
    if cls in FROZEN_DICTS:
        return cls({key: thaw(item) for key, item in value.items()})
    if isinstance(value, list | deque | dict):
        for key, item in list(value.items() if isinstance(value, dict) else enumerate(value)):
            if (thawed := thaw(item)) is not item:
                value[key] = thawed
    elif _has_fields(cls):
        _convert_fields(value, thaw)
    return value


def _has_fields(cls: type) -> bool:
    return any(hasattr(cls, name) for name in ("__dataclass_fields__", "__attrs_attrs__", "__pydantic_validator__"))


def _convert_fields(value: Any, convert: Callable[[Any], Any]) -> None:
    bases = type(value).__mro__
    slots = [name for base in bases for name in vars(base).get("__slots__", ()) if not name.startswith("__")]
    for name in (*getattr(value, "__dict__", ()), *slots):
        try:
            object.__setattr__(value, name, convert(object.__getattribute__(value, name)))
        except AttributeError:
            continue  # an empty slot


def _freeze_container(value: Any) -> Any:
    cls: Any = type(value)
    frozen = cls.__new__(_frozen_class(cls))
    if isinstance(value, dict):
        for key, item in value.items():
            cls.__setitem__(frozen, key, freeze(item))
        if isinstance(value, defaultdict):
            frozen.default_factory = value.default_factory
    elif isinstance(value, deque):
        deque.__init__(frozen, map(freeze, value), value.maxlen)
    else:
        cls.__init__(frozen, map(freeze, value) if isinstance(value, list) else value)
    return frozen


@cache
def _frozen_class(cls: Any) -> Any:
    """Return a subclass of `cls` whose instances refuse changes, and report `cls` as their class.

    Copies of these instances are ordinary, mutable instances of `cls`.
    """
    if issubclass(cls, _CONTAINERS):
        members: dict[str, Any] = {name: refuse_change for name in CHANGING if hasattr(cls, name)}
        members["__new__"] = lambda _, *args, **named: cls(*args, **named)
    else:
        members = {"__setattr__": refuse_change, "__delattr__": refuse_change}
        members["__new__"] = lambda _, *args, **named: cls(*args, **named) if args or named else cls.__new__(cls)
    if issubclass(cls, defaultdict):
        members["__missing__"] = _missing
    members["__class__"] = property(lambda _: cls)  # dataclasses compare it, and `replace` calls it
    return type(cls)(cls.__name__, (cls,), {"__slots__": (), "__module__": cls.__module__, **members})


def _missing(values: defaultdict[Any, Any], key: object) -> Any:
    if values.default_factory is None:
        raise KeyError(key)
    return freeze(values.default_factory())
