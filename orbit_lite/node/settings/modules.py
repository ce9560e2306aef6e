"""Loads the modules in which users write their actors, and says where one fails."""

from __future__ import annotations

import importlib
import sys
import traceback
from types import ModuleType

from orbit_lite.actors import actor_type_of
from orbit_lite.errors import ConfigurationError, quote

__all__ = ["describe_failure", "import_actors", "load_actors"]


def load_actors(module: str) -> list[type]:
    """Import a module and return the classes in it that `@actor` decorates. Raises ConfigurationError."""
    classes = [value for value in vars(import_actors(module)).values() if actor_type_of(value) is not None]
    if not classes:
        raise ConfigurationError(f"actor module {module!r} has no actor: decorate a class with @actor(NAME)")
    return classes


def import_actors(module: str) -> ModuleType:
    """Import a module. Raises ConfigurationError if there is none, or with the error and the line that raised it."""
    if module.endswith((".py", "/")):
        raise ConfigurationError(f"actor module {quote(module)!r}: write the module's name, as after `import`")
    try:
        return importlib.import_module(module)
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            places = f"{sys.path[0] or 'the current folder'}, on PYTHONPATH and among installed packages"
            raise ConfigurationError(f"actor module {quote(module)!r} was not found: looked in {places}") from error
        raise ConfigurationError(f"actor module {quote(module)!r} failed: {describe_failure(error)}") from error


def describe_failure(error: BaseException, function: str = "<module>") -> str:
    """Return the end of the traceback on one line: error, file, line number, code. function: the user's own."""
    what = traceback.format_exception_only(error)[-1].strip()
    if isinstance(error, SyntaxError):
        file, number, code = error.filename, error.lineno, error.text
    else:
        # The author needs their own line, not the frames of libraries below it.
        lines = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == function]
        file, number, code = (lines[-1].filename, lines[-1].lineno, lines[-1].line) if lines else (None, None, None)
    if "asyncio.run()" in what or "StoreLocked" in what:
        what += '; move the code that makes and starts the node below `if __name__ == "__main__":`'
    return f"{what} ({file}, line {number}: {(code or '').strip()})" if file else what
