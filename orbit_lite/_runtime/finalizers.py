"""Tasks and futures that cost PyPy's garbage collector no more than other objects.

An object with `__del__`, or a weak reference with a callback, survives until a major collection, and so does all that
it refers to. The collector then orders these objects in one step, whose length no setting limits. With one for each
call, a server loses half of its rate and pauses for over 100 ms.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Final, TypeVar, cast

from orbit_lite.fast import FAST, IS_KNOWN_PYTHON

_T = TypeVar("_T")

#: Whether this is a PyPy whose tasks and futures are those that asyncio has in Python.
AVOIDS_FINALIZERS: Final = (
    FAST and IS_KNOWN_PYTHON and sys.implementation.name == "pypy" and asyncio.Task.__module__ == "asyncio.tasks"
)


class _Blank:
    pass


def without_finalizer(cls: type[_T]) -> _T:
    """Like `object.__new__` for a class without slots, but PyPy never calls the object's `__del__`."""
    blank: Any = _Blank()  # PyPy looks for `__del__` only when it allocates an object
    blank.__class__ = cls
    return cast(_T, blank)
