"""Keeps programs of earlier releases working. Each old form warns, and names the new one.

A deprecated member stands in its class, with `deprecated` or `Moved`. `old_calls` has the decorators for old arguments,
and `relocated` lists old module paths and names. Longer code is in a module `old_forms` of the package that it serves,
or of the highest package that it needs. `load` imports such a module on first use.
"""

from __future__ import annotations

import functools
import importlib
import sys
import warnings
from collections.abc import Callable
from types import FrameType
from typing import Any, TypeVar, cast

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: The packages whose frames may lie between a user's line and a warning.
_BETWEEN = frozenset({"orbit_lite", "asyncio", "click", "contextlib", "dataclasses", "importlib", "logging"})


def warn(old: str, advice: str) -> None:
    """Issue a DeprecationWarning about `old` at the user's calling line.

    Inside an `orbit-lite` command, print it on stderr instead, since Python would hide the warning.
    """
    text = f"{old} is deprecated: {advice}"
    frame: FrameType | None = sys._getframe()
    level = 1
    while frame is not None and (module := frame.f_globals.get("__name__", "")).partition(".")[0] in _BETWEEN:
        if module.startswith("orbit_lite.cli."):
            print(f"warning: {text}", file=sys.stderr)  # noqa: T201
            return
        level += "importlib._bootstrap" not in frame.f_code.co_filename  # `warnings` skips those frames
        frame = frame.f_back
    warnings.warn(text, DeprecationWarning, stacklevel=level)


def warn_about(function: object, old: str, advice: str) -> None:
    """Issue a DeprecationWarning at the line that defines a user's function, for functions that the library calls."""
    code = getattr(function, "__code__", None)
    if code is None:
        warn(old, advice)
        return
    names = function.__globals__  # type: ignore[attr-defined]
    place = code.co_filename, code.co_firstlineno, names.get("__name__"), names.setdefault("__warningregistry__", {})
    warnings.warn_explicit(f"{old} is deprecated: {advice}", DeprecationWarning, *place)


def deprecated(advice: str) -> Callable[[_Function], _Function]:
    """Return a decorator that makes a function issue a DeprecationWarning with `advice` whenever it is called.

    On a property, write this decorator below `@property`.
    """

    def decorate(function: _Function) -> _Function:
        @functools.wraps(function)
        def warning(*arguments: Any, **named: Any) -> Any:
            warn(function.__qualname__.removesuffix(".__init__"), advice)
            return function(*arguments, **named)

        return cast(_Function, warning)

    return decorate


class Moved:
    """A descriptor for a deprecated attribute, which warns, and reads or writes the attribute that replaces it.

    Args:
        place: the dotted path of the new attribute, such as `config.max_message_size`.
    """

    def __init__(self, place: str) -> None:
        self._place = place
        *self._holders, self._name = place.split(".")

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = f"{owner.__name__}.{name}"

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else getattr(self._holder(instance), self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(self._holder(instance), self._name, value)

    def _holder(self, instance: object) -> object:
        warn(self._old, f"use .{self._place}")
        return functools.reduce(getattr, self._holders, instance)


def load(path: str) -> Any:
    """Import a module that implements deprecated forms, and return it.

    Args:
        path: the module's path below `orbit_lite`, such as `rpc._old_forms`.
    """
    return importlib.import_module(f"orbit_lite.{path}")
