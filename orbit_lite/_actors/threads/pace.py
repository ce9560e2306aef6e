"""Holds back the jobs that compute, so that the event loop gets the GIL in time for heartbeats and leases.

The loop gives up the GIL at each system call, and then waits for a turn of each thread that computes. A turn inside a C
function, such as `json.loads`, cannot be cut short. More such threads finish no sooner, since they share one core.

So each kind of job has a window, as a TCP connection has: the number of its threads. The window begins small, grows
while the loop is on time, and halves when the loop was late because of that kind. This decides only when a job begins.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from typing import Final

from orbit_lite._actors.threads.job import Job, Lane
from orbit_lite._system.processes import cpu_clock_of

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at the loop, while threads work.
_TICK: Final = 0.02
#: The loop is late if it has waited so many seconds more than that, and other threads have computed as long.
_LATE: Final = 0.02
#: The log names a kind once the loop has waited so many seconds at a time.
_NOTABLE: Final = 0.1
#: The first window.
_FIRST: Final = 2
#: Seconds for which a kind is remembered after it has delayed the loop.
_MEMORY: Final = 60.0
#: Seconds that such a kind must be on time for each further thread.
_SLOW_GROWTH: Final = 1.0


@dataclass(slots=True)
class _Window:
    """The threads of one kind of job."""

    size: float
    #: The jobs that work, each with its thread's CPU time at the last look.
    jobs: dict[Job, float] = field(default_factory=dict)
    #: When the kind has last delayed the loop, when its window has last grown since, and when the log has named it.
    blamed: float = -math.inf
    grown: float = -math.inf
    logged: float = -math.inf


class Pace:
    """The windows of one pool. It allows everything until `is_on` is set, which needs a loop in real time.

    Args:
        on_growth: is called when more jobs may be allowed.
    """

    def __init__(self, on_growth: Callable[[], None]) -> None:
        self.is_on = False
        self._on_growth = on_growth
        self._windows: dict[str, _Window] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._has_refused = False

    def allows(self, job: Job) -> bool:
        """Return whether a job's kind may have one more thread."""
        window = self._windows.get(job.kind)
        if window is None or len(window.jobs) < window.size:
            return True
        self._has_refused = True
        return False

    def note(self, job: Job, *, is_working: bool) -> None:
        """Note that a job's thread works, or no longer does."""
        if not self.is_on or job.lane is Lane.WORKER:
            return
        window = self._windows.get(job.kind)
        if not is_working:
            if window is not None:
                window.jobs.pop(job, None)
            return
        if window is None:
            window = self._windows[job.kind] = _Window(_first_size(job))
        window.jobs.setdefault(job, 0.0)
        if self._timer is None:
            self._look_later(job.loop)

    def close(self) -> None:
        """Allow everything again."""
        self.is_on = False
        self._windows.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _look_later(self, loop: asyncio.AbstractEventLoop) -> None:
        clocks = time.monotonic(), time.thread_time(), time.process_time()
        self._timer = loop.call_later(_TICK, self._look, loop, *clocks, context=Context())

    def _look(self, loop: asyncio.AbstractEventLoop, since: float, own_cpu: float, all_cpu: float) -> None:
        now = time.monotonic()
        own_work = time.thread_time() - own_cpu
        other_work = time.process_time() - all_cpu - own_work
        delay = min(now - since - _TICK - own_work, other_work)
        for kind, window in list(self._windows.items()):
            busiest = _busiest_of(window, other_work)
            if delay >= _LATE and busiest is not None:
                _shrink(window, busiest, now, delay)
            elif window.jobs:
                _grow(window, now, computes=busiest is not None)
            elif now - window.blamed > _MEMORY:
                del self._windows[kind]
        self._timer = None
        if any(window.jobs for window in self._windows.values()):
            self._look_later(loop)
        if self._has_refused:
            self._has_refused = False
            self._on_growth()


def _first_size(job: Job) -> float:
    """Callers wait for their answers, so their jobs are held back only after they have delayed the loop."""
    return math.inf if job.lane is Lane.CALLER else _FIRST


def _busiest_of(window: _Window, other_work: float) -> Job | None:
    """Return the job that has computed most since the last look; None if the jobs have mostly waited.

    Args:
        other_work: the CPU time of all threads but the loop's. It stands in where threads have no clocks.
    """
    busiest = None
    most = _LATE / 2
    for job, before in window.jobs.items():
        if job.thread is None:
            continue
        with suppress(OSError):
            window.jobs[job] = cpu_clock_of(job.thread)()
        used = window.jobs[job] - (before or job.cpu_at_start) if window.jobs[job] else other_work
        if used >= most:
            busiest = job
            most = used
    return busiest


def _shrink(window: _Window, busiest: Job, now: float, delay: float) -> None:
    window.size = max(1, len(window.jobs) // 2)
    window.blamed = now
    if delay >= _NOTABLE and now - window.logged > _MEMORY:
        window.logged = now
        _log.warning(
            "%s computes on a thread, and has kept the node's event loop waiting for %.1f s. Fewer such threads start "
            "now. Use `in_subprocess(function)` to compute on other cores",
            str(busiest),
            delay,
        )


def _grow(window: _Window, now: float, *, computes: bool) -> None:
    """Let the window follow the threads that have really begun. So a window that is not used does not grow."""
    begun = sum(job.thread is not None for job in window.jobs)
    if now - window.blamed > _MEMORY:
        window.size = max(_first_size(next(iter(window.jobs))), begun + 1 if computes else 2 * begun)
    elif now - max(window.blamed, window.grown) >= _SLOW_GROWTH:
        window.size = begun + 1
        window.grown = now
