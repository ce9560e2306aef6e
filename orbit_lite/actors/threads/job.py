"""Tracks one run of a blocking function on a thread (a *job*), and the workflow step that it belongs to."""

from __future__ import annotations

import asyncio
import enum
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, cast

from orbit_lite._base.runtime.django import close_stale_connections
from orbit_lite._base.system.processes import cpu_clock_of
from orbit_lite.errors import CommitRefused, Executed

_Result = TypeVar("_Result")

#: The job to which the running code belongs, also in the calls that its thread makes.
current_job: ContextVar[Job | None] = ContextVar("orbit_lite.job", default=None)
#: The attempt at a step to which the running code belongs.
current_step: ContextVar[StepJobs | None] = ContextVar("orbit_lite.step", default=None)


class NotBegun(Exception):
    """Raised when a workflow step has waited for a thread or worker process, but may no longer begin on this node.

    This does not count as a failed attempt of the step. The code that executes the workflow run decides anew whether
    and where the step runs.
    """


@dataclass(eq=False, slots=True)
class StepJobs:
    """The thread pool's view of one attempt at a workflow step, with the jobs that the attempt runs on threads.

    Attributes:
        limit: the step's timeout, which is paused while the step only waits for a thread; see `is_waiting`.
        run: the uid of the step's run.
        full_name: identifies the step among all steps of all runs.
        queue: the name of the workflow queue that has given the step's run a slot; empty if there is none.
        tickets: the ids of the tickets for the queue slots that the step uses.
        is_last: the step has no retry left.
        may_begin: a function that returns whether the step should still begin on this node. It is None once the step
            has ended, and for a step that changes actors.
    """

    name: str
    function: object
    limit: asyncio.Timeout
    run: str
    queue: str = ""
    tickets: tuple[str, ...] = ()
    may_begin: Callable[[], bool] | None = None
    jobs: list[Job] = field(default_factory=list)
    _seconds_left: float | None = None
    is_last: bool = True
    full_name: str = ""

    @property
    def is_waiting(self) -> bool:
        """Whether a job of the step waits for a thread, and none of the step's other jobs works meanwhile."""
        return all(job.is_queued or job.tasks for job in self.jobs) and any(job.is_queued for job in self.jobs)

    def update_limit(self, now: float) -> None:
        """Pause the step's timeout while the step is doing nothing but waiting for a thread. Otherwise resume it.

        Call this method whenever the state of one of the step's jobs changes.
        """
        end = self.limit.when()
        if end is None and self._seconds_left is None:
            return
        with suppress(RuntimeError, AssertionError):  # the step is over
            if self.is_waiting:
                if end is not None:
                    self._seconds_left = end - now
                    self.limit.reschedule(None)
            elif self._seconds_left is not None:
                self.limit.reschedule(now + self._seconds_left)
                self._seconds_left = None


class Lane(enum.Enum):
    """A category of blocking work in the thread pool. Each category has its own share of the pool's threads."""

    CALLER = enum.auto()
    BACKGROUND = enum.auto()  # a `@blocking` method for a step or a scheduled call: it keeps its actor busy
    STEP = enum.auto()  # a plain function
    WORKER = enum.auto()  # the thread only waits for a worker process


class Job:
    """One run of a blocking function on a thread, in a copy of the current context.

    Args:
        withdraw: takes the job out of its pool (`Threads.withdraw`).
        update: tells the pool that the job's state has changed (`Threads.update`).
        call: the actor call for which the function runs.
        function: the function to run.
        lane: the kind of work.
        may_begin: is asked when a thread is free. If it returns False, the job is done without having begun.

    Attributes:
        done: resolves when the thread has left the function, or will never enter it.
        released: resolves with `done`, or earlier when the thread has outlived its step by `thread_grace`.
        tasks: the tasks in the event loop, such as actor calls, for which the thread waits.
    """

    def __init__(
        self,
        withdraw: Callable[[Job], bool],
        update: Callable[[Job], None],
        *,
        call: Any,
        function: Callable[[], Any],
        lane: Lane,
        may_begin: Callable[[], bool] | None,
    ) -> None:
        self.call = call
        self.may_begin = may_begin
        self.lane = lane
        self.loop = asyncio.get_running_loop()
        self.done: asyncio.Future[None] = self.loop.create_future()
        self.released: asyncio.Future[None] = self.loop.create_future()
        self.is_queued = self.is_abandoned = False
        self.tasks: set[asyncio.Task[Any]] = set()
        self._withdraw = withdraw
        self._update = update
        context = copy_context()
        context.run(current_job.set, self)
        self._work: Callable[[], Any] | None = partial(context.run, function)
        self._result: Any = None
        self._error: BaseException | None = None
        #: The id of its thread, once the function has begun.
        self.thread: int | None = None
        self._cpu_at_start = 0.0
        self._cpu_at_end: float | None = None
        self.step = current_step.get()
        self.queue = "" if self.step is None else self.step.queue
        #: The same for the jobs that run the same code for the same queue.
        self.kind = "" if call is None else f"{call.reference.addressable_type}.{call.method}"
        if self.step is not None:
            self.kind += f" {getattr(self.step.function, '__qualname__', '')} {self.queue}"
            self.step.jobs.append(self)

    def __str__(self) -> str:
        if self.step is not None and self.lane in (Lane.STEP, Lane.WORKER):
            return f"the step {self.step.name!r} of {self.call}"
        return str(self.call)

    @property
    def is_late(self) -> bool:
        """Whether the job runs the plain `def` function of a workflow step, although that step has already ended.

        Nobody waits for the result of such a job.
        """
        return self.is_abandoned and self.lane is Lane.STEP

    def begin_wait(self) -> None:
        """Mark the job as waiting for a free thread. If it belongs to a step, this may pause the step's timeout."""
        self.is_queued = True
        if self.step is not None:
            self.step.update_limit(self.loop.time())

    def end_wait(self) -> None:
        """Mark the job as no longer waiting for a thread. For a step's job, this may resume the step's timeout."""
        self.is_queued = False
        if self.step is not None:
            self.step.update_limit(self.loop.time())

    def finish(self) -> None:
        """Mark the job as done, and wake its waiters. Call this when its function has ended, or will never start."""
        if self.step is not None:
            self.step.jobs.remove(self)
        self.end_wait()
        self.done.set_result(None)
        if not self.released.done():
            self.released.set_result(None)

    def run(self) -> None:
        """Run the job's function in the calling thread, and store its return value or exception for `result`."""
        work, self._work = self._work, None  # its context would keep the turn alive
        self._cpu_at_start = time.thread_time()
        self.thread = threading.get_ident()
        close_stale_connections()
        try:
            self._result = work and work()
        except BaseException as error:  # noqa: BLE001  # `result` raises it
            self.fail(error)
        close_stale_connections()
        self._cpu_at_end = time.thread_time()

    def cpu_time(self) -> float | None:
        """Return the seconds of CPU that the function has used, or None if it runs and the system cannot tell."""
        if self.thread is None:
            return 0.0
        if self._cpu_at_end is not None:
            return self._cpu_at_end - self._cpu_at_start
        with suppress(OSError):
            now = cpu_clock_of(self.thread)()
            return now - self._cpu_at_start if now else None
        return None

    def fail(self, error: BaseException) -> None:
        """Store an exception as the job's outcome. The method `result` will raise it."""
        self._work, self._error = None, error

    def result(self) -> Any:
        """Return what the function has returned, or raise what it has raised."""
        error, self._error = self._error, None
        if error is not None:
            raise error
        return self._result

    def abandon(self) -> None:
        """Give up this job, because nobody waits for its result any more.

        The actor calls that the job's thread is making are cancelled, and its further actor calls are refused.
        """
        if self.is_abandoned or self.done.done():
            return
        self.is_abandoned = True
        for task in self.tasks:
            task.cancel()
        if self._withdraw(self):
            self.fail(self._refusal(Executed.NO))
            self.finish()

    def check(self) -> None:
        """Raise CommitRefused if the job was abandoned, so that its thread may not call actors any more."""
        if self.is_abandoned:
            raise self._refusal(Executed.NO)

    def _refusal(self, executed: Executed) -> CommitRefused:
        return CommitRefused(f"{self.call} has ended, so its thread calls nobody", executed=executed, retryable=False)

    async def serve(self, begin: Callable[[], Awaitable[_Result]]) -> _Result:
        """Run async work that the job's thread has requested, such as an actor call, and return its result.

        This method awaits `begin()` in the event loop, while the thread waits for the result.
        """
        self.check()
        if (task := asyncio.current_task()) is None:
            raise RuntimeError("a thread's calls need a task")
        self.tasks.add(task)
        self._update(self)
        try:
            return await begin()
        except asyncio.CancelledError:
            if self.is_abandoned:
                raise self._refusal(Executed.MAYBE) from None
            raise
        finally:
            self.tasks.remove(task)
            self._update(self)


@contextmanager
def still_waiting() -> Iterator[None]:
    """Count the time in this `with` block as if the current job were still waiting for a free thread.

    A workflow step's timeout is paused during such a wait. Use this only in a function that the thread pool is running.
    """
    job = cast(Job, current_job.get())
    job.loop.call_soon_threadsafe(job.begin_wait, context=Context())
    try:
        yield
    finally:
        job.loop.call_soon_threadsafe(job.end_wait, context=Context())
