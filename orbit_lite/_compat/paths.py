"""Lets programs import the old paths of the modules in `relocated`."""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

from orbit_lite._compat import warn
from orbit_lite._compat.relocated import PICKLED, RELOCATED, old_places

_NEW_PATHS = {f"orbit_lite.{old}": f"orbit_lite.{new}" for old, new in (RELOCATED | PICKLED).items()}


class OldPaths:
    """An import finder and loader for the old paths of modules that have moved.

    It must come first in `sys.meta_path`. An old package's folder may still exist with only `__pycache__` in it, and
    Python's own finder would import that folder as an empty package.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # Each is a package without a folder, so that the old paths below it come here, too.
        return ModuleSpec(name, self, is_package=True) if name in _NEW_PATHS else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _OldModule(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        new, places = importlib.import_module(_NEW_PATHS[module.__name__]), old_places(module.__name__)
        if module.__name__.removeprefix("orbit_lite.") in RELOCATED:
            advice = f"its code is in {new.__name__}. Import public names from their packages"
            warn(f"the module {module.__name__}", advice)
        names = getattr(new, "__all__", (name for name in vars(new) if not name.startswith("_")))
        vars(module).update(__all__=sorted({*names, *places}), __doc__=new.__doc__, _places=places)


class _OldModule(ModuleType):
    """Stands in for a module that has moved, under its old path.

    It reads and writes each name in the module that has the name now, so `mock.patch` takes effect.
    """

    #: For each name that has moved elsewhere or was used: the module that has it, and its name there.
    _places: dict[str, tuple[str, str]]

    def _place_of(self, name: str) -> tuple[ModuleType, str]:
        if name not in self._places:
            new, package = _NEW_PATHS[self.__name__], self.__name__.rpartition(".")[0]
            is_public = name in getattr(sys.modules[package], "__all__", ())
            self._places[name] = package if is_public and not hasattr(sys.modules[new], name) else new, name
        home, name = self._places[name]
        return importlib.import_module(home), name

    def __getattr__(self, name: str) -> object:
        if name.startswith("__") or name == "_places":
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        if (path := f"{self.__name__}.{name}") in _NEW_PATHS:
            return importlib.import_module(path)
        return getattr(*self._place_of(name))

    def __setattr__(self, name: str, value: object) -> None:
        if name.startswith("__") or isinstance(value, _OldModule):  # the import system sets these
            super().__setattr__(name, value)
        else:
            setattr(*self._place_of(name), value)

    def __delattr__(self, name: str) -> None:
        if name in vars(self):
            super().__delattr__(name)
        else:
            delattr(*self._place_of(name))

    def __dir__(self) -> list[str]:
        return list(vars(self)["__all__"])
