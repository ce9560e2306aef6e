"""Keeps the lazy imports of Python 3.15 from hiding anything. On an earlier Python, these functions do nothing."""

from __future__ import annotations

import importlib
import sys
import types
from collections.abc import Callable
from typing import Any

_sys: Any = sys
_LAZY_IMPORT = getattr(types, "LazyImportType", None)
_OWN_PACKAGES = ("orbit_lite", "orbit_proto")
#: The names of generated modules. Their imports make other packages' messages known, as `Any` needs them.
GENERATED_MODULES: set[str] = set()


class _EagerFilter:
    """Makes the imports of the library and of generated code eager, and asks the program's filter about others."""

    def __init__(self, inner: Callable[..., object] | None) -> None:
        self._inner = inner

    def __call__(self, importer: str | None, *imported: object) -> object:
        if (importer or "").partition(".")[0] in _OWN_PACKAGES or importer in GENERATED_MODULES:
            return False
        return self._inner is None or self._inner(importer, *imported)


def keep_own_imports_eager() -> None:
    """Exempt the library from `-X lazy_imports=all`.

    Some of its imports register something, and a locked-down host may forbid imports once a server runs.
    """
    if _LAZY_IMPORT is not None and _sys.get_lazy_imports() == "all":
        present = _sys.get_lazy_imports_filter()
        if not isinstance(present, _EagerFilter):
            _sys.set_lazy_imports_filter(_EagerFilter(present))


def resolved(variables: dict[str, Any], variable: str) -> Any:
    """Return a variable from a module's `__dict__`, or None if it is missing. A lazy import is carried out.

    A lazy import of a module that is not installed stays as it is, since that is how programs declare an optional
    dependency. Any other error of the import is raised.
    """
    value: Any = variables.get(variable)
    if type(value) is not _LAZY_IMPORT:
        return value
    waiting = set(_sys.lazy_modules)
    try:
        variables[variable] = target = value.resolve()  # the import may have put a submodule under this name
    except ModuleNotFoundError as error:
        if any(_is_within(name, error.name) for name in waiting):
            return value
        raise
    return target


def import_waiting(is_wanted: Callable[[str], bool]) -> None:
    """Import each module that waits for its first use, if `is_wanted` accepts the name of its top-level package."""
    tried: set[str] = set()
    while waiting := set(getattr(sys, "lazy_modules", ())) - tried:
        tried |= waiting
        wanted = [name for name in sorted(waiting) if is_wanted(name.partition(".")[0])]
        for name in wanted:
            _bind_namesakes(name)
        for name in wanted:
            _import_if_module(name)


def _bind_namesakes(name: str) -> None:
    """Carry out each `lazy from .mail import mail` on the way to a module. Else the module would take that name."""
    parts = name.split(".")
    for depth in range(1, len(parts)):
        parent = ".".join(parts[:depth])
        _import_if_module(parent)
        resolved(getattr(sys.modules.get(parent), "__dict__", {}), parts[depth])


def _import_if_module(name: str) -> None:
    try:
        importlib.import_module(name)
    except ModuleNotFoundError as error:
        if not _is_within(name, error.name):  # `lazy from stock import Stock` also lists "stock.Stock"
            raise


def _is_within(name: str, package: str | None) -> bool:
    return f"{name}.".startswith(f"{package}.")
