"""The side of a schedule's actor: of the nodes that propose the same step of a schedule, only the first succeeds.

See `scheduler` for the nodes' side.
"""

from __future__ import annotations

import logging

from orbit_lite._actors.runs.states import ENDED
from orbit_lite._actors.workflows.activation.host import RunHost
from orbit_lite._actors.workflows.control.starting import Starter
from orbit_lite._actors.workflows.messages import DueRun, ScheduleProposal, ScheduleState
from orbit_lite.model.records import SCHEDULE_DUE

_log = logging.getLogger("orbit_lite.actors")


async def take_proposal(host: RunHost, starter: Starter, proposal: ScheduleProposal) -> ScheduleState:
    """Move a schedule on, unless it differs from what the node has seen. Return the state in force. In a turn."""
    method = proposal.method
    mark = f"schedule of {method}"
    state = proposal.proposed
    last_id = ""
    row = await host.rows.schedule(method)
    if row:
        version, due, last_id = row
        saved = ScheduleState(version, due)
        if saved != proposal.seen:
            if proposal.seen is not None or await host.records.recorded(host.reference, mark):
                return saved
            if saved.due > host.now():  # the schedule is back in the code
                state = saved
    if proposal.run is not None:
        last_id = await _start_unless_open(host, starter, method, proposal.run, last_id)
    host.rows.save_schedule(method, [*state, last_id])
    host.schedule(mark, SCHEDULE_DUE, "mark", method, *state, proposal.node)
    return state


async def _start_unless_open(host: RunHost, starter: Starter, method: str, run: DueRun, last_id: str) -> str:
    """Start a run, unless the schedule's last run was open at its time. Return the id of the last run."""
    last = await host.rows.run(last_id) if last_id else None
    if last is not None and (last.status not in ENDED or last.ended > run.due):
        _log.warning("the run %s is skipped, since %s was still open", run.id, last_id)
        return last_id
    started = await starter.start(method, run.id, run.arguments)
    return started.id
