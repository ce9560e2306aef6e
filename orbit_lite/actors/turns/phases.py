"""The states of a turn, and its transitions. A turn is one run of a method or hook, with the tasks that it starts."""

from __future__ import annotations

import enum
from typing import Final


class Phase(enum.StrEnum):
    """The stage that a turn (one run of a method or hook) has reached."""

    RUNNING = "running"  # its changes are its own, and its transactions include the actor
    RETURNED = "returned"  # its transactions end, then its change is checked and committed
    KEPT = "kept"  # the next turn builds on it, and its tasks may go on changing the state
    RAISED = "raised"  # it is undone, and its tasks get a frozen state
    REJECTED = "rejected"  # the same, although the method has returned


class Event(enum.StrEnum):
    """An event that moves a turn to its next phase."""

    RETURN = "return"
    KEEP = "keep"
    FAIL = "fail"


#: For speed: a global is faster to read than a member of an enum.
RUNNING, RETURNED, KEPT, RAISED, REJECTED = Phase
RETURN, KEEP, FAIL = Event

TRANSITIONS: Final[dict[Phase, dict[Event, Phase]]] = {
    RUNNING: {RETURN: RETURNED, FAIL: RAISED},
    RETURNED: {KEEP: KEPT, FAIL: REJECTED},
    KEPT: {},
    RAISED: {},
    REJECTED: {},
}
