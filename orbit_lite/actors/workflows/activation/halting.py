"""Saves and announces that a run *halts*: it pauses or ends. Its parents, its queue and its callers must know."""

from __future__ import annotations

from orbit_lite.actors.model.limits import LARGEST_RUN_VALUE
from orbit_lite.actors.runs.failure_flags import FLAG_TIMES, failure_flag_of
from orbit_lite.actors.runs.launch_digests import keep_digests
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED, RunEvent, RunState
from orbit_lite.actors.scheduled.schedule import first_time
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.children import stop_children, tell_parents
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.activation.waiters import Waiters
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.actors.workflows.declaring import keep_of
from orbit_lite.errors import InvocationFailed, quote
from orbit_lite.model.records import FAILED_RUN


def mark_cancelled(host: RunWriter, run: RunRow, how: str) -> None:
    """Set the status of `run` to "cancelled", without saving it.

    Args:
        how: the last words of the run's error message, "run 'id' was ...".
    """
    reason = f"run {quote(run.id)!r} was {how}"
    run.advance(RunEvent.CANCEL)
    run.raised = ""
    run.problem = InvocationFailed.of(run.method, host.actor_type.name, reason).message


def write_halt(host: RunWriter, run: RunRow) -> None:
    """Write the row of a run that has just paused or ended, and schedule the calls that such a run needs.

    An ended run gets a call that deletes it when it expires. A failed or paused run gets a failure flag: a scheduled
    call that never falls due, and by which listings find the run. Further calls notify the run's parents.

    The run must have its new status already. Call `Halting.announce` afterwards.
    """
    run.due = 0
    run.look = 0
    run.waits = []
    run.children = []
    if run.status is not RunState.PAUSED:
        run.ended = host.now()
        run.due = first_time(run.ended, keep_of(host.actor_type.methods.get(run.method)), None, "")
        if len(run.arguments.encode()) + len(run.result.encode()) > LARGEST_RUN_VALUE:
            keep_digests(run)
            run.arguments = ""
        host.schedule_expiry(run.id, run.due)
    if run.status in FLAG_TIMES:
        host.record(failure_flag_of(host.reference, run))
    if run.has_claims:
        host.drop_claims_soon(run)
    host.rows.save(run)
    tell_parents(host, run, run.parents)


async def terminate(host: RunWriter, run: RunRow) -> bool:
    """End a run with the status "cancelled", without running any more of its code. Its children are terminated too.

    Returns:
        True if the run was unfinished or had failed. False if it had already completed or been cancelled: then the run
            stays as it is, and only its children are terminated.
    """
    how = "terminated" + await stop_children(host, run, Action.TERMINATE)
    if run.status is RunState.FAILED:
        host.unschedule(FAILED_RUN + run.id)
        host.rows.add(run)  # it is open for a moment, so that it can end again
        how += f" after it had failed: {run.problem}"
    elif run.status in ENDED:
        return False
    mark_cancelled(host, run, how)
    write_halt(host, run)
    return True


class Halting:
    """Tells callers, queues and telemetry when a run of one active actor has paused or ended."""

    def __init__(self, host: RunHost, queueing: Queueing, waiters: Waiters) -> None:
        self._host = host
        self._queueing = queueing
        self._waiters = waiters

    def announce(self, run: RunRow, *, is_durable: bool, failure: str = "") -> None:
        """Tell a run's callers, its queue and telemetry that the run has paused or ended, after `write_halt`.

        `is_durable` says whether that change is committed already. `failure` goes to `Telemetry.run_changed`.
        """
        if run.status in ENDED:
            self._waiters.tell_end(run, is_durable=is_durable)
            self._host.engine.lister.note_end(self._host.records)
        self._host.engine.telemetry.run_changed(self._host.reference, run, failure)
        if run.ticket is None:
            return
        if is_durable:
            self._queueing.reports.end(run.ticket)
        else:
            self._queueing.reports.add(run.ticket)
