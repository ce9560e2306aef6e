"""Computes a digest of the application's own source files, by which a workflow run detects a deploy."""

from __future__ import annotations

import os
import sys
import sysconfig
from collections.abc import Container, Iterator
from functools import cache
from hashlib import file_digest, sha256
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from orbit_lite._base.lazy_imports import import_waiting, resolved

_LIBRARY_FOLDERS = (sysconfig.get_path("stdlib") + os.sep, str(Path(__file__).parents[2]) + os.sep)
#: Which of their modules are loaded depends on what the process has done so far.
_IGNORED_PACKAGES = ("orbit_lite", "orbit_proto", "__mp_main__")

#: The attribute of a generated class that has its group. The classes of a group and a package share one digest.
LOADED_WITH = "__orbit_loaded_with__"

#: By class or group, and then by package.
_program_digests: WeakKeyDictionary[object, dict[str, str]] = WeakKeyDictionary()
_digests_by_file: dict[tuple[str, object], str] = {}


class LoadedModule(NamedTuple):
    """A module that was loaded from a file."""

    name: str
    file: str
    loader: Any


def variables_of(module: object) -> dict[str, Any]:
    """Return the global variables of an entry of `sys.modules`. Unlike `vars`, this loads no lazy module."""
    try:
        variables: dict[str, Any] = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return {}
    return variables


def imported_variables_of(module: object) -> dict[str, Any]:
    """Return the global variables of a module, after carrying out its lazy imports. Raises what those raise."""
    variables = variables_of(module)
    return {name: resolved(variables, name) for name in list(variables)}


def import_own_modules(packages: Container[str]) -> None:
    """Import the application's modules that wait for their first use. Raises what their imports raise.

    Args:
        packages: the top-level packages that belong to the application even if they are installed.
    """

    def is_own(package: str) -> bool:
        if package in packages:
            return True
        if package in sys.stdlib_module_names or package == "__main__":
            return False
        spec = variables_of(sys.modules[package]).get("__spec__") if package in sys.modules else find_spec(package)
        if spec is None:
            return False
        folders = spec.submodule_search_locations or ()  # a folder without `__init__.py` has no origin
        return any(map(is_own_file, [spec.origin or "", *(os.path.join(one, "__init__.py") for one in folders)]))

    import_waiting(is_own)


def loaded_modules() -> Iterator[LoadedModule]:
    """Yield the modules in `sys.modules` that were loaded from a file."""
    for name, module in sys.modules.copy().items():
        variables = variables_of(module)
        if isinstance(variables.get("__file__"), str):
            yield LoadedModule(name, variables["__file__"], variables.get("__loader__"))


def is_own_file(file: str) -> bool:
    """Return whether a file is Python code that belongs neither to Python, an installed package, nor this library."""
    is_library = file.startswith(_LIBRARY_FOLDERS) or f"-packages{os.sep}" in file
    return file.endswith((".py", ".pyc")) and not is_library


def file_stamp(file: str) -> tuple[int, int] | None:
    """Return a file's modification time in nanoseconds and its size in bytes, or None if the file is missing."""
    try:
        status = os.stat(file)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def program_digest(cls: type) -> str:
    """Return a digest of the application that defines an actor class, as eight hex digits. It changes with a deploy.

    The digest is computed at the first call for that class, from the names and contents of the modules that are loaded
    then. Only the application's own modules count, not the standard library or installed packages. The package that
    defines the class always counts, even if it is installed.

    The location of the files, their modification times and their line endings do not affect the digest.
    """
    digests = _program_digests.setdefault(getattr(cls, LOADED_WITH, cls), {})
    own_package = cls.__module__.partition(".")[0]
    if own_package not in digests:
        lines = []
        for module in loaded_modules():
            package = module.name.partition(".")[0]
            if package not in _IGNORED_PACKAGES and (package == own_package or is_own_file(module.file)):
                lines.append(f"{module.name} {_file_digest(module)}")
        if getattr(sys, "frozen", False):  # the modules have no files of their own
            lines.append(_executable_digest())
        digests[own_package] = _digest(ascii(sorted(lines)).encode())
    return digests[own_package]


def next_program(digest: str) -> str:
    """Derive a different digest from a result of `program_digest`.

    Workflow runs detect a deploy by a change of that digest. So a test can simulate a deploy without changing any file.
    """
    return _digest(digest.encode())


def _file_digest(module: LoadedModule) -> str:
    key = (module.file, file_stamp(module.file))
    if key not in _digests_by_file:
        try:
            content = module.loader.get_data(module.file)  # the file may be in a zip archive
        except (AttributeError, OSError):
            content = b""
        _digests_by_file[key] = _digest(content.replace(b"\r\n", b"\n"))
    return _digests_by_file[key]


@cache
def _executable_digest() -> str:
    try:
        with open(sys.executable, "rb") as file:
            return file_digest(file, "sha256").hexdigest()
    except OSError:
        return ""


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:8]
