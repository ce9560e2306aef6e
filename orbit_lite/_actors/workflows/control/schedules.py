"""The side of a schedule's actor; see `scheduled.scheduler`."""

import logging
from typing import Any

from orbit_lite._actors.runs.states import ENDED
from orbit_lite._actors.workflows.service import Runs
from orbit_lite.model.records import SCHEDULE_DUE

_log = logging.getLogger("orbit_lite.actors")


async def take_proposal(runs: Runs, proposal: Any) -> Any:
    """In a turn: set a schedule's version and next time, unless they differ from those seen. Return those in force."""
    node, method, seen, proposed, *run = proposal
    rows, mark = runs.rows, f"schedule of {method}"
    *saved, last_id = await rows.schedule(method) or [""]
    if saved and saved != seen:
        if seen or await runs.turns.records.recorded(runs.cell.reference, mark):
            return saved
        proposed = saved if saved[1] > runs.now() else proposed  # it is back in the code
    if run:
        due, id, arguments = run
        last = await rows.run(last_id) if last_id else None
        if last is not None and (last.status not in ENDED or last.ended > due):
            _log.warning("the run %s is skipped, since %s was still open", id, last_id)
        else:
            last_id = (await runs.start(method, id, arguments)).id
    rows.save_schedule(method, [*proposed, last_id])
    runs.schedule(mark, SCHEDULE_DUE, "mark", method, *proposed, node)
    return proposed
