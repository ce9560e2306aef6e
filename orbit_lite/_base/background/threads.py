"""Start background threads, and end them with their interpreter.

A background thread never keeps its interpreter from ending, and works until the program's last `atexit` handler has
returned. In Python's own process, a daemon thread does both. But a host, such as a C program, outlives the interpreters
that it makes, and a thread that is left over would crash it. There we stop and join our threads after that handler.
"""

from __future__ import annotations

import _thread
import asyncio
import atexit
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from importlib import import_module
from weakref import WeakKeyDictionary

from orbit_lite.errors import ConfigurationError

#: The event loops for which a thread works now, with one entry for each pool of threads.
busy_loops: WeakKeyDictionary[object, asyncio.AbstractEventLoop] = WeakKeyDictionary()


def has_working_threads(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a pool thread is running a function on behalf of this event loop.

    A test loop with a virtual clock must not skip ahead in time while that is so.
    """
    return loop in busy_loops.values()


class _NoThread(ConfigurationError, RuntimeError):
    """Raised when the system refuses to start a thread."""


def _is_subinterpreter() -> bool:
    if hasattr(_thread, "_is_main_interpreter"):
        return not _thread._is_main_interpreter()
    with suppress(ImportError):
        interpreters = import_module("_xxsubinterpreters")  # up to Python 3.12.0
        return bool(interpreters.get_current() != interpreters.get_main())
    return False


_IS_SUBINTERPRETER = _is_subinterpreter()
#: Whether a host has made this interpreter. Python's own executable always has a command line.
_IS_HOSTED = _IS_SUBINTERPRETER or (sys.implementation.name == "cpython" and not sys.orig_argv)
#: Seconds for which a hosted main interpreter waits for a thread. A subinterpreter cannot end before its threads.
_JOIN_LIMIT = None if _IS_SUBINTERPRETER else 2.0


class _HostedThread(threading.Thread):
    """A background thread in an embedded interpreter, which `_end_threads` stops and joins at the exit.

    Args:
        stop: asks the work to return; None if it returns by itself.
    """

    # Python would join any other thread before the `atexit` handlers. Its constructor refuses this in a subinterpreter.
    daemon = True

    def __init__(self, work: Callable[[], object], name: str, stop: Callable[[], object] | None) -> None:
        super().__init__(target=Context().run, args=(work,), name=name)
        self.stop = stop


def _end_threads() -> None:
    seen = {threading.current_thread()}
    while threads := [one for one in threading.enumerate() if isinstance(one, _HostedThread) and one not in seen]:
        seen.update(threads)
        for thread in threads:
            if thread.stop is not None:
                thread.stop()
        for thread in threads:
            thread.join(_JOIN_LIMIT)


class _CallWhenDropped:
    def __init__(self, work: Callable[[], object]) -> None:
        self._work = work

    def __del__(self) -> None:
        self._work()


def is_exiting() -> bool:
    """Return whether the interpreter has begun to end: it waits for threads, or runs the `atexit` handlers."""
    return getattr(threading, "_SHUTTING_DOWN", False)


def after_exit_handlers(work: Callable[[], object]) -> None:
    """Call `work` after all `atexit` handlers, whenever they were registered. Works only on CPython."""
    atexit.register(id, _CallWhenDropped(work))  # CPython drops the handlers' arguments when the last one has returned


if _IS_HOSTED:
    after_exit_handlers(_end_threads)


def start_thread(
    work: Callable[[], object], name: str, *, _stop: Callable[[], object] | None = None
) -> threading.Thread:
    """Start a background thread that does not keep the process alive. Raises ConfigurationError if none can start.

    Args:
        _stop: asks the work to return when an embedded interpreter ends. None if the work returns by itself.
    """
    thread: threading.Thread
    if _IS_HOSTED:
        thread = _HostedThread(work, name, _stop)
    else:
        thread = threading.Thread(target=Context().run, args=(work,), name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise _NoThread(f"{name} needs a thread, which this process cannot start: {error}") from error
    return thread
