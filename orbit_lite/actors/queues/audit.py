"""Wakes the queued runs that their queue would never begin: after a deploy, a renaming, or the loss of its rows.

No run polls. A run that waits for long has a *waiting flag*: a scheduled call that never falls due, at a time that
stands for its workflow. A flag that no grant removes eventually becomes the oldest. So a node reads only the oldest
flags, however many runs wait. It reads a whole batch, since a rolling deploy mixes the flags of two queues.

The runs of a workflow that has moved follow at 100 a second. A queue notices a deleted run within about a minute, and a
restored run without a slot queues again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.queues.batcher import MAX_BATCH
from orbit_lite.actors.queues.declaring import queue_of, waiting_flag_time
from orbit_lite.actors.queues.listing import is_known
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.scheduled.deliveries import Deliveries
from orbit_lite.actors.values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import Records

#: Seconds before the first audit. Each later one waits twice as long.
_MIN_INTERVAL: Final = 2.0
#: Seconds between two audits, at most.
_MAX_INTERVAL: Final = 60.0
#: Seconds between two batches of one audit, since nodes disagree during a deploy.
_BATCH_INTERVAL: Final = 1.0


async def audit(
    records: Records, deliveries: Deliveries, workflows: Sequence[Method], has_queues: Callable[[], bool]
) -> None:
    """Periodically wake the waiting runs that their queue would never start, for example after a deploy.

    Return when a check has woken no run, and no member of the cluster declares a queue any more.

    Args:
        records: the store.
        deliveries: finds scheduled calls. A run that waits for long has a scheduled call that never falls due, by
            which the audit finds the run.
        workflows: the workflows whose runs are checked.
        has_queues: returns whether any member of the cluster declares a queue.
    """
    audits = [_WorkflowAudit(records, deliveries, workflow) for workflow in workflows]
    interval = _MIN_INTERVAL
    while True:
        await asyncio.sleep(interval)
        interval = min(2 * interval, _MAX_INTERVAL)
        may_get_flags = has_queues()
        with suppress(OrbitError):
            woken = 0
            for workflow_audit in audits:
                woken += await workflow_audit.wake_lost_runs()
            if not woken and not may_get_flags and interval >= _MAX_INTERVAL:
                return


class _WorkflowAudit:
    """The audit of one workflow's queued runs. Its methods may raise OrbitError."""

    def __init__(self, records: Records, deliveries: Deliveries, workflow: Method) -> None:
        self._records = records
        self._deliveries = deliveries
        self._due = waiting_flag_time(workflow)
        queue = queue_of(workflow)
        self._queue = None if queue is None else queue.name
        #: The numbers of the waiting flags whose runs are known to name the right queue.
        self._checked: set[int] = set()

    async def wake_lost_runs(self) -> int:
        """Wake the *lost* runs: waiting runs that their queue would never start. Return how many runs were woken.

        The waiting runs are read in batches, the oldest first. If a batch contains a lost run, all runs of the batch
        are woken. The search ends at the first batch without a lost run.
        """
        woken = 0
        while True:
            oldest = await self._deliveries.find(self._due, MAX_BATCH)
            if not oldest or not await self._is_any_lost(oldest):
                return woken
            await self._records.fire(list(oldest), self._due, self._records.now())
            woken += len(oldest)
            if len(oldest) < MAX_BATCH:
                return woken
            await asyncio.sleep(_BATCH_INTERVAL)

    async def _is_any_lost(self, flags: Mapping[int, LaterCall]) -> bool:
        """Return whether any of these waiting runs is lost, so that its queue would never start it.

        A run is lost if its row is missing, or if its ticket names the wrong queue or actor. The oldest run is also
        lost if the queue has no record of its ticket.

        Args:
            flags: the runs' waiting flags, by call number. A waiting flag is a scheduled call that never falls due, and
                only serves to find a run that waits.
        """
        self._checked.intersection_update(flags)
        oldest = min(flags)
        unchecked = {number: flags[number] for number in sorted(flags.keys() - self._checked | {oldest})}
        # Concurrent reads share their round trips to a database. Each call is ["wake", id].
        reads = (saved_run(self._records, flag.target, json.loads(flag.arguments)[1]) for flag in unchecked.values())
        for (number, flag), run in zip(unchecked.items(), await gather(*reads), strict=True):
            if run is None or run.ticket is None or not run.ticket.is_for(self._queue, actor_to_text(flag.target)):
                return True
            if number == oldest and not await is_known(self._records, run.ticket):
                return True
            self._checked.add(number)
        return False
