"""Keeps track of added requests: those that changed code makes before saved rows, and that have no row themselves.

Such a request may run only once `proof` has shown that the code reaches the saved rows whatever it returns.
"""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite._actors.runs.rows import StepRow
from orbit_lite._actors.runs.states import StepKind, StepState
from orbit_lite._actors.workflows.replay.requests import LIMIT, Request
from orbit_lite._actors.workflows.replay.tasks.branches import is_nested


class Additions:
    """What is known of the added requests of one replay."""

    def __init__(self) -> None:
        #: The names of those that may run.
        self.proven: set[str] = set()
        #: The rows of the added steps that have failed, and from which the code has not gone on.
        self.failed: list[StepRow] = []

    def note_saved(self, row: StepRow) -> None:
        """Note a new outcome. Anything but None may lead the code where no trial has been."""
        if row.result != "null":
            self.proven.clear()

    def note_delivered(self, request: Request, row: StepRow) -> None:
        """Keep `failed` up to date for an outcome that the code gets."""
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
    """Return whether the requests of a replay that is behind may lead to further rows. A time limit does not."""
    return any(request.target != LIMIT for request in pending)
