"""All that the library uses of asyncio's private names. Check this file when a new Python comes out.

Hot paths get aliases and constants, which cost no call. All of it works with uvloop, unless it says otherwise.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import cache
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVarTuple
from weakref import ref

_Ts = TypeVarTuple("_Ts")

# ---------------------------------------------------------------- the running loop and the current task

#: Returns the thread's running loop, or None where `asyncio.get_running_loop` raises.
running_loop = asyncio._get_running_loop
#: Makes a loop the running one, so that a workflow's loop can run inside a callback of the node's.
set_running_loop = asyncio._set_running_loop


def enter_task(loop: asyncio.AbstractEventLoop, task: asyncio.Task[Any]) -> None:
    """Make a task the current one of a loop. Raises RuntimeError if another task runs."""
    asyncio._enter_task(loop, task)  # no alias: on a Python without it, only its few users fail


def leave_task(loop: asyncio.AbstractEventLoop, task: asyncio.Task[Any]) -> None:
    """Undo `enter_task`, so that the loop has no current task."""
    asyncio._leave_task(loop, task)


def task_references() -> set[ref[asyncio.Task[Any]]]:
    """Return the internal set of weak references from which `asyncio.all_tasks` reads on Python 3.11.

    A reference that you add to this set is not removed when its task dies, so you must remove it yourself.
    """
    references: set[ref[asyncio.Task[Any]]] = asyncio.tasks._all_tasks.data  # type: ignore[attr-defined]
    return references


#: The attribute in which a running loop has the id of its thread. To read it is faster than `get_running_loop`, which
#: makes a system call on Python 3.11. uvloop lacks it, so give `getattr` a default.
THREAD_ID = "_thread_id"
#: The attribute that nest_asyncio gives the class of a loop that it has patched.
NEST_ATTRIBUTE = "_nest_patched"

# ---------------------------------------------------------------- futures and loops of our own

#: Runs a scheduled callback in its context, as a loop does. A stack shows by its `__code__` where a callback begins,
#: except with uvloop, which has handles of its own.
run_handle = asyncio.Handle._run


class FutureLike:
    """The base class for objects that a task can await like a future. A subclass sets `blocks_task` and `loop`."""

    if not TYPE_CHECKING:  # type checkers would refuse the slots' second names
        __slots__ = ("_asyncio_future_blocking", "_loop")

    #: Tasks recognise a future by this flag. `__await__` sets it before it yields, and the task clears it.
    blocks_task: bool
    #: Tasks read it if a future has no `get_loop`, which saves a call.
    loop: asyncio.AbstractEventLoop


# Second names for the same slots, which are as fast as the first.
FutureLike.blocks_task = vars(FutureLike)["_asyncio_future_blocking"]
FutureLike.loop = vars(FutureLike)["_loop"]


class CustomLoop(asyncio.AbstractEventLoop):
    """The base class for an event loop that manages its own timers."""

    def on_timer_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Remove a cancelled timer from the loop's timers. `TimerHandle.cancel` calls this."""
        raise NotImplementedError

    def convert_set(self, futures: set[Any]) -> set[Any]:
        """Return the set that `asyncio.wait` should return in place of this set of done or pending futures."""
        raise NotImplementedError

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        self.on_timer_cancelled(handle)


class ManualLoop(asyncio.SelectorEventLoop):
    """The base class for an event loop that never waits for I/O or timers.

    A subclass decides when the callbacks run, by implementing `run_callbacks`.
    """

    def __init__(self) -> None:
        super().__init__()
        #: The callbacks that are due, with those from `call_soon_threadsafe`.
        self.ready: deque[asyncio.Handle] = self._ready  # type: ignore[attr-defined]

    def run_callbacks(self) -> None:
        """Run the loop's callbacks. A subclass must implement this.

        `run_forever` calls it after it has made this loop the thread's running loop.
        """
        raise NotImplementedError

    def run_forever(self: Any) -> None:
        """Make this loop the thread's running loop, and call `run_callbacks`.

        Unlike asyncio's own loops, this works while another loop is running in the same thread. That loop becomes the
        running loop again afterwards.
        """
        outer, hooks = running_loop(), sys.get_asyncgen_hooks()
        self._thread_id = threading.get_ident()
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
        set_running_loop(self)
        try:
            self.run_callbacks()
        finally:
            self._thread_id = None
            sys.set_asyncgen_hooks(*hooks)
            set_running_loop(outer)

    def poll_sockets(self: Any) -> None:
        """Schedule the callbacks of the loop's sockets that are ready, without blocking."""
        if self._selector._fd_to_key:
            self._process_events(self._selector.select(0))

    def _write_to_self(self) -> None:
        """Do nothing: a loop that never sleeps needs no pipe that wakes it."""

    _make_self_pipe = _write_to_self

    def add_signal_handler(self, sig: int, callback: Callable[[*_Ts], object], *args: *_Ts) -> None:
        """Add a signal handler. First create the loop's wake-up pipe, since signals arrive through it."""
        if not hasattr(self, "_csock"):
            super()._make_self_pipe()  # type: ignore[misc]
        super().add_signal_handler(sig, callback, *args)

    def _close_self_pipe(self) -> None:
        if hasattr(self, "_csock"):
            super()._close_self_pipe()  # type: ignore[misc]


def selector_of(loop: asyncio.AbstractEventLoop) -> selectors.BaseSelector | None:
    """Return the selector in which a loop sleeps, or None for uvloop and the proactor."""
    selector = getattr(loop, "_selector", None)
    return selector if isinstance(selector, selectors.BaseSelector) else None


def next_timer(loop: asyncio.BaseEventLoop) -> float | None:
    """Return the time at which a loop's earliest timer is due, or None if it has no timer.

    This works only for asyncio's own loops.
    """
    timers: list[asyncio.TimerHandle] = loop._scheduled  # type: ignore[attr-defined]
    return timers[0].when() if timers else None


def set_clock_resolution(loop: asyncio.BaseEventLoop, seconds: float) -> None:
    """Set by how much one of asyncio's own loops lets a timer fire early."""
    loop._clock_resolution = seconds  # type: ignore[attr-defined]


def raw_socket(wrapped: object) -> object:
    """Return the real socket inside the wrapper from `transport.get_extra_info("socket")`, or None with uvloop."""
    return getattr(wrapped, "_sock", None)


# ---------------------------------------------------------------- asyncio's frames on a stack


def context_of_callback(frame: FrameType) -> Context:
    """Return the `contextvars` context of a callback that the event loop is running.

    `frame` is the stack frame of `asyncio.Handle._run` (`run_handle`) that has called the callback. Raises KeyError if
    that frame has ended.
    """
    context: Context = frame.f_locals["self"]._context
    return context


def context_of_task(task: Any) -> Context:
    """Return the context in which a task runs. It is empty on CPython 3.11, whose tasks hide theirs."""
    context: Context = task.get_context() if hasattr(task, "get_context") else getattr(task, "_context", Context())
    return context


def asyncio_caller(frame: FrameType | None) -> object:
    """Return the asyncio function to which a stack frame belongs: `sleep`, `wait_for` or `as_completed`.

    The frame may be that of the function itself, or of a helper in `asyncio.tasks` that the function has called. Return
    None for any other frame.
    """
    while frame is not None and frame.f_globals is vars(asyncio.tasks):
        if (function := _BY_CODE.get(frame.f_code)) is not None:
            return function
        frame = frame.f_back
    return None


_BY_CODE = {function.__code__: function for function in (asyncio.sleep, asyncio.wait_for, asyncio.as_completed)}

# ---------------------------------------------------------------- for the loop of workflows


def gathered_by(future: object) -> list[asyncio.Future[Any]]:
    """Return the futures that a result of `asyncio.gather` waits for, and none for any other future."""
    return getattr(future, "_children", [])


def awaited_by(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """Return the future that a task is waiting for now, or None. Cancelling the task cancels that future."""
    return getattr(task, "_fut_waiter", None)


def has_finished_read(transport: asyncio.BaseTransport) -> bool:
    """Return whether a transport of Windows' proactor loop holds data that it has not yet passed to its protocol."""
    read = getattr(transport, "_read_fut", None)
    return read is not None and (read.done() or not read._ov.pending)


def finished_read_size(transport: Any) -> int:
    """Return the size of the data that `has_finished_read` has found."""
    if has_finished_read(transport):
        read = transport._read_fut
        with suppress(OSError, asyncio.CancelledError):
            return int(read.result() if read.done() else read._ov.getresult())
    return 0


def close_own_socket(transport: Any) -> bool:
    """Close the socket of one of asyncio's transports, without its loop. Return False for any other transport."""
    if getattr(transport, "_sock", None) is None:
        return False
    transport._sock.close()
    transport._sock = None  # or its finalizer would warn
    return True


def finish_closing_transports(loop: asyncio.AbstractEventLoop) -> None:
    """Close the sockets that a selector loop would close in its next turn, for a loop that will not run again."""
    for transport in list(getattr(loop, "_transports", {}).values()):
        if transport.is_closing():
            close_own_socket(transport)


def allow_pending(task: Any) -> None:
    """Keep a task's finalizer from complaining if the task's loop is closed first."""
    task._log_destroy_pending = False


def abandon_task(task: Any) -> None:
    """End the coroutine of a task whose loop will not run again, and keep the task's finalizer from complaining."""
    allow_pending(task)
    with suppress(Exception, asyncio.CancelledError):  # its cleanup may need the loop, or run the program's resolver
        task.get_coro().close()


def has_unseen_exception(task: asyncio.Task[Any]) -> bool:
    """Return whether a task has failed, and nobody has asked for its exception."""
    return task._log_traceback


@cache
def convert_wait_sets(cls: type[CustomLoop]) -> None:
    """Patch `asyncio.wait` so that a loop of the class `cls` can replace the sets that it returns.

    On such a loop, the sets of done and of pending futures each pass through the loop's `convert_set`. Other loops are
    not affected.
    """
    usual = vars(asyncio.tasks)["_wait"]

    async def converted(loop: CustomLoop, waiting: Any) -> Any:
        return tuple(map(loop.convert_set, await waiting))

    def wait(*args: Any, **named: Any) -> Any:
        waiting = usual(*args, **named)
        return converted(loop, waiting) if isinstance(loop := running_loop(), cls) else waiting

    vars(asyncio.tasks)["_wait"] = wait
