"""Keeps the last minutes of this node's calls and of changes in the cluster. It samples once a second.

This runs on every node, so that a page opened later can show the history, too.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from orbit_lite._base.background import Tasks
from orbit_lite.node.admin.status.chronicle import Chronicle, Standing
from orbit_lite.node.admin.status.seconds import Activity
from orbit_lite.telemetry import Sample

#: Timers may fire this many seconds early.
_EARLY = 0.02
#: A brief spike is harmless. A lag of this many seconds, this many times in a row, is a problem.
_LATE = 1.0
_LATE_IN_A_ROW = 3


class Recent:
    """Keeps a node's recent history, which it updates once a second.

    The history has the node's calls, the lag of its event loop, and changes in the cluster, such as a new leader.

    Args:
        samples: returns the node's current metrics.
        standing: returns the cluster's current leader and members.
    """

    def __init__(self, samples: Callable[[], Iterable[Sample]], standing: Callable[[], Standing]) -> None:
        self.activity = Activity()
        self.chronicle = Chronicle()
        self._samples = samples
        self._standing = standing
        self._delays: deque[float] = deque([0.0] * _LATE_IN_A_ROW, maxlen=_LATE_IN_A_ROW)
        self._tasks = Tasks()
        self.close = self._tasks.cancel

    @property
    def lag(self) -> float:
        """The event loop's lag in seconds, as the smallest of the last few measurements, so that a spike is ignored."""
        return min(self._delays)

    @property
    def is_late(self) -> bool:
        """Whether the event loop has lagged so much that callers should prefer another node."""
        return self.lag >= _LATE

    def samples(self) -> Iterator[Sample]:
        """Yield the latest lag of the event loop."""
        yield Sample("orbit_loop_lag_seconds", self._delays[-1])

    def start(self) -> None:
        """Start the background task that records the node's activity once a second."""
        self._tasks.spawn(self._look(), "recent activity")

    async def _look(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            now = time.time() + _EARLY
            self.activity.note(int(now), self._samples())
            self.chronicle.note(now, self._standing())
            wait = max(0.0, int(now) + 1 - time.time())  # until a second begins, so that all nodes count the same ones
            due = loop.time() + wait
            await asyncio.sleep(wait)
            self._delays.append(max(0.0, loop.time() - due))
