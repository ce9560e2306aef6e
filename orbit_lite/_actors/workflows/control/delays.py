"""Finds out whether load delays a run, or anything that it waits for. It activates no actor."""

from __future__ import annotations

from binascii import crc32
from dataclasses import replace
from typing import TYPE_CHECKING, cast

from orbit_lite._actors.runs.links import CLAIM
from orbit_lite._actors.runs.reading import saved_run, saved_steps
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.transactions.deadlocks import MAX_TRAIL, DeadlockDetector
from orbit_lite._actors.workflows.deadlocks import RUN
from orbit_lite.errors import OverloadedError
from orbit_lite.model import Records, Trail, Wait

if TYPE_CHECKING:
    from orbit_lite._actors.calls.cell import Surroundings
    from orbit_lite._actors.workflows.service import Runs

#: Of a run's open children, so many of the newest and of the oldest are asked.
_CHILDREN = 8


async def is_delayed(shared: Surroundings, search: DeadlockDetector, id: str, trail: Trail, is_news_late: bool) -> bool:
    """Answer for a run of the trail's goal. is_news_late: its waiter waits for that actor. Raises OrbitError."""
    actor, records = trail.goal, cast(Records, shared.records)
    wait = Wait(actor, 0.0, shared.node_id, crc32(id.encode()), None)
    if wait in trail.waits or len(trail.waits) >= MAX_TRAIL:
        return False  # runs may await each other
    trail, cell = replace(trail, waits=(*trail.waits, wait)), search.cells.get(actor)
    runs = cast("Runs | None", cell.durable.turns.attachment) if cell and cell.durable else None
    attempts = [*runs.executions[id].under_way] if runs and id in runs.executions else []
    for attempt in attempts:
        if attempt.is_in_line or await search.any_waits(attempt.waits.calls, trail):
            return True
    if (is_news_late and not attempts) or (run := await saved_run(records, actor, id)) is None:
        return True
    if run.status == RunState.PAUSED:
        return False
    if run.status == RunState.RUNNING and not attempts:  # it runs elsewhere, or waits for its actor
        home = await shared.ownership.homes.resolve_addressable(actor)
        return home == shared.node_id or bool(search.others and await search.others.follow(home, RUN + id, trail))
    if run.status in ("queued", *ENDED) or (run.status == RunState.WAITING and 0 < run.due < records.now()):
        return True
    if any(child.method.endswith(CLAIM) for child in run.children):
        return True  # a call waits in a queue
    children = []
    async for row in saved_steps(records, actor, run):
        if row.status == "retrying" and row.problem.startswith(OverloadedError.__name__):
            return True  # it waits on disk
        if row.status == "started" and row.child:
            children.append(row.child)
    del children[_CHILDREN:-_CHILDREN]
    for child in reversed(children):
        if (found := await saved_run(records, child.reference, child.id, child.key)) is None:
            if not run.problem:  # else its start fails, or it was deleted
                return True
        elif await is_delayed(shared, search, found.id, replace(trail, goal=child.reference), False):
            return True
    return False
