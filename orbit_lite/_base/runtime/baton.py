"""Let a thread send on the connections of an event loop while that loop sleeps.

A message must have left before the thread that made it goes on, since its next step may keep the GIL for seconds. To
wake the loop and wait for it costs ten times as much as the sending. But the loop's objects only need one user at a
time, whichever thread that is. So the loop holds a lock, the *baton*, and releases it while it sleeps in `select`.
"""

from __future__ import annotations

import asyncio
import selectors
import threading
from collections.abc import Callable
from typing import Any

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.internals import selector_of

_batons: dict[asyncio.AbstractEventLoop, _Baton] = {}


class _Baton:
    def __init__(self, select: Callable[[float | None], Any]) -> None:
        self.lock = threading.Lock()
        self.lock.acquire()
        #: Whether the loop sleeps. Once it wants the baton back, no thread takes it again.
        self.is_offered = False
        #: The thread that has borrowed it.
        self.borrower: int | None = None
        self._select = select

    def select(self, timeout: float | None = None) -> Any:
        self.is_offered = True
        self.lock.release()
        try:
            return self._select(timeout)
        finally:
            self.is_offered = False
            self.lock.acquire()


def lend(loop: asyncio.AbstractEventLoop) -> None:
    """Allow other threads to use this event loop's connections while the loop sleeps in `select`; see `in_place_of`.

    This has no effect unless the loop uses a selector from the standard library. It cannot be undone, so use it only
    for a loop that runs until the process ends.
    """
    selector = selector_of(loop)
    is_usual = selector is not None and type(selector).__module__ == selectors.__name__  # gevent's needs its hub
    if FAST and selector is not None and is_usual and not loop.get_debug():  # in debug mode, it checks the thread
        baton = _batons[loop] = _Baton(selector.select)
        selector.select = baton.select  # type: ignore[method-assign]


def in_place_of(loop: asyncio.AbstractEventLoop, send: Callable[[bytes], bool], data: bytes) -> bool:
    """Call `send(data)` from this thread while the loop sleeps, and keep the loop from running meanwhile.

    The loop does not notice callbacks that `send` schedules, so the caller must wake it in that case.

    Returns:
        The result of `send`, or False without calling it if the loop is not available now.
    """
    baton = _batons.get(loop)
    if baton is None or not baton.is_offered or not baton.lock.acquire(blocking=False):
        return False
    try:
        baton.borrower = threading.get_ident()
        return send(data)
    finally:
        baton.borrower = None
        baton.lock.release()


def is_borrowing(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether this thread is inside `in_place_of`, which uses a sleeping event loop's objects from outside.

    `in_place_of` keeps the loop from running, so this thread would deadlock if it waited for the loop meanwhile. A
    finalizer must check this before it waits for the loop, because the garbage collector may run the finalizer in the
    middle of `in_place_of`.
    """
    baton = _batons.get(loop)
    return baton is not None and baton.borrower == threading.get_ident()
