"""Indexes a run's pending requests by what each waits for, so that no event has to scan all of them."""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappop, heappush
from typing import Final

from orbit_lite.actors.runs.rows import CHILD
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.scheduled.plans import SLACK_MS
from orbit_lite.actors.workflows.replay.requests import Request

#: What `Agenda.next_time` returns if nothing will be due, and if a step is due at once.
NEVER: Final = 0
AT_ONCE: Final = 1

_STEP: Final = StepKind.STEP  # for speed

#: When a request is due, its number among all that were added, and the request.
_Entry = tuple[int, int, Request]


class Agenda:
    """The pending steps, timers, waits and children of one replay, indexed by due time or signal name.

    It uses OrderedDicts, because a plain dict is slow to find its first key.
    """

    def __init__(self) -> None:
        #: A heap of the steps that need an attempt.
        self.steps: list[_Entry] = []
        #: A heap of the sleeps, and of the waits with a time limit.
        self.timers: list[_Entry] = []
        #: These three go by the name of the signal that ends the request.
        self.waits: dict[str, dict[Request, None]] = OrderedDict()
        self.children: dict[str, Request] = OrderedDict()
        self.slots: dict[str, Request] = {}
        self._added = 0

    def add(self, request: Request) -> None:
        """Add a new request, or add a step again for its next attempt."""
        self._added += 1
        if request.kind is _STEP:
            heappush(self.steps, (request.due, self._added, request))
            return
        if request.due:
            heappush(self.timers, (request.due, self._added, request))
        if request.kind is StepKind.WAIT:
            self.waits.setdefault(request.signal, OrderedDict())[request] = None
        elif request.kind is StepKind.CHILD:
            self.children[request.signal] = request
        elif request.kind is StepKind.SLOT:
            self.slots[request.signal] = request

    def remove(self, request: Request) -> None:
        """Unregister a request that waits for a signal, a child run's end or a queue slot.

        All three arrive as signals, and no signal is matched with this request afterwards.
        """
        self.children.pop(request.signal, None)
        self.slots.pop(request.signal, None)
        waits = self.waits.get(request.signal, {})
        if request in waits:
            del waits[request]
            if not waits:
                del self.waits[request.signal]

    def taker_of(self, signal: str) -> Request | None:
        """Return the request that receives the next signal with this name, or None."""
        if signal.startswith(CHILD):
            return self.children.get(signal) or self.slots.get(signal)
        return next(iter(self.waits.get(signal, ())), None)

    def next_time(self) -> int:
        """Return when the next step or timer is due: a time, AT_ONCE, or NEVER if there is none.

        On the way, requests that have ended are removed from the tops of the heaps.
        """
        earliest = NEVER
        for heap in (self.steps, self.timers):
            while heap and heap[0][2].on_end is None:
                heappop(heap)
            if heap and not NEVER < earliest < heap[0][0]:
                earliest = heap[0][0] or AT_ONCE
        return earliest

    def hasten_retries(self, now: int) -> bool:
        """After the clock was set back, make the steps that wait for a retry due at once.

        A step is affected if its last attempt seems to have failed later than `now`, which shows that the clock was set
        back since. The step with the earliest due time is tested first. If that step is not affected, the other steps
        are not tested, and nothing is changed.

        Returns:
            Whether any step was made due.
        """
        if not self.steps or not _was_put_off_after(self.steps[0], now):
            return False
        self.steps[:] = sorted(
            (AT_ONCE, *entry[1:]) if _was_put_off_after(entry, now) else entry for entry in self.steps
        )
        return True

    def expired(self, now: int) -> Request | None:
        """Return the sleep or wait with the earliest deadline if that has passed, or else None."""
        if self.timers and self.timers[0][0] <= now:
            return self.timers[0][2]
        return None

    def take_out(self, step: Request) -> None:
        """Remove a step from the heap of steps that wait to begin, wherever in the heap it is."""
        self.steps[:] = sorted(entry for entry in self.steps if entry[2] is not step)


def _was_put_off_after(entry: _Entry, now: int) -> bool:
    due, _, step = entry
    return due > now and step.row is not None and step.row.at > now + SLACK_MS
