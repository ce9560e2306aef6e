"""Decide which connections of the ready queue go first. Without I/O.

A connection is *busy* if its last visit was long, and *quiet* otherwise. Before its first visit, it is busy if it calls
the method of a recent long visit: clients replace a connection that waits, and would otherwise overtake all others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import NamedTuple

from orbit_lite.rpc.link.ready_queue_ticket import Ticket

#: The seconds after which a connection takes no further step in its visit, and the queue's share of the loop. A
#: larger share lengthens each turn of the loop, so that a handler with many `await`s no longer finishes in time.
SHORT_VISIT = 0.03
#: The seconds from which a connection's visit is long.
_LONG_VISIT = 0.01
#: How many long visits count as recent.
_RECENT = 16


class Entry(NamedTuple):
    """A connection that waits.

    Attributes:
        visit: handles what the connection holds, and returns whether it needs another visit.
        context: the context in which its handlers begin.
    """

    ticket: Ticket
    visit: Callable[[], bool]
    context: Context


class Order:
    """The quiet and the busy connections of a queue, each in the order in which they have joined."""

    def __init__(self) -> None:
        self.quiet: deque[Entry] = deque()
        self.busy: deque[Entry] = deque()
        self._busy_paths: deque[str] = deque(maxlen=_RECENT)

    def append(self, entry: Entry) -> None:
        """Put a connection behind the others of its kind."""
        ticket = entry.ticket
        is_busy = ticket.path in self._busy_paths if ticket.is_busy is None else ticket.is_busy
        (self.busy if is_busy else self.quiet).append(entry)

    def note_visit(self, ticket: Ticket, seconds: float) -> None:
        """Record how long the visit of a connection took."""
        ticket.is_busy = seconds >= _LONG_VISIT
        if ticket.is_busy:
            self._busy_paths.append(ticket.path)
