"""Tells whether a user's function that decides who gets in has run to its end, by the class of its result."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import lru_cache
from typing import TypeVar

_Result = TypeVar("_Result")

#: What a function with `yield` returns, also behind `contextmanager` or `asynccontextmanager`. Its body has not run.
_GENERATORS = Generator, AsyncGenerator, ContextDecorator, AsyncContextDecorator


@lru_cache(maxsize=64)
def is_final(kind: type) -> bool:
    """Return whether a function that returns an object of this class has run to its end."""
    return not issubclass(kind, (Awaitable, Future, *_GENERATORS))


def decided(result: _Result, function: str) -> _Result:
    """Return the result of a function for which its caller cannot wait. Raises TypeError if it has not run to its end.

    Args:
        function: the name under which the user has passed the function.
    """
    kind: type = type(result)
    if is_final(kind):
        return result
    if isinstance(result, Coroutine):
        result.close()
    raise TypeError(f"`{function}` must decide at once, without `async` or `yield`, but it has returned {result!r}")
