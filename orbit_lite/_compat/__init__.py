"""Keeps programs of earlier releases working. Each old form warns, and names the new one.

`table` lists the old forms. A package calls `restore` once, which puts them in their places. Their code is in the
module here that has the package's name, and loads on first use. Where only a value tells old from new, or a call is too
frequent for a wrapper, the library's own code asks `load` for that module.
"""

from __future__ import annotations

import functools
import importlib
import sys
import warnings
from collections.abc import Callable, Mapping
from importlib.machinery import ModuleSpec
from types import FrameType, ModuleType
from typing import Any, TypeVar, cast

from orbit_lite._compat import table
from orbit_lite._compat.relocated import RELOCATED

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: The packages whose frames may lie between a user's line and a warning.
_BETWEEN = frozenset({"orbit_lite", "asyncio", "click", "contextlib", "dataclasses", "importlib", "logging"})


def warn(old: str, advice: str) -> None:
    """Warn at the user's line that `old` is deprecated. A command says it on stderr, since Python would hide it."""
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
    """Warn at the definition of a user's function that the library calls."""
    code = getattr(function, "__code__", None)
    if code is None:
        warn(old, advice)
        return
    names = function.__globals__  # type: ignore[attr-defined]
    place = code.co_filename, code.co_firstlineno, names.get("__name__"), names.setdefault("__warningregistry__", {})
    warnings.warn_explicit(f"{old} is deprecated: {advice}", DeprecationWarning, *place)


def deprecated(advice: str) -> Callable[[_Function], _Function]:
    """Return a decorator that lets a function warn at each call. Put it below `@property`."""

    def decorate(function: _Function) -> _Function:
        @functools.wraps(function)
        def warning(*arguments: Any, **named: Any) -> Any:
            warn(function.__qualname__.removesuffix(".__init__"), advice)
            return function(*arguments, **named)

        return cast(_Function, warning)

    return decorate


class Moved:
    """A deprecated attribute that reads and writes another one. place: such as `config.max_message_size`."""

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


def load(package: str) -> Any:
    """Return the module with the old forms of a package, such as `rpc`."""
    return importlib.import_module(f"{__name__}.{package}")


def restore(name: str) -> None:
    """Give a package, and the classes that it offers, their old forms. Call it at the end of its `__init__.py`."""
    module, package = sys.modules[name], name.rpartition(".")[2]
    if names := table.NAMES.get(package):
        vars(module)["__all__"] += names
        vars(module)["__getattr__"] = functools.partial(_old_name, name, names)
    for old in table.MODULES.get(package, "").split():
        _MODULES.add(f"{name}.{old}")


def _old_name(module: str, names: Mapping[str, str], name: str) -> object:
    for home, offered in table.ADMIN_NAMES.items() if module == "orbit_lite.services" else ():
        if name in offered.split():
            return getattr(importlib.import_module(f"orbit_lite.{home}"), name)
    if name not in names:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    if name in sys._getframe(1).f_code.co_names:  # `import *` and tools ask for all names, and need not use this one
        warn(f"{module}.{name}", names[name])
    return getattr(load(module.rpartition(".")[2]), name)


class _Modules:
    """Keeps old module paths importable. Python asks it only for modules that have no file.

    A module that has moved is the new module. One that is gone gives the names of its package.
    """

    def __init__(self) -> None:
        self._gone: set[str] = set()

    def add(self, path: str) -> None:
        if path in sys.modules:
            self._forward(sys.modules[path])
            return
        self._gone.add(path)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in self._gone and _new_path(name) is None:
            return None
        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]  # a Loader by its methods

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        if (path := _new_path(name)) is None:
            vars(module)["__all__"] = sys.modules[name.rpartition(".")[0]].__all__
            self._forward(module)
            return
        new = importlib.import_module(path)
        if name in self._gone:  # an earlier release had other names there
            vars(module).update({key: value for key, value in vars(new).items() if key[0] != "_" or key == "__all__"})
            self._forward(module)
            return
        warn(f"the module {name}", f"its code is in {path}, which is private: import public names from orbit_lite")
        if hasattr(new, "__path__"):  # in a real package Python would find the files, and run them a second time
            vars(module)["__getattr__"] = functools.partial(getattr, new)
        else:
            sys.modules[name] = new

    def _forward(self, module: ModuleType) -> None:
        package = sys.modules[module.__name__.rpartition(".")[0]]

        def find(name: str) -> object:
            if name not in package.__all__:
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            if name in sys._getframe(1).f_code.co_names:
                warn(f"{module.__name__}.{name}", f"import it from {package.__name__}")
            return getattr(package, name)

        vars(module)["__getattr__"] = find


def _new_path(name: str) -> str | None:
    package, _, old = name.partition(".")
    return f"{package}.{RELOCATED[old]}" if package == "orbit_lite" and old in RELOCATED else None


_MODULES = _Modules()
sys.meta_path.append(_MODULES)
