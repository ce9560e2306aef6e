"""Finds the work in a backup's actors that may have been done since, and that a running cluster would do again."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from orbit_lite.actors.admin.lines import read_line
from orbit_lite.actors.runs.layout import RUNS
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.store.dump import Part
from orbit_lite.actors.workflows.actions import operation_in
from orbit_lite.actors.workflows.keyed_calls import without_key
from orbit_lite.errors import quote
from orbit_lite.model.messages import WORKFLOW

#: A call that is due within so many milliseconds may be made while its actor is being replaced.
_MARGIN: Final = 60_000


def repeats_in(export: Path) -> Iterator[str]:
    """Describe the open runs in the file of an export, and its scheduled calls that are due."""
    now = time.time_ns() // 1_000_000
    with export.open("rb") as lines:
        for part in map(read_line, lines):
            if isinstance(part, Part):
                yield from _repeats_of(part, now)


def _repeats_of(part: Part, now: int) -> Iterator[str]:
    actor = quote(str(part.actor))
    rows = part.spaces[RUNS].rows.values() if RUNS in part.spaces else ()
    for run in map(RunRow.read, filter(None, rows)):
        if run.status not in ENDED and not run.is_claim:
            yield f"the run {quote(run.id)!r} of {actor}"
    for call in map(without_key, part.calls):
        # The other calls of WORKFLOW only serve a run that is open, or tidy up.
        is_work = call.method != WORKFLOW or operation_in(call.arguments) == "child"
        if is_work and call.due <= now + _MARGIN:
            yield f"the scheduled call {quote(call.name)!r} of {actor}"
