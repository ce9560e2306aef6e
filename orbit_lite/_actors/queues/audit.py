"""Wakes the queued runs that their queue would never begin: after a deploy, a renaming, or the loss of its rows.

A run that waits for long has a mark: a scheduled call that never falls due, at a time that stands for its workflow. A
mark that no grant removes becomes the oldest. So a node reads only the oldest, however many runs wait: a batch of them,
since a rolling deploy mixes those of two queues.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress

from orbit_lite._actors.queues.batcher import BATCH
from orbit_lite._actors.queues.declaring import mark_time, queue_of
from orbit_lite._actors.queues.line import AGES, HOLDERS
from orbit_lite._actors.queues.listing import saved_row
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.scheduled.deliveries import Deliveries
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model import LaterCall, Records
from orbit_lite.model._actor_text import actor_to_text

#: Seconds between two audits, at first and at most, and between two batches, since nodes disagree during a deploy.
_FIRST, _LONGEST, _PER_BATCH = 2.0, 60.0, 1.0


async def audit(
    records: Records, marks: Deliveries, workflows: Sequence[Method], has_queues: Callable[[], bool]
) -> None:
    """Follow the marks of these workflows, for as long as there may be some."""
    pause, fitting = _FIRST, {method.label: set[int]() for method in workflows}
    while True:
        await asyncio.sleep(pause)
        pause, goes_on = min(2 * pause, _LONGEST), has_queues()
        with suppress(OrbitError):
            woken = sum([await _wake_lost(records, marks, method, fitting[method.label]) for method in workflows])
            if not (woken or goes_on or pause < _LONGEST):
                return


async def _wake_lost(records: Records, marks: Deliveries, method: Method, fitting: set[int]) -> int:
    """Wake the runs of the oldest marks for as long as one is lost. Return how many."""
    due, woken = mark_time(method), 0
    while (found := await marks._find(due, BATCH)) and await _is_any_lost(records, method, found, fitting):
        woken += len(await asyncio.gather(*(marks._fire(number, due) for number in found)))
        if len(found) < BATCH:
            break
        await asyncio.sleep(_PER_BATCH)
    return woken


async def _is_any_lost(records: Records, method: Method, marks: dict[int, LaterCall], fitting: set[int]) -> bool:
    """fitting: the marks whose runs are known to name the right queue. Only the first is looked up there."""
    fitting.intersection_update(marks)
    for number in sorted(marks.keys() - fitting | {first := min(marks)}):
        mark = marks[number]
        run = await saved_run(records, mark.target, json.loads(mark.arguments)[1])
        ticket = run.ticket if run and run.ticket else None
        if ticket is None or not ticket.is_for(getattr(queue_of(method), "name", None), actor_to_text(mark.target)):
            return True
        if number == first and await saved_row(records, ticket.queue, AGES + ticket.id, HOLDERS + ticket.id) is None:
            return True
        fitting.add(number)
    return False
