"""The calls between a parent and its child runs, which may live on any node.

Scheduled calls start and stop a child, and bring its end to the parent. So each of these commits with its cause. But an
operator may delete or restore either actor, which loses such a call. So a waiting parent also reads its children's
rows, at growing intervals: a row says what is true.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import Final, NamedTuple, cast

from orbit_lite.actors.model.limits import LARGEST_RUN_VALUE
from orbit_lite.actors.runs.links import ChildRun, Parent
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.runs.rows import Retry, RunRow, RunView, Signal, parent_call_name
from orbit_lite.actors.runs.states import ENDED, RunState, StepKind, StepState
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.actors.workflows.messages import start_child_arguments, stop_child_arguments
from orbit_lite.errors import quote
from orbit_lite.model import Json, RecordedCall
from orbit_lite.model.actor_text import actor_from_text, actor_to_text

#: The name of the signal that has a parent check on its children now.
CHECK_CHILDREN: Final = "\0look"
#: The name of the signal that has a parent check on its children, and start the missing children anew.
RESTART_CHILDREN: Final = "\0resume"

#: Children that one turn stops without the parent's code.
_MAX_STOPS_PER_TURN: Final = 1_000
#: A child's start is scheduled anew if its next attempt is further away than so many milliseconds.
_MAX_START_DELAY: Final = 300_000
#: Characters of a signal with a child's end.
_MAX_END_SIGNAL: Final = LARGEST_RUN_VALUE + 90_000


# ---------------------------------------------------------------- from a parent to its children


def start_child(host: RunWriter, run: RunRow, child: ChildRun, arguments: str, retry: Retry | None) -> None:
    """Schedule the call that starts or retries a child run. Call this in a turn of the parent run's actor."""
    call = start_child_arguments(child, _as_parent(host, run, child), arguments, retry)
    host.schedule(child.call_name, host.now(), *call, to=child.reference)


def stop_call(
    host: RunWriter, run: RunRow, child: ChildRun, action: Action, *, arguments: str = "[]", came: int = 0
) -> list[Json]:
    """Return the arguments of the call that cancels or terminates a child run.

    Args:
        came: when the request to stop the parent run arrived, in Unix milliseconds; see `Stop`.
    """
    return stop_child_arguments(child, _as_parent(host, run, child), action, arguments, came)


def stop_child(
    host: RunWriter, run: RunRow, child: ChildRun, action: Action, *, arguments: str = "[]", came: int = 0
) -> None:
    """Schedule the call that cancels or terminates a child run. Call it in a turn."""
    call = stop_call(host, run, child, action, arguments=arguments, came=came)
    host.schedule(child.call_name, host.now(), *call, to=child.reference)


async def stop_children(host: RunWriter, run: RunRow, action: Action, first: int = 0) -> str:
    """Cancel or terminate the unfinished child runs of a run, without running its code. Call it in a turn.

    One call handles a batch of the children, from the index `first` on. If more remain, it schedules a call for the
    next batch.

    Returns:
        A sentence to append to the run's status message (`problem`), or "". It names the children that cannot be
            stopped, because release 0.2.0 did not save where they run.
    """
    rows = [row for row in await host.rows.steps(run) if row.kind is StepKind.CHILD and not row.is_outcome]
    end = first + _MAX_STOPS_PER_TURN
    for row in rows[first:end]:
        if row.child is not None:
            stop_child(host, run, row.child, action)
    if len(rows) > end:
        host.schedule(f"children of {run.uid}", host.now(), "children", run.id, str(action), end)
    unknown = ", ".join(repr(row.name) for row in rows if row.child is None and row.status is StepState.STARTED)
    if not unknown:
        return ""
    return f". Release 0.2.0 has not saved where these children run, so they go on: {quote(unknown, 500)}"


def _as_parent(host: RunWriter, run: RunRow, child: ChildRun) -> Parent:
    return Parent(actor_to_text(host.reference), run.id, child.signal)


# ---------------------------------------------------------------- from a child to its parents


def tell_parents(host: RunWriter, run: RunRow, parents: Sequence[Parent]) -> None:
    """Schedule a signal to each parent of a run. Call it in a turn.

    If the run has ended, the signal carries its outcome. Otherwise it makes the parent check on its children.
    """
    for parent in parents:
        name = parent_call_name(parent.signal)
        actor = actor_from_text(parent.actor)
        if run.status in ENDED:
            host.schedule(name, host.now(), "signal", parent.run, parent.signal, cast(Json, run.view()), to=actor)
        else:
            host.schedule(name, host.now(), "signal", parent.run, CHECK_CHILDREN, None, to=actor)


def end_signal(name: str, parent_id: str, view: RunView) -> Signal:
    """Return the signal that tells a parent run of its child's end.

    The signal's value is `view`, the child's final status and result, as JSON. The result is itself a JSON text, so
    nesting it needs escapes. If that would make the value too large, the view is encoded with an empty result, and the
    result's text is appended after it.
    """
    text = json.dumps(view)
    if len(text) > _MAX_END_SIGNAL:
        text = json.dumps({**view, "result": ""}) + view["result"]
    return Signal(name, text, run=parent_id)


def view_in(value: str) -> RunView:
    """Decode a child run's final status and result from the signal that tells its parent of the child's end.

    `value` is the signal's value, as `end_signal` has encoded it.
    """
    view, end = json.JSONDecoder().raw_decode(value)
    view["result"] += value[end:]
    return cast(RunView, view)


# ---------------------------------------------------------------- reading the children's rows


class ChildReport(NamedTuple):
    """What a parent run has found out about a child run by reading the store.

    Attributes:
        problem: a human-readable reason why the child makes no progress; empty if no problem was found.
        end: the child's row, if the child has ended.
        is_stale: whether the scheduled call that starts the child keeps failing.
        is_gone: whether the child was started but its row no longer exists, as after a deletion or expiry.
    """

    problem: str = ""
    end: RunRow | None = None
    is_stale: bool = False
    is_gone: bool = False


async def check_children(host: RunHost, queueing: Queueing, children: Sequence[ChildRun]) -> list[ChildReport]:
    """Read the status of child runs from the store, without activating their actors. Raises OrbitError."""
    reports = []
    calls: dict[str, RecordedCall] | None = None
    for child in children:
        await asyncio.sleep(0)
        run = await saved_run(host.records, child.reference, child.id, child.key)
        if calls is None and (run is None or run.status in ENDED):
            await host.turns.commits.saved()
            calls = {recorded.call.name: recorded for recorded in await host.turns.scheduled()}
            # The call that starts the child may have ended just now.
            run = await saved_run(host.records, child.reference, child.id, child.key)
        start = None if calls is None else calls.get(child.call_name)
        if start is None:
            reports.append(await _report(host, queueing, child, run))
        else:
            problem = start.problem and f"{child} cannot start yet: {start.problem}"
            is_stale = not start.at or start.at > host.now() + _MAX_START_DELAY
            reports.append(ChildReport(problem, is_stale=is_stale))
    return reports


async def _report(host: RunHost, queueing: Queueing, child: ChildRun, run: RunRow | None) -> ChildReport:
    """Return a `ChildReport` on a child run, once the scheduled call that starts the child has been delivered.

    `run` is the child's saved row, or None if the store has no such row.
    """
    if run is None and child.is_claim:  # the call has ended just now
        return ChildReport()
    if run is None:
        advice = "restore its actor, `resume` this run to start the child anew, or cancel this run"
        return ChildReport(f"{child} was deleted, has expired, or was lost in a restore: {advice}", is_gone=True)
    if run.status in ENDED:
        return ChildReport(end=run)
    missing = host.engine.missing.problem_of_type(child.reference.addressable_type)
    if missing:
        return ChildReport(f"{child} is {run.status}: {missing}")
    if run.status is RunState.QUEUED:
        problem = await queueing.problem(run)
        return ChildReport(problem and f"{child} is queued: {problem}")
    return ChildReport(run.problem and quote(f"{child} is {run.status}: {run.problem}", 2000))
