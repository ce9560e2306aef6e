"""Tells operators what the scheduled calls of workflows are for.

They all call the method WORKFLOW. Their first argument is an operation of `workflows.messages`. A *mark* is a call that
only stands for a schedule, or for a failed, queued or running run. Its time lies in the year 9999, and serves only to
find it.
"""

from __future__ import annotations

import json

from orbit_lite._actors.workflows.actions import operation_in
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
    """Return what the call's target does for a workflow, or "" for a call that user code has scheduled."""
    if is_schedule(call):
        return f"runs {quote(json.loads(call.arguments)[1])} on a schedule"
    if _is_waiting_flag(call):
        return "has a run that waits in a queue"
    return _PURPOSES.get(operation_in(call.arguments), "") if call.method == WORKFLOW else ""


def next_time_of(scheduled: RecordedCall) -> int | None:
    """Return when the call's purpose is next due, in Unix milliseconds; None if it is parked, 0 if it has no time."""
    call = scheduled.call
    if scheduled.at is None or call.method != WORKFLOW:
        return scheduled.at
    if is_schedule(call):
        return int(json.loads(call.arguments)[3])
    if call.due == FAILED_RUN_DUE:
        return int(json.loads(call.arguments)[2])
    return 0 if _is_waiting_flag(call) or scheduled.at in RUNNING_RUN_DUES else scheduled.at


def is_schedule(call: LaterCall) -> bool:
    """Return whether the call is the mark of a schedule."""
    return call.method == WORKFLOW and call.due == SCHEDULE_DUE


def _is_waiting_flag(call: LaterCall) -> bool:
    return call.method == WORKFLOW and call.due in QUEUED_RUN_DUES


def is_waiting_work(scheduled: RecordedCall) -> bool:
    """Return whether operators see the call as waiting. The deletion of an ended run counts only if it fails."""
    return purpose_of(scheduled.call) != _PURPOSES["expire"] or scheduled.at is None or scheduled.attempts > 0
