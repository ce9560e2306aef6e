"""Logs the code that blocks the event loop. A node's watchdog does more, but needs an actor system."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType, FrameType

from orbit_lite._base.background import start_thread
from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS, describe_frames, thread_frames
from orbit_lite._base.system.processes import cpu_clock_of

#: Seconds between two beats of the loop, and between two looks of the thread.
_TICK = 0.2
#: Seconds for which one callback must have run before it is reported.
_BLOCKED = 1.0

_log = logging.getLogger("orbit_lite.run")


class LoopWatch:
    """Watches the running event loop from a thread.

    Attributes:
        lag: the seconds by which the loop's latest timer was late.
    """

    def __init__(self) -> None:
        self.lag = 0.0
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._beaten = time.monotonic()
        self._base: CodeType | None = None  # the code from which the loop calls its callbacks
        self._is_closed = threading.Event()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the loop during the block."""
        self._loop.call_soon(self._beat)
        start_thread(self._watch, "watchdog")
        try:
            yield
        finally:
            self._is_closed.set()

    def _beat(self) -> None:
        now = time.monotonic()
        self.lag = max(0.0, now - self._beaten - _TICK)
        self._beaten = now
        self._base = sys._getframe(1).f_code
        if not self._is_closed.is_set():
            self._loop.call_later(_TICK, self._beat)

    def _watch(self) -> None:
        cpu_time = cpu_clock_of(self._thread)
        before = None
        seconds = 0.0
        reported = None  # the last beat before the stall that was reported
        while True:
            used = cpu_time()
            if self._is_closed.wait(_TICK):
                return
            silence = time.monotonic() - self._beaten
            work, frames = self._look() if silence > _TICK else (None, [])
            if work is None or work is not before:  # an overloaded loop goes from one callback to the next
                seconds = 0.0
            before = work
            # Oversleeping counts only if the loop has kept the GIL meanwhile, not if the process was paused.
            seconds += max(_TICK, cpu_time() - used)
            if work is not None and min(seconds, silence) >= _BLOCKED and reported != self._beaten:
                reported = self._beaten
                _log.warning("the event loop is blocked, and all calls wait: %s", describe_frames(frames))

    def _look(self) -> tuple[object, list[FrameType]]:
        """Return an object that identifies what the loop runs, or None if it runs nothing, and the frames of that.

        Where the frames may not be read, the work is known by its task, and all plain callbacks count as one.
        """
        if not READS_OTHER_THREADS:
            return (asyncio.current_task(self._loop) or self._loop) if self._loop.is_running() else None, []
        frames = thread_frames(self._thread, self._base)
        return frames[0] if frames else None, frames
