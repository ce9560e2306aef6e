"""Finds out whether load delays a run, or anything that the run waits for. It activates no actor.

A scheduled call or a step that waits for such a run must not time out, since it would only add to the load.
"""

from __future__ import annotations

from binascii import crc32
from dataclasses import replace
from typing import Final, cast

from orbit_lite.actors.calls.cell import Surroundings
from orbit_lite.actors.runs.problems import exception_name
from orbit_lite.actors.runs.reading import saved_run, saved_steps
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED, RunState, StepState
from orbit_lite.actors.transactions.deadlocks import MAX_TRAIL, DeadlockDetector
from orbit_lite.actors.workflows.control.actor_runs import runs_in
from orbit_lite.actors.workflows.deadlocks import RUN
from orbit_lite.errors import OverloadedError
from orbit_lite.model.participation import Trail, Wait
from orbit_lite.model.records import Records

#: Of a run's open children, so many of the newest and of the oldest are asked.
_MAX_CHILDREN: Final = 8


async def is_delayed(
    shared: Surroundings, search: DeadlockDetector, run_id: str, trail: Trail, is_waiter_in_mailbox: bool
) -> bool:
    """Return whether a run is slow only because of load: the run, or work that it awaits, is waiting in a queue.

    A call that waits for such a run must not time out. Raises OrbitError.

    Args:
        run_id: the id of the run. Its actor is `trail.goal`.
        trail: the chain of waits that the search has followed to this run. It keeps the search from going in circles.
        is_waiter_in_mailbox: the call that waits for the run is still in the mailbox of the run's actor.
    """
    actor = trail.goal
    records = cast(Records, shared.records)
    wait = Wait(actor, 0.0, shared.node_id, crc32(run_id.encode()), None)
    if wait in trail.waits or len(trail.waits) >= MAX_TRAIL:
        return False  # runs may await each other
    trail = replace(trail, waits=(*trail.waits, wait))

    cell = search.cells.get(actor)
    runs = None if cell is None else runs_in(cell)
    execution = None if runs is None else runs.executions.by_run.get(run_id)
    attempts = [] if execution is None else list(execution.under_way)
    for attempt in attempts:
        if attempt.is_in_backlog or await search.any_waits(attempt.waits.calls, trail):
            return True
    if is_waiter_in_mailbox and not attempts:
        return True

    run = await saved_run(records, actor, run_id)
    if run is not None and run.is_delayed and run.due > records.now():  # its launcher has chosen that
        return False
    if run is None or run.status is RunState.QUEUED or run.status in ENDED:
        return True
    if run.status is RunState.PAUSED:
        return False
    if run.status is RunState.RUNNING and not attempts:  # it runs elsewhere, or waits for its actor
        home = await shared.ownership.homes.resolve_addressable(actor)
        if home == shared.node_id:
            return True
        return search.others is not None and bool(await search.others.follow(home, RUN + run_id, trail))
    if run.status is RunState.WAITING and 0 < run.due < records.now():
        return True
    if any(child.is_claim for child in run.children):
        return True  # a call of the run waits in a queue
    return await _is_any_step_delayed(shared, search, run, trail)


async def _is_any_step_delayed(shared: Surroundings, search: DeadlockDetector, run: RunRow, trail: Trail) -> bool:
    records = cast(Records, shared.records)
    children = []
    async for row in saved_steps(records, trail.goal, run):
        if row.status is StepState.RETRYING and exception_name(row) == OverloadedError.__name__:
            return True  # the step waits on disk
        if row.status is StepState.STARTED and row.child is not None:
            children.append(row.child)
    del children[_MAX_CHILDREN:-_MAX_CHILDREN]
    for child in reversed(children):
        child_run = await saved_run(records, child.reference, child.id, child.key)
        if child_run is None:
            if not run.problem:  # else the child's start fails, or the child was deleted
                return True
        elif await is_delayed(shared, search, child_run.id, replace(trail, goal=child.reference), False):
            return True
    return False
