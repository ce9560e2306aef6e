"""The threads of the synchronous API: one that runs the shared event loop, and others for the program's callbacks.

The program's code may block, so it does not run on that loop.
"""

from __future__ import annotations

import asyncio
import logging
import queue
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from orbit_lite._base.background import in_forked_child, start_thread
from orbit_lite._base.runtime.baton import is_borrowing, lend
from orbit_lite._base.runtime.blocking import HOST
from orbit_lite._base.runtime.greenlets import run_loop
from orbit_lite._base.runtime.internals import running_loop
from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite.rpc.client.handover import Waiting

log = logging.getLogger("orbit_lite.grpcio")

T = TypeVar("T")

# The loop starts without a lock, which a fork or Ctrl-C could leave taken.
#: Several callers may each start a thread. The first entry runs this process's loop.
_runners: list[threading.Thread] = []
in_forked_child(_runners.clear)
#: That loop, once it runs.
_loops: list[asyncio.AbstractEventLoop] = []
in_forked_child(_loops.clear)
#: Why starts of the loop have failed, oldest first.
_failures: list[Exception] = []
_starting = Waiting()
#: A forked child must not collect its parent's loop, since both share the selector.
_mains: list[object] = []


def shared_loop() -> asyncio.AbstractEventLoop:
    """Return the loop of all synchronous channels and servers. It runs until the interpreter ends."""
    if not _loops:
        _start_loop()
    return _loops[0]


def _start_loop() -> None:
    """Start the shared loop unless another caller has, and wait until it runs. Raises the error of its start."""
    failed = len(_failures)
    if not _runners:
        end = asyncio.Event()
        start_thread(partial(_run, end), "orbit-lite grpcio", _stop=partial(_stop, end))
    _starting.block_until(lambda: _loops or len(_failures) > failed)
    if not _loops:
        raise _failures[-1]


def can_wait_for(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether this thread can block until the event loop has done some work, without a deadlock.

    A finalizer often cannot: it may run in the loop's own thread, or after the loop has ended. Only the host's own
    loop goes on while a caller in its thread waits.
    """
    if running_loop() is loop:
        return loop is HOST.loop
    return not is_borrowing(loop) and not sys.is_finalizing() and not loop.is_closed()


def _run(end: asyncio.Event) -> None:
    this = threading.current_thread()
    _runners.append(this)
    if _runners[:1] != [this]:
        return
    try:
        run_loop(_idle(end))
    except Exception as error:
        if _loops:
            raise
        _runners.clear()  # the next caller tries again
        _failures.append(error)
        _starting.wake_threads()


def _stop(end: asyncio.Event) -> None:
    _starting.block_until(lambda: _loops or _failures)
    if _loops and not _loops[0].is_closed():
        _loops[0].call_soon_threadsafe(end.set)


async def _idle(end: asyncio.Event) -> None:
    _mains.append(asyncio.current_task())
    loop = asyncio.get_running_loop()
    loop.set_default_executor(_ThreadEach())
    lend(loop)
    _loops.append(loop)
    _starting.wake_threads()
    await end.wait()


class _ThreadEach(ThreadPoolExecutor):
    """An executor for DNS lookups that starts a thread for each job.

    Unlike its base class it still works during `atexit`, when exporters send their last data.
    """

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        start_thread(partial(fulfil, future, partial(fn, *args, **kwargs)), "orbit-lite lookup")
        return future


def fulfil(future: Future[T], work: Callable[[], T]) -> None:
    """Run `work`, and set its result or exception on the future. Do nothing if the future is cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001  # the future has it
            future.set_exception(error)


def call_back(callback: Callable[..., object], *args: object) -> None:
    """Run a user's callback. If it raises an exception, log the exception instead of raising it."""
    try:
        callback(*args)
    except Exception:
        log.exception("the callback %r failed", callback)


def complete(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end without an event loop, and return its result.

    The coroutine may block the thread. If it suspends to wait for an event loop, this raises RuntimeError.
    """
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise RuntimeError("a synchronous call has waited for an event loop")


class Worker:
    """Runs callbacks in order, in a thread that exists only while there are callbacks to run."""

    def __init__(self) -> None:
        self._reset()
        reset_after_fork[self] = Worker._reset

    def _reset(self) -> None:
        self._jobs: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._running = threading.Lock()

    def run(self, callback: Callable[..., object], *args: object) -> None:
        self._jobs.put((callback, *args))
        self._wake()

    def _wake(self) -> None:
        if not self._jobs.empty() and self._running.acquire(blocking=False):
            try:
                HOST.start(partial(self._work, self._jobs, self._running), "orbit-lite callbacks")
            except RuntimeError:
                self._running.release()
                log.exception("callbacks have to wait")

    def _work(self, jobs: queue.SimpleQueue[Any], running: threading.Lock) -> None:
        with suppress(queue.Empty, SystemExit):
            while True:
                call_back(*jobs.get(timeout=HOST.linger))
        running.release()
        self._wake()
