"""Restarts the runs whose executions are gone, by firing their dormant recoveries; see `activation.recoveries`.

Each actor system compares its own dormant recoveries with its executions, one page a second. That finds the runs that
it has lost by a restart, a lost lease or a failed commit. A comparison ends with the recoveries that existed when it
began, however fast new recoveries arrive. Once an execution has failed, the pages follow each other quickly, until a
whole comparison has been made. One member of the cluster fires the recoveries of the nodes that cannot do so.

Once fired, a dormant recovery is an ordinary recovery, which does no harm if its run is at work after all. So neither
check has to be exact, or to agree with other nodes.

A run whose commit has failed on a living node continues within 15 seconds. With dormant recoveries, that takes three
seconds, and up to two more for each 1,000 runs on the node. Any other lost run takes about a minute for each 1,000
runs.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from orbit_lite.actors.workflows.activation.recoveries import Recoveries, dormant_time
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall, NodeId
from orbit_lite.model.records import RUNNING_RUN_DUES, Records

_log = logging.getLogger("orbit_lite.actors")

#: Dormant recoveries that are read, and fired, at once.
_PAGE: Final = 32
#: Seconds between two checks while there are dormant recoveries. Without any, the checks continue, since a commit may
#: come late, but the pause doubles.
_MIN_PAUSE: Final = 1.0
#: The maximum seconds between two checks.
_MAX_PAUSE: Final = 60.0
#: Seconds between two pages after an execution has failed.
_PAUSE_AFTER_LOSS: Final = 0.02
#: Seconds between the checks of whether fired recoveries were delivered. After the last, their actors count as blocked.
_DELIVERY_PAUSES: Final = (0.02, 0.05, 0.1, 0.1, 0.2, 0.5, 1.0, 2.0, 4.0)


async def keep_checking(
    check: Callable[[], Awaitable[bool]], news: asyncio.Event, *, is_shared: Callable[[], bool]
) -> NoReturn:
    """Call `check`, which looks for lost runs, again and again until this task is cancelled.

    While there is nothing to look for, the pauses grow. In the end the loop waits only for `news`, unless `is_shared`
    returns True.

    Args:
        check: makes one check, and returns whether the next check must follow soon.
        news: an event that is set when there may be something to find again.
        is_shared: returns whether there can be something to find without `news` being set, as when other nodes write to
            the same database.
    """
    pause = _MIN_PAUSE
    while True:
        news.clear()
        try:
            is_needed = await check()
        except OrbitError as error:
            _log.debug("= lost runs are looked for later: %s", error)
            is_needed = True
        if is_needed:
            pause = _MIN_PAUSE
            await asyncio.sleep(pause)
            continue
        is_at_rest = pause == _MAX_PAUSE and not is_shared()
        pause = min(2 * pause, _MAX_PAUSE)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if is_at_rest else pause):
                await news.wait()
                pause = _MIN_PAUSE


class OwnRecoveries:
    """Finds and restarts the runs that one actor system has lost from memory, although they are saved as running.

    Each running run has a recovery: a scheduled call that restarts it. A *dormant* recovery never falls due by itself.
    This class reads the system's dormant recoveries, and makes one due if its run is not executing.

    Args:
        may_run: returns whether the node has its lease. Without it, the node's copy of the saved records may be
            outdated, so nothing is checked.
    """

    def __init__(self, records: Records, recoveries: Recoveries, may_run: Callable[[], bool]) -> None:
        self._records = records
        self._recoveries = recoveries
        self._may_run = may_run
        #: The number of the last dormant recovery that was checked; 0 to begin with the oldest.
        self._position = 0
        #: The runs that were in memory when this comparison began, less those that it has found at work.
        self._runs_left = 0
        #: Whether an execution had failed when this comparison began.
        self._follows_loss = False

    async def check(self) -> bool:
        """Read the next page of this system's dormant recoveries, and restart their runs if those are not executing.

        A dormant recovery is a scheduled call that restarts a run, but never falls due by itself. If a page reveals a
        lost run, the next page is checked at once. Raises OrbitError.

        Returns:
            Whether there may be dormant recoveries, so that another check should follow soon.
        """
        recoveries = self._recoveries
        due = recoveries.dormant_time
        has_dormant = bool(self._position)
        while self._may_run():
            if not self._position:
                self._begin_comparison()
            dormant = await _page(self._records, due, self._position)
            has_dormant |= bool(dormant)
            may_stay = bool(dormant) and recoveries.may_be_dormant()
            lost = [number for number, recovery in dormant.items() if not (may_stay and self._is_at_work(recovery))]
            await _fire(self._records, due, lost)
            self._runs_left -= len(dormant) - len(lost)
            # Recoveries come oldest first. If more are at work than runs were in memory, the last recovery is new.
            if len(dormant) < _PAGE or self._runs_left < 0:
                self._position = 0
                self._follows_loss = False
                return has_dormant
            self._position = max(dormant)
            if lost:
                continue
            if not (self._follows_loss or recoveries.has_loss):
                return True
            await asyncio.sleep(_PAUSE_AFTER_LOSS)
        self._position = 0
        return True

    def _begin_comparison(self) -> None:
        self._runs_left = self._recoveries.runs
        self._follows_loss |= self._recoveries.has_loss
        self._recoveries.has_loss = False

    def _is_at_work(self, recovery: LaterCall) -> bool:
        _, run_id = json.loads(recovery.arguments)
        return self._recoveries.has_execution(recovery.target, run_id)


async def fire_orphans(records: Records, living: Callable[[], Collection[NodeId]]) -> None:
    """Restart the runs that were executing on shards (event loops of nodes) that no longer exist. Raises OrbitError.

    Such a run may have a dormant recovery: a scheduled call that restarts it, but never falls due by itself. This
    function makes those calls due.

    Args:
        living: returns the shards that still run. They are skipped, since each looks for its own lost runs.
    """
    due = RUNNING_RUN_DUES.start
    kept: set[int] | None = None
    while True:
        following = await records.calls_after((due, 0), 1)
        if not following or following[0][0] not in RUNNING_RUN_DUES:
            return
        due = following[0][0]
        kept = kept or set(map(dormant_time, living()))
        if due in kept:
            due += 1
        else:
            await _fire(records, due, list(await _page(records, due, 0)))
            kept = None  # the node may be back by now


async def _page(records: Records, time: int, after: int) -> dict[int, LaterCall]:
    """Return a page of the scheduled calls that are due at `time` and numbered above `after`, as a dict by number."""
    calls = await records.calls_after((time, after), _PAGE)
    return {number: call for at, number, call in calls if at == time}


async def _fire(records: Records, due: int, numbers: Sequence[int]) -> None:
    """Make the recovery calls with these numbers due now, and wait until most of them are delivered.

    A recovery call is a scheduled call that restarts a lost run. These calls are dormant: their due time, `due`, is
    never reached. Waiting for their delivery keeps the backlog of due calls short, so that other scheduled calls are
    not delayed for long.
    """
    if not numbers:
        return
    now = records.now()
    await records.fire(numbers, due, now)
    for pause in _DELIVERY_PAUSES:
        await asyncio.sleep(pause)
        undelivered = await records.calls_at(now, _PAGE)
        if len(undelivered or ()) <= _PAGE // 2:
            return
