"""The request for a list of runs. It is separate from `listing`, so that clients can import it by itself."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from orbit_lite.actors.queries.query import Asked
from orbit_lite.model import AddressableReference


@dataclass(frozen=True, slots=True)
class FindRuns(Asked):
    """A request for one page of workflow runs, which `RunLister.find` serves. An empty filter matches all runs.

    Attributes:
        method: only the runs of this workflow.
        actor: only the runs of this actor.
        statuses: only the runs that have one of these statuses.
        after: the cursor that the previous page has returned.
        limit: the maximum number of runs; 0 for a full page.
        launcher: only the runs that the caller of this name has launched.
        run_id: only the runs with this id. Runs of different actors may have the same id.
    """

    method: str
    actor: AddressableReference | None
    statuses: Sequence[str]
    after: str = ""
    limit: int = 0
    launcher: str | None = None
    run_id: str = ""
