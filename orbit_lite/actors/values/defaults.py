"""Decides whether a field's default is certainly the same in every run of a program.

Every other default must be saved when it is first used, which costs one write. The result of a function never counts as
constant: the function may read a clock, a setting or a file. For `price: int = settings.PRICE` Python keeps only a
number, so we read the source to see whether a default is a literal.
"""

from __future__ import annotations

import ast
import builtins
import collections
import decimal
import inspect
import math
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import MISSING
from datetime import timedelta
from enum import Enum
from functools import partial
from types import CodeType, FunctionType, NoneType
from typing import Any, get_origin

from orbit_lite._base.annotations import annotations_of
from orbit_lite._base.caches import lru_cache
from orbit_lite._base.new_types import DICTS
from orbit_lite.actors.values.fields import (
    Field,
    config_of,
    fields_of,
    hooks_of,
    is_message,
    is_record,
    users_function,
)

LITERALS = (NoneType, bool, int, float, str, bytes, decimal.Decimal, timedelta)
_CONTAINERS = (list, tuple, set, frozenset, *DICTS, collections.deque, collections.Counter, collections.OrderedDict)
_PLAIN = (*LITERALS, *_CONTAINERS, collections.defaultdict)
COMPUTING = (*_PLAIN, abs, isinstance, len, max, min, range, round, sorted, sum, collections, decimal, math)
#: The functions of dataclasses, attrs and pydantic that take a default.
_DECLARING = ("field", "ib", "Field", "PrivateAttr")


def is_constant(value: Any) -> bool:
    """Return whether a value is a literal, an empty container, or a tuple or dataclass-like object of such values."""
    cls = type(value)
    if issubclass(cls, tuple | frozenset):
        return all(map(is_constant, value))
    if is_record(cls):
        return all(is_constant(getattr(value, field.name, None)) for field in fields_of(cls))
    return value is MISSING or cls in LITERALS or issubclass(cls, Enum) or (cls in _CONTAINERS and not value)


def has_constant_default(field: Field) -> bool:
    """Return True if a field's default is the same in every run of the program, or if the field has no default."""
    return is_constant(field.default) if field.factory is None else makes_constant(field.factory)


def makes_constant(factory: Any) -> bool:
    """Return whether a default factory is certain to make the same value every time.

    Only a class can qualify, never a function. It must be a builtin class such as `list`, a message class, or a
    dataclass-like class. The latter must have only constant defaults, and its constructor must run no user code.
    """
    if not isinstance(cls := get_origin(factory) or factory, type):
        return False
    if cls in _PLAIN or is_message(cls):
        return True
    return _has_fields(cls) and not may_generate(cls) and all(map(has_constant_default, fields_of(cls)))


@lru_cache(1024)
def computed_fields(cls: type) -> frozenset[str]:
    """Return the names of the class's fields whose default is not a literal in the source.

    If the source is not available, no default value counts as a literal.
    """

    def is_literal(field: Field) -> bool:
        if field.default is MISSING:
            inner = get_origin(field.factory) or field.factory
            return not (makes_constant(inner) and computed_fields(inner))
        owner = next((base for base in cls.__mro__ if field.name in annotations_of(base)), cls)
        found = _assignments(sys.modules.get(owner.__module__)).get((owner.__name__, field.name))
        if not found or not is_constant(field.default):
            return False
        return all(_is_literal(node, {*_makers(field.default)}) for node in found)

    fields = fields_of(cls) if _has_fields(cls) and not is_message(cls) else ()
    return frozenset(field.name for field in fields if not is_literal(field))


@lru_cache(256)
def _assignments(module: Any) -> dict[tuple[str, str], list[ast.expr]]:
    """Parse a module's source, and return the expressions that its classes assign to annotated fields as defaults.

    The keys of the result are (class name, field name).
    """
    found = collections.defaultdict(list)
    with suppress(OSError, SyntaxError, TypeError):
        for cls in ast.walk(ast.parse(inspect.getsource(module))):
            if isinstance(cls, ast.ClassDef):
                for line in cls.body:
                    if isinstance(line, ast.AnnAssign) and line.value:
                        found[cls.name, ast.unparse(line.target)].append(line.value)
    return found


def _makers(value: Any) -> Iterator[str]:
    """Yield the names of the classes and enum members that appear when this value is written out in source code.

    For example, `(Decimal("1"), Color.RED)` yields "Decimal" and "Color.RED" among its names.
    """
    cls: type = type(value)
    if not computed_fields(cls):
        yield f"{cls.__name__}.{value.name}" if isinstance(value, Enum) else cls.__name__
    parts = [getattr(value, field.name, None) for field in fields_of(cls)] if is_record(cls) else ()
    for part in value if isinstance(value, tuple | frozenset) else parts:
        yield from _makers(part)


def _is_literal(node: ast.AST, makers: set[str]) -> bool:
    if isinstance(node, ast.Name | ast.Attribute):
        return any(f".{ast.unparse(node)}".endswith(f".{name}") for name in makers)
    parts = [*ast.iter_child_nodes(node)]
    if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in _DECLARING:
        parts = [*node.args, *(keyword for keyword in node.keywords if keyword.arg in ("default", None))]
    return all(_is_literal(part, makers) for part in parts)


def may_generate(cls: type) -> bool:
    """Return whether constructing this class runs user code, such as a validator, that may replace a default."""
    return (
        any(hooks_of(cls))
        or any(attribute.converter for attribute in getattr(cls, "__attrs_attrs__", ()))
        or any(info.validate_default for info in getattr(cls, "__pydantic_fields__", {}).values())
        or bool(config_of(cls).get("validate_default"))
    )


def _has_fields(cls: type) -> bool:
    return is_record(cls) or hasattr(cls, "_field_defaults")


def is_self_contained(factory: Any) -> bool:
    """Return whether a defaultdict's factory depends only on plain data, and not on things such as a clock or a file.

    A factory is code, so it cannot be saved with an actor's state. If this function returns True, the factory is called
    once, and its result is saved in its place. If it returns False, saving the state fails.
    """
    waiting, seen = [factory], set()
    for thing in waiting:
        if id(thing) in seen or is_constant(thing) or any(thing is known for known in COMPUTING):
            continue
        seen.add(id(thing))
        if type(thing) in _CONTAINERS:
            waiting += thing.items() if isinstance(thing, DICTS) else thing
        elif type(thing) is partial:
            waiting += thing.func, thing.args, thing.keywords
        elif type(thing) is FunctionType:
            scope = collections.ChainMap(thing.__globals__, vars(builtins), sys.modules)  # it may import one
            waiting += [scope.get(name) for name in names_in(thing.__code__)]
            waiting += [thing.__defaults__, thing.__kwdefaults__]
            waiting += [cell.cell_contents for cell in thing.__closure__ or ()]
        elif not isinstance(cls := get_origin(thing) or thing, type):
            if getattr(thing, "__name__", "") != "copy" or type(getattr(thing, "__self__", None)) not in _CONTAINERS:
                return False
        elif not (makes_constant(cls) or issubclass(cls, Enum | Exception)):
            if not _has_fields(cls):
                return False
            waiting += [field.factory for field in fields_of(cls)]
            if may_generate(cls):
                waiting += [users_function(member) for base in cls.__mro__ for member in vars(base).values()]
    return True


def names_in(code: CodeType) -> Iterator[str]:
    """Yield the names of the globals and attributes that a code object refers to, also in its nested functions."""
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from names_in(inner)
