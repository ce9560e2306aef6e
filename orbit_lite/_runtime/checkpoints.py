"""Lets threads that run the user's code call a function of ours now and then, in which they can pause.

Nobody can suspend a thread. But a thread that makes many objects collects garbage, and calls the collector's hooks.
It should not pause there, nor even lose the GIL: until it goes on, no other thread collects and gets to a hook.
Any Python code can lose the GIL. So our hooks consist of iterators that are written in C. They only give the thread a
profile function, which Python calls at the thread's next call or return, and which removes itself.
"""

from __future__ import annotations

import operator
import sys
import threading
import time
from bisect import bisect
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import repeat
from typing import Final, TypeVar

from orbit_lite._runtime.pauses import collection_hooks

_Result = TypeVar("_Result")

#: Seconds of a thread's CPU after which its next checkpoint is due, and overdue.
_INTERVALS: Final = (0.01, 0.25)
#: How many of these intervals have passed.
_DUE, _OVERDUE = 1, 2


class Checkpoints:
    """The checkpoints of some threads.

    Args:
        after_collection: what a thread calls at a checkpoint.
        in_collection: what it calls instead during one long call of C, or if it has a profile function of its own.
    """

    def __init__(self, after_collection: Callable[[], None], in_collection: Callable[[], None]) -> None:
        self._after_collection = after_collection
        self._in_collection = in_collection
        #: For each thread's id, an iterator whose `next` does what is due.
        self._checks: dict[int, Iterator[object]] = {}
        #: The id of the thread that collects garbage now, if any.
        self._collecting: set[int] = set()
        own_id = _results_of(threading.get_ident)
        own_checks = map(self._checks.get, own_id, repeat(repeat(None)))
        self._first_hook = _hook("start", map(self._collecting.add, own_id))
        self._last_hook = _hook("stop", zip(map(self._collecting.discard, own_id), map(next, own_checks), strict=True))

    def enable(self) -> None:
        """Let the threads reach checkpoints from now on."""
        collection_hooks().insert(0, self._first_hook)
        collection_hooks().append(self._last_hook)

    def disable(self) -> None:
        """Undo `enable`."""
        for hook in (self._first_hook, self._last_hook):
            with suppress(ValueError):
                collection_hooks().remove(hook)

    @contextmanager
    def in_this_thread(self) -> Iterator[None]:
        """Give the running thread checkpoints during the block."""
        deadlines: list[float] = []

        def set_deadlines() -> None:
            now = time.thread_time()
            deadlines[:] = [now + interval for interval in _INTERVALS]

        def call_now() -> None:
            set_deadlines()
            self._in_collection()

        def profile(*_: object) -> None:
            try:
                if threading.get_ident() not in self._collecting:  # else a later collection has called a finalizer
                    set_deadlines()
                    self._after_collection()
            finally:
                sys.setprofile(None)

        set_deadlines()
        call_soon = partial(sys.setprofile, profile)
        urgency = map(bisect, repeat(deadlines), _results_of(time.thread_time))
        is_profiled = map(operator.is_not, _results_of(sys.getprofile), repeat(None))
        actions: dict[tuple[int, bool], Callable[[], None]] = {
            (_DUE, False): call_soon,
            (_OVERDUE, False): call_soon,
            (_OVERDUE, True): call_now,
        }
        do_nothing = type(None)
        chosen = map(actions.get, zip(urgency, is_profiled, strict=True), repeat(do_nothing))
        self._checks[threading.get_ident()] = map(operator.call, chosen)
        try:
            yield
        finally:
            self._checks.pop(threading.get_ident(), None)


def _hook(phase: str, iterator: Iterator[object]) -> Callable[..., object]:
    """Return a hook that advances an iterator in one phase. The collector calls `hook(phase, info)`."""
    phases = type("Phases", (), {phase: property(partial(next, iterator))})
    return partial(getattr, phases())


def _results_of(function: Callable[[], _Result]) -> Iterator[_Result]:
    return map(operator.call, repeat(function))
