"""Saves the stops of scheduled calls, and makes this node's next attempt at a call wait for them; see `model.stops`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Coroutine
from typing import Any, Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls.cell import Surroundings
from orbit_lite.errors import OrbitError, StateUnavailable, StateUnknown
from orbit_lite.model.records import ANSWERS_KEPT, Records
from orbit_lite.model.stops import NO_STOP, Stop

_log = logging.getLogger("orbit_lite.records")

#: The number and the due time of a scheduled call.
Delivery = tuple[int, int]

#: Seconds for which an error waits until its stop is saved, and between two tries to save that.
PAUSE: Final = 1.0
#: Milliseconds for which a lost attempt can be resumed. The rest of the answers' lifetime is for the attempt to run.
_RESUMABLE_MS: Final = int(1000 * ANSWERS_KEPT / 2)
#: Tries to save a provisional stop: a cut-off node can come between with two writes, and a read can lag.
_ANNOUNCEMENTS: Final = 4


class Stops:
    """Orders the attempts at each scheduled call on this node, and the tasks that save their stops."""

    def __init__(self, shared: Surroundings) -> None:
        self._shared = shared
        #: For each scheduled call, the tasks that save its stops, and then its attempts, oldest first.
        self._tasks: dict[Delivery, list[asyncio.Task[Any]]] = {}

    def has_version_8(self) -> bool:
        """Return whether all members check, as they apply a stop, which stop it replaces."""
        return self._shared.has_version_8()

    def add_attempt(self, delivery: Delivery, task: asyncio.Task[Any]) -> None:
        """Put the task of an attempt behind all earlier tasks."""
        self._tasks_with(delivery, task).append(task)

    def begin_saving(self, delivery: Delivery, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that saves a stop. The attempts that have not begun wait for it."""
        task = self._shared.spawn(work, f"save the stop of scheduled call {delivery[0]}")
        self._tasks_with(delivery, task).insert(0, task)
        return task

    async def wait_for_earlier(self, delivery: Delivery) -> bool:
        """In the task of an attempt, wait until all earlier tasks have ended. Return whether there were any."""
        tasks = self._tasks[delivery]
        attempt = asyncio.current_task()
        has_waited = False
        while tasks[0] is not attempt:
            await asyncio.wait([tasks[0]])
            has_waited = True
        return has_waited

    def _tasks_with(self, delivery: Delivery, task: asyncio.Task[Any]) -> list[asyncio.Task[Any]]:
        """Return the list to which the caller adds `task`. The task leaves it when it ends."""

        def forget(_: object) -> None:
            tasks.remove(task)
            if not tasks:
                del self._tasks[delivery]
            if not task.cancelled():
                task.exception()  # nobody may be waiting for it

        tasks = self._tasks.setdefault(delivery, [])
        task.add_done_callback(forget)
        return tasks


class StopWriter:
    """Saves the stops of one method in one attempt.

    Attributes:
        resumed: the provisional stop of the lost attempt that this one resumes, if any.
    """

    def __init__(self, stops: Stops, records: Records, delivery: Delivery) -> None:
        self._stops = stops
        self.records = records
        self.delivery = delivery
        self.resumed = NO_STOP
        self._provisional = NO_STOP
        #: The provisional stop that `forbid_resuming` has made hold, or may have.
        self._forbidden = NO_STOP
        self._announcement: asyncio.Task[None] | None = None
        self._is_announced = False
        self._is_counted = False

    def announce(self, call: ActorCall) -> asyncio.Task[None] | None:
        """Begin to save the provisional stop, and return the task that does so. Return None if it needs no saving."""
        if self._is_announced:
            return None
        if self._announcement is None or self._announcement.done():
            if self._provisional is NO_STOP:
                self._provisional = self._own_stop(call.id)
            self._announcement = self._stops.begin_saving(self.delivery, self._announce(call))
        return self._announcement

    def _own_stop(self, attempt: str) -> Stop:
        """Return a provisional stop that differs from the resumed one, which its lost attempt may still withdraw."""
        if self.resumed.attempt:
            return self.resumed._replace(until=self.resumed.until + 1)
        return Stop.provisional(attempt, self.records.now() + _RESUMABLE_MS)

    async def _announce(self, call: ActorCall) -> None:
        """Save the provisional stop, also over one that a cut-off node has saved or withdrawn late.

        That node has made no request, since it was still waiting for its write.
        """
        found = self.resumed
        for tries in range(_ANNOUNCEMENTS):
            await _ahead(self._save(self._provisional, replaces=found, is_fresh=tries > 0))
            found = await self.records.stop_of(*self.delivery, is_fresh=tries > 0)
            is_final = bool(found.reason) and self.records.now() >= found.until
            if found == self._provisional or is_final or call.is_over or call.ending is not None:
                break
        self._is_announced = True

    def _save(self, stop: Stop, *, replaces: Stop | None, is_fresh: bool = True) -> Awaitable[None]:
        is_atomic = self._stops.has_version_8()
        return self.records.save_stop(*self.delivery, stop, replaces=replaces, is_fresh=is_fresh, is_atomic=is_atomic)

    async def forbid_resuming(self) -> None:
        """Make the saved provisional stop hold at once, before a change that the next attempt could not recognise."""
        stop = self._provisional
        if stop is not NO_STOP:
            self._forbidden = stop
            work = _ahead(self._save(stop._replace(until=0), replaces=stop))
            self._announcement = self._stops.begin_saving(self.delivery, work)
            await asyncio.shield(self._announcement)

    async def count_attempt(self) -> None:
        """Make the next attempt a retry, even after a crash. Release 0.15.0 reads a stop only before a retry."""
        if not self._is_counted:
            await _ahead(self.records.count_attempt(*self.delivery))
            self._is_counted = True

    async def save(self, stop: Stop) -> bool:
        """Begin to save a final stop, which outlasts an outage. Return whether it was saved within a moment."""
        return await self._write(stop, replaces=None)

    async def withdraw(self) -> None:
        """Take the provisional stop back, since the attempt has changed nothing. A callee's final stop stays."""
        if self._forbidden is not NO_STOP:
            await self._write(self.resumed, replaces=self._forbidden._replace(until=0))
        if self._provisional is not NO_STOP:
            await self._write(self.resumed, replaces=self._provisional)

    async def _write(self, stop: Stop, *, replaces: Stop | None) -> bool:
        async def write() -> None:
            if self._announcement is not None:
                await asyncio.wait([self._announcement])
            while True:
                try:
                    await self._save(stop, replaces=replaces)
                except OrbitError as error:
                    _log.debug("the stop of scheduled call %d is not saved yet: %s", self.delivery[0], error)
                    await asyncio.sleep(PAUSE)
                else:
                    return

        task = self._stops.begin_saving(self.delivery, write())
        await asyncio.wait([task], timeout=PAUSE)
        return task.done()


async def _ahead(write: Awaitable[None]) -> None:
    """Await a write that precedes a request. If its outcome is unknown, the request has still not begun."""
    try:
        await write
    except StateUnknown as error:
        raise StateUnavailable(error.message) from error
