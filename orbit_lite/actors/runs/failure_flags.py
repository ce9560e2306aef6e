"""Failure flags, which let operators count and list failed and paused runs without reading all other runs.

A failure flag is a dormant call: a scheduled call that is never made. It commits with the run's status, and the stores
find it by its due time. A flag is only a hint: the run's row has the true status.

A run may lack its flag: release 0.2.0 did not flag failed runs, and an operator may remove any scheduled call. So one
record of the cluster, the *verdict*, says whether all runs have their flags. `listing` trusts the flags only then, and
otherwise adds the missing flags. Code that may leave a run without its flag must call `distrust_flags` afterwards.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Final, cast

from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.model import AddressableReference, LaterCall, StringKey
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN, FAILED_RUN_DUE, Change, ChangeSet, Records
from orbit_lite.model.rows import ActorPage, GetActors, SavedActor

#: The times under which the stores keep the flags of each status. A paused run's flag is due at once, and is then
#: parked.
FLAG_TIMES: Final[Mapping[str, tuple[int, ...]]] = {RunState.FAILED: (FAILED_RUN_DUE,), RunState.PAUSED: (1, 0)}
#: The record that says whether all failed and paused runs have their flags.
VERDICT: Final = AddressableReference("$runs", StringKey("marks"))
#: The verdict's state if they all have their flags.
COMPLETE: Final = b'{"is_complete":true}'
#: The verdict's state if flags may be missing.
_UNKNOWN: Final = b'{"is_complete":false}'


def run_call_name(run_id: str) -> str:
    """Return the name of the scheduled call that an actor keeps for one of its workflow runs.

    Depending on the run's status, that call recovers, resumes or expires the run.
    """
    return f"workflow {run_id}"


def failure_flag_of(actor: AddressableReference, run: RunRow) -> LaterCall:
    """Build the failure flag of a failed or paused run.

    The flag is a scheduled call that never falls due. It only lets listings find the run without reading all runs.
    """
    if run.status is RunState.PAUSED:  # see `is_paused_run`
        return LaterCall(run_call_name(run.id), actor, WORKFLOW, render_arguments(["resume", run.id]), 0)
    arguments = render_arguments(["expire", run.id, run.due])
    return LaterCall(FAILED_RUN + run.id, actor, WORKFLOW, arguments, FAILED_RUN_DUE)


def is_failure_flag(call: LaterCall) -> bool:
    """Return whether a scheduled call is a failure flag, which only serves to list a run as failed or paused."""
    return call.method == WORKFLOW and call.due in (0, FAILED_RUN_DUE)


def flagged_run_id(flag: LaterCall) -> str:
    """Return the id of the run that a failure flag stands for.

    A failure flag is a scheduled call that is never made, and only lets listings find a failed or paused run.
    """
    return str(json.loads(flag.arguments)[1])


def lacks_failure_flag(actor: AddressableReference, rows: Iterable[bytes | None], calls: Iterable[LaterCall]) -> bool:
    """Return whether one of an actor's failed or paused runs has no failure flag.

    A failure flag is a scheduled call that is never made, and by which listings find the run.

    Args:
        actor: the actor.
        rows: the saved rows of the runs to check. None is skipped.
        calls: the scheduled calls among which to look for the flags.
    """
    names = {call.name for call in calls}
    runs = (RunRow.read(row) for row in rows if row is not None)
    return any(run.status in FLAG_TIMES and failure_flag_of(actor, run).name not in names for run in runs)


async def saved_verdict(records: Records) -> SavedActor:
    """Read the cluster's *verdict*: the record that says whether all failed and paused runs have a failure flag.

    A failure flag is a scheduled call by which listings find such a run. If the record was never saved, the result has
    the version 0. Raises OrbitError.
    """
    [page] = await records.read([GetActors([VERDICT])])
    return cast(ActorPage, page).actors[0]


async def begin_verdict(records: Records) -> SavedActor:
    """Record for the whole cluster that some failed or paused runs may lack a failure flag.

    A failure flag is a scheduled call that is never made, and only lets listings find such a run quickly. One saved
    record, the *verdict*, says whether all flags exist. This function sets the verdict to "unknown", and returns that
    record.

    Another node may be checking the flags right now, and be about to save that they are complete. So this function
    takes the record over under a new epoch (ownership number). The store then refuses the other node's write.

    Raises OrbitError.
    """
    claimed = await records.claim(VERDICT)
    await records.commit(ChangeSet([Change(VERDICT, claimed.epoch, claimed.version, claimed.version + 1, _UNKNOWN)]))
    return SavedActor(VERDICT, epoch=claimed.epoch, version=claimed.version + 1, state=_UNKNOWN)


async def distrust_flags(records: Records) -> None:
    """Make listings of workflow runs stop relying on failure flags, because some flags may be missing.

    A failure flag is a scheduled call that only lets listings find a failed or paused run quickly. Listings read all
    runs instead, until the missing flags have been added. Raises OrbitError.
    """
    if (await saved_verdict(records)).version:
        await begin_verdict(records)
