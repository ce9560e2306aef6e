"""What the results of a user's function mean, if that function decides who gets in: a guard, `admit` or `allow`."""

from __future__ import annotations

import logging
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import AsyncContextDecorator, ContextDecorator
from dis import get_instructions
from functools import lru_cache, partial, update_wrapper
from inspect import isasyncgenfunction, isfunction, isgeneratorfunction, signature, unwrap
from itertools import pairwise
from types import NoneType
from typing import Any, TypeVar

from orbit_lite.errors import ConfigurationError

log = logging.getLogger("orbit_lite.rpc")

_Result = TypeVar("_Result")

#: What a function with `yield` returns, also behind `contextmanager` or `asynccontextmanager`. Its body has not run.
_GENERATORS = Generator, AsyncGenerator, ContextDecorator, AsyncContextDecorator

_ADVICE = "Return True to admit a caller. If it refuses only by raising, annotate it with `-> None`, and return nothing"
#: For a function that may be a predicate, whose None for a caller without a token would admit under `-> None`.
_ADVICE_ON_RESULT = (
    "Return True to admit a caller, and False to refuse one. Do not annotate it with `-> None` unless it raises for "
    "every caller that it refuses, because None then admits"
)


class Decider:
    """A function that decides who gets in. It admits by True, or by None if it is declared `-> None`.

    Every other result refuses. None cannot admit in general, because a predicate such as `token and is_valid(token)`
    gives None without a token.

    Raises ConfigurationError for a function that plainly can never admit. Its server would refuse every caller, but
    might pass its health checks.

    Args:
        role: the name under which the user has passed the function, such as "guard".

    Attributes:
        usual_yes: None if the function is declared `-> None`, and otherwise True. A hot path compares with this first.
    """

    __slots__ = ("_has_advised", "_role", "function", "usual_yes")

    def __init__(self, function: Callable[..., object], role: str) -> None:
        self.function = function
        self.usual_yes = None if _is_declared_none(function) else True
        self._role = role
        self._has_advised = False
        if self.usual_yes is True and _returns_only_none(function):
            raise ConfigurationError(f"`{role}` {_name_of(function)} would refuse every call. {_ADVICE}")

    def admits(self, result: object) -> bool:
        """Return whether the function's final result admits the caller. Warn once of a result that may be a slip."""
        if result is True or result is self.usual_yes:
            return True
        if result is not False and not self._has_advised:
            self._has_advised = True
            shown = "None" if result is None else f"an object of class {type(result).__name__}"  # it may be a secret
            name = _name_of(self.function)
            text = "`%s` %s has returned %s, which refuses the call. %s"
            log.warning(text, self._role, name, shown, _ADVICE_ON_RESULT)
        return False


def declared_like(
    function: Callable[..., object], role: str, wrapper: Callable[[Any], object]
) -> Callable[[Any], object]:
    """Return `wrapper`, whose results now mean the same as those of `function`. Raises like `Decider`."""
    Decider(function, role)  # the wrapper would hide that the function can never admit
    return update_wrapper(wrapper, function, assigned=(), updated=())


def _is_declared_none(function: Callable[..., object]) -> bool:
    if isinstance(function, type):  # its signature is that of `__init__`
        return False
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):  # else a parameter's class that only type checkers import would raise NameError
        from annotationlib import Format  # noqa: PLC0415

        options["annotation_format"] = Format.STRING
    try:
        return signature(function, **options).return_annotation in (None, "None", NoneType)
    except (TypeError, ValueError):  # some built-in functions have no signature
        return False


def _plain_function(function: Any) -> Any:
    """Return the function behind a partial, a bound method, or an object with `__call__`."""
    while isinstance(function, partial):
        function = function.func
    function = getattr(function, "__func__", function)
    if isfunction(function) or not callable(function):
        return function
    method = type(function).__call__
    return method if isfunction(method) else function


def _name_of(function: Callable[..., object]) -> str:
    plain = _plain_function(unwrap(function))  # the text of a partial would show its arguments
    return str(getattr(plain, "__qualname__", type(plain).__qualname__))


def _returns_only_none(function: Callable[..., object]) -> bool:
    """Return whether the bytecode shows that each `return` gives None. A wrong False only delays the error."""
    plain = _plain_function(function)
    if not isfunction(plain) or isgeneratorfunction(plain) or isasyncgenfunction(plain):
        return False
    try:
        instructions = list(get_instructions(plain.__code__))
    except Exception:  # noqa: BLE001  # PyPy's `dis` fails for closures
        return False
    gives_none = []
    for previous, instruction in pairwise(instructions):
        if instruction.opname == "RETURN_CONST":
            gives_none.append(instruction.argval is None)
        elif instruction.opname == "RETURN_VALUE":
            follows_none = previous.opname in ("LOAD_CONST", "LOAD_COMMON_CONSTANT") and previous.argval is None
            gives_none.append(follows_none and not instruction.is_jump_target)
    return bool(gives_none) and all(gives_none)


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
