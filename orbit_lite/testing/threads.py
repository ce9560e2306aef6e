"""Lets tests in virtual time use real threads: detects busy threads, and routes their blocking calls to the nodes.

The clock skips despite the test's own daemon threads, threads from before the test, and threads that wait for an
actor's reply.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterable
from contextlib import nullcontext, suppress
from types import FrameType
from typing import Any, Final, TypeVar

from orbit_lite._base.runtime.blocking import refuse_outside_cells
from orbit_lite.rpc.client.handover import Waiting
from orbit_lite.rpc.client.loop_call import LoopCall
from orbit_lite.rpc.client.loop_thread import LoopThread

_Result = TypeVar("_Result")

#: Real seconds between two looks at a thread that works.
POLL: Final = 0.001
#: Real seconds of work without a rest, after which a thread counts as a server that will never end.
_LONGEST_WORK: Final = 10.0


class NewThreads:
    """Watches AnyIO's workers, and other threads that start after this object is created and are no daemons."""

    def __init__(self, is_test_loop: Callable[[object], bool]) -> None:
        self._is_test_loop = is_test_loop
        # From AnyIO 4.17 on, all loops share a `pool` of workers, so an earlier test's worker may get this test's job.
        self._earlier = {one for one in threading.enumerate() if _is_anyios(one) and hasattr(one, "pool")}
        self._ignored = set(threading.enumerate()) - self._earlier
        self._working_since: dict[threading.Thread, float] = {}

    def do_work(self) -> bool:
        """Return whether any watched thread is still working.

        A thread counts as working unless it waits without a time limit for something else to wake it.
        """
        new = (one for one in threading.enumerate() if one not in self._ignored)
        if not (threads := [one for one in new if (self._may_have_job(one) if _is_anyios(one) else not one.daemon)]):
            return False
        frames, now = sys._current_frames(), time.monotonic()
        working = [one for one in threads if not _rests(frames.get(one.ident or 0), frames.values())]
        self._working_since = {one: self._working_since.get(one, now) for one in working}
        self._ignored.update(
            one for one, since in self._working_since.items() if now - since > _LONGEST_WORK and not _is_anyios(one)
        )
        return bool(working)

    def _may_have_job(self, worker: Any) -> bool:
        """Return whether an AnyIO worker may have a job. On an earlier worker, only jobs of the test's loop count."""
        with suppress(AttributeError):
            if worker.pool and worker.is_alive():  # a worker that is still starting gets its job afterwards
                jobs: int = worker.queue.unfinished_tasks
                loop = _loop_of_job(worker) if worker in self._earlier else None
                return jobs > (loop is not None and not self._is_test_loop(loop))
        return True


def _is_anyios(thread: threading.Thread) -> bool:
    """Return whether the thread is an AnyIO worker, on which Starlette and FastAPI run `def` endpoints."""
    return type(thread).__module__.startswith("anyio.")


def _loop_of_job(worker: threading.Thread) -> object:
    """Return the event loop whose job a worker of AnyIO's pool runs, or None."""
    frame = sys._current_frames().get(worker.ident or 0)
    while frame is not None and frame.f_code.co_qualname != "WorkerThread._run_job":
        frame = frame.f_back
    return frame and frame.f_locals.get("loop")


def _rests(frame: FrameType | None, frames: Iterable[FrameType]) -> bool:
    """Return whether the thread whose current frame is `frame` waits without a time limit, and has not been woken yet.

    Python has no API for this, so the function inspects private details of the standard library. If they are not as
    expected, it returns False. The thread then counts as working, and the virtual clock waits for it.
    """
    with suppress(KeyError, AttributeError, TypeError):
        return frame is not None and _waits(frame, frames)  # None: it has just begun or ended
    return False


def _waits(frame: FrameType, frames: Iterable[FrameType]) -> bool:
    if frame.f_code is threading.Condition.wait.__code__:  # as queues, events and futures do
        names = frame.f_locals
        return names["timeout"] is None and names.get("waiter") in tuple(names["self"]._waiters)
    if frame.f_code is Waiting.block_until.__code__:  # as blocking clients do
        return not frame.f_locals["is_met"]()
    if "work_item" not in frame.f_code.co_varnames or frame.f_globals["__name__"] != "concurrent.futures.thread":
        return False
    jobs, pool = frame.f_locals["work_queue"], frame.f_locals["executor_reference"]()
    idle = sum(other.f_code is frame.f_code and other.f_locals["work_queue"] is jobs for other in frames)
    # From Python 3.13 on, a job may pass the queue by. Then only the pool's count of idle workers shows it.
    return (
        jobs.empty() and "work_item" not in frame.f_locals and pool is not None and pool._idle_semaphore._value >= idle
    )


class OnLoop(LoopThread):
    """Runs a BlockingClient's calls in the event loop that `find` returns, or in a private loop if it returns None."""

    def __init__(self, find: Callable[[], asyncio.AbstractEventLoop | None]) -> None:
        super().__init__(nullcontext(), "client", "memory", "await the calls of the fixture itself")
        self._find = find

    def ready(self) -> asyncio.AbstractEventLoop:
        """Return the event loop in which the BlockingClient's next call should run.

        That is the test's loop if there is one, or else this object's private loop.
        """
        loop = self._find()
        refuse_outside_cells(self._instead, loop)
        return super().ready() if self.is_closed or loop is None else loop

    def submit(self, call: LoopCall[_Result], begin: Callable[[], Coroutine[Any, Any, _Result]]) -> None:
        """Start a call in the test's event loop or the private loop. The method `ready` chooses the loop."""
        loop = self.ready()
        if loop is self._loop:
            super().submit(call, begin)
        else:
            call.start(loop, begin, set())
