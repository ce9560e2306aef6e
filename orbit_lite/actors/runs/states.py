"""The states of a run and of a step, and the events that change them.

The values of the states are saved in rows and shown to users. An event that is missing from a table cannot happen in
that state.
"""

from __future__ import annotations

from enum import StrEnum, auto
from typing import Final

# ---------------------------------------------------------------- runs


class RunState(StrEnum):
    """The status of a workflow run."""

    #: It waits for a slot of its queue, or before that for the time of a delayed start.
    QUEUED = "queued"
    #: An execution is at work on it, or was lost with its node.
    RUNNING = "running"
    #: Its code waits for a signal, a time or a child. It needs no memory.
    WAITING = "waiting"
    #: It needs an operator, usually because a deploy has changed its code.
    PAUSED = "paused"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


class RunEvent(StrEnum):
    """An event that moves a run from one `RunState` to another."""

    #: It gets a new ticket for its queue, or its start is delayed.
    ENQUEUE = auto()
    #: It gets its slot, or needs none any more.
    DEQUEUE = auto()
    WAIT = auto()
    #: Something has come for its code, or an operator has resumed it.
    WAKE = auto()
    PAUSE = auto()
    COMPLETE = auto()
    FAIL = auto()
    #: Its code has ended with its cancellation, or it is ended without its code.
    CANCEL = auto()
    RETRY = auto()


#: A run in any other state is open.
ENDED: Final = (RunState.COMPLETED, RunState.FAILED, RunState.CANCELLED)
#: The states of a run that has begun, and has neither paused nor ended.
UNDER_WAY: Final = (RunState.RUNNING, RunState.WAITING)
#: Why an open run stands still after a restore.
CLUSTER_IS_PAUSED: Final = "the cluster is paused since a restore: `orbit-lite resume` lets the run go on"

#: A replay can pause or end a run before anything has woken it, because changed code may do so at once.
RUN_TRANSITIONS: Final[dict[RunState, dict[RunEvent, RunState]]] = {
    RunState.QUEUED: {
        RunEvent.ENQUEUE: RunState.QUEUED,  # its delay is over, or a deploy has given it another queue
        RunEvent.DEQUEUE: RunState.RUNNING,
        RunEvent.CANCEL: RunState.CANCELLED,
    },
    RunState.RUNNING: {  # a new run begins here
        RunEvent.ENQUEUE: RunState.QUEUED,
        RunEvent.WAIT: RunState.WAITING,
        RunEvent.WAKE: RunState.RUNNING,
        RunEvent.PAUSE: RunState.PAUSED,
        RunEvent.COMPLETE: RunState.COMPLETED,
        RunEvent.FAIL: RunState.FAILED,
        RunEvent.CANCEL: RunState.CANCELLED,
    },
    RunState.WAITING: {
        RunEvent.ENQUEUE: RunState.QUEUED,  # it has lost its slot in a restore
        RunEvent.WAIT: RunState.WAITING,
        RunEvent.WAKE: RunState.RUNNING,
        RunEvent.PAUSE: RunState.PAUSED,
        RunEvent.COMPLETE: RunState.COMPLETED,
        RunEvent.FAIL: RunState.FAILED,
        RunEvent.CANCEL: RunState.CANCELLED,
    },
    RunState.PAUSED: {
        RunEvent.WAKE: RunState.RUNNING,
        RunEvent.PAUSE: RunState.PAUSED,
        RunEvent.COMPLETE: RunState.COMPLETED,
        RunEvent.FAIL: RunState.FAILED,
        RunEvent.CANCEL: RunState.CANCELLED,
    },
    RunState.COMPLETED: {},
    RunState.FAILED: {
        RunEvent.RETRY: RunState.RUNNING,
        RunEvent.CANCEL: RunState.CANCELLED,  # `terminate` gives it up
    },
    RunState.CANCELLED: {
        RunEvent.RETRY: RunState.RUNNING,  # a child, whose parent is retried
    },
}

# ---------------------------------------------------------------- steps


class StepKind(StrEnum):
    """The kind of request that a workflow's code has made. Each request is saved as a `StepRow`."""

    STEP = "step"
    CHILD = "child"
    WAIT = "wait"
    SLEEP = "sleep"
    #: A slot in the queue of another workflow of the actor, which the code calls.
    SLOT = "slot"
    PATCH = "patch"
    #: Not a request: this row records when the run's cancellation was delivered to the code.
    CANCEL = "cancel"


class StepState(StrEnum):
    """The status of a step, or of another request of a workflow's code."""

    #: The code has asked for it. It may have had its effect, if that is outside the cluster.
    STARTED = "started"
    #: An attempt has failed, and the next one is due at `StepRow.due`.
    RETRYING = "retrying"
    #: The code no longer waits for it.
    CANCELLED = "cancelled"
    COMPLETED = "completed"
    FAILED = "failed"


class StepEvent(StrEnum):
    """An event that moves a step from one `StepState` to another."""

    START = auto()
    #: An attempt has failed, and another will follow.
    POSTPONE = auto()
    CANCEL = auto()
    COMPLETE = auto()
    FAIL = auto()
    #: An operator has retried or resumed its run.
    REOPEN = auto()


#: The states in which a step has an outcome. Each replay gives that to the code, and the step does not run again.
OUTCOMES: Final = (StepState.COMPLETED, StepState.FAILED)

#: The state None stands for a request that has no row yet.
STEP_TRANSITIONS: Final[dict[StepState | None, dict[StepEvent, StepState]]] = {
    None: {
        StepEvent.START: StepState.STARTED,
        StepEvent.CANCEL: StepState.CANCELLED,
        StepEvent.COMPLETE: StepState.COMPLETED,  # a patch, or a wait whose signal was there already
        StepEvent.FAIL: StepState.FAILED,
    },
    StepState.STARTED: {
        StepEvent.START: StepState.STARTED,  # a reopened child is told of its retry
        StepEvent.POSTPONE: StepState.RETRYING,
        StepEvent.CANCEL: StepState.CANCELLED,
        StepEvent.COMPLETE: StepState.COMPLETED,
        StepEvent.FAIL: StepState.FAILED,
        StepEvent.REOPEN: StepState.STARTED,
    },
    StepState.RETRYING: {
        StepEvent.POSTPONE: StepState.RETRYING,
        StepEvent.CANCEL: StepState.CANCELLED,
        StepEvent.COMPLETE: StepState.COMPLETED,
        StepEvent.FAIL: StepState.FAILED,
        StepEvent.REOPEN: StepState.STARTED,
    },
    StepState.CANCELLED: {
        StepEvent.CANCEL: StepState.CANCELLED,
        StepEvent.REOPEN: StepState.STARTED,
    },
    StepState.COMPLETED: {
        StepEvent.REOPEN: StepState.STARTED,  # the time limit that has failed its run
    },
    StepState.FAILED: {
        StepEvent.REOPEN: StepState.STARTED,
    },
}
