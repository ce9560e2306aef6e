"""Run tasks and threads in the background.

A background task starts in an empty context, so it inherits neither the deadline nor the trace of the call that caused
it. Nobody awaits its result, so its failure is logged.

A background thread never keeps its interpreter from ending, and works until the program's last `atexit` handler has
returned. In Python's own process, a daemon thread does both. But a host, such as a C program, outlives the interpreters
that it makes, and a thread that is left over would crash it. There we stop and join our threads after that handler.
"""

from __future__ import annotations

import _thread
import asyncio
import atexit
import logging
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from importlib import import_module
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from orbit_lite._system import in_forked_child
from orbit_lite.errors import ConfigurationError

__all__ = ["Tasks", "in_forked_child", "report_failure", "share_gil", "spawn", "start_thread"]

_T = TypeVar("_T")
_HAS_EAGER_TASKS = sys.version_info >= (3, 12)

#: Seconds for which a thread may keep the GIL while `share_gil` asks for it. Python's default is 5 ms.
_SHORT_TURN = 0.0002
_sharing: WeakKeyDictionary[object, float] = WeakKeyDictionary()  # each with the interval from before
_sharing_lock = threading.RLock()
#: Seconds for which `gil_problem` blames a thread.
_BLAME = 10.0
#: Who has last kept an event loop from the GIL, and when.
_gil_holder: list[tuple[str, float]] = []
#: The event loops for which a thread works now, with one entry for each pool of threads.
busy_loops: WeakKeyDictionary[object, asyncio.AbstractEventLoop] = WeakKeyDictionary()


def create_task(
    work: Coroutine[Any, Any, _T],
    *,
    name: str | None = None,
    context: Context | None = None,
    loop: asyncio.AbstractEventLoop | None = None,
) -> asyncio.Task[_T]:
    """Like `asyncio.create_task`, but the work never begins before this returns, even with an eager task factory.

    So the caller can store the task, and finish its own change, before the work sees either.
    """
    loop = loop or asyncio.get_running_loop()
    if not _HAS_EAGER_TASKS or loop.get_task_factory() is None:
        return loop.create_task(work, name=name, context=context)
    return _create_with_factory(work, name, context, loop)


def _create_with_factory(
    work: Coroutine[Any, Any, _T], name: str | None, context: Context | None, loop: asyncio.AbstractEventLoop
) -> asyncio.Task[_T]:
    async def begin() -> _T:
        if not has_returned:
            await asyncio.sleep(0)
        return await work

    has_returned = False
    task = loop.create_task(begin(), name=name, context=context)
    has_returned = True
    task.add_done_callback(lambda _: work.close())  # it has not begun if the task was cancelled first
    return task


def spawn(work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Start a background task. The caller must keep it, and cancel it in the end."""
    task = create_task(work, name=name, context=Context())
    task.add_done_callback(report_failure)
    return task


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


def share_gil(owner: object, *, is_needed: bool) -> None:
    """Record whether `owner` needs a short thread switch interval. Python's interval stays short while any owner does.

    This keeps an event loop responsive beside CPU-bound threads. The loop releases the GIL at each system call. To get
    the GIL back, it must wait a whole switch interval for each such thread.
    """
    with _sharing_lock:
        if is_needed:
            _sharing.setdefault(owner, usual := next(iter(_sharing.values()), sys.getswitchinterval()))
            sys.setswitchinterval(min(usual, _SHORT_TURN))
        elif (before := _sharing.pop(owner, None)) is not None and not _sharing:
            sys.setswitchinterval(before)


def note_gil_holder(name: str) -> None:
    """Record that a thread has just stalled an event loop by holding the GIL. `name` describes the thread's work."""
    _gil_holder[:] = [(name, time.monotonic())]


def gil_problem() -> str:
    """Return a message if a thread has recently kept the GIL and made this process answer late; otherwise "".

    Callers use it so that they do not blame other nodes for the delay.
    """
    for name, when in _gil_holder:
        if time.monotonic() - when < _BLAME:
            return f"{name} computes on a thread, and keeps this node from answering: use `in_subprocess`"
    return ""


def report_failure(task: asyncio.Task[Any]) -> None:
    """Log the error that ended a task, if any. Pass this to `add_done_callback` of each task that nobody awaits."""
    if not task.cancelled() and (error := task.exception()) is not None:
        logging.getLogger("orbit_lite").error("%s failed", task.get_name(), exc_info=error)


class Tasks:
    """The background tasks of one owner. Unlike in a TaskGroup, a failure does not cancel the others."""

    def __init__(self) -> None:
        #: In the order of their start, so that a simulation cancels them in the same order each time.
        self.running: dict[asyncio.Task[None], None] = {}

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a background task, and keep it until it ends."""
        task = create_task(work, name=name, context=Context())
        self.running[task] = None
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self.running[task]
        report_failure(task)

    def cancel(self) -> Awaitable[object]:
        """Cancel the running tasks at once. Await the result to know that they have ended."""
        tasks = [task for task in self.running if not task.get_loop().is_closed()]
        for task in tasks:
            task.cancel()
        return asyncio.gather(*tasks, return_exceptions=True)
