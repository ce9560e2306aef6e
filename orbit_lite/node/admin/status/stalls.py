"""Keeps the recent stalls of event loops: those of this node and its shards, and those that other members report."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from orbit_lite.node.admin.status.diagnosis import Stall
from orbit_lite.telemetry import Sample

_log = logging.getLogger("orbit_lite.node.watchdog")

#: How many stalls are kept, and for how many seconds after their last report.
_KEPT, _REMEMBERED = 20, 600.0
#: Seconds without a report after which a stall counts as ended, because its process must have ended.
_SILENCE: Final = 3.0


class Stalls:
    """A thread-safe list of the recent periods in which an event loop in the cluster was blocked."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._known: dict[tuple[str, float], tuple[float, Stall]] = {}  # with the time of the last report

    def note(self, stall: Stall) -> None:
        """Record the latest report of a stall. Log a warning if the stall is new."""
        with self._lock:
            is_new = self._known.pop(key := (stall.node_id, stall.at), None) is None
            self._known[key] = time.monotonic(), stall
            if len(self._known) > _KEPT:
                del self._known[next(iter(self._known))]
        if is_new:
            _log.warning("%s: %s", stall.summary, stall.stack, extra={"method": stall.method or None})

    @property
    def recent(self) -> tuple[Stall, ...]:
        """The stalls of the last minutes, the latest last."""
        with self._lock:
            known, now = list(self._known.values()), time.monotonic()
        return tuple(
            replace(stall, has_ended=stall.has_ended or now - told > _SILENCE)
            for told, stall in known
            if now - told < _REMEMBERED
        )

    def samples(self) -> Iterator[Sample]:
        """Yield a metric for each member and method: the longest recent time for which it blocked the event loop."""
        longest = {(one.name, one.method): one.seconds for one in sorted(self.recent, key=lambda one: one.seconds)}
        for (member, method), seconds in longest.items():
            yield Sample("orbit_loop_stall_seconds", seconds, {"member": member, "method": method})
