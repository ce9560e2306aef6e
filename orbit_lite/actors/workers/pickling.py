"""Pickles the values and functions that pass between a node and its own worker processes.

That is safe, because nothing from the network or the disk is ever unpickled here.
"""

from __future__ import annotations

import importlib
import io
import os
import pickle
import sys
from functools import reduce
from importlib.machinery import SourceFileLoader
from types import FunctionType, ModuleType
from typing import Any, Final

#: The name under which a worker runs the program's script, so that `if __name__ == "__main__":` is skipped. It is that
#: of multiprocessing, so the worker's own children find the script's functions.
SCRIPT: Final = "__mp_main__"
#: The script's names in a shard, in a plain program, and in a child of multiprocessing.
_SCRIPT_NAMES: Final = ("__orbit_main__", "__main__", SCRIPT)
#: The attributes that lead from a job, a task of Django and a decorator to their function.
_INNER: Final = ("function", "func", "__wrapped__")
_MAX_WRAPPERS: Final = 20

#: For the name of a module, its file and its package.
Modules = dict[str, tuple[str, str]]


class _CallPickler(pickle.Pickler):
    """A pickler that records the modules which the worker must import, and can pickle decorated functions."""

    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL)
        self.modules: Modules = {}

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, (FunctionType, type)) or value is _find:
            return NotImplemented
        module = sys.modules.get(value.__module__)
        file = getattr(module, "__file__", None) or ""
        name = value.__module__
        if name in _SCRIPT_NAMES:
            name = SCRIPT
            if not os.path.isfile(file):
                raise pickle.PicklingError(f"`{value.__qualname__}` is not in a file that a worker could import")
        if file:
            self.modules[name] = file, getattr(module, "__package__", None) or ""
        path = _path_to(value, module)
        return NotImplemented if path is None or not file else (_find, (name, path))


def _path_to(value: Any, module: ModuleType | None) -> list[str] | None:
    """Return the attribute names that lead from a module to a function or class, through decorators, or None."""
    path: list[str] = value.__qualname__.split(".")
    found: object = module
    for name in path:
        found = getattr(found, name, None)
    for _ in range(_MAX_WRAPPERS):
        if found is value:
            return path
        inner = next((name for name in _INNER if hasattr(found, name)), None)
        if inner is None:
            break
        path.append(inner)
        found = getattr(found, inner)
    return None


def _find(module: str, path: list[str]) -> Any:
    return reduce(getattr, path, sys.modules[module])


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        module = local_name(module)
        return _find(module, name.split(".")) if module in sys.modules else super().find_class(module, name)


def local_name(module: str) -> str:
    """Translate a module name from the other process into this process's. Only the main script's name differs."""
    if module not in _SCRIPT_NAMES:
        return module
    return next(name for name in _SCRIPT_NAMES if name in sys.modules)


def pack_call(call: object) -> tuple[bytes, Modules]:
    """Pickle a function with its arguments. Return the bytes, and the modules that a worker must import to read them.

    May raise any Exception.
    """
    file = io.BytesIO()
    pickler = _CallPickler(file)
    pickler.dump(call)
    return file.getvalue(), pickler.modules


def pack(value: object) -> bytes:
    """Return a value as bytes. May raise any Exception."""
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def unpack(data: bytes) -> Any:
    """Unpickle the bytes of `pack` or `pack_call`. May raise any Exception."""
    return _Unpickler(io.BytesIO(data)).load()


def load_module(name: str, file: str, package: str) -> None:
    """Import one of the node's modules in a worker. Raises what the module raises."""
    if name != SCRIPT:
        try:
            importlib.import_module(name)
        except ModuleNotFoundError as error:  # the node may have loaded it by its path, as pytest does
            if not f"{name}.".startswith(f"{error.name}."):
                raise
        else:
            return
        parent = name.rpartition(".")[0]
        while parent:  # pickle imports the packages of a class
            sys.modules.setdefault(parent, ModuleType(parent))
            parent = parent.rpartition(".")[0]
    module = ModuleType(name)
    module.__file__ = file
    module.__package__ = package
    sys.modules[name] = module
    if name == SCRIPT:
        sys.modules["__main__"] = module
    SourceFileLoader(name, file).exec_module(module)
