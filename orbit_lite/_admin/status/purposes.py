"""Tells operators what the scheduled calls of workflows are for.

They all call the method WORKFLOW. Their first argument is an operation of `workflows.messages`.
"""

from __future__ import annotations

import re

from orbit_lite.model import LaterCall, RecordedCall
from orbit_lite.model.messages import WORKFLOW

_PURPOSES = {
    "wake": "wakes a waiting run",
    "recover": "checks that a run is still running",
    "resume": "resumes a paused run",
    "expire": "deletes an ended run",
    "receipt": "stands for a step that its run has not saved yet",
    "stop": "stops a run once its step has ended",
    "once": "makes a call with an idempotency key",
    "children": "cancels the children of a run",
    "mark": "stands for a schedule, and is never made",
    "tick": "looks for free slots",
    "inbox": "delivers signals",
    "signal": "gets the result of a child run",
    "child": "starts or cancels a child run",
}
#: Finds the first argument without parsing the others, which may have 900 KB.
_OPERATION = re.compile(r'\[\s*"(\w+)"')


def purpose_of(call: LaterCall) -> str:
    """Return what the call's target does for a workflow, or "" for a call that user code has scheduled."""
    operation = _OPERATION.match(call.arguments) if call.method == WORKFLOW else None
    return _PURPOSES.get(operation[1], "") if operation else ""


def is_waiting_work(scheduled: RecordedCall) -> bool:
    """Return whether operators see the call as waiting. The deletion of an ended run counts only if it fails."""
    return purpose_of(scheduled.call) != _PURPOSES["expire"] or scheduled.at is None or scheduled.attempts > 0
