"""Matches requests with *old rows*, the steps that release 0.2.0 has saved, so that its open runs continue.

An old row has no branch, and does not say where it was asked for. That release matched by kind, name and count alone.
So this module does the same, and reports a mismatch wherever today's code or Python might count differently.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable, Container
from operator import attrgetter

from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.workflows.replay.mismatches import (
    OTHER_PYTHON,
    Mismatch,
    may_be_corrected,
    other_arguments,
    unclear_place,
)
from orbit_lite.actors.workflows.replay.requests import LIMIT, Request, RequestId, id_of
from orbit_lite.actors.workflows.replay.tasks.timeline import Timeline

#: The kind, the name and the digest, in which equal requests agree.
_Likeness = tuple[StepKind, str, str]


def estimate_positions(old_rows: list[StepRow], outcomes: list[StepRow]) -> None:
    """Estimate `after` for the step rows of release 0.2.0, which did not save it, and set it in each row.

    `after` says which outcome the code had last received when it requested the step. The estimate takes the last
    outcome that was saved by the time the step began.
    """
    for row in old_rows:
        earlier_count = bisect_right(outcomes, (row.began, row.number - 1), key=attrgetter("at", "number"))
        row.after = min(outcomes[earlier_count - 1].number + 1, row.number) if earlier_count else 0


def may_lack_rows(run: RunRow, *, has_only_old_rows: bool) -> bool:
    """Return whether a run may have crashed inside a step that has no row.

    Release 0.2.0 did not save a step's row before it ran the step.
    """
    return bool(run.losses) and not run.has_order and has_only_old_rows


class OldRows:
    """Matches the requests of one replay with the step rows that release 0.2.0 has saved.

    Args:
        old_rows: all of the run's rows from that release.
        unasked: the rows that no request has matched yet. `History` keeps this dict up to date.
        required: the unmatched rows that the workflow's code must still request, or else the run pauses. `History`
            keeps this dict up to date, and this class adds certain timers to it.
        timeline: the replay's time and position.
        was_warned: whether the run has already paused once because another version of Python may have changed the order
            of its steps (the mismatch OTHER_PYTHON).
    """

    def __init__(
        self,
        old_rows: list[StepRow],
        unasked: dict[RequestId, StepRow],
        required: dict[RequestId, StepRow],
        timeline: Timeline,
        *,
        was_warned: bool,
    ) -> None:
        #: The first mismatch that was found.
        self.mismatch: Mismatch | None = None
        self._unasked = unasked
        self._required = required
        self._timeline = timeline
        self._was_warned = was_warned
        #: The timers that have a due time, by their name and duration.
        self._timers = {
            (row.name, row.due - row.began): row for row in old_rows if row.kind is StepKind.SLEEP and row.due
        }
        #: The last request of each likeness, if that request had an old row.
        self._last: dict[_Likeness, Request] = {}
        #: The requests that changed code makes at another time than their rows say.
        self._disturbed: set[_Likeness] = set()

    def match(
        self, requests: list[Request], matched: Container[Request], take: Callable[[Request, StepRow], None]
    ) -> None:
        """Match requests that the code has made together with rows of release 0.2.0.

        Args:
            requests: the requests, in the order in which the code has awaited them.
            matched: the requests that have a row already.
            take: called to assign a row to a request.
        """
        refused: dict[Request, StepRow] = {}  # the row with the request's count does not fit
        for request in requests:
            row = self._unasked.get(id_of(request))
            if row is not None and row.branch:
                row = None
            if request.kind is not StepKind.SLEEP:
                self._check_order(request, row)
            elif row is not None and row.is_outcome:
                self._require_timer(request)
            if row is None:
                continue
            if _fits(request, row):
                take(request, row)
            else:
                refused[request] = row

        for row in refused.values():  # the branches may have come in another order
            fitting = [request for request in requests if request not in matched and _fits(request, row)]
            if len(fitting) == 1 or (fitting and row.kind is StepKind.SLEEP):
                preferred = [request for request in fitting if request in refused] or fitting
                take(preferred[0], row)

        for request, row in refused.items():
            if id_of(row) not in self._unasked or may_be_corrected(row):
                continue
            if request.kind is not StepKind.SLEEP:
                self._report(other_arguments(row))
            elif request in matched:
                continue
            elif row.is_outcome and request.target == LIMIT:
                self._report(unclear_place(row))
            elif self._required or not row.is_outcome:  # its duration has changed
                take(request, row)

    def _require_timer(self, request: Request) -> None:
        """If an unmatched saved timer has this sleep's name and duration, flag that timer's row as required.

        This detects that a deploy has removed an earlier timer from the code. Release 0.2.0 identifies timers by
        counting them, so this sleep would then be matched with the removed timer's row. The code would never request
        the sleep's true row. Since that row is required, the run then pauses with a mismatch.
        """
        timer = self._timers.get((request.name, request.due - request.began))
        if timer is not None and id_of(timer) in self._unasked:
            self._required[id_of(timer)] = timer

    def _check_order(self, request: Request, row: StepRow | None) -> None:
        """Report a mismatch if identical requests of different tasks may have got each other's saved rows.

        Release 0.2.0 tells such requests apart only by their order. Changed code or another version of Python may make
        them come in another order than when they were saved.
        """
        likeness = (request.kind, request.name, request.digest)
        last = self._last.pop(likeness, request)
        if row is not None:
            self._last[likeness] = request
            if self._timeline.has_added or row.began != request.began:
                self._disturbed.add(likeness)
        if last.maker is request.maker:
            return
        are_together = last.after == request.after
        if likeness in self._disturbed and (row is not None or are_together):
            self._report(unclear_place(last))
        # From Python 3.12 on, `asyncio.wait_for` starts no task, so the requests inside it come earlier.
        if are_together and last.depth != request.depth and sys.version_info >= (3, 12) and not self._was_warned:
            self._report(OTHER_PYTHON)

    def _report(self, mismatch: Mismatch) -> None:
        if self.mismatch is None:
            self.mismatch = mismatch


def _fits(request: Request, row: StepRow) -> bool:
    """Return whether a row of release 0.2.0 can belong to a request, by kind, name, arguments and duration."""
    if (request.kind, request.name, request.digest) != (row.kind, row.name, row.digest):
        return False
    if row.kind is not StepKind.SLEEP:
        return True
    duration = request.due - request.began
    if row.is_outcome:
        return row.at - row.began >= duration
    return row.due - row.began == duration
