"""The threads on which the blocking functions of one actor system run.

Only the event loop changes the pool. A thread that waits for an actor lends its place to the next job, because that
actor may need a thread itself. The threads are daemons: nothing can cancel one, and it must not keep its process alive.
Each `Lane` has its own places, so that no backlog keeps a caller waiting.
"""

from __future__ import annotations

import _thread
import asyncio
import enum
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from orbit_lite._runtime.django import close_connections, close_stale_connections
from orbit_lite.background import share_gil, start_thread
from orbit_lite.errors import CommitRefused, Executed
from orbit_lite.telemetry import Sample

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: With the threads that wait for actors, the pool grows to this many times its size.
_GROWTH = 8
#: Seconds for which the thread of a cancelled step keeps its place from the jobs in line. The same cancellation may
#: still be on its way to their runs.
_CANCEL_GRACE = 5.0

#: The job to which the running code belongs, also in the calls that its thread makes.
current_job: ContextVar[Job | None] = ContextVar("orbit_lite.job", default=None)
#: The time limit of the running step. It stands still while the step waits for a thread.
step_limit: ContextVar[asyncio.Timeout | None] = ContextVar("orbit_lite.step_limit", default=None)
#: The event loops for which a thread works now, with one entry for each pool.
busy_loops: WeakKeyDictionary[Threads, asyncio.AbstractEventLoop] = WeakKeyDictionary()


def has_working_threads(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a thread works for this loop now, so that virtual time must not jump."""
    return loop in busy_loops.values()


class Lane(enum.Enum):
    """Whom a job is for."""

    CALLER = enum.auto()
    BACKGROUND = enum.auto()  # a `@blocking` method for a step or a scheduled call: it keeps its actor busy
    STEP = enum.auto()  # a plain function


class Job:
    """One run of a function, in a copy of the current context. call: the actor call that it is for.

    done: is set when the thread has left the function, or will never enter it. tasks: what the thread waits for.
    may_begin: is asked when a thread is free for the job. If it returns False, the job is done without having begun.
    """

    def __init__(
        self,
        threads: Threads,
        call: object,
        function: Callable[[], Any],
        lane: Lane,
        may_begin: Callable[[], bool] | None,
    ) -> None:
        self.call = call
        self.may_begin = may_begin
        self.lane = lane
        self.loop = asyncio.get_running_loop()
        self.done: asyncio.Future[None] = self.loop.create_future()
        self.is_queued = self.is_abandoned = False
        self.tasks: set[asyncio.Task[Any]] = set()
        self._threads = threads
        context = copy_context()
        context.run(current_job.set, self)
        self._work: Callable[[], Any] | None = partial(context.run, function)
        self._result: Any = None
        self._error: BaseException | None = None
        self._stopped: tuple[asyncio.Timeout, float] | None = None  # with the seconds that are left

    def begin_wait(self) -> None:
        """Note that the job waits for a thread, and stop the time limit of the running step, if there is one."""
        self.is_queued = True
        if (limit := step_limit.get()) is not None and (end := limit.when()) is not None:
            self._stopped = limit, end - self.loop.time()
            _reschedule(limit, None)

    def end_wait(self) -> None:
        """Note that the job no longer waits for a thread."""
        self.is_queued = False
        if self._stopped is not None:
            (limit, left), self._stopped = self._stopped, None
            _reschedule(limit, self.loop.time() + left)

    def run(self) -> None:
        """Run the function in this thread."""
        work, self._work = self._work, None  # its context would keep the turn alive
        close_stale_connections()
        try:
            self._result = work and work()
        except BaseException as error:  # noqa: BLE001  # `result` raises it
            self.fail(error)
        close_stale_connections()

    def fail(self, error: BaseException) -> None:
        """Let `result` raise an error."""
        self._work, self._error = None, error

    def result(self) -> Any:
        """Return what the function has returned, or raise what it has raised."""
        error, self._error = self._error, None
        if error is not None:
            raise error
        return self._result

    def abandon(self) -> None:
        """Note that nobody waits for the job any more: cancel its calls, and refuse further ones."""
        if self.is_abandoned or self.done.done():
            return
        self.is_abandoned = True
        for task in self.tasks:
            task.cancel()
        if self._threads.withdraw(self):
            self.fail(self._refusal(Executed.NO))
            self.done.set_result(None)
        elif self.lane is Lane.STEP:
            _log.warning("a step of %s has ended, but its thread runs on", self.call)
            self._threads.update(self)
        else:
            _log.warning("%s has ended, but its thread runs on: the actor waits for it, and saves nothing", self.call)

    def check(self) -> None:
        """Raise CommitRefused if the thread may not call actors any more."""
        if self.is_abandoned:
            raise self._refusal(Executed.NO)

    def _refusal(self, executed: Executed) -> CommitRefused:
        return CommitRefused(f"{self.call} has ended, so its thread calls nobody", executed=executed, retryable=False)

    async def serve(self, begin: Callable[[], Awaitable[_Result]]) -> _Result:
        """Await `begin()` in the event loop, for the thread, which waits for it."""
        self.check()
        if (task := asyncio.current_task()) is None:
            raise RuntimeError("a thread's calls need a task")
        self.tasks.add(task)
        self._threads.update(self)
        try:
            return await begin()
        except asyncio.CancelledError:
            if self.is_abandoned:
                raise self._refusal(Executed.MAYBE) from None
            raise
        finally:
            self.tasks.remove(task)
            self._threads.update(self)


def _reschedule(limit: asyncio.Timeout, end: float | None) -> None:
    with suppress(RuntimeError, AssertionError):  # the step is over
        limit.reschedule(end)


class _Places:
    """The jobs of one lane. Nested jobs go first, and the pool always grows for them: a thread waits for each."""

    def __init__(self) -> None:
        self.queued: OrderedDict[Job, None] = OrderedDict()
        self.nested: OrderedDict[Job, None] = OrderedDict()
        self.holders: set[Job] = set()
        self.cancelled: set[Job] = set()  # they have a place, too; see `keep_place`
        self.threads = 0
        self.is_paused = False


class Threads:
    """A pool for one event loop. size: how many jobs of each lane work at a time."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._lanes = {lane: _Places() for lane in Lane}
        self._started: dict[Job, None] = {}
        self._working: set[Job] = set()
        self._inbox: SimpleQueue[Job | None] = SimpleQueue()
        self._idle = 0
        self._is_closed = False

    @property
    def calls(self) -> list[Any]:
        """The calls whose jobs have a thread. Any thread may ask."""
        return [job.call for job in tuple(self._started)]

    def submit(
        self, call: object, function: Callable[[], Any], lane: Lane, may_begin: Callable[[], bool] | None = None
    ) -> Job:
        """Run a function as soon as a thread is free."""
        outer = current_job.get()
        job = Job(self, call, function, lane, may_begin)
        places = self._lanes[lane]
        if not places.queued:  # the jobs from which these places were kept have left
            places.cancelled.clear()
        queue = places.nested if outer is not None and outer.tasks else places.queued
        queue[job] = None
        self._dispatch(places)
        if job in queue:
            job.begin_wait()
        return job

    def withdraw(self, job: Job) -> bool:
        """Take a job back. Return False if it has started."""
        self._lanes[job.lane].queued.pop(job, None)
        self._lanes[job.lane].nested.pop(job, None)
        job.end_wait()
        return job not in self._started

    def keep_place(self, job: Job) -> None:
        """Let a job that is about to be abandoned keep its place until it ends, for `_CANCEL_GRACE` at most."""
        places = self._lanes[job.lane]

        def free_place() -> None:
            if job in places.cancelled and not self._is_closed:
                places.cancelled.remove(job)
                self._dispatch(places)

        if job in places.holders and places.queued:
            places.cancelled.add(job)
            job.loop.call_later(_CANCEL_GRACE, free_place, context=Context())

    def pause_steps(self) -> None:
        """Give no thread to a step, because the node has begun to shut down. `dismiss_steps` must follow."""
        self._lanes[Lane.STEP].is_paused = True

    def dismiss_steps(self) -> None:
        """End the wait of all steps without running them. For later ones, `may_begin` decides again."""
        places = self._lanes[Lane.STEP]
        places.is_paused = False
        for job in [*places.nested, *places.queued]:
            job.abandon()

    def update(self, job: Job) -> None:
        """Note that a job has begun or ceased to wait for actors, was abandoned, or has ended."""
        places = self._lanes[job.lane]
        self._working.discard(job)
        places.holders.discard(job)
        if job in self._started and not job.tasks:
            self._working.add(job)
            if not (job.is_abandoned and job.lane is Lane.STEP):  # it may hang, and no limit ends the wait of others
                places.holders.add(job)
        self._dispatch(places)

    def _dispatch(self, places: _Places) -> None:
        while len(places.holders) + len(places.cancelled) < self._size and not places.is_paused:
            queue = places.nested or places.queued
            if not queue or (queue is places.queued and places.threads >= self._size * _GROWTH):
                break
            job, _ = queue.popitem(last=False)
            job.end_wait()
            if job.may_begin is None or job.may_begin():
                self._start(job)
            else:
                job.abandon()
        if self._working:
            busy_loops[self] = next(iter(self._working)).loop
        else:
            busy_loops.pop(self, None)
        share_gil(self, is_needed=bool(self._working))

    def _start(self, job: Job) -> None:
        if self._idle:
            self._idle -= 1
        else:
            try:
                _thread.start_new_thread(self._add_thread, ())
            except RuntimeError as error:  # the system allows no more threads
                job.fail(error)
                job.done.set_result(None)
                return
        self._started[job] = None
        self._working.add(job)
        self._lanes[job.lane].holders.add(job)
        self._lanes[job.lane].threads += 1
        share_gil(self, is_needed=True)  # before the thread can begin
        self._inbox.put(job)

    def _add_thread(self) -> None:
        """Start a thread and wait until it runs, which takes the event loop too long if others compute."""
        try:
            start_thread(self._serve, "blocking method")
        except RuntimeError:
            self._serve()

    def _serve(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            while (job := self._inbox.get()) is not None:
                job.run()
                job.loop.call_soon_threadsafe(self._ended, job, context=Context())
                del job
        close_connections()

    def _ended(self, job: Job) -> None:
        del self._started[job]
        self._lanes[job.lane].threads -= 1
        self._lanes[job.lane].cancelled.discard(job)
        job.done.set_result(None)
        self._idle += 1
        self.update(job)
        self._shrink()

    def _shrink(self) -> None:
        while self._idle > (0 if self._is_closed else self._size):
            self._idle -= 1
            self._inbox.put(None)

    async def quiet(self, timeout: float) -> None:
        """Wait until the abandoned jobs have ended, `timeout` seconds at most."""
        if timeout > 0 and (late := [job.done for job in self._started if job.is_abandoned]):
            await asyncio.wait(late, timeout=timeout)

    def close(self) -> None:
        """End each thread as soon as it is idle."""
        self._is_closed = True
        self._shrink()
        busy_loops.pop(self, None)
        share_gil(self, is_needed=False)
        for job in self._started:
            _log.error("the thread of %s does not end", job.call)

    def samples(self) -> Iterator[Sample]:
        """Yield how many jobs have a thread, and how many wait for one."""
        yield Sample("orbit_actor_threads", len(self._started))
        waiting = sum(len(places.queued) + len(places.nested) for places in self._lanes.values())
        yield Sample("orbit_actor_threads_awaited", waiting)
