"""Decides which outcome a workflow's code gets next, and turns its row into a value or an exception.

Outcomes come in the order of their rows, so a race has one winner in all replays. Only the outcomes of added requests
may come earlier than their rows stand, since the code needs them to reach older rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence
from heapq import heappop, heappush
from typing import Final

from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import StepKind, StepState
from orbit_lite.actors.step_results import only_known_fields, read_step_result
from orbit_lite.actors.values.changes.stamps import INPUT
from orbit_lite.actors.workflows.replay.additions import may_lead_on
from orbit_lite.actors.workflows.replay.exception_classes import ClassMoved, Reader
from orbit_lite.actors.workflows.replay.failures import exception_in
from orbit_lite.actors.workflows.replay.history import History
from orbit_lite.actors.workflows.replay.mismatches import Mismatch
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.actors.workflows.replay.tasks.onsets import Onsets
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline
from orbit_lite.errors import OrbitError

#: For how many of the latest failed steps the original exception is kept, for the log.
_MAX_CAUSES: Final = 10
#: An alias for speed: each step uses it, and Python 3.11 is slow to look up a member of an enum.
_FAILED: Final = StepState.FAILED

#: The number of a row, the row, and its request. The run's cancellation has no request.
Outcome = tuple[int, StepRow, Request | None]


class Outcomes:
    """A queue of the saved results and errors that the workflow's code has not received yet in one replay."""

    def __init__(self, rows: Sequence[StepRow], history: History, timeline: Timeline) -> None:
        #: A heap of the outcomes of requests that are not added.
        self.regular: list[Outcome] = []
        #: A heap of the outcomes of added requests.
        self.added: list[Outcome] = []
        #: The rows that cancel the run, in order.
        self.cancels = deque([row for row in rows if row.kind is StepKind.CANCEL])
        self._history = history
        self._timeline = timeline

    def add(self, request: Request, row: StepRow) -> None:
        """Queue the row that holds a request's result or error, for delivery to the code."""
        request.has_outcome = True
        if request.on_end is not None:
            request.future.remove_done_callback(request.on_end)
            request.on_end = None
        heappush(self.added if row.is_added else self.regular, (row.number, row, request))

    def take(self, pending: Collection[Request], is_behind: bool) -> Outcome | None:
        """Remove and return the outcome that the workflow's code gets next, or return None.

        The result is None if no outcome is queued. It is also None if the next outcome must wait, because a saved row
        that the code has not requested yet may have come before it.

        Args:
            pending: the requests that may run.
            is_behind: whether the code has yet to reach some saved rows.
        """
        if not (is_behind or self.added or self.cancels):
            return heappop(self.regular) if self.regular else None

        position = self._timeline.position
        regular = self.regular[0][1] if self.regular else None
        expected = self._history.next_expected() if is_behind else None
        is_overdue = expected is not None and expected.after <= position
        if self.added and (regular is None or is_overdue or self.added[0][0] < regular.number):
            return heappop(self.added)

        is_cancel = bool(self.cancels) and (regular is None or self.cancels[0].number < regular.number)
        row = self.cancels[0] if is_cancel else regular
        if row is None:
            return None
        # A row that the code has not asked for yet may have won a race against the next outcome.
        may_have_lost = is_overdue and may_lead_on(pending) and (regular is None or regular.after <= position)
        if may_have_lost and not self._came_before_additions(row, pending):
            return None
        if is_cancel:
            return row.number, self.cancels.popleft(), None
        return heappop(self.regular)

    def _came_before_additions(self, row: StepRow, pending: Collection[Request]) -> bool:
        """Return whether the code may get the saved outcome in `row` while newly inserted requests are still pending.

        Those are requests that a deploy has added before the run's saved steps. Two things must hold. The code has
        already requested every saved outcome that comes before this one. And this outcome arrived before any of the
        inserted requests began. Delivering it first matters because the code may react by cancelling those requests.
        """
        if not row.came:
            return False
        if any(request.began <= row.came for request in pending if request.row is None):
            return False
        return all(other.number > row.number for other in self._history.unasked.values() if other.is_outcome)


class Results:
    """Resolves the future of each request with the value or exception that is saved in the request's row.

    The first execution reads from the row, too, so the code sees the same values then as in a replay.

    Args:
        run: the run to which the rows belong.
        module: the name of the module of the workflow's method.
        program: the `program_digest` of the running code.
        onsets: records the position at which the code gets each exception.
        timeline: the replay's time and position.
    """

    def __init__(self, run: RunRow, module: str, program: str, onsets: Onsets, timeline: Timeline) -> None:
        self._run = run
        self._module = module
        self._program = program
        self._onsets = onsets
        self._timeline = timeline
        #: Exceptions that the code has got, each with the original that the step has raised.
        self._causes: deque[tuple[BaseException, BaseException]] = deque(maxlen=_MAX_CAUSES)
        #: The ids of all exceptions that the code has got. `onsets` keeps the exceptions alive, so no id is reused.
        self.raised: set[int] = set()

    def resolve(self, request: Request, row: StepRow) -> Mismatch | None:
        """Set the result or exception of a request's future from its row.

        Returns:
            A mismatch if today's code cannot read the saved outcome; otherwise None.
        """
        if row.status is _FAILED:
            return self._fail(request, row)
        value = None
        try:
            if row.result:
                stamp = row.stamp or self._run.assumed
                text, notes = row.result, row.notes
                if not self._run.sees_unknown_fields:
                    text, notes = only_known_fields(text, notes)
                value = read_step_result(text, notes, request.form, request.result_name, stamp)
        except OrbitError as error:
            if row.stamp != INPUT:
                return Mismatch(error.message)
            request.future.set_exception(error)  # the signal's sender has sent a wrong value
        else:
            request.future.set_result(value)
        return None

    def _fail(self, request: Request, row: StepRow) -> Mismatch | None:
        try:
            error = exception_in(row, Reader(self._module, row.program == self._program))
        except ClassMoved as moved:
            return Mismatch(f"the {request} has raised {moved}")
        request.future.set_exception(error)
        self._onsets.note(error, self._timeline.position)
        self.raised.add(id(error))
        if request.cause is not None:
            self._causes.append((error, request.cause))
        return None

    def reveal_causes(self) -> None:
        """Set the `__cause__` of each rebuilt exception to the original that its step has raised, for the log.

        Call this only after the workflow's code has stopped.
        """
        for error, cause in self._causes:
            object.__setattr__(error, "__cause__", cause)
