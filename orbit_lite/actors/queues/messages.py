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

from orbit_lite.actors.runs.links import Ticket


class QueueOperation(StrEnum):
    """The operation that a call asks a queue's actor to carry out. It is sent as the call's first argument."""

    NOTIFY = "news"
    PAUSE = "pause"
    UNPAUSE = "unpause"
    #: The queue's own scheduled call.
    TICK = "tick"


class TicketEvent(StrEnum):
    """An event in a run's passage through a queue. The queue may receive each event more than once."""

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
    """A message that tells a queue what has happened to one run, for example that the run has begun or ended."""

    event: TicketEvent
    ticket: Ticket


def render_notifications(notifications: Iterable[Notification]) -> str:
    """Encode notifications as one call argument: JSON text, which is cheaper to copy than nested lists."""
    return json.dumps(list(notifications))


def parse_notifications(text: str) -> list[Notification]:
    """Decode the text that `render_notifications` has made. An empty text has no notifications."""
    if not text:
        return []
    return [Notification(TicketEvent(event), Ticket(*fields)) for event, fields in json.loads(text)]


class Wait(Enum):
    """How long a run can expect to wait for a slot, according to its queue's reply."""

    #: The same turn has granted it a slot.
    OVER = auto()
    SHORT = auto()
    LONG = auto()
    #: The queue has not answered.
    UNKNOWN = auto()


class Reply(NamedTuple):
    """The reply of a queue's actor to a call.

    Attributes:
        is_wait_long: whether the runs that are still in the queue can expect a long wait for a slot.
        granted: the ticket ids of the runs that have got a slot during this call.
    """

    is_wait_long: bool
    granted: list[str]

    def wait_of(self, ticket: Ticket) -> Wait:
        """Return how long a ticket that was sent in this call can expect to wait for a slot."""
        if ticket.id in self.granted:
            return Wait.OVER
        return Wait.LONG if self.is_wait_long else Wait.SHORT
