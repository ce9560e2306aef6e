"""How synchronous code waits for a call, and where its background work runs. `HOST` has this Python's way.

With threads, an event loop runs in a background thread, and the caller blocks on a lock.

Pyodide has one thread, whose event loop always runs. A lock would freeze it. There the caller's stack is suspended by
JavaScript Promise Integration (JSPI), and the loop goes on until it wakes the caller. Each callback of that loop has a
stack of its own, so a callback can do the work of a thread.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context
from importlib import import_module
from math import inf
from typing import Any, Final

from orbit_lite._base.background import start_thread
from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.internals import THREAD_ID, running_loop
from orbit_lite._base.system import IS_PYODIDE, PATIENCE
from orbit_lite.errors import ConfigurationError, _as_bug


def refuse_coroutines(instead: str) -> None:
    """Raise ConfigurationError if this thread runs an event loop.

    Args:
        instead: the advice in the error's message.
    """
    loop = running_loop()  # under gevent, it may be that of another greenlet
    if loop is not None and getattr(loop, THREAD_ID, None) in (None, threading.get_ident()):
        raise _as_bug(ConfigurationError(f"a blocking call in a coroutine would stop its event loop: {instead}"))


def refuse_outside_cells(instead: str, needed_loop: asyncio.AbstractEventLoop | None = None) -> None:
    """Do as `refuse_coroutines`, except in a Jupyter kernel, which runs even a synchronous cell in its event loop.

    Args:
        instead: the advice in the error's message.
        needed_loop: the loop that must run for the wait to end. Not even a cell may block that loop.
    """
    loop = running_loop()
    if loop is not None and (loop is needed_loop or not _is_jupyter_kernel()):
        refuse_coroutines(instead)


def _is_jupyter_kernel() -> bool:
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return get_ipython is not None and getattr(get_ipython(), "kernel", None) is not None  # a terminal has none


class _Blocked:
    """One wait of a thread, which the event loop ends.

    Tasks wait for a `Wakeup` instead. Both classes have the same methods for waking the waiter, so the event loop need
    not distinguish threads from tasks.
    """

    def __init__(self) -> None:
        lock = threading.Lock()
        lock.acquire()
        self.wait = lock.acquire
        self.fire = self.fire_soon = lock.release


class _Threads:
    """A host with threads.

    Attributes:
        loop: the host's own event loop, on which blocking clients must run. None if they start a loop in a thread.
        linger: seconds for which background work may block to wait for another job.
        patience: the longest timeout of a waiter, in seconds. A caller with more time waits again.
        waiter: makes the object for one wait.
        check_may_block: raises ConfigurationError, with the given advice, if the caller must not block.
        start: runs a function in the background. The function may make blocking calls.
    """

    def __init__(self) -> None:
        self.loop = None
        self.linger = 1.0
        self.patience = PATIENCE or 3600.0
        self.waiter = _Blocked
        self.check_may_block = refuse_outside_cells
        self.start = start_thread

    def wait_for(self, future: Future[Any], timeout: float | None = None) -> None:
        """Block until the future has a result or an exception. Raises TimeoutError, and CancelledError."""
        future.exception(timeout)


def _need_stack_switching(instead: str) -> None:
    """Raise ConfigurationError, with the advice `instead`, if Pyodide cannot suspend the caller."""
    if import_module("pyodide.ffi").can_run_sync():
        return
    if hasattr(import_module("js").WebAssembly, "Suspending"):
        remedy = "which works only in code that `runPythonAsync` or `callPromising` has started: start it that way, or"
    else:
        remedy = "which this browser or JavaScript runtime lacks:"
    raise ConfigurationError(f"in Pyodide, a blocking call needs stack switching (JSPI), {remedy} {instead}")


class _Suspended:
    """One wait of a caller in Pyodide, with the methods of `_Blocked`. Raises ConfigurationError without JSPI."""

    def __init__(self) -> None:
        _need_stack_switching("use grpc.aio or orbit_lite.Channel, and await the call")
        self._is_fired: asyncio.Future[bool] = asyncio.get_event_loop().create_future()

    def wait(self, timeout: float | None = None) -> bool:
        """Suspend the caller until `fire` is called. Return False if the timeout passes first."""
        future = self._is_fired
        timer = None
        if timeout is not None and timeout < inf:
            timer = future.get_loop().call_later(timeout, settle, [future], False)
        try:
            return bool(import_module("pyodide.ffi").run_sync(future))
        finally:
            if timer is not None:
                timer.cancel()

    def fire(self, _: object = None) -> None:
        settle([self._is_fired], True)

    fire_soon = fire


class _Pyodide:
    """Pyodide as the host. `_Threads` describes the members."""

    def __init__(self) -> None:
        self.linger = 0.0
        self.patience = inf  # so no timer is set. Even a cancelled timer stays in JavaScript until it is due
        self.waiter = _Suspended
        self.check_may_block = _need_stack_switching

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_event_loop()

    def start(self, work: Callable[[], object], name: str) -> None:
        self.loop.call_soon(work, context=Context())

    def wait_for(self, future: Future[Any], timeout: float | None = None) -> None:
        if not future.done() and timeout != 0:
            waiter = _Suspended()
            future.add_done_callback(waiter.fire)
            waiter.wait(timeout)
        future.exception(0)


HOST: Final[_Threads | _Pyodide] = _Pyodide() if IS_PYODIDE else _Threads()
