"""Adds a step to the imports of two other packages, which offer no hook of their own.

grpclib's `Server` must honour the `__guard__` of a service, or it would serve everybody. A service may derive from
anybody's class or from none, so only the server can see every guard. So its constructor is wrapped. That happens when
the program imports it, since the import takes long. Services without a guard are passed on unchanged.

betterproto imports two modules that it rarely needs, and that take a tenth of a short program's start. Python 3.15 is
told to load them at their first use. dateutil also loads with the first class that may need it, since the program may
lose its files later.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import wraps
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed.importlib import MetaPathFinderProtocol

_SERVER = "grpclib.server"
_BETTERPROTO = "betterproto"
_DATEUTIL = "dateutil.parser"
_WATCHED = (_SERVER, _BETTERPROTO) if sys.version_info >= (3, 15) else (_SERVER,)

#: The first is for `betterproto.__version__`, and the second for times in the dicts of betterproto's own classes.
_LATE_FOR_BETTERPROTO = ("betterproto._version", _DATEUTIL)


def install() -> None:
    """Watch the imports from now on. If grpclib's server is loaded already, wrap its constructor at once."""
    sys.meta_path.insert(0, _Finder())
    if sys.modules.get(_SERVER) is not None:
        _wrap_constructor(importlib.import_module(_SERVER))  # waits if another thread is still importing it


class _Finder:
    """Lets the other finders find the watched modules, and adds a step to their loaders."""

    _is_asking = False  # Python holds its import lock while it asks a finder

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name not in _WATCHED or self._is_asking:  # another finder may ask this one in turn
            return None
        self._is_asking = True
        try:
            for finder in self._next_finders():
                spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
                if spec is not None:
                    spec.loader = _Loader(spec.loader)  # type: ignore[assignment]
                    return spec
        finally:
            self._is_asking = False
        return None

    def _next_finders(self) -> list[MetaPathFinderProtocol]:
        """Return the finders after this one, or all if the host has put this one behind a finder of its own."""
        finders = list(sys.meta_path)
        return finders[finders.index(self) + 1 :] if self in finders else finders


class _Loader:
    """Stands in for the loader of a watched module, until that module runs."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        if module.__name__ == _BETTERPROTO:
            module.__lazy_modules__ = _LATE_FOR_BETTERPROTO
        self._loader.exec_module(module)
        if module.__name__ == _SERVER:
            _wrap_constructor(module)
        else:
            _load_dateutil_with_classes(module.Message)


def _load_dateutil_with_classes(base: Any) -> None:
    """Import dateutil when the program defines a message class with betterproto's fields, which ours do not have."""
    from dataclasses import Field  # noqa: PLC0415  # slow to load, and betterproto has loaded it by now

    def on_subclass(cls: Any, /, **keywords: object) -> None:
        super(base, cls).__init_subclass__(**keywords)
        if Field in map(type, vars(cls).values()) and not cls.__module__.startswith(("betterproto.", "orbit_lite.")):
            with suppress(ImportError, OSError):  # the class may have no times
                importlib.import_module(_DATEUTIL)

    base.__init_subclass__ = classmethod(on_subclass)


def _wrap_constructor(module: ModuleType) -> None:
    """Wrap the constructor of grpclib's own class. The program may have put a subclass or a mock in its place."""
    for cls in getattr(getattr(module, "Server", None), "__mro__", ()):
        if (cls.__module__, cls.__name__) == (_SERVER, "Server"):
            _honour_guards(cls)


def _honour_guards(server_class: Any) -> None:
    construct = server_class.__init__
    if hasattr(construct, "_honours_guards"):
        return

    @wraps(construct)
    def construct_with_guards(self: object, handlers: Iterable[object], *arguments: Any, **options: Any) -> None:
        construct(self, [_guarded(service) for service in handlers], *arguments, **options)

    vars(construct_with_guards)["_honours_guards"] = True
    server_class.__init__ = construct_with_guards


def _guarded(service: object) -> object:
    if getattr(service, "__guard__", None) is None:
        return service
    return importlib.import_module("orbit_lite.rpc.server.grpclib.handlers").GuardedService(service)
