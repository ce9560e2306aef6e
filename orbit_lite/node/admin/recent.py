"""What this node has seen in the last minutes: its calls, and what changed in the cluster. It looks once a second.

This runs on every node, since a page that somebody opens later shows the time before, too.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from orbit_lite.node.admin.chronicle import Chronicle, Standing
from orbit_lite.telemetry import Sample
from orbit_lite.telemetry.activity import Activity
from orbit_lite.telemetry.logs import report_failure

__all__ = ["Recent"]

#: Timers may ring so many seconds too early.
_EARLY = 0.02
#: A busy moment is no problem. An event loop that is so many seconds late, so many times in a row, is one.
_LATE = 1.0
_LATE_IN_A_ROW = 3


class Recent:
    """Notes the past of one node. samples, standing: return the present."""

    def __init__(self, samples: Callable[[], Iterable[Sample]], standing: Callable[[], Standing]) -> None:
        self.activity = Activity()
        self.chronicle = Chronicle()
        self._samples = samples
        self._standing = standing
        self._delays: deque[float] = deque([0.0] * _LATE_IN_A_ROW, maxlen=_LATE_IN_A_ROW)
        self._task: asyncio.Task[None] | None = None

    @property
    def lag(self) -> float:
        """By how many seconds the event loop has been late each time lately."""
        return min(self._delays)

    @property
    def is_late(self) -> bool:
        """Whether callers should rather go to another node."""
        return self.lag >= _LATE

    def samples(self) -> Iterator[Sample]:
        """Yield how late the event loop was the last time."""
        yield Sample("orbit_loop_lag_seconds", self._delays[-1])

    def start(self) -> None:
        """Begin to look."""
        self._task = asyncio.get_running_loop().create_task(self._look(), name="recent activity")
        self._task.add_done_callback(report_failure)

    async def _look(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            now = time.time() + _EARLY
            self.activity.note(int(now), self._samples())
            self.chronicle.note(now, self._standing())
            wait = 1.0 - (time.time() + _EARLY) % 1.0  # until a second begins, so that all nodes count the same ones
            due = loop.time() + wait
            await asyncio.sleep(wait)
            self._delays.append(max(0.0, loop.time() - due))

    async def close(self) -> None:
        """Stop looking."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
