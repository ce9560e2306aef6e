"""Holds back the jobs that compute, so that the event loop gets the GIL in time for heartbeats and leases.

The loop gives up the GIL at each system call, and then waits for a turn of each thread that computes. A turn inside a C
function, such as `json.loads`, cannot be cut short. More such threads finish no sooner, since they share one core.

So each kind of job has a window, as a TCP connection has: the number of its threads. The window begins small, grows
while the loop is on time, and halves when the loop was late because of that kind. Half of one is none: then the
loop catches up before the next job.

Even one such thread can stretch a busy turn of the loop to a second. And jobs that first wait and then compute have all
begun before their window shrinks. So at their `Checkpoints` threads make way for a loop that is far behind. They wait
in a line, and go on one by one.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import threading
import time
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field
from typing import Final

from orbit_lite._actors.threads.job import Job, Lane, current_job
from orbit_lite._runtime.checkpoints import Checkpoints
from orbit_lite.background import note_gil_holder

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at the loop, while threads work.
_TICK: Final = 0.02
#: The loop is late if it has waited so many seconds more than that, and other threads have computed as long.
_LATE: Final = 0.02
#: After a wait of so many seconds the loop is far behind, and the log names the kind.
_NOTABLE: Final = 0.1
#: Seconds of one nap of the thread that is first in line, and its naps at most. A loop that stays behind stops no job.
_NAP: Final = 0.005
_MAX_NAPS: Final = 20
#: Naps in a row without CPU after which the process counts as idle. During fewer, the loop may only wait for a core.
_IDLE_NAPS: Final = 5
#: Seconds for which a kind is remembered after it has delayed the loop.
_MEMORY: Final = 60.0
#: Seconds for which such a kind rests at most.
_MAX_REST: Final = 1.0
#: Seconds for which the loop must be on time before a window grows by one: if its jobs compute now, if they have
#: delayed the loop before, and if both.
_CALM_IF_COMPUTING: Final = 0.25
_CALM_IF_BLAMED: Final = 0.5
_CALM_IF_BOTH: Final = 5.0
#: Seconds of CPU between two looks from which a job computes.
_COMPUTING: Final = 0.002


@dataclass(slots=True)
class _Window:
    """The threads of one kind of job."""

    size: float
    first_size: float
    #: Since when the window has not grown, and the loop has not been late while its jobs computed.
    calm_since: float
    jobs: set[Job] = field(default_factory=set)
    #: The jobs that have worked since the last look, each with its CPU time until then.
    recent: dict[Job, float] = field(default_factory=dict)
    #: When the kind has last delayed the loop, and when the log has named it.
    blamed: float = -math.inf
    logged: float = -math.inf
    #: Until when its jobs count as computing. A pause shows that a job waits only if it is far longer than its work.
    computes_until: float = -math.inf


class Pace:
    """The windows of one pool. It allows everything until `is_on` is set, which needs a loop in real time.

    Args:
        on_growth: is called when more jobs may be allowed.
    """

    def __init__(self, on_growth: Callable[[], None]) -> None:
        self.is_on = False
        self.checkpoints = Checkpoints(self._make_way_in_line, self._make_way)
        #: The thread that is first in line holds it.
        self._line = threading.Lock()
        self._pid = 0
        self._on_growth = on_growth
        self._windows: dict[str, _Window] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._has_refused = False
        #: When the last look was, and how long after the look before it.
        self._looked = 0.0
        self._gap = 0.0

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
                window.jobs.discard(job)
            return
        if window is None:
            # Callers wait for their answers, so their jobs are held back only after they have delayed the loop.
            size = math.inf if job.lane is Lane.CALLER else 1
            window = _Window(size, size, time.monotonic())
            self._windows[job.kind] = window
        window.jobs.add(job)
        window.recent.setdefault(job, job.cpu_time() or 0.0)
        if self._timer is None:
            self._pid = os.getpid()  # in a job's forked child, no loop would catch up
            self._gap = 0.0
            self._look_later(job.loop)
            self.checkpoints.enable()

    def close(self) -> None:
        """Allow everything again."""
        self.is_on = False
        self._windows.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._stop_looking()

    def _stop_looking(self) -> None:
        self._timer = None
        self.checkpoints.disable()

    def _make_way_in_line(self) -> None:
        if self._is_in_the_way():
            with self._line:
                self._wait_for_loop()

    def _make_way(self) -> None:
        if self._is_in_the_way():
            self._wait_for_loop()

    def _is_in_the_way(self) -> bool:
        """Return whether the running thread works for a paced job, and the loop is far behind."""
        job = current_job.get()
        return job is not None and job.kind in self._windows and self._lag() > _NOTABLE and os.getpid() == self._pid

    def _wait_for_loop(self) -> None:
        """Sleep until the loop is on time, or nobody uses the GIL: the loop may need a lock that this thread holds."""
        idle_naps = 0
        for _ in range(_MAX_NAPS):
            before = time.process_time()
            time.sleep(_NAP)
            is_idle = time.process_time() - before < _NAP / 10
            idle_naps = idle_naps + 1 if is_idle else 0
            if idle_naps >= _IDLE_NAPS or self._lag() < _TICK + _LATE:
                return

    def _lag(self) -> float:
        return max(self._gap, time.monotonic() - self._looked)

    def _look_later(self, loop: asyncio.AbstractEventLoop) -> None:
        self._looked = time.monotonic()
        clocks = self._looked, time.thread_time(), time.process_time()
        self._timer = loop.call_later(_TICK, self._look, loop, *clocks, context=Context())

    def _look(self, loop: asyncio.AbstractEventLoop, since: float, own_cpu: float, all_cpu: float) -> None:
        now = time.monotonic()
        self._gap = now - since
        own_work = time.thread_time() - own_cpu
        other_work = time.process_time() - all_cpu - own_work
        wait = now - since - _TICK - own_work
        delay = min(wait, other_work)  # the rest is due to other processes
        for kind, window in list(self._windows.items()):
            busiest = _busiest_of(window, other_work)
            if busiest is not None:
                window.computes_until = now + min(10 * (busiest.cpu_time() or other_work), _CALM_IF_BLAMED)
            if wait >= _LATE and busiest is not None:
                _shrink(window, busiest, now, delay)
            elif window.recent:
                _grow(window, now, computes=now < window.computes_until)
            elif now - window.blamed > _MEMORY:
                del self._windows[kind]
            elif now - since < _TICK + _LATE or now - window.blamed > _MAX_REST:
                window.size = 1
            window.recent = {job: window.recent[job] for job in window.jobs}
        if any(window.jobs or window.size not in (1, window.first_size) for window in self._windows.values()):
            self._look_later(loop)
        else:
            self._stop_looking()
        if self._has_refused:
            self._has_refused = False
            self._on_growth()


def _busiest_of(window: _Window, other_work: float) -> Job | None:
    """Return the job that has computed most since the last look; None if the jobs have mostly waited.

    Args:
        other_work: the CPU time of all threads but the loop's. It stands in where threads have no clocks.
    """
    busiest = None
    most = _COMPUTING
    for job, before in window.recent.items():
        total = job.cpu_time()
        used = other_work if total is None else total - before
        window.recent[job] = total or 0.0
        if used >= most:
            busiest = job
            most = used
    return busiest


def _shrink(window: _Window, busiest: Job, now: float, delay: float) -> None:
    window.calm_since = now
    is_brief = max(delay, busiest.cpu_time() or 0.0) < _NOTABLE  # any job may import a module, or collect garbage
    if delay < _LATE or is_brief:
        return
    window.size = len(window.jobs) // 2
    window.blamed = now
    if delay >= _NOTABLE:
        note_gil_holder(str(busiest))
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
    is_blamed = now - window.blamed <= _MEMORY
    if is_blamed:
        calm = _CALM_IF_BOTH if computes else _CALM_IF_BLAMED
    elif computes:
        calm = _CALM_IF_COMPUTING
    else:
        window.size = max(window.first_size, 2 * sum(job.thread is not None for job in window.recent))
        return
    if now - window.calm_since >= calm:
        window.size = max(1 if is_blamed else window.first_size, len(window.jobs) + 1)
        window.calm_since = now
