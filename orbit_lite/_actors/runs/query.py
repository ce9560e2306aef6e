"""The request for a list of runs. Clients make it too, so it stands apart from the code that reads rows."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from orbit_lite._actors.queries.query import Asked
from orbit_lite.model import AddressableReference


@dataclass(frozen=True, slots=True)
class FindRuns(Asked):
    """Asks for a page of runs, as `RunLister.find` returns it.

    Attributes:
        launcher: only the runs of the caller of this name.
        run_id: only the runs of this id. Several actors may have one.
    """

    method: str
    actor: AddressableReference | None
    statuses: Sequence[str]
    after: str = ""
    limit: int = 0
    launcher: str | None = None
    run_id: str = ""
