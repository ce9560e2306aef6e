"""Parents and their child runs.

Scheduled calls start and cancel a child, and bring its end to the parent. But an operator may delete or restore either
actor, so a waiting parent also reads its children's rows, at growing intervals. Scheduled calls take their time, so a
cancellation also goes down the tree in direct calls, for which its caller waits.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_lite._actors.runs.links import CLAIM, ChildRun, Parent
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.runs.rows import CHILD, RunRow, Signal
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite.errors import quote
from orbit_lite.model import Json, RecordedCall
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._limits import LARGEST_RUN_VALUE

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

#: The names of the signals that have a parent look at its children now. The second also starts the missing ones.
LOOK: Final = "\0look"
RESUME: Final = "\0resume"
#: Children that one turn cancels without the parent's code.
_IN_A_TURN = 1_000
#: Milliseconds until the next attempt, from which a child's start is scheduled anew.
_STALE = 300_000


def child_call(  # noqa: PLR0917
    child: ChildRun, runs: Runs, parent: RunRow, operation: str, arguments: str = "[]", came: int = 0
) -> list[Json]:
    """Return the arguments of WORKFLOW for "start", "cancel", "terminate", "retry" or "force". came: see `Stop`."""
    origin: Json = [actor_to_text(runs.cell.reference), parent.id, child.signal]
    how = {"start": False, "cancel": True}.get(operation, str(operation))  # as release 0.2.0 reads them
    more: list[Any] = [child.key, child.placement] if child.placement else [child.key] if child.key else []
    if how in (True, "terminate"):
        more = [came] if came and runs.workflows.has_receipts() else []
    return ["child", child.method, child.id, arguments, origin, how, *more]


def send_child(  # noqa: PLR0917
    child: ChildRun, runs: Runs, parent: RunRow, operation: str, arguments: str = "[]", came: int = 0
) -> None:
    """Schedule that call, in a turn."""
    call = child_call(child, runs, parent, operation, arguments, came)
    runs.schedule(child.call_name, runs.now(), *call, to=child.reference)


def tell_parents(runs: Runs, run: RunRow, parents: Sequence[Parent]) -> None:
    """Send the end of a child, or have its parents see why it does not end, in a turn."""
    for actor, id, signal in filter(None, parents):
        news = (signal, run.view()) if run.status in ENDED else (LOOK, None)
        name = f"parent of {signal.removeprefix(CHILD)}"
        runs.schedule(name, runs.now(), "signal", id, *news, to=actor_from_text(actor))


def end_signal(name: str, parent: str, view: Any) -> Signal:
    """Return the signal of a child's end. A result that would not fit as a JSON string follows the view as it is."""
    if len(text := json.dumps(view)) > LARGEST_RUN_VALUE + 90_000:
        text = json.dumps(view | {"result": ""}) + view["result"]
    return Signal(name, text, run=parent)


def view_in(value: str) -> dict[str, Any]:
    """Return the view in the value of that signal."""
    view, end = json.JSONDecoder().raw_decode(value)
    return {**view, "result": view["result"] + value[end:]}


class Finding(NamedTuple):
    """What a parent sees of a child. is_stale: its start keeps failing. is_gone: it was started, and has no row."""

    problem: str = ""
    end: RunRow | None = None
    is_stale: bool = False
    is_gone: bool = False


async def look_at(runs: Runs, children: Sequence[ChildRun]) -> list[Finding]:
    """Read how children are doing. This activates nobody. Raises OrbitError."""
    records, findings = runs.turns.records, []
    calls: dict[str, RecordedCall] | None = None
    for child in children:
        await asyncio.sleep(0)
        run = await saved_run(records, child.reference, child.id, child.key)
        if calls is None and (run is None or run.status in ENDED):
            await runs.turns.commits.saved()
            calls = {one.call.name: one for one in await runs.turns.scheduled()}
            run = await saved_run(records, child.reference, child.id, child.key)  # its call may have ended just now
        if (call := (calls or {}).get(child.call_name)) is not None:
            found = Finding(
                call.problem and f"{child} cannot start yet: {call.problem}",
                is_stale=not call.at or call.at > runs.now() + _STALE,
            )
        elif run is None and child.method.endswith(CLAIM):  # the call has ended just now
            found = Finding()
        elif run is None:
            advice = "restore its actor, `resume` this run to start the child anew, or cancel this run"
            found = Finding(f"{child} was deleted, has expired, or was lost in a restore: {advice}", is_gone=True)
        elif run.status in ENDED:
            found = Finding(end=run)
        elif run.status == RunState.QUEUED:
            problem = await Queueing(runs).problem(run)
            found = Finding(problem and f"{child} is queued: {problem}")
        else:
            found = Finding(run.problem and quote(f"{child} is {run.status}: {run.problem}", 2000))
        findings.append(found)
    return findings


async def stop_children(runs: Runs, run: RunRow, operation: str, first: int = 0) -> str:
    """Cancel or terminate the children of a run whose code cannot, in a turn. Return a remark for its `problem`."""
    rows = [row for row in await runs.rows.steps(run) if row.kind == "child" and not row.is_outcome]
    for row in rows[first : first + _IN_A_TURN]:
        if row.child:
            send_child(row.child, runs, run, operation)
    if len(rows) > first + _IN_A_TURN:
        runs.schedule(f"children of {run.uid}", runs.now(), "children", run.id, operation, first + _IN_A_TURN)
    unknown = ", ".join(repr(row.name) for row in rows if not row.child and row.status == "started")
    return unknown and f". Release 0.2.0 has not saved where these children run, so they go on: {quote(unknown, 500)}"
