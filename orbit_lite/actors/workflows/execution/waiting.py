"""Takes what a run waits for besides its steps: signals, the ends of children, slots of queues, and times.

A turn takes only the one thing that has happened first. The code gets that before anything else is taken, because it
may cancel another wait, whose signal must then stay for a later wait.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Final

from orbit_lite.actors.runs.rows import CANCEL
from orbit_lite.actors.runs.spaces import ReceivedSignal
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.execution.agenda import Agenda
from orbit_lite.actors.workflows.execution.claims import Claims
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.execution.notifications import Notifications
from orbit_lite.actors.workflows.replay.requests import Request

#: The key of a signal's row ends with so many bytes of its position in the inbox.
_POSITION_BYTES: Final = 8


class Waiting:
    """Delivers the events for which a run waits to its code, in their order of arrival.

    Such an event is a signal, the end of a child run, the grant of a queue slot, or the expiry of a timer.
    """

    def __init__(self, services: Services, ledger: Ledger, notifications: Notifications) -> None:
        self._host = services.host
        self._inbox = services.inbox
        self._stops = services.stops
        self._ledger = ledger
        self._run = ledger.run
        self._notifications = notifications
        self.agenda = Agenda()
        self.claims = Claims(services.queueing, ledger, self.agenda)
        #: For a name that a request waits for, the first signal that was read.
        self._read: dict[str, ReceivedSignal] = {}
        #: A heap of the times, positions and names of those signals.
        self._arrivals: list[tuple[int, bytes, str]] = []

    @property
    def has_unread_cancel(self) -> bool:
        """Whether a cancellation may have arrived that the run has not read yet."""
        return CANCEL in self._notifications.unread and self._run.id not in self._stops.inherited

    @property
    def may_have_event(self) -> bool:
        """Whether a timeout, a signal or a child run's end may have occurred that the workflow's code has not got yet.

        Read this only in a turn of the run's actor.
        """
        agenda = self.agenda
        if (agenda.waits or agenda.children) and (self._notifications.unread or self._host.rows.inbox):
            return True
        return bool(agenda.timers) and agenda.expired(self._host.now()) is not None

    async def has_event_before(self, time: int) -> bool:
        """Return whether a stop, signal or timeout from before `time` is still undelivered. Call it in a turn."""
        stop = self._stops.of_run(self._run.id)
        if (stop is not None and stop.came < time) or self.agenda.expired(time - 1):
            return True
        if self._host.rows.inbox:
            await self._inbox.distribute()
        for name in [*self._notifications.unread, *self._read]:
            received = await self._host.rows.first_signal(self._run, name) if self._is_wanted(name) else None
            if received is not None and (received.signal.came or received.signal.at) < time:
                return True
        return False

    async def take_first(self) -> None:
        """Write the row for the earliest undelivered signal or timeout, if any. Call it in a turn.

        A cancellation goes before everything else.
        """
        rows = self._host.rows
        if rows.inbox:
            await self._inbox.distribute()
        # While the inbox has signals, any of them may have come in time.
        expired = None if rows.inbox else self.agenda.expired(self._host.now())
        cancellation = await self._read_signals()
        if cancellation is not None:
            rows.take_signal(cancellation.key)
            self._ledger.write_cancellation(cancellation.signal)
            return
        oldest = self._oldest_signal()
        if oldest is not None:
            request, received = oldest
            if expired is None or received.signal.at <= expired.due:
                rows.take_signal(received.key)
                self.agenda.remove(request)
                self._ledger.write_signal(request, received.signal)
                return
        if expired is not None:
            self.agenda.remove(expired)
            self._ledger.write_timeout(expired)

    def _is_wanted(self, name: str) -> bool:
        if name == CANCEL:
            return not self._ledger.replay.is_cancelled
        return self.agenda.taker_of(name) is not None

    async def _read_signals(self) -> ReceivedSignal | None:
        """Read the run's oldest signal of each name that has been notified since the last read.

        Returns:
            The run's cancellation signal if one is found, which ends the reading; otherwise None.
        """
        for name in list(self._notifications.unread):
            self.claims.hear(name)
            if name not in self._read and self._is_wanted(name):
                received = await self._host.rows.first_signal(self._run, name)
                if received is not None and name == CANCEL:
                    return received
                if received is not None:
                    self._read[name] = received
                    heappush(self._arrivals, (received.signal.at, received.key[-_POSITION_BYTES:], name))
            del self._notifications.unread[name]
        return None

    def _oldest_signal(self) -> tuple[Request, ReceivedSignal] | None:
        """Return the oldest received signal for which the workflow's code waits, as (request, signal), or None.

        More signals of the same name may be saved behind it. So the name is put back among the names to be read.
        """
        while self._arrivals:
            _, _, name = heappop(self._arrivals)
            received = self._read.pop(name)
            request = self.agenda.taker_of(name)
            if request is not None:
                self._notifications.unread = {name: None, **self._notifications.unread}
                return request, received
        return None
