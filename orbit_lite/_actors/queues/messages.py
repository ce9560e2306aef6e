"""What runs and queues tell each other, in calls of WORKFLOW. Other releases read these arguments and results.

to          arguments                                   result
a queue     "news", its limits, the notifications       a `Reply`
a queue     "pause", "unpause" or "tick"                a `Reply`
a run       "grant", the ticket                         a `TicketEvent`, or null for "drop"
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from enum import Enum, StrEnum, auto
from typing import NamedTuple

from orbit_lite._actors.runs.links import Ticket


class QueueOperation(StrEnum):
    """The first argument of a call to a queue's actor."""

    NOTIFY = "news"
    PAUSE = "pause"
    UNPAUSE = "unpause"
    #: The queue's own scheduled call.
    TICK = "tick"


class TicketEvent(StrEnum):
    """What has become of a ticket. A queue may hear of each event more than once."""

    #: Its run waits for a slot.
    ENTER = "enter"
    #: Its run has taken the slot.
    BEGIN = "begin"
    #: Its run has ended or paused, and may have begun.
    END = "end"
    #: Its run has not begun with this ticket, and never will.
    DROP = "drop"
    #: Its run still waits, but the run's actor cannot be activated.
    PUT_OFF = "put off"


class Notification(NamedTuple):
    """One event of one ticket."""

    event: TicketEvent
    ticket: Ticket


def render_notifications(notifications: Iterable[Notification]) -> str:
    """Return notifications as one argument. It is JSON text, which is cheaper to copy than nested lists."""
    return json.dumps(list(notifications))


def parse_notifications(text: str) -> list[Notification]:
    """Return the notifications in an argument, which may be empty."""
    if not text:
        return []
    return [Notification(TicketEvent(event), Ticket(*fields)) for event, fields in json.loads(text)]


class Wait(Enum):
    """What a ticket can expect after its queue has heard of it."""

    #: The same turn has granted it a slot.
    OVER = auto()
    SHORT = auto()
    LONG = auto()
    #: The queue has not answered.
    UNKNOWN = auto()


class Reply(NamedTuple):
    """The result of a turn of a queue's actor.

    Attributes:
        is_wait_long: whether the tickets that are left will wait for long.
        granted: the ids of the tickets that have got a slot in this turn.
    """

    is_wait_long: bool
    granted: list[str]

    def wait_of(self, ticket: Ticket) -> Wait:
        """Return what a ticket of this turn can expect."""
        if ticket.id in self.granted:
            return Wait.OVER
        return Wait.LONG if self.is_wait_long else Wait.SHORT
