"""Merges two actors when a job with a schedule is renamed: the schedule has an actor under each name.

Nodes create the new name's actor as soon as they have the new code, and may have started runs there. So the old actor
cannot simply replace it. Its runs move over in batches, each run with all its rows. The new schedule keeps its times,
since the nodes wait for them.

If both names have a run for the same time, the old run's id gets a suffix. An open run keeps the next time from
starting another, and an interval counts from the deploy.
"""

from __future__ import annotations

from functools import partial
from typing import Final, cast

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.admin.editor import Edit, Editor, Session
from orbit_lite.actors.runs.failure_flags import run_call_name
from orbit_lite.actors.runs.layout import FAILURES, OPEN, RUNS, SCHEDULES, SIGNALS, STEPS, TRACES, open_in
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.spaces import RunRows
from orbit_lite.actors.runs.states import ENDED
from orbit_lite.actors.store.keys import after
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.actors.turns.activation import Activation
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.errors import ClusterError, InvocationFailed, quote
from orbit_lite.model import AddressableReference, LaterCall
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN, Life

#: The spaces whose keys begin with the uid of a run.
_BY_UID: Final = (STEPS, FAILURES, SIGNALS)
#: All spaces that a job's actor can have.
_OF_JOBS: Final = frozenset({RUNS, OPEN, TRACES, SCHEDULES, *_BY_UID})
#: Runs that one commit moves, at most.
_BATCH: Final = 250


class ScheduleMerge:
    """Merges two actors of a renamed job, by moving the runs from the old actor to the new actor.

    A job with a schedule has an actor that keeps this schedule and its runs. After the job is renamed in the code, such
    an actor exists under both the old and the new name. The methods raise OrbitError.
    """

    def __init__(self, editor: Editor, old: AddressableReference, new: AddressableReference) -> None:
        self._editor = editor
        self._old = old
        self._new = new
        self._is_done = False
        #: How many open runs the old actor has had.
        self.open_runs = 0

    async def is_possible(self) -> bool:
        """Return whether a renamed job's actor under the old name can be merged into its actor under the new name.

        Three conditions must hold. Both actors have a schedule. Their states are equal. And the old actor has no saved
        rows other than those of its schedule and its runs.
        """
        old, new = await self._load_both()
        self.open_runs = open_in(old.spaces[RUNS].header) if RUNS in old.spaces else 0
        have_schedules = SCHEDULES in old.spaces and SCHEDULES in new.spaces
        return have_schedules and old.state == new.state and _OF_JOBS.issuperset(old.spaces)

    async def run(self, session: Session) -> None:
        """Move all workflow runs of the old actor to the new actor, and delete the old actor.

        The old actor's scheduled calls are not moved here: a later stage of the rename moves them.
        """
        actors = [Edit(self._old, None), Edit(self._new, None)]
        batch = _BATCH
        uncounted = 1
        while not self._is_done:
            try:
                await session.commit(actors, counts=uncounted, revise=partial(self._edits, batch))
                uncounted = 0
            except InvocationFailed:  # their rows are too large for one commit
                if batch == 1:
                    raise
                batch //= 2

    async def _load_both(self) -> list[Life]:
        def load(state: RecordsState, actor: str) -> Life:
            record = state.record(actor)
            return Life(0) if record is None else cast(Life, state.life(actor, record[0]))

        names = actor_to_text(self._old), actor_to_text(self._new)
        return await self._editor.store.read(lambda state: [load(state, name) for name in names])

    async def _edits(self, batch: int) -> list[Edit]:
        old_loaded, new_loaded = await self._load_both()
        old = _Side(self._editor, self._old, old_loaded)
        new = _Side(self._editor, self._new, new_loaded)
        run_ids = [key.decode() async for key, _ in old.rows.reader(RUNS).scan(b"", None, limit=batch)]
        await gather(*(_move_run(old, new, run_id) for run_id in run_ids))
        self._is_done = len(run_ids) < batch
        return [old.edit(None if self._is_done else old_loaded.state), new.edit(new_loaded.state or old_loaded.state)]


class _Side:
    """One of the two actors in a merge, the old or the new. It collects that actor's changes for one commit."""

    def __init__(self, editor: Editor, actor: AddressableReference, loaded: Life) -> None:
        self.actor = actor
        self.activation = Activation(actor, loaded, loaded.state or b"", now=0.0)
        self.rows = RunRows(self.activation, editor.journal)
        self._index_keys = loaded.index_keys

    def edit(self, state: bytes | None) -> Edit:
        self.activation.keep(state)
        change = self.activation.change()
        return Edit(self.actor, state, change.spaces, change.later, change.cancelled, index_keys=self._index_keys)


async def _move_run(old: _Side, new: _Side, run_id: str) -> None:
    run = cast(RunRow, await old.rows.run(run_id))
    if await new.rows.run(run_id) is not None:
        _set_aside(old, new, run)
    uid = bytes.fromhex(run.uid)
    for space in _BY_UID:
        rows = {key: data async for key, data in old.rows.reader(space).scan(uid, after(uid))}
        if rows:
            new.rows.write(space, rows)
    if run.trace:
        new.rows.save_trace(run)
    if run.status in ENDED or run.is_claim:
        new.rows.write(RUNS, {run.id.encode(): run.to_bytes()}, new.activation.buffer.header(RUNS) or b"0")
    else:
        new.rows.add(run)
        await _skip_times_while_open(new, run)
    old.rows.write(RUNS, {run_id.encode(): None})  # its other rows go with the actor


def _set_aside(old: _Side, new: _Side, run: RunRow) -> None:
    """Give a run of the old actor another id, because the new actor has a run with the same id.

    That can happen during a rolling deploy, when the job's schedule starts the same run under both the old and the new
    name. Raises ClusterError if the old actor's run has not ended.
    """
    if run.status not in ENDED:
        raise ClusterError(
            f"both names have started the run {quote(run.id)!r}: terminate that of {quote(str(old.actor))} with "
            "`orbit-lite workflows terminate`, and rename again"
        )
    old.activation.record(run_call_name(run.id))
    old.activation.record(FAILED_RUN + run.id)
    run.id = f"{run.id}~{run.uid}"
    expiry = LaterCall(run_call_name(run.id), new.actor, WORKFLOW, render_arguments(["expire", run.id]), run.due)
    new.activation.record(expiry)


async def _skip_times_while_open(new: _Side, run: RunRow) -> None:
    """Keep the new actor's schedule from starting runs until `run`, which was moved from the old actor, has ended.

    A schedule remembers the last run that it has started, and starts no other until that run has ended. So this records
    `run` as the schedule's last run. It does nothing if the schedule is already waiting for an unfinished run.
    """
    schedule = await new.rows.schedule(run.method)
    if schedule:
        version, due, last_id = schedule
        if not last_id or not await new.rows.is_open(last_id):
            new.rows.save_schedule(run.method, [version, due, run.id])
