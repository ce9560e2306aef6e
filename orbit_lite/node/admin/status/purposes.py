"""Describes to operators what the internal scheduled calls of workflows are for.

All of them call the method WORKFLOW, and their first argument is an operation of `workflows.messages`. Some are
*dormant calls*, which only stand for a schedule, or for a failed, queued or running run. The time of a dormant call
lies in the year 9999, and serves only to find the call.
"""

from __future__ import annotations

import json

from orbit_lite.actors.runs.failure_flags import is_failure_flag
from orbit_lite.actors.workflows.actions import operation_in
from orbit_lite.errors import quote
from orbit_lite.model import LaterCall, RecordedCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN_DUE, QUEUED_RUN_DUES, RUNNING_RUN_DUES, SCHEDULE_DUE

_PURPOSES = {
    "wake": "wakes a waiting run",
    "recover": "checks that a run is still running",
    "resume": "resumes a paused run",
    "expire": "deletes an ended run",
    "receipt": "stands for a step that its run has not saved yet",
    "stop": "stops a run once its step has ended",
    "once": "makes a call with an idempotency key",
    "children": "cancels the children of a run",
    "tick": "looks for free slots",
    "inbox": "delivers signals",
    "signal": "gets the result of a child run",
    "child": "starts or cancels a child run",
}


def purpose_of(call: LaterCall) -> str:
    """Return a phrase that describes a workflow's internal scheduled call, or "" for a call from user code."""
    if is_schedule(call):
        return f"runs {quote(json.loads(call.arguments)[1])} on a schedule"
    if _is_waiting_flag(call):
        return "has a run that waits in a queue"
    return _PURPOSES.get(operation_in(call.arguments), "") if call.method == WORKFLOW else ""


def next_time_of(scheduled: RecordedCall) -> int | None:
    """Return the time that operators see for a scheduled call, in Unix milliseconds.

    That is usually the time of the call's next attempt. It is None if the call is parked (no longer retried).

    Some internal calls never fall due, and only stand for a schedule or a workflow run, so that listings can find it.
    The result then depends on what the call stands for:

    - A schedule: the time at which the schedule starts its next run.
    - A failed run: the time at which the run expires.
    - A queued or running run: 0.
    """
    call = scheduled.call
    if scheduled.at is None or call.method != WORKFLOW:
        return scheduled.at
    if is_schedule(call):
        return int(json.loads(call.arguments)[3])
    if call.due == FAILED_RUN_DUE:
        return int(json.loads(call.arguments)[2])
    return 0 if _is_waiting_flag(call) or scheduled.at in RUNNING_RUN_DUES else scheduled.at


def is_parked(scheduled: RecordedCall) -> bool:
    """Return whether a call has failed, and waits for an operator's retry.

    The call that stands for a paused run has no next attempt either, but is no such call.
    """
    return scheduled.at is None and not is_failure_flag(scheduled.call)


def is_schedule(call: LaterCall) -> bool:
    """Return whether a scheduled call is a *schedule flag*, which stands for a workflow's schedule.

    Such a call never falls due. It only serves to find the schedule.
    """
    return call.method == WORKFLOW and call.due == SCHEDULE_DUE


def _is_waiting_flag(call: LaterCall) -> bool:
    return call.method == WORKFLOW and call.due in QUEUED_RUN_DUES


def is_waiting_work(scheduled: RecordedCall) -> bool:
    """Return whether to show a scheduled call to operators as work that is waiting to be done.

    All calls are shown, except the internal call that deletes a workflow run when the run expires. That call is shown
    only if an attempt at it has failed.
    """
    return purpose_of(scheduled.call) != _PURPOSES["expire"] or scheduled.at is None or scheduled.attempts > 0
