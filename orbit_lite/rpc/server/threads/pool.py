"""The threads in which a server runs its blocking handlers.

`ThreadPoolExecutor` does not fit: Python joins its threads at the exit, so a stuck handler would keep the process
alive. It also keeps a cancelled call, with its request, until a thread is free.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import OrderedDict
from functools import partial
from queue import Empty, SimpleQueue
from typing import TypeAlias

from orbit_lite._base.background import start_thread
from orbit_lite._base.runtime.django import close_connections
from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.server.threads.job import Job

log = logging.getLogger("orbit_lite.rpc")

#: Seconds after which an idle thread ends.
_LINGER = 60.0
#: Brings a thread its next job, or None to end it.
_Inbox: TypeAlias = "SimpleQueue[Job | None]"


class ThreadPool:
    """Runs jobs in the order of their arrival, in at most `limit` threads. Any event loop may use it."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._is_closed = False
        self._reset()
        reset_after_fork[self] = ThreadPool._reset

    def _reset(self) -> None:
        self._lock = threading.RLock()  # the garbage collector may call `withdraw` at any time
        self._waiting: OrderedDict[Job, None] = OrderedDict()
        self._running: set[Job] = set()
        self._idle: list[_Inbox] = []

    @property
    def busy(self) -> int:
        """Number of threads that run a job."""
        return len(self._running)

    @property
    def waiting(self) -> int:
        """Number of jobs that wait for a thread."""
        return len(self._waiting)

    def jobs(self) -> list[Job]:
        """Return the jobs that run, and those that wait for a thread."""
        with self._lock:
            return [*self._running, *self._waiting]

    def submit(self, job: Job) -> bool:
        """Run a job as soon as a thread is free, and return whether that is now.

        Raises ConfigurationError if the host allows no thread at all.
        """
        with self._lock:
            inbox = self._idle.pop() if self._idle else self._add_thread()
            if inbox is None:
                self._waiting[job] = None
                return False
            self._running.add(job)
            inbox.put(job)
            return True

    def withdraw(self, job: Job) -> bool:
        """Forget a job if it still waits for a thread, and return whether it did wait."""
        with self._lock:
            if job not in self._waiting:
                return False
            del self._waiting[job]
        job.has_finished = True
        return True

    def endings(self) -> dict[asyncio.Future[None], str]:
        """Return a future for the end of each running job of this event loop, with the name of the job's function.

        Cancel a future to give its job up: later calls leave that job out.
        """
        loop = asyncio.get_running_loop()
        with self._lock:
            jobs = [job for job in self._running if job.loop is loop and not job.ending().done()]
        return {job.ending(): getattr(job.function, "__qualname__", "a thread") for job in jobs}

    def close(self) -> None:
        """Let each thread end as soon as it has no work."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().put(None)

    def _add_thread(self) -> _Inbox | None:
        """Start a thread, and return its inbox. Return None if a job has to wait for a busy thread instead."""
        if len(self._running) >= self._limit:
            return None
        inbox: _Inbox = SimpleQueue()
        try:
            start_thread(partial(self._work, inbox), "in_thread", _stop=self.close)
        except ConfigurationError as error:
            if self._running:
                return None
            log.warning("%s", error)
            raise
        return inbox

    def _work(self, inbox: _Inbox) -> None:
        while (job := self._next_job(inbox)) is not None:
            job.run()
            self._release(job, inbox)  # first, so that the caller's next call finds this thread
            job.report()
            del job  # an idle thread must not keep the messages
        close_connections()

    def _next_job(self, inbox: _Inbox) -> Job | None:
        try:
            return inbox.get(timeout=_LINGER)
        except Empty:
            with self._lock:
                if inbox in self._idle:
                    self._idle.remove(inbox)
                    return None
            return inbox.get()

    def _release(self, job: Job, inbox: _Inbox) -> None:
        """Give the thread that has run `job` the next waiting job, or make it idle."""
        with self._lock:
            self._running.discard(job)
            if self._waiting:
                following, _ = self._waiting.popitem(last=False)
                self._running.add(following)
                inbox.put(following)
            elif self._is_closed:
                inbox.put(None)
            else:
                self._idle.append(inbox)
