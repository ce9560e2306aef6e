"""Tracks added requests: the new steps, waits and timers that changed code asks for before rows that are saved.

An added request may run only after `proof` has shown that the code reaches the saved rows whatever the request returns.

If an added step's real result makes the code fail or skip a saved step, the run pauses after that step. If the step
fails and the run pauses, `resume` tries it again. If a further deploy gives the run another reason to pause, `resume`
only shows that reason. A sleep that has begun keeps its end after added steps; after an added wait or sleep, it does so
only if a trial reaches it.
"""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.runs.states import StepKind, StepState
from orbit_lite.actors.workflows.replay.requests import LIMIT, Request
from orbit_lite.actors.workflows.replay.tasks.branches import is_nested


class Additions:
    """Tracks the added requests of one replay: which may run, and which have failed.

    An added request is a step, wait or timer that a deploy has inserted into the code, before steps that the run has
    already saved.
    """

    def __init__(self) -> None:
        #: The names of the added requests that may run.
        self.proven: set[str] = set()
        #: How many added requests have ended.
        self.count = 0
        #: Whether their outcomes advance the run's time, because the code may have dropped all rows that remain.
        self.move_time = False
        #: The rows of the added steps that have failed, and from which the code has not gone on.
        self.failed: list[StepRow] = []

    def note_saved(self, row: StepRow) -> None:
        """Note a newly saved outcome. Unless its result is None, no added request may run before it is checked again.

        Added requests are those that a deploy has inserted before saved steps. They were allowed after trial replays
        with made-up results. A real result other than None may lead the code down a path that no trial has checked, so
        the trials must be repeated.
        """
        if row.result != "null":
            self.proven.clear()

    def note_delivered(self, request: Request, row: StepRow) -> None:
        """Update the list `failed` when the workflow's code receives an outcome.

        The list has the steps that a deploy has inserted and that have failed, as long as the code has made no progress
        since. If a task receives another outcome, except a timer's, the task has evidently survived its earlier
        failures. So those are removed from the list, as are the failures of the task's ancestors and descendants.
        """
        self.count += row.is_added
        self.move_time |= row.moves_time
        if row.kind is StepKind.SLEEP:
            return
        self.failed = [
            failed
            for failed in self.failed
            if failed.branch != request.branch and not is_nested(failed.branch, request.branch)
        ]
        if row.is_added and row.status is StepState.FAILED and not row.is_applied:
            self.failed.append(row)


def may_lead_on(pending: Iterable[Request]) -> bool:
    """Return whether a pending request's outcome could advance the workflow's code to more of the run's saved steps.

    That is assumed for every kind of request, except for a timer that implements a timeout.
    """
    return any(request.target != LIMIT for request in pending)
