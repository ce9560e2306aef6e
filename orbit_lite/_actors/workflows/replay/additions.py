"""Tracks added requests: the new steps, waits and timers that changed code asks for before rows that are saved.

An added request may run only after `proof` has shown that the code reaches the saved rows whatever the request returns.
"""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite._actors.runs.rows import StepRow
from orbit_lite._actors.runs.states import StepKind, StepState
from orbit_lite._actors.workflows.replay.requests import LIMIT, Request
from orbit_lite._actors.workflows.replay.tasks.branches import is_nested


class Additions:
    """Records which added requests of one replay may run, and which of them have failed."""

    def __init__(self) -> None:
        #: The names of the added requests that may run.
        self.proven: set[str] = set()
        #: The rows of the added steps that have failed, and from which the code has not gone on.
        self.failed: list[StepRow] = []

    def note_saved(self, row: StepRow) -> None:
        """Note a newly saved outcome. Unless its result is None, require new trials for all added requests.

        Any other result may lead the code down a path that no trial replay has checked.
        """
        if row.result != "null":
            self.proven.clear()

    def note_delivered(self, request: Request, row: StepRow) -> None:
        """Update `failed`, the list of the failed steps that changed code has added, when the code gets an outcome."""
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
    """Return whether any pending request may lead the code to further saved rows. The timer of a timeout cannot."""
    return any(request.target != LIMIT for request in pending)
