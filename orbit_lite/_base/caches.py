"""`cached_property` and `lru_cache` without locks. The library uses these, and never those of `functools`.

On Python 3.11, all instances share the lock of a `functools.cached_property`. On PyPy, `functools.lru_cache` has a lock
too. If one thread forks while another holds such a lock, the child waits for it for ever. Where `functools` has no
lock, these names are its own. `functools.cache` never has one.
"""

from __future__ import annotations

import functools
import sys
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, TypeVar

K = TypeVar("K")
V = TypeVar("V")

#: Stands between the positional and the keyword arguments in a key.
_KEYWORDS = object()


class Memo(dict[K, V]):
    """The results of a pure function, by its one argument. A hit costs less than one of `lru_cache`, most so on PyPy.

    Args:
        most: the number of results at which it forgets all of them.
    """

    __slots__ = ("_function", "_most")

    def __init__(self, function: Callable[[K], V], most: int) -> None:
        super().__init__()
        self._function = function
        self._most = most

    def __missing__(self, key: K) -> V:
        if len(self) >= self._most:
            self.clear()
        result = self[key] = self._function(key)
        return result


class _CachedProperty(functools.cached_property[Any]):
    """A `cached_property` whose value two threads may both compute. Both then get the one that was ready first."""

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Any:
        if instance is None:
            return self
        value = self.func(instance)
        return instance.__dict__.setdefault(self.attrname, value)  # type: ignore[arg-type]  # `__set_name__` has set it


def _lru_cache(maxsize: Any = 128) -> Any:
    """Return a decorator that keeps the results of a function's last `maxsize` calls."""
    if callable(maxsize):  # the decorator was written without arguments
        return _with_lru_cache(maxsize, 128)
    return lambda function: _with_lru_cache(function, maxsize)


def _with_lru_cache(function: Callable[..., object], maxsize: int) -> Any:
    results: OrderedDict[object, object] = OrderedDict()  # each operation is atomic, and any order of them is harmless

    def cached(*args: object, **kwargs: object) -> object:
        key: object = args
        if kwargs:
            key = (*args, _KEYWORDS, *kwargs.items())
        elif len(args) == 1 and (type(args[0]) is str or type(args[0]) is int):
            key = args[0]  # as in `functools`, which therefore keeps 1 apart from True
        try:
            results.move_to_end(key)
            return results[key]
        except KeyError:
            pass
        result = function(*args, **kwargs)
        results[key] = result
        if len(results) > maxsize:
            with suppress(KeyError):  # another thread has emptied the cache
                results.popitem(last=False)
        return result

    wrapper: Any = functools.update_wrapper(cached, function)
    wrapper.cache_clear = results.clear
    wrapper.cache_info = lambda: SimpleNamespace(maxsize=maxsize, currsize=len(results))
    return wrapper


if TYPE_CHECKING:
    from functools import cached_property as cached_property  # noqa: PLC0414  # passed on
    from functools import lru_cache as lru_cache  # noqa: PLC0414  # passed on
else:
    cached_property = functools.cached_property if sys.version_info >= (3, 12) else _CachedProperty
    lru_cache = functools.lru_cache if sys.implementation.name == "cpython" else _lru_cache
