"""Imports and calls what a user names on the command line, and says at which of their lines it has failed."""

from __future__ import annotations

import importlib
import inspect
import sys
import traceback
from collections.abc import Callable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from types import ModuleType
from typing import Any

from orbit_lite.errors import ConfigurationError, quote


def import_user_module(module: str, kind: str) -> ModuleType:
    """Import a module by its name. Raises ConfigurationError if it does not exist, or its import fails.

    Args:
        kind: what the error calls the module.
    """
    if module.endswith((".py", "/")):
        raise ConfigurationError(f"{kind} {quote(module)!r}: write the module's name, as after `import`")
    try:
        return importlib.import_module(module)
    except (Exception, SystemExit) as error:
        if is_missing(module, error):
            places = f"{sys.path[0] or 'the current folder'}, on PYTHONPATH and among installed packages"
            raise ConfigurationError(f"{kind} {quote(module)!r} was not found: looked in {places}") from error
        raise ConfigurationError(f"{kind} {quote(module)!r} failed: {describe_failure(error)}") from error


def is_missing(module: str, error: BaseException) -> bool:
    """Return whether an import's error means that the module itself does not exist, or a package above it."""
    return isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}.")


def describe_failure(error: BaseException, function: str = "<module>") -> str:
    """Describe an error on one line: its message, and the file, line number and source line where it occurred.

    Args:
        function: the name of the user's function in which the error occurred. The location is taken from the
            traceback's innermost frame of a function with this name.
    """
    report = traceback.TracebackException(type(error), error, None)
    report.__notes__ = []  # they would come last, and Python adds one to the error of a lazy import
    what = [*report.format_exception_only()][-1].strip()
    if isinstance(error, SyntaxError):
        file, number, code = error.filename, error.lineno, error.text
    else:
        # The author needs their own line, not the frames of libraries below it.
        lines = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == function]
        file, number, code = (lines[-1].filename, lines[-1].lineno, lines[-1].line) if lines else (None, None, None)
    if "asyncio.run()" in what or "StoreLocked" in what:
        what += '; move the code that makes and starts the node below `if __name__ == "__main__":`'
    return f"{what} ({file}, line {number}: {(code or '').strip()})" if file else what


async def enter_user_function(cleanup: AsyncExitStack, function: Callable[..., Any], *arguments: object) -> object:
    """Call a function, which may be async, and return its result.

    A generator runs up to its `yield`, and a context manager is entered. Closing `cleanup` runs the rest of them.
    """
    if inspect.isasyncgenfunction(function):
        function = asynccontextmanager(function)
    elif inspect.isgeneratorfunction(function):
        function = contextmanager(function)
    result = function(*arguments)
    if isinstance(result, AbstractAsyncContextManager):
        return await cleanup.enter_async_context(result)
    if isinstance(result, AbstractContextManager):
        return cleanup.enter_context(result)
    return await result if inspect.isawaitable(result) else result
