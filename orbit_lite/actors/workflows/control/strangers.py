"""Protects the running steps of *strangers*: nodes that use the same database, but are not in this node's cluster.

Each activation ends the actor's last one, wherever that is. An outside step outlives that; see `activation.effects`. A
step that changes actors does not, so an activation waits for it, as a call would wait for its turn. And a caller who
only asks how far a run is gets the saved row, without an activation.

`cancel()` or `terminate()` on a stranger reaches the step in about 2 s, and may return earlier.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, cast

from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.outages import Database
from orbit_lite.actors.runs.reading import saved_run, saved_steps, status_of
from orbit_lite.actors.runs.rows import RunView
from orbit_lite.actors.runs.states import ENDED, StepState
from orbit_lite.actors.workflows.actions import Action, RunRequest
from orbit_lite.actors.workflows.control.operations import expect_run
from orbit_lite.errors import OverloadedError, quote
from orbit_lite.model.records import Records

#: Seconds between two reads of what a stranger has saved.
_POLL_INTERVAL: Final = 0.2
#: Seconds for which an activation waits. Two steps may wait for each other, and no search finds that across strangers.
_MAX_WAIT: Final = 20.0

_UNDER_WAY: Final = (StepState.STARTED, StepState.RETRYING)


async def wait_for_steps(cell: Cell, database: Database) -> None:
    """Delay an actor's activation while a node of another cluster, which shares the database, runs a step on it.

    An activation takes the actor away from that node. A running step that changes actors would then be undone.

    Raises:
        OrbitError: such a step lasts too long, or the store cannot be read.
    """
    deadline = cell.loop.time() + _MAX_WAIT
    while await _is_held(cell, database):
        if cell.loop.time() >= deadline:
            raise OverloadedError(
                f"{quote(str(cell.reference))} runs a step on a node that uses the same database, and is not in this "
                "node's cluster: give all nodes the same --directory"
            )
        await asyncio.sleep(_POLL_INTERVAL)


async def _is_held(cell: Cell, database: Database) -> bool:
    records = cast(Records, cell.shared.records)
    for run_id in await database.runs_of_strangers(cell.reference):
        run = await saved_run(records, cell.reference, run_id)
        if run is None:
            continue
        async for row in saved_steps(records, cell.reference, run):
            if row.holds_actors and row.status in _UNDER_WAY and row.due <= records.now():
                return True
    return False


async def saved_view(cell: Cell, method: str, request: RunRequest, may_wait: Callable[[], bool]) -> RunView:
    """Answer a "status" or "wait" request about a run by reading its row from the store. Raises OrbitError.

    For "wait", the row is polled until the run has ended.

    Args:
        may_wait: returns whether to go on polling. Once it returns False, the view of the unfinished run is returned,
            and the remote caller repeats its request.
    """
    records = cast(Records, cell.shared.records)
    while True:
        run = expect_run(cell.reference, await saved_run(records, cell.reference, request.run_id), request, method)
        if request.action is Action.STATUS:
            return await status_of(records, cell.reference, run)
        if run.status in ENDED or not may_wait():
            return run.view()
        await asyncio.sleep(_POLL_INTERVAL)
