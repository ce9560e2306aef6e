"""Creates the requests of a workflow's code, records where they were made, and detects a forgotten `await`.

`self.context.step(…)` creates a request, and `await` submits it. A request that is never awaited does nothing, which
the code's author would not notice. So the next request raises Misuse, or else the run fails at its end.
"""

from __future__ import annotations

import asyncio
from contextvars import copy_context
from typing import Any, NamedTuple

from orbit_lite.actors.model.limits import MOST_STEPS
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workflows.replay.requests import LIMIT, Request
from orbit_lite.actors.workflows.replay.tasks.branches import Branch
from orbit_lite.actors.workflows.replay.tasks.loop import WorkflowLoop, place_in_code
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline


class Visit(NamedTuple):
    """A record of where the workflow's code has created a task, or a request such as a step or a timer.

    A trial replay, which runs the code with made-up results, uses these records to detect that the code is in a loop.

    Attributes:
        branch: the name of the task that was running.
        place: the call stack in the user's code; see `place_in_code`.
        position: how far the replay had advanced in the run's sequence of saved outcomes.
        request: the new request, or None if the code has created a task.
    """

    branch: str
    place: object
    position: int
    request: Request | None


class RequestMaker:
    """Creates the requests (steps, waits and timers) of one replay, and collects those that the code awaits.

    Args:
        loop: the event loop that runs the workflow's code.
        timeline: the replay's clock, and its position in the run's saved outcomes.
        notes_visits: whether to record in `visits` where the code creates each request or task. Only a trial replay,
            which runs the code with made-up results, needs that.
    """

    def __init__(self, loop: WorkflowLoop, timeline: Timeline, *, notes_visits: bool) -> None:
        self.visits: list[Visit] = []
        #: Whether the code is being unwound, so that each new request raises `Suspended`.
        self.is_closed = False
        #: The newest request. The replay resets this with each outcome, since an exception may rightly drop a request.
        self.newest: Request | None = None
        self._loop = loop
        self._timeline = timeline
        self._notes_visits = notes_visits
        #: How many requests were made of each kind and name.
        self._counts: dict[tuple[StepKind, str], int] = {}
        self._total = 0
        #: The requests that the code has awaited since its last outcome.
        self._submitted: list[Request] = []
        self._unawaited: dict[Request, None] = {}
        #: A request that the code has dropped right after making it.
        self._forgotten: Request | None = None

    def make(self, kind: StepKind, name: str) -> Request:
        """Create a request for a step, a wait or a timer. The request has no effect until it is passed to `submit`.

        Raises Misuse if the workflow's code has forgotten to await its previous request, or the run has too many steps.
        """
        loop = self._loop
        if self.is_closed:
            loop.refuse()
        if self._forgotten is not None:
            forgotten = self._forgotten
            self._forgotten = None
            del self._unawaited[forgotten]
            raise _never_awaited(forgotten)
        self._total += 1
        if self._total == MOST_STEPS + 1:  # only once, so that `finally` blocks can run their steps
            raise Misuse(f"a run has at most {MOST_STEPS:,} steps: let its loop call `self.context.start_over(…)`")
        count = self._counts.get((kind, name), 0) + 1
        self._counts[kind, name] = count
        branch = loop.branch
        branch.requests += 1
        future: asyncio.Future[Any] = asyncio.Future(loop=loop)
        request = Request(kind, name, count, future, self._timeline.now, branch, branch, branch.requests)
        if loop.counts_depth:
            request.depth = loop.depth
        self.newest = request
        self._unawaited[request] = None
        self.note_visit(branch, request)
        return request

    def note_visit(self, branch: Branch, request: Request | None = None) -> None:
        """Record the place in the workflow's code at which the task `branch` creates `request`.

        If `request` is None, the task creates another task there instead.
        """
        position = self._timeline.position
        self._loop.onsets.note_request(position)
        if self._notes_visits:
            self.visits.append(Visit(branch.name, place_in_code(), position, request))

    def submit(self, request: Request) -> asyncio.Future[Any]:
        """Record that the workflow's running task awaits a request, such as a step. Return the request's future."""
        if self.is_closed:
            self._loop.refuse()
        self._unawaited.pop(request, None)
        if request.work is not None:
            branch = self._loop.note_wait(request.future)
            request.context = copy_context()
        else:
            branch = self._loop.note_wait(None)
            if request.due:
                request.hint = str(request.due - request.began)
        request.waiter = branch
        request.branch = branch.name
        request.anchor = branch.anchor
        request.task = branch.label
        request.after = self._timeline.position
        self._submitted.append(request)
        return request.future

    def start_timer(self, due: int, is_sleep: bool) -> asyncio.Future[Any]:
        """Create and submit the request for one of asyncio's timers, and return its future.

        Args:
            due: when the timer fires, in Unix milliseconds.
            is_sleep: True for `asyncio.sleep`; False for any other timer, such as a timeout.
        """
        request = self.make(StepKind.SLEEP, "asyncio")
        request.due = max(1, due)
        if not is_sleep:
            request.target = LIMIT
        return self.submit(request)

    def take_submitted(self) -> list[Request]:
        """Return and forget the requests that the workflow's code has awaited since it last received an outcome.

        Requests for which the code no longer waits are left out.
        """
        submitted = self._submitted
        self._submitted = []
        return [request for request in submitted if not request.future.done()]

    # ------------------------------------------------------------ requests that are never awaited

    def note_used(self, request: Request) -> None:
        """Note that the code has awaited or cancelled a request, so that no missing `await` is reported for it."""
        self._unawaited.pop(request, None)

    def note_lost(self, request: Request) -> None:
        """Record that the workflow's code has dropped its last reference to a request, to detect a missing `await`.

        If this is the code's newest request and it was never awaited, the next call of `make` raises Misuse. An older
        request is ignored. The code may have meant to await it later, and been kept from that by an exception.
        """
        if request is self.newest and request in self._unawaited:
            self._forgotten = request

    def unawaited_misuse(self) -> Misuse | None:
        """Return the error for the first request that the code has not awaited, or None if it has awaited all."""
        if not self._unawaited:
            return None
        return _never_awaited(next(iter(self._unawaited)))


def _never_awaited(request: Request) -> Misuse:
    method = "step" if request.kind is StepKind.CHILD else request.kind
    return Misuse(f"the {request} has done nothing: write `await self.context.{method}(…)`")
