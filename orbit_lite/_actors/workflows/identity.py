"""Describes what a step does, in texts that are the same in every process. `history` compares them with saved ones."""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from hashlib import sha256
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any
from uuid import UUID

from orbit_lite._actors.proxy import Proxy
from orbit_lite._actors.workflows.history import Request
from orbit_lite._values.fields import fields_of, is_record
from orbit_lite._values.texts import TEXTS
from orbit_lite.model import AddressableReference

#: Levels of an argument that `StepRow.digest` covers.
_DEPTH = 7
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})


def describe(request: Request, function: Any, args: Sequence[Any], named: Mapping[str, Any], instance: object) -> None:
    """Set a request's digest, values, shape, target and hint. instance: the actor, whose attributes are no values."""
    plain = repr([_plain(args, _DEPTH), _plain(named, _DEPTH) if named else []])
    request.digest = _digest(plain)
    if "Ellipsis" in plain:
        names: set[str] = set()
        skipped = {id(one) for one in (instance, *getattr(instance, "__dict__", {}).values()) if is_record(type(one))}
        request.values = _digest(_whole([args, named], names, skipped))
        request.shape = _digest(repr(sorted(names)))
    hint = [_function(one) for one in (function, *args[:1]) if callable(one)]  # `transact` gets a function
    for one in (getattr(function, "__self__", None), *args, *named.values()):
        if (
            one is not instance
            and not isinstance(one, enum.Enum | ModuleType)
            and hasattr(one, "__dict__")
            and not callable(one)
        ):  # its numbers may be counters
            hint += sorted(f"{name}={item}" for name, item in vars(one).items() if type(item) in (str, UUID))
    if (actor := _actor_of(getattr(function, "__self__", None))) is not None:
        request.target = _digest(str(actor.key.value))
        hint.append(actor.addressable_type)  # a type may be renamed
    request.hint = _digest(" ".join(hint))


def _digest(text: str) -> str:
    return sha256(text.encode(errors="backslashreplace")).hexdigest()[:12]


def _actor_of(value: Any) -> AddressableReference | None:
    """Return the actor of a proxy or an ActorRef."""
    if isinstance(value, Proxy):
        return value._reference
    return getattr(value, "reference", None) if hasattr(type(value), "_caller") else None


def _function(function: Any) -> str:
    """Return a function's name, and the values bound to it that it cannot change."""
    bound = [getattr(function, "__self__", None)]
    if isinstance(function, FunctionType):
        bound += function.__defaults__ or ()
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                if function.__name__ == "<lambda>" or not isinstance(cell.cell_contents, int | float):  # a counter
                    bound.append(cell.cell_contents)
    fixed = [one for one in bound if one is not None and one.__class__.__hash__ not in (None, object.__hash__)]
    return f"{getattr(function, '__name__', '')} {fixed and _whole(fixed, set(), set())}"


def _plain(value: object, depth: int) -> object:
    """Return the part of an argument that stays the same when a class gains a field."""
    if isinstance(value, enum.Enum):
        value = value.value
    if type(value) in _SCALARS:
        return value
    if depth and isinstance(value, list | tuple):
        return [item if type(item) in _SCALARS else _plain(item, depth - 1) for item in value]
    if isinstance(value, UUID | Decimal | date | time | timedelta):
        return str(value)
    if depth and isinstance(value, dict | set | frozenset):
        items = value.items() if isinstance(value, dict) else value
        return sorted(repr(_plain(item, depth - 1)) for item in items)
    return ...


def _whole(value: Any, names: set[str], skipped: set[int]) -> str:
    """Return all of a value as text, and add its fields to `names`. Other objects, such as clients, have no text."""
    if (plain := _plain(value, 0)) is not ...:
        return repr(plain)
    if isinstance(value, (str, int, float, *TEXTS)):
        return repr(str(value))
    if (actor := _actor_of(value)) is not None:
        return repr(str(actor.key.value))
    if id(value) in skipped:
        return ""
    skipped = skipped | {id(value)}  # it may contain itself
    if is_record(type(value)):
        value = {field.name: getattr(value, field.name, None) for field in fields_of(type(value))}
        names.add(" ".join(sorted(value)))
    elif isinstance(value, SimpleNamespace):
        value = vars(value)
    if not isinstance(value, list | tuple | dict | set | frozenset):
        return ""
    items = [_whole(item, names, skipped) for item in (value.items() if isinstance(value, dict) else value)]
    return f"[{','.join(items if isinstance(value, list | tuple) else sorted(items))}]"
