"""Wakes the queued runs that their queue would never begin: after a deploy, a renaming, or the loss of its rows.

A run that waits for long has a mark: a scheduled call that never falls due, at a time that stands for its workflow. A
mark that no grant removes becomes the oldest. So a node reads only that one, however many runs wait.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress

from orbit_lite._actors.queues.courier import BATCH
from orbit_lite._actors.queues.declaring import Ticket, mark_time, queue_of
from orbit_lite._actors.queues.line import AGES, HOLDERS
from orbit_lite._actors.queues.listing import saved_row
from orbit_lite._actors.workflows.control.reading import saved_run
from orbit_lite._store.journal import Journal
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model._actor_text import actor_from_text
from orbit_proto.orbit import lite

#: Seconds between two audits: at first, at most, and more for each woken run, since nodes disagree during a deploy.
_FIRST, _LONGEST, _PER_RUN = 2.0, 60.0, 0.05


async def audit(journal: Journal, workflows: Sequence[Method], has_queues: Callable[[], bool]) -> None:
    """Follow the marks of these workflows, for as long as there may be some."""
    pause = _FIRST
    while True:
        await asyncio.sleep(pause)
        pause, goes_on = min(2 * pause, _LONGEST), has_queues()
        with suppress(OrbitError):
            woken = sum([await _wake_lost(journal, method) for method in workflows])
            if not (woken or goes_on or pause < _LONGEST):
                return
            pause += _PER_RUN * woken


async def _wake_lost(journal: Journal, method: Method) -> int:
    """Wake the runs of the oldest marks for as long as the first is lost. Return how many."""
    last, woken = await journal._store.read(lambda state: state.head.last_number), 0
    while marks := await journal._store.read(lambda state: state.calls_at(mark_time(method), BATCH)):
        if marks[0][1].number > last or not await _is_lost(journal, method, marks[0][1]):
            break
        now, woken = journal.now(), woken + len(marks)
        updates = (lite.RecordedCallUpdate(number=one.number, due_ms=one.due_ms, at_ms=now) for _, one in marks)
        await asyncio.gather(*map(journal.update, updates))
    return woken


async def _is_lost(journal: Journal, method: Method, mark: lite.RecordedCall) -> bool:
    run = await saved_run(journal, actor_from_text(mark.target), json.loads(mark.arguments)[1])
    if run is None or not run.ticket or not (ticket := Ticket(*run.ticket)).is_for(queue_of(method), mark.target):
        return True
    return await saved_row(journal, ticket.queue, AGES + ticket.id, HOLDERS + ticket.id) is None
