"""Brings the user's classes and objects to another shard, which shares no memory with shard 0.

Plain data is copied. Everything else travels by name: the shard imports the module, and takes what has this name there.
"""

from __future__ import annotations

import dataclasses
import importlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import reduce
from importlib.machinery import SourceFileLoader
from types import ModuleType
from typing import Any, Final

from orbit_lite._base.runtime.user_code import describe_failure
from orbit_lite.errors import ConfigurationError, SerializationError
from orbit_lite.node.shards.packing import pack, unpack

_MAIN: Final = "__main__"
#: The name under which a shard runs the program's script, so that `if __name__ == "__main__":` is skipped.
_SCRIPT: Final = "__orbit_main__"
#: Most levels of nesting in plain data. Deeper data may contain itself.
_DEEPEST: Final = 100


@dataclass(frozen=True, slots=True)
class Named:
    """A reference to an object by its module and name, which another shard can import.

    Attributes:
        file: the module's file, if the module is the main program.
    """

    module: str
    name: str
    file: str = ""


@dataclass(frozen=True, slots=True)
class Copied:
    """An instance of a user's dataclass, in a form that another shard can rebuild: its class and its fields."""

    cls: Named
    fields: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Registration:
    """An actor class and the arguments of its constructor, converted by `export` so that other shards can load them."""

    cls: object
    given: Mapping[str, object]


def registration_of(cls: type, given: Mapping[str, object]) -> Registration:
    """Export an actor class and its constructor's arguments for other shards.

    Raises ConfigurationError if another shard could not load them.
    """
    values = {
        name: export(value, f"register({cls.__name__}, {name}=…)", cls.__module__) for name, value in given.items()
    }
    return Registration(export(cls, f"actor class {cls.__name__}"), values)


def export(value: Any, what: str, near: str = _MAIN) -> Any:
    """Convert a value to a form that can be sent to another shard, which rebuilds the value with `load`.

    Plain data is copied. Most other values are sent as the name under which the other shard can import them.

    Args:
        what: how error messages name the value.
        near: the first module whose global variables are searched for the value, if the value has no name of its own.

    Raises:
        ConfigurationError: the value is neither plain data nor importable.
    """
    if _is_plain(value):
        return unpack(pack(value))  # a copy, since actors may change it before a shard is replaced
    name = getattr(value, "__qualname__", "<")
    if "<" not in name and not hasattr(value, "__self__"):
        return _named(value.__module__, name, what)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value) if field.init}
        if _is_plain(fields):
            return Copied(export(type(value), what), export(fields, what))
    for module in (near, type(value).__module__, _MAIN):
        for name, found in getattr(sys.modules.get(module), "__dict__", {}).items():
            if found is value:
                return _named(module, name, what)
    raise ConfigurationError(
        f"{what} cannot reach the node's other shards, which share no memory with this one. Define it at the top level "
        "of a module, so that each shard can import it"
    )


def _is_plain(value: Any, depth: int = 0) -> bool:
    """Return whether the value, and everything in it, can be copied to another shard without changing its type."""
    kind = type(value)
    if kind in (dict, list, tuple, set, frozenset):
        parts = value.items() if kind is dict else value
        return depth < _DEEPEST and all(_is_plain(part, depth + 1) for part in parts)
    try:
        return type(unpack(pack(value))) is kind
    except (SerializationError, RecursionError):
        return False


def _named(module: str, name: str, what: str) -> Named:
    if module != _MAIN:
        return Named(module, name)
    main = sys.modules[_MAIN]
    file = getattr(main, "__file__", None) or "<"
    if file.startswith("<"):
        raise ConfigurationError(
            f"{what} is not in a file, so the node's other shards cannot import it: move it to one"
        )
    is_module = main.__spec__ is not None and main.__spec__.name != _MAIN  # python -m
    return Named(main.__spec__.name if main.__spec__ and is_module else _SCRIPT, name, file)


def load(exported: object) -> Any:
    """Rebuild or import a value in this shard, from the result of `export`. Raises ConfigurationError."""
    if isinstance(exported, Copied):
        return load(exported.cls)(**exported.fields)
    if not isinstance(exported, Named):
        return exported
    place = exported.file or exported.module
    try:
        module = _import(exported)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(f"each shard imports {place}, which failed: {describe_failure(error)}") from error
    try:
        return reduce(getattr, exported.name.split("."), module)
    except AttributeError as error:
        raise ConfigurationError(
            f"each shard imports {place}, but that does not define {exported.name}: define it at the top level, "
            'outside of `if __name__ == "__main__":`'
        ) from error


def _import(named: Named) -> ModuleType:
    main = sys.modules[_MAIN]
    if named.file and getattr(main, "__file__", None) == named.file:
        return main  # this shard is a thread of the program
    if named.module != _SCRIPT or _SCRIPT in sys.modules:
        return importlib.import_module(named.module)
    loader = SourceFileLoader(_SCRIPT, named.file)
    script = sys.modules[_SCRIPT] = ModuleType(_SCRIPT)
    script.__file__ = named.file
    loader.exec_module(script)
    return script
