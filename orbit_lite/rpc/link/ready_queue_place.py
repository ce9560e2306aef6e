"""Take one connection through the ready queue of a server: hold its events, stop its reading, and visit it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from orbit_lite._base.runtime.eager import may_start_now
from orbit_lite.http2.events import Event
from orbit_lite.http2.reading import FrameReader
from orbit_lite.rpc.link.endings import ConnectionEnded
from orbit_lite.rpc.link.outbox import Outbox
from orbit_lite.rpc.link.ready_queue_ticket import Ticket, first_ordinary_method
from orbit_lite.rpc.link.settings import ConnectionSettings


class Occupant(Protocol):
    """What a `Place` uses of its `Connection`."""

    loop: asyncio.AbstractEventLoop
    settings: ConnectionSettings
    outbox: Outbox
    ended: ConnectionEnded | None
    last_received: float

    @property
    def streams(self) -> Mapping[int, Any]: ...
    def _end_if_idle(self) -> None: ...


class Place:
    """The place of one connection in the ready queue. All its state is in `ticket`, so only the queue keeps it.

    Args:
        reader: the connection's parser.
        take_steps: handles the held events, and what the parser has postponed, for a short time.
        read_on: lets the connection go on outside the queue.
    """

    __slots__ = ("_connection", "_read_on", "_reader", "_take_steps", "_ticket")

    def __init__(
        self,
        connection: Occupant,
        ticket: Ticket,
        reader: FrameReader,
        *,
        take_steps: Callable[[], None],
        read_on: Callable[[], None],
    ) -> None:
        self._connection = connection
        self._ticket = ticket
        self._reader = reader
        self._take_steps = take_steps
        self._read_on = read_on

    def due_events(self, events: list[Event], size: int) -> list[Event]:
        """Return the events to handle now, of those that were just parsed from `size` bytes. Hold the others."""
        ticket, h2 = self._ticket, self._reader.connection
        if ticket.is_visited:
            return events
        if h2.has_failed:  # the last event ends the connection, so nobody could get the answer of a waiting call
            return events if ticket.held is None else events[-1:]
        transport = self._connection.outbox.transport
        if transport is None or (ticket.held is None and not self._join(events)):
            return events
        ticket.hold(events, size, self._connection.last_received, self._reader)
        if not ticket.may_read_on(h2):
            transport.pause_reading()
        return []

    def _join(self, events: list[Event]) -> bool:
        """Join the queue if these events must wait, and return whether they must."""
        connection = self._connection
        ready_queue = connection.settings.quota.ready_queue
        # Where handlers begin only in the loop's next turn, the queue would not see how long they take.
        if ready_queue is None or not may_start_now(connection.loop):
            return False
        path = first_ordinary_method(events, connection.streams)
        if path is None:
            return False
        self._ticket.path = path
        ready_queue.join(connection.loop, self._ticket, self._visit)
        return True

    def _visit(self) -> bool:
        """Handle the held events, and what follows them. Return whether the connection stays in the queue."""
        connection, ticket = self._connection, self._ticket
        if connection.ended is not None:
            return False
        began = connection.loop.time()
        is_first_visit = bool(ticket.held)
        stays = False
        ticket.is_visited = True
        try:
            self._take_steps()
            stays = self._reader.has_more and connection.settings.quota.ready_queue is not None
        finally:  # also after a handler's SystemExit, since the loop may run again for a drain
            ticket.is_visited = False
            if is_first_visit:  # as without a queue, the queue time of the read's other requests counts from here
                connection.last_received = began
            if not stays:
                self._leave()
        return stays

    def _leave(self) -> None:
        connection = self._connection
        self._ticket.leave(connection.loop.time())
        if connection.ended is None:
            self._read_on()
            connection._end_if_idle()
