"""Finds the class of a saved exception in today's code.

A class that is not loaded comes back as its base. That is right for a class that a step imports or creates on demand,
since the workflow's code cannot name it. But a class that has moved would send the run into another `except` clause,
so then the run pauses. Nothing is imported to tell the two apart.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.util import find_spec
from typing import Any, NamedTuple

from orbit_lite._actors.raised import CLASSES, saved_name, subclasses_of
from orbit_lite._runtime.program import variables_of


class ClassMoved(Exception):
    """Its text completes "the step has raised"."""

    def __init__(self, module: str, name: str) -> None:
        super().__init__(
            f"`{module}.{name}`, and that class has moved or is gone: keep it under its old name too, in a module that "
            "the program imports, until such runs have ended"
        )


class Reader(NamedTuple):
    """The code that gets a saved exception.

    Attributes:
        module: that of its workflow. It stands for `__main__` where a script is imported, as by `actors check`.
        is_same_program: there has surely been no deploy since the exception was saved.
    """

    module: str
    is_same_program: bool


def importable_names(cls: type) -> list[str]:
    """Return the names of a class and its bases that their modules have, unlike classes that a function creates."""
    bases = [base for base in cls.__mro__ if base.__module__ != "builtins"]
    return [base.__qualname__ for base in bases if _look_up(base.__module__, base.__qualname__) is base]


def locate_classes(attributes: dict[str, Any], importable: list[str] | None, reader: Reader) -> str:
    """Put the present name of an exception's class into its saved attributes. Raises ClassMoved.

    Args:
        attributes: as `write_exception` has them.
        importable: its `importable_names` when it was saved; None for releases up to 0.3.0.
        reader: the code that gets it.

    Returns:
        The name of the exception's own class, if its module has that class.
    """
    classes = attributes.get(CLASSES, [])
    for index, (module, name) in enumerate(classes):
        if module.partition(".")[0] == "orbit_lite":  # see `saved_name`
            break
        found = _look_up(module, name)
        if found is None and module == "__main__":
            found = _look_up(reader.module, name)
        if found is not None:
            classes[index] = saved_name(found)  # the saved name may be an alias by now
            return found.__name__ if index == 0 else ""
        if importable is not None and name in importable and module in sys.modules:
            raise ClassMoved(module, name)
        if (importable is None or name in importable) and not _exists(module):
            raise ClassMoved(module, name)

        # Its module is not imported yet, or a function creates the class.
        homes = {cls.__module__ for cls in subclasses_of(Exception) if _is_namesake(cls, name, classes[index + 1 :])}
        if module in homes:
            break
        if homes and not reader.is_same_program:
            raise ClassMoved(module, name)
    return ""


def _is_namesake(cls: type, name: str, bases: list[list[str]]) -> bool:
    """Return whether a class and all its bases have the saved names, in whichever modules."""
    if cls.__qualname__ != name:
        return False
    own_bases = [saved_name(base)[1] for base in cls.__mro__[1:] if Exception in base.__mro__[1:]]
    return own_bases == [base for _, base in bases]


def _look_up(module: str, qualified_name: str) -> type | None:
    """Return the exception class that a loaded module has under a name."""
    outer, *inner = qualified_name.split(".")
    found = variables_of(sys.modules.get(module)).get(outer)
    for name in inner:
        found = getattr(found, name, None)
    return found if isinstance(found, type) and issubclass(found, Exception) else None


def _exists(module: str) -> bool:
    """Return whether a module is loaded, or could be."""
    if module in sys.modules:
        return True
    package, *inner = module.split(".")
    if package in sys.modules:
        folders = variables_of(sys.modules[package]).get("__path__")
    else:
        spec = find_spec(package)
        if spec is None:
            return False
        folders = spec.submodule_search_locations
    for name in inner:
        spec = PathFinder.find_spec(name, list(folders or ()))  # unlike `find_spec`, it imports no parent
        if spec is None:
            return False
        folders = spec.submodule_search_locations
    return True
