"""The side of a schedule's actor: of the nodes that propose the same step of a schedule, only the first succeeds.

See `scheduler` for the nodes' side.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.scheduled.plans import SLACK_MS, has_fired, with_fired
from orbit_lite.actors.scheduled.schedule import is_cron
from orbit_lite.actors.workflows.actions import ScheduleState
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.control.starting import Starter
from orbit_lite.actors.workflows.messages import DueRun, ScheduleProposal
from orbit_lite.model.records import SCHEDULE_DUE

_log = logging.getLogger("orbit_lite.actors")

#: Begins the key of the row with the times that a cron rule has fired; see `plans`. No method's name has a space.
_FIRED: Final = "fired "


async def take_proposal(host: RunHost, starter: Starter, proposal: ScheduleProposal) -> ScheduleState:
    """Compare and set a schedule's saved state as a node requests, and start the run that is due, if any.

    Several nodes may send the same request. So nothing changes if the saved state is no longer the state that the
    sender has seen. Return the schedule's state afterwards. Call this in a turn.
    """
    method = proposal.method
    flag_name = f"schedule of {method}"
    state = proposal.proposed
    last_id = ""
    row = await host.rows.schedule(method)
    if row:
        version, due, last_id = row
        saved = ScheduleState(version, due)
        if saved != proposal.seen:
            if proposal.seen is not None or await host.records.recorded(host.reference, flag_name):
                return saved
            if saved.due > host.now():  # the schedule is back in the code
                state = saved
    rules = [schedule.rule for schedule in host.engine.declared.schedules if schedule.version == state.version]
    run = proposal.run
    if rules and is_cron(rules[0]):
        fired = await _fired_times(host, method, state.version, row)
        if run is not None:
            is_repeat = has_fired(fired, run.due)
            fired = with_fired(fired, run.due, state.due)
            run = None if is_repeat else run
        host.rows.save_schedule(_FIRED + method, [*state, fired])
    elif rules and run is not None:
        run = run._replace(id=await _unused_id(host, run.id))
    if run is not None:
        last_id = await _start_unless_open(host, starter, method, run, last_id)
    host.rows.save_schedule(method, [*state, last_id])
    host.schedule(flag_name, SCHEDULE_DUE, "mark", method, *state, proposal.node)
    return state


async def _fired_times(host: RunHost, method: str, version: str, row: list[Any] | None) -> list[int]:
    """Return the time ranges for which a cron schedule has already started its runs.

    The ranges are remembered so that no run starts twice after the clock was set back. The result is a flat list with
    the start and the exclusive end of each range; see `scheduled.plans`.

    Args:
        version: the digest of the schedule's rule. Ranges that were saved for another version are ignored.
        row: the schedule's saved row, or None.
    """
    if not row or row[0] != version:
        return []
    noted = await host.rows.schedule(_FIRED + method)
    if noted and noted[:2] == row[:2]:
        return list(noted[2])
    return [0, row[1]]  # a release up to 0.3.0 has moved it on, and may have fired any earlier time


async def _unused_id(host: RunHost, run_id: str) -> str:
    """Return `run_id`, with a suffix if a run has that id already, as can happen after the clock was set back."""
    unused = run_id
    number = 1
    while await host.rows.run(unused) is not None:
        number += 1
        unused = f"{run_id}#{number}"
    return unused


async def _start_unless_open(host: RunHost, starter: Starter, method: str, run: DueRun, last_id: str) -> str:
    """Start a periodic workflow's run, or skip it if the previous run was still going on at the new run's due time.

    Args:
        last_id: the id of the previous run, or "".

    Returns:
        The id of the new run, or `last_id` if the new run was skipped.
    """
    last = await host.rows.run(last_id) if last_id else None
    if last is not None and (last.status not in ENDED or run.due < last.ended <= host.now() + SLACK_MS):
        _log.warning("the run %s is skipped, since %s was still open", run.id, last_id)
        return last_id
    started = await starter.start(method, run.id, run.arguments)
    return started.id
