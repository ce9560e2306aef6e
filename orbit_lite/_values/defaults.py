"""Whether a default is the same in every run of a program.

Calling a factory twice does not tell: `date.today` gives the same all day, and a coin does half of the time. So this
looks at everything that the factory's code names. Whatever it does not know counts as changing, which costs one write.
"""

from __future__ import annotations

import builtins
import dis
import sys
from collections.abc import Iterable, Iterator
from dataclasses import MISSING
from datetime import date, datetime
from enum import Enum
from functools import lru_cache, partial
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, get_origin
from uuid import UUID

from orbit_lite._values.fields import fields_of, hooks_of, is_record
from orbit_lite._values.messages import codec_of

#: Modules whose classes make equal values from equal arguments, unless one of `_CHANGING` is called.
_MODULES = frozenset({"builtins", "collections", "datetime", "decimal", "fractions", "pathlib", "uuid", "zoneinfo"})
_CHANGING = frozenset({"now", "utcnow", "today", "astimezone", "cwd", "home"})
_FUNCTIONS = (abs, all, any, divmod, isinstance, len, max, min, round, sorted, sum)
#: Modules whose functions do nothing but compute.
_COMPUTING = ("copy", "dataclasses", "math", "re")


def is_constant(thing: object) -> bool:
    """Return whether a value, or what a function or class makes, is certainly the same in every run."""
    return _search([thing], None)


def has_constant_hooks(cls: type) -> bool:
    """Return whether the class's constructor and validators certainly do the same in every run."""
    return _search(hooks_of(cls), cls)


def _search(things: Iterable[object], owner: type | None) -> bool:
    try:
        return _Search().all(things, owner)
    except Exception:  # noqa: BLE001  # a lazy proxy, as web frameworks have them, may raise when anyone looks at it
        return False


class _Search:
    def __init__(self) -> None:
        self._seen: dict[int, object] = {}

    def all(self, things: Iterable[object], owner: type | None = None) -> bool:
        return all(self.is_constant(thing, owner) for thing in things)

    def is_constant(self, thing: Any, owner: type | None = None) -> bool:
        """owner: the class of a method."""
        if id(thing) in self._seen or thing is MISSING or isinstance(thing, Enum):
            return True
        self._seen[id(thing)] = thing
        if any(thing is known for known in _FUNCTIONS) or getattr(thing, "__module__", "") in _COMPUTING:
            return True
        if isinstance(cls := get_origin(thing) or thing, type):
            return self._class(cls)
        match thing:
            case FunctionType():
                return self._function(thing, owner)
            case MethodType(__self__=type() as cls) if is_record(cls):
                return self._class(cls) and self.is_constant(thing.__func__, cls)
            case BuiltinFunctionType() | MethodType(__func__=dict.copy | list.copy | set.copy):  # PyPy has methods
                return thing.__name__ == "copy" and self.is_constant(thing.__self__)
            case partial():
                return self.all([thing.func, thing.args, thing.keywords])
            case dict():
                return self.all([*thing, *thing.values(), getattr(thing, "default_factory", None)])
            case list() | tuple() | set() | frozenset():
                return self.all(thing)
        if is_record(type(thing)):
            return self.all(getattr(thing, field.name, None) for field in fields_of(type(thing)))
        return _is_known(type(thing)) and not (callable(thing) or hasattr(thing, "__next__") or _looks_made(thing))

    def _class(self, cls: type) -> bool:
        if codec_of(cls) is not None:
            return True
        if is_record(cls) or hasattr(cls, "_field_defaults"):
            defaults = [part for field in fields_of(cls) for part in (field.default, field.factory)]
            return self.all([*defaults, *hooks_of(cls)], cls)
        return _is_known(cls) or issubclass(cls, Enum | BaseException)

    def _function(self, function: FunctionType, owner: type | None) -> bool:
        if (names := _names(function.__code__)) is None:
            return False
        variables, attributes = names
        try:
            used = [cell.cell_contents for cell in function.__closure__ or ()]
        except ValueError:  # a variable that has no value yet
            return False
        used += [function.__globals__.get(name, getattr(builtins, name, None)) for name in variables]
        used += [function.__defaults__, function.__kwdefaults__]
        for holder in [owner, *used]:
            if isinstance(holder, ModuleType):
                used += [vars(holder)[name] for name in attributes if name in vars(holder)]
            elif isinstance(holder, type) and not _is_known(holder):
                members = [getattr(holder, name, None) for name in attributes]
                used += [member for member in members if callable(member) or hasattr(member, "__next__")]
        modules = [thing for thing in used if isinstance(thing, ModuleType)]
        if any(isinstance(vars(module).get(name), ModuleType) for module in modules for name in attributes):
            return False
        return self.all((thing for thing in used if not isinstance(thing, ModuleType) and thing is not owner), owner)


def _is_known(cls: type) -> bool:
    return cls.__module__.partition(".")[0] in _MODULES


def _looks_made(value: object) -> bool:
    """Return whether the value looks as if its module made it at import, as in `since: datetime = datetime.now()`."""
    if isinstance(value, datetime):
        return value.microsecond not in (0, datetime.max.microsecond)  # noqa: DTZ901
    if isinstance(value, date):
        return abs((value - date.today()).days) <= 1  # noqa: DTZ011
    return isinstance(value, UUID) and value.version in (1, 4, 6, 7)


def instructions(code: CodeType) -> Iterator[tuple[str, Any]]:
    """Yield the operation of each instruction, and the variable or attribute if it names one."""
    if sys.implementation.name != "pypy":
        yield from ((instruction.opname, instruction.argval) for instruction in dis.get_instructions(code))
        return
    # PyPy's `dis` reads the arguments as CPython numbers them, and so gives wrong names.
    high, cells = 0, code.co_cellvars + code.co_freevars
    for number, low in zip(code.co_code[::2], code.co_code[1::2], strict=True):
        operation, index = dis.opname[number], high << 8 | low
        high = index if operation == "EXTENDED_ARG" else 0
        names = code.co_names if number in dis.hasname else cells if operation == "STORE_DEREF" else None
        names = code.co_varnames if number in dis.haslocal else names
        yield operation, None if names is None else names[index]


@lru_cache(1024)
def _names(code: CodeType) -> tuple[frozenset[str], frozenset[str]] | None:
    """Return the global variables and all names that the code uses; None if that shows already that it may change."""
    variables, names = set(), set(code.co_names)
    for operation, name in instructions(code):
        if operation in ("IMPORT_NAME", "STORE_GLOBAL") or (operation == "STORE_DEREF" and name in code.co_freevars):
            return None
        if operation == "LOAD_GLOBAL":
            variables.add(name)
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            if (found := _names(inner)) is None:
                return None
            variables |= found[0]
            names |= found[1]
    return None if names & _CHANGING else (frozenset(variables), frozenset(names))
