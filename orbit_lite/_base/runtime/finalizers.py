"""PyPy's garbage collector and finalizers: objects that avoid them, and waits that depend on them.

An object with `__del__`, or a weak reference with a callback, survives until a major collection, and so does all that
it refers to. The collector then orders these objects in one step, whose length no setting limits. With one such object
for each call, a server loses half of its rate and pauses for over 100 ms.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable
from contextvars import Context
from time import monotonic, process_time
from typing import Any, Final, TypeVar, cast
from weakref import WeakValueDictionary

from orbit_lite._base.fast import FAST, IS_KNOWN_PYTHON

_T = TypeVar("_T")

#: Whether this is a PyPy whose tasks and futures are those that asyncio has in Python.
AVOIDS_FINALIZERS: Final = (
    FAST and IS_KNOWN_PYTHON and sys.implementation.name == "pypy" and asyncio.Task.__module__ == "asyncio.tasks"
)
#: Whether an object that nothing refers to stays until the garbage collector runs.
FINALIZES_LATE: Final = sys.implementation.name != "cpython"
#: Seconds that a queue stands still before a collection. They double while that does not help, up to the second value.
_STUCK: Final = 0.25
_LONGEST_STUCK: Final = 8.0
#: The pause between two such collections, as a multiple of the CPU time that the first took.
_REST: Final = 10


class _Blank:
    pass


def without_finalizer(cls: type[_T]) -> _T:
    """Create an uninitialized instance of `cls`, as `object.__new__` does, whose `__del__` PyPy will never call.

    The class must not use `__slots__`.
    """
    blank: Any = _Blank()  # PyPy looks for `__del__` only when it allocates an object
    blank.__class__ = cls
    return cast(_T, blank)


def collect_while_stuck(first_waiter: Callable[[], object]) -> None:
    """On PyPy, watch a queue of calls that wait for a free stream, and collect garbage while the queue is stuck.

    An `async for` loop that was left by `break` occupies its stream until the garbage collector finalizes its iterator.
    PyPy collects only when the program allocates memory. A program that only waits for a stream allocates nothing, so
    it would wait for ever.

    Args:
        first_waiter: returns the head of the queue, or None if the queue is empty.
    """
    if FINALIZES_LATE:
        key = id(asyncio.get_running_loop()), first_waiter
        if key not in _watches:
            _watches[key] = _Watch(key)


class _Watch:
    """Polls a queue of calls that wait for a stream, and runs the garbage collector if the queue makes no progress.

    The queue makes no progress if the same call is still first at the next poll. The polling ends when the queue is
    empty. Only the event loop's timer holds a strong reference to this object.
    """

    rests_until = 0.0  # for all queues of the process

    def __init__(self, key: tuple[int, Callable[[], object]]) -> None:
        self._key = key
        _, self._first_waiter = key
        self._look_after(_STUCK)

    def _look_after(self, delay: float) -> None:
        asyncio.get_running_loop().call_later(delay, self._look, self._first_waiter(), delay, context=Context())

    def _look(self, before: object, delay: float) -> None:
        first = self._first_waiter()
        if first is None:
            del _watches[self._key]
        elif first is not before or monotonic() < _Watch.rests_until:
            self._look_after(_STUCK)
        else:
            began = process_time()
            gc.collect()
            _Watch.rests_until = monotonic() + _REST * (process_time() - began)
            self._look_after(min(2 * delay, _LONGEST_STUCK))


_watches: WeakValueDictionary[object, _Watch] = WeakValueDictionary()
