"""Finds the class of a step's saved exception in the code that is deployed now.

An exception whose class is not loaded comes back as an instance of a base class. That is right for a class that a step
imports or creates on demand, since the workflow's code cannot name that class. But if a class has moved, its base class
would send the run into another `except` clause, so the run pauses instead. This module tells the two cases apart
without importing anything.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.util import find_spec
from typing import Any, NamedTuple

from orbit_lite._base.lazy_imports import resolved
from orbit_lite._base.runtime.program import variables_of
from orbit_lite.actors.raised import CLASSES, subclasses_of
from orbit_lite.actors.saved_names import saved_name


class ClassMoved(Exception):
    """Raised when the class of a step's saved exception has moved to another module, or was removed.

    The message is a sentence fragment. It is meant to be shown after the words "the step has raised".
    """

    def __init__(self, module: str, name: str) -> None:
        super().__init__(
            f"`{module}.{name}`, and that class has moved or is gone: keep it under its old name too, in a module that "
            "the program imports, until such runs have ended"
        )


class Reader(NamedTuple):
    """Describes the workflow code that receives a saved exception.

    Attributes:
        module: the name of the workflow's module. An exception's class may have been saved as part of `__main__`. If
            that script is now imported instead of run, as by `actors check`, the class is looked up in this module.
        is_same_program: whether it is certain that there has been no deploy since the exception was saved.
    """

    module: str
    is_same_program: bool


def importable_names(cls: type) -> list[str]:
    """Return the names of an exception class and of its bases, if they can be looked up in their modules.

    Built-in classes, and classes that a function creates, are left out.
    """
    bases = [base for base in cls.__mro__ if base.__module__ != "builtins"]
    return [base.__qualname__ for base in bases if _look_up(base.__module__, base.__qualname__) is base]


def locate_classes(attributes: dict[str, Any], importable: list[str] | None, reader: Reader) -> str:
    """Find the class of a saved exception in today's code, and write the class's current name into `attributes`.

    Args:
        attributes: the exception's attributes, as `write_exception` has saved them.
        importable: the `importable_names` of the class when the exception was saved; None for releases up to 0.3.0.
        reader: the workflow code that receives the exception.

    Returns:
        The name of the exception's own class, or "" if its module does not have that class.

    Raises:
        ClassMoved: the class has moved or was removed.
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
    """Return whether an exception class and its bases have the saved names, ignoring their modules."""
    if cls.__qualname__ != name:
        return False
    own_bases = [saved_name(base)[1] for base in cls.__mro__[1:] if Exception in base.__mro__[1:]]
    return own_bases == [base for _, base in bases]


def _look_up(module: str, qualified_name: str) -> type | None:
    """Return the exception class that a loaded module has under a name."""
    outer, *inner = qualified_name.split(".")
    found = resolved(variables_of(sys.modules.get(module)), outer)
    for name in inner:
        found = getattr(found, name, None)
    return found if isinstance(found, type) and issubclass(found, Exception) else None


def _exists(module: str) -> bool:
    """Return whether a module is imported or could be imported, without importing it."""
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
