"""The pending requests of a run, by what each waits for, so that no event costs a look at all of them."""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappop, heappush

from orbit_lite._actors.runs.rows import CHILD
from orbit_lite._actors.workflows.replay.requests import Request


class Agenda:
    """steps, timers: heaps by time, the former of those that need an attempt. waits, children: by their signal."""

    def __init__(self) -> None:
        self.steps: list[tuple[int, int, Request]] = []
        self.timers: list[tuple[int, int, Request]] = []
        self.waits: dict[str, dict[Request, None]] = OrderedDict()  # a plain dict is slow to find its first key
        self.children: dict[str, Request] = OrderedDict()
        self.slots: dict[str, Request] = {}  # by their signal, too
        self._added = 0

    def add(self, request: Request) -> None:
        """Add a request, or a step for its next attempt."""
        self._added += 1
        if request.kind == "step" or request.due:
            heappush(self.steps if request.kind == "step" else self.timers, (request.due, self._added, request))
        if request.kind == "wait":
            self.waits.setdefault(request.signal, OrderedDict())[request] = None
        elif request.kind == "child":
            self.children[request.signal] = request
        elif request.kind == "slot":
            self.slots[request.signal] = request

    def remove(self, request: Request) -> None:
        """Note that a request takes no signal any more."""
        self.children.pop(request.signal, None)
        self.slots.pop(request.signal, None)
        if request in (others := self.waits.get(request.signal, {})):
            del others[request]
            if not others:
                del self.waits[request.signal]

    def taker_of(self, signal: str) -> Request | None:
        """Return the request that gets the next signal of a name."""
        if signal.startswith(CHILD):
            return self.children.get(signal) or self.slots.get(signal)
        return next(iter(self.waits.get(signal, ())), None)

    def next_time(self) -> int:
        """Drop ended requests from the front of both heaps, and return the earliest time in them; 0: none."""
        due = 0
        for heap in (self.steps, self.timers):
            while heap and heap[0][2].on_end is None:
                heappop(heap)
            if heap and not 0 < due < heap[0][0]:
                due = heap[0][0] or 1
        return due

    def expired(self, now: int) -> Request | None:
        """Return the sleep or wait whose time was up first."""
        return self.timers[0][2] if self.timers and self.timers[0][0] <= now else None
