"""Keeps programs of earlier releases working. Each old form warns, and names the new one.

`table` lists the old forms. A package calls `restore` once, which puts them in their places. Their code is in the
module here that has the package's name, and loads on first use. Where only a value tells old from new, or a call is too
frequent for a wrapper, the library's own code asks `load` for that module.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from importlib.machinery import ModuleSpec
from inspect import Parameter, Signature
from operator import attrgetter
from types import FrameType, ModuleType
from typing import Any, TypeVar

from orbit_lite._compat import table
from orbit_lite._compat.relocated import RELOCATED

_Entry = TypeVar("_Entry")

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
    restore_members(name, package)


def restore_members(name: str, package: str) -> None:
    """Give the old members that are listed for a package to those of its classes that this module has loaded."""
    module = sys.modules[name]

    def entries(rows: Mapping[str, Mapping[str, _Entry]]) -> Iterator[tuple[Any, str, str, _Entry]]:
        for path, entry in rows.get(package, {}).items():
            owner, _, member = path.rpartition(".")
            if path.partition(".")[0] in vars(module):
                yield attrgetter(owner)(module) if owner else module, member, path, entry

    for owner, member, path, place in entries(table.MOVED):
        setattr(owner, member, _moved(path, place))
    for owner, member, path, advice in entries(table.PROPERTIES):
        setattr(owner, member, _property(package, path, advice))
    for owner, member, path, advice in entries(table.METHODS):
        method = _method(_Code(package, member), path, advice)
        setattr(owner, member, staticmethod(method) if path in table.STATIC else method)
    for owner, member, _, (adapter, is_old) in entries(table.CALLS):
        setattr(owner, member, _with_old_calls(getattr(owner, member), _Code(package, adapter), is_old))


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


def _moved(old: str, place: str) -> property:
    """Return an attribute that reads and writes another one."""
    holder, _, name = place.rpartition(".")

    def find(instance: object) -> object:
        warn(old, f"use .{place}")
        return attrgetter(holder)(instance) if holder else instance

    return _Alias(lambda self: getattr(find(self), name), lambda self, value: setattr(find(self), name, value))


def _property(package: str, old: str, advice: str) -> property:
    """Return an attribute that the function NAME reads, and set_NAME writes if there is one."""
    name = old.rpartition(".")[2]

    def use(function: str, *arguments: object) -> Any:
        warn(old, advice)
        if not hasattr(load(package), function):
            raise AttributeError(f"{old} cannot be set")
        return getattr(load(package), function)(*arguments)

    return _Alias(functools.partial(use, name), functools.partial(use, f"set_{name}"))


class _Alias(property):
    """An old attribute."""


class _Code:
    """A function of this package that loads on first use. `inspect` follows `__wrapped__` to it."""

    def __init__(self, package: str, name: str) -> None:
        self._package = package
        self._name = name

    @functools.cached_property
    def __wrapped__(self) -> Any:
        return getattr(load(self._package), self._name)

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.__wrapped__(*arguments, **named)


def _method(code: _Code, old: str, advice: str) -> Callable[..., Any]:
    def method(*arguments: Any, **named: Any) -> Any:
        warn(f"{old}()", advice)
        return code(*arguments, **named)

    vars(method)["__wrapped__"] = code
    return method


def _with_old_calls(new: Any, adapter: _Code, is_old: table.IsOld) -> Callable[..., Any]:
    """Return the function `new`, which gives the calls that `is_old` picks to `adapter(new, …)`."""

    def call(*arguments: Any, **named: Any) -> Any:
        return adapter(new, *arguments, **named) if is_old(arguments, named) else new(*arguments, **named)

    async def call_async(*arguments: Any, **named: Any) -> Any:
        return await call(*arguments, **named)

    both = functools.wraps(new)(call_async if inspect.iscoroutinefunction(new) else call)
    both.__kwdefaults__ = new.__kwdefaults__  # type: ignore[attr-defined]
    both.__wrapped__ = _Both(new, adapter)
    return both


class _Both:
    """A function and its adapter, as `inspect` sees them."""

    def __init__(self, new: Callable[..., Any], adapter: _Code) -> None:
        self.__wrapped__ = new
        self._adapter = adapter

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.__wrapped__(*arguments, **named)

    @property
    def __signature__(self) -> Signature:
        """The parameters of both. One is required only if both require it."""
        signature = inspect.signature(self.__wrapped__)
        new = dict(signature.parameters)
        old = {p.name: p for p in list(inspect.signature(self._adapter).parameters.values())[1:]}
        places = [[name for name, p in each.items() if p.kind < p.VAR_POSITIONAL] for each in (new, old)]
        order = places[1] if places[1][: len(places[0])] == places[0] else places[0]
        merged = []
        for name in dict.fromkeys([*order, *new, *(name for name, p in old.items() if p.kind != p.VAR_KEYWORD)]):
            p = new.get(name) or old[name]
            if p.kind == p.VAR_POSITIONAL:
                continue
            if p.kind != p.VAR_KEYWORD:
                kind = min(p.kind, p.POSITIONAL_OR_KEYWORD) if name in order else Parameter.KEYWORD_ONLY
                is_required = name in new and name in old and old[name].default is p.empty
                p = p.replace(kind=kind, default=None if p.default is p.empty and not is_required else p.default)
            merged.append(p)
        return signature.replace(parameters=sorted(merged, key=attrgetter("kind")))
