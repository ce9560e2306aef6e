"""The marks of failed and paused runs, by which such runs are counted and listed without reading any others.

A mark is a scheduled call that is never made. It commits with the run's status, and the stores find it by its time. A
mark proves nothing: only the run's row says what is true.

A run may lack its mark: release 0.2.0 has not marked failed runs, and an operator may remove any call. So one record
of the cluster says whether all runs have their marks. `listing` trusts the marks only then, and else adds the missing
ones. Whatever may leave a run without its mark must call `distrust_marks` afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Final, cast

from orbit_lite._actors.runs.rows import RunRow
from orbit_lite._actors.runs.states import RunState
from orbit_lite._values.arguments import render_arguments
from orbit_lite.model import AddressableReference, Change, ChangeSet, LaterCall, Records, StringKey
from orbit_lite.model._rows import ActorPage, GetActors, SavedActor
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN, FAILED_RUN_DUE

#: The times at which the stores have the marks of each status. That of a paused run is due at once, and is then parked.
FLAG_TIMES: Final[Mapping[str, tuple[int, ...]]] = {RunState.FAILED: (FAILED_RUN_DUE,), RunState.PAUSED: (1, 0)}
#: The record that says whether all runs have their marks.
VERDICT: Final = AddressableReference("$runs", StringKey("marks"))
#: Its state if they have,
COMPLETE: Final = b'{"is_complete":true}'
#: and if that is not known.
_UNKNOWN: Final = b'{"is_complete":false}'


def run_call_name(run_id: str) -> str:
    """Return the name of a run's scheduled call."""
    return f"workflow {run_id}"


def failure_flag_of(actor: AddressableReference, run: RunRow) -> LaterCall:
    """Return the mark of a run that has failed or is paused."""
    if run.status is RunState.PAUSED:  # see `is_paused_run`
        return LaterCall(run_call_name(run.id), actor, WORKFLOW, render_arguments(["resume", run.id]), 0)
    arguments = render_arguments(["expire", run.id, run.due])
    return LaterCall(FAILED_RUN + run.id, actor, WORKFLOW, arguments, FAILED_RUN_DUE)


def is_failure_flag(call: LaterCall) -> bool:
    """Return whether a scheduled call stands for a run that has failed or is paused."""
    return call.method == WORKFLOW and call.due in (0, FAILED_RUN_DUE)


def flagged_run_id(flag: LaterCall) -> str:
    """Return the id of a mark's run."""
    return str(json.loads(flag.arguments)[1])


def lacks_failure_flag(actor: AddressableReference, rows: Iterable[bytes | None], calls: Iterable[LaterCall]) -> bool:
    """Return whether one of these rows of runs needs a mark that is not among the calls."""
    names = {call.name for call in calls}
    runs = (RunRow.read(row) for row in rows if row is not None)
    return any(run.status in FLAG_TIMES and failure_flag_of(actor, run).name not in names for run in runs)


async def saved_verdict(records: Records) -> SavedActor:
    """Return the record `MARKS`, which has version 0 if there is none. Raises OrbitError."""
    [page] = await records.read([GetActors([VERDICT])])
    return cast(ActorPage, page).actors[0]


async def begin_verdict(records: Records) -> SavedActor:
    """Save that runs may lack their marks. The new epoch refuses any verdict that is under way. Raises OrbitError."""
    claimed = await records.claim(VERDICT)
    await records.commit(ChangeSet([Change(VERDICT, claimed.epoch, claimed.version, claimed.version + 1, _UNKNOWN)]))
    return SavedActor(VERDICT, epoch=claimed.epoch, version=claimed.version + 1, state=_UNKNOWN)


async def distrust_flags(records: Records) -> None:
    """Have listings read all runs, until the missing marks are added. Raises OrbitError."""
    if (await saved_verdict(records)).version:
        await begin_verdict(records)
