"""Proves from a method's bytecode that it cannot change its actor's state, so that the state need not be compared.

Such a method assigns only to local variables, uses nothing of its actor but `self.state`, and names only fields, a few
builtins, constants and simple dataclasses. No class that it can meet runs the user's code when it is read. Anything
that this module does not recognize counts as a possible change, which only costs a comparison of the state.
"""

from __future__ import annotations

import dis
import sys
from collections import defaultdict
from collections.abc import Iterator
from enum import EnumType
from itertools import pairwise
from types import CodeType, FunctionType, MemberDescriptorType
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import IS_KNOWN_PYTHON
from orbit_lite.actors.values.fields import fields_of, hooks_of, is_message, is_record, users_function
from orbit_lite.actors.values.methods import instructions
from orbit_lite.actors.values.snapshot import IMMUTABLE

#: The methods by which Python's containers change.
CHANGING = (
    *("__delitem__", "__iadd__", "__iand__", "__imul__", "__ior__", "__isub__", "__ixor__", "__setitem__", "add"),
    *("append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "insert"),
    *("intersection_update", "move_to_end", "pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault"),
    *("sort", "subtract", "symmetric_difference_update", "update"),
)
#: Attributes of Python's own classes that only read.
_READING = frozenset(
    ("copy", "count", "get", "index", "items", "keys", "most_common", "name", "value", "values", "isoformat")
) | {name for name in dir(str) if not name.startswith(("_", "format"))}
_BUILTINS = frozenset(
    (
        *("abs", "all", "any", "bool", "dict", "enumerate", "float", "frozenset", "int", "isinstance", "iter", "len"),
        *("list", "max", "min", "next", "range", "reversed", "round", "set", "sorted", "str", "sum", "tuple", "zip"),
    )
)
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_NAMING = frozenset(dis.opname[number] for number in dis.hasname)
#: The arguments of BINARY_OP for `+=` and the other in-place operators.
_IN_PLACE = range(13, 26)
_WRITES = ("STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR", "INPLACE_", "MATCH_", "LOAD_BUILD_CLASS")
#: Special methods that never run when an object is only read.
_MAKING = ("__init__", "__post_init__", "__attrs_post_init__", "__setattr__", "__delattr__", "__annotate_func__")
#: Modules whose classes do not change when they are read. `types` is that of `make_dataclass`.
_TRUSTED = sys.stdlib_module_names - {"types"} | {"pydantic"}


@lru_cache(1024)
def is_pure(function: Any, classes: frozenset[type]) -> bool:
    """Return True if an actor method's bytecode proves that the method cannot change the actor's state.

    `classes` are the classes of all objects in the state. The method's arguments are assumed to be JSON values.
    """
    if not IS_KNOWN_PYTHON:  # it may have more instructions that write
        return False
    if type(function) is not FunctionType or function.__closure__ or not function.__code__.co_argcount:
        return False
    defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
    names = _names_read(function.__code__)
    if names is None or not all(type(value) in IMMUTABLE for value in defaults):
        return False
    variables, attributes = names
    values = [function.__globals__[name] for name in variables if name in function.__globals__]
    made = [value for value in values if type(value) not in IMMUTABLE]
    if not (variables - function.__globals__.keys() <= _BUILTINS and all(map(_is_simple, made))):
        return False
    used = classes.union(made)
    known = _READING.union(["state"], *map(_names, used)).difference(CHANGING)
    return attributes <= known and not any(_runs_code(cls, attributes) for cls in used)


def _names_read(code: CodeType) -> tuple[set[str], set[str]] | None:
    """Return the global variables and the attributes that a method reads, or None if it may do more than read."""
    me, variables, attributes = code.co_varnames[0], set(), set()
    if me in code.co_cellvars:
        return None
    for (operation, name), following in pairwise(_instructions(code)):
        if operation == "LOAD_GLOBAL":
            variables.add(name)
        elif operation in _ATTRIBUTES:
            attributes.add(name)
        elif operation in _NAMING or operation.startswith(_WRITES) or (operation == "BINARY_OP" and name in _IN_PLACE):
            return None
        elif "FAST" in operation:
            *others, last = name if isinstance(name, tuple) else (name,)  # one instruction may load two variables
            if me in others or (last == me and following != ("LOAD_ATTR", "state")):
                return None
    return variables, attributes


def _instructions(code: CodeType) -> Iterator[tuple[str, Any]]:
    yield from instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


def _names(cls: type) -> set[str]:
    """Return the names of a class's fields, or of an enum's members."""
    if isinstance(cls, EnumType):
        return set(cls.__members__)
    return {field.name for field in fields_of(cls)} if is_record(cls) or hasattr(cls, "_fields") else set()


def _is_simple(value: Any) -> bool:
    """Return whether the value is an enum class, or a dataclass whose constructor only stores its arguments."""
    if type(value) is EnumType:
        return users_function(value._missing_) is None  # type: ignore[attr-defined]
    if type(value) is not type or not hasattr(value, "__dataclass_fields__") or hasattr(value, "__pydantic_fields__"):
        return False
    has_factories = any(field.factory not in (None, list, dict, set) for field in fields_of(value))
    return not (has_factories or any(hooks_of(value)) or _runs_code(value, _names(value)))


def _runs_code(cls: type, attributes: set[str]) -> bool:
    """Return whether an object of this class may change when it is merely read.

    Reading means applying an operator to it, or getting one of `attributes`. Either may run the user's code, such as a
    property. A defaultdict also changes, because it creates missing items.
    """
    if cls is defaultdict or is_message(cls):  # reading creates their missing items or fields
        return True
    if not is_record(cls):
        attributes = attributes - _names(cls)  # Python has made these descriptors
    for base in cls.__mro__:
        for name, member in vars(base).items() if base.__module__.partition(".")[0] not in _TRUSTED else ():
            if name in attributes and hasattr(type(member), "__get__") and type(member) is not MemberDescriptorType:
                return True
            if name.startswith("__") and name not in _MAKING and callable(member) and users_function(member):
                return True
    return False
