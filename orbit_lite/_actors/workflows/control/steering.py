"""What callers, operators and parents ask of a run: to cancel, resume, retry or terminate it."""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_lite._actors.runs.links import Parent
from orbit_lite._actors.runs.rows import CANCEL, RunRow, StepRow
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.workflows.control.retrying import (
    RowChange,
    locate_failure,
    refuse_if_failed,
    reopen,
    rows_for_retry,
)
from orbit_lite._actors.workflows.execution.children import (
    LOOK,
    RESUME,
    end_signal,
    stop_children,
    tell_parents,
)
from orbit_lite._actors.workflows.execution.execution import new_replay
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.replay.history import Findings
from orbit_lite._actors.workflows.replay.proof import replayed
from orbit_lite._actors.workflows.replay.trials import catch_up
from orbit_lite._values.changes.stamps import BLANK, UNDECIDED
from orbit_lite.errors import (
    InvocationFailed,
    OrbitError,
    RunNotFound,
    Status,
    quote,
)
from orbit_lite.model.records import FAILED_RUN

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

#: Followers to which one turn can send a result. Further ones find it when they look.
_MOST_FOLLOWERS = 3
#: Milliseconds before a run expires, from which it may be deleted.
_LAST_MOMENT = 1_000


class Steering:
    """Each method runs in a turn, and may raise OrbitError."""

    def __init__(self, runs: Runs) -> None:
        self._runs = runs

    async def steer(self, operation: str, run: RunRow, *, came: int, is_repeat: bool = False) -> None:
        """is_repeat: it is the same request. Only a second one ends a paused run without its `finally` blocks."""
        if operation in ("retry", "force"):
            if run.status != RunState.FAILED:
                problem = f"run {quote(run.id)!r} is {run.status}, and only a failed one can be retried"
                raise InvocationFailed(problem, code=Status.FAILED_PRECONDITION)
            await self._retry(run, force=operation == "force")
        elif operation == "terminate":
            await self._terminate(run)
        elif run.status in ENDED:
            pass
        elif run.status == RunState.QUEUED and operation == "resume":
            await Queueing(self._runs).look(run)
        elif run.status == RunState.QUEUED and run.ticket and run.ticket.is_new:
            self._runs.note_cancellation(run, "cancelled before it began")
            self._runs.halt(run)
            self._runs.announce(run, is_durable=False)
        elif operation == "resume":
            signal = RESUME if run.status == RunState.WAITING else LOOK
            if run.id not in self._runs.executions:
                tell_parents(self._runs, run, run.parents if run.problem else [])
                was_paused = run.status == RunState.PAUSED
                if was_paused:
                    await self._lift_pause(run)
                run.status, run.problem, run.losses = RunState.RUNNING, "", 0
                if was_paused:
                    await Queueing(self._runs).enter(run)
                self._runs.rows.save(run)
            if run.status != RunState.QUEUED:
                self._runs.wake(run.id, signal=signal)
        elif not (is_repeat and run.status == RunState.PAUSED and await self._runs.rows.first_signal(run, CANCEL)):
            if run.ticket and run.status in ("queued", "paused"):
                Queueing(self._runs).leave(run)
            await self._runs.rows.cancel(run, came)
            self._runs.wake(run.id, signal=CANCEL)

    async def _lift_pause(self, run: RunRow) -> None:
        """Do what the run's problem has said that `resume` does."""
        if UNDECIDED in run.problem:
            run.assumed = BLANK
        run.accepted = run.disputed or run.accepted
        run.disputed = ""
        for number in run.blocked_by:
            row = await self._runs.rows.step(run, number)
            if row is not None:
                self._runs.rows.save_step(run, reopen(row, self._runs.now(), "retry"), None)
        run.blocked_by = []

    async def _check_retry(self, run: RunRow, history: list[StepRow], changes: list[RowChange]) -> None:
        """Raise InvocationFailed if the code would fail again with the changed rows, without running any step."""
        replacements = {old.number: new for old, new in changes}
        rows = [replacements.get(row.number, row) for row in history]
        retried = replace(run, status=RunState.RUNNING, retried=self._runs.now())
        try:
            replay = await replayed(partial(new_replay, self._runs, retried, list(filter(None, rows))))
        except OrbitError:  # the run will pause, and say why
            return
        with closing(replay):
            refuse_if_failed(run, replay)

    async def _retry(self, run: RunRow, *, force: bool) -> None:
        if run.due <= self._runs.now() + _LAST_MOMENT:  # some of its steps may be gone
            raise RunNotFound(f"run {quote(run.id)!r} has expired")
        history, replay = await self._runs.rows.steps(run), None
        if run.status == RunState.FAILED and (not run.failed_at or any(row.status == "failed" for row in history)):
            with suppress(OrbitError):  # the run will pause, and say why
                replay = new_replay(self._runs, run, history, Findings())
        if replay is not None:
            with closing(replay):
                await catch_up(replay)
                locate_failure(run, history, replay)
        changes = await rows_for_retry(self._runs.turns.records, run, history, force=force)
        if run.status == RunState.FAILED:
            await self._check_retry(run, history, changes)
        for old, new in changes:
            if new is None:
                self._runs.rows.drop_step(run, old)
            else:
                self._runs.rows.save_step(run, new, None)
        while run.status == RunState.CANCELLED and (cancel := await self._runs.rows.first_signal(run, CANCEL)):
            self._runs.rows.take_signal(cancel[0])
        if (terminated := self._runs.executions.pop(run.id, None)) is not None:
            terminated.stop()
        run.status, run.problem, run.raised, run.retried = RunState.RUNNING, "", "", self._runs.now()
        run.ended = run.due = run.losses = run.failed_at = 0
        is_queued = await Queueing(self._runs).enter(run)
        self._runs.rows.add(run)
        self._runs.record(FAILED_RUN + run.id)
        if not is_queued:
            self._runs.wake(run.id)

    async def _terminate(self, run: RunRow) -> None:
        how = "terminated" + await stop_children(self._runs, run, "terminate")
        if run.status == RunState.FAILED:
            self._runs.record(FAILED_RUN + run.id)
            self._runs.rows.add(run)
            how += f" after it had failed: {run.problem}"
        elif run.status in ENDED:
            return
        if (execution := self._runs.executions.get(run.id)) is not None:
            self._runs.terminated.append(run.id)
            execution.poke(CANCEL)  # so it begins nothing before its next turn
        self._runs.note_cancellation(run, how)
        self._runs.halt(run)
        self._runs.announce(run, is_durable=False)

    async def start_child(self, method: str, id: str, text: str, parent: Parent, *more: Any, retry: str) -> None:
        """Start or retry a child, and see that its parent hears of its end. more: see `ChildRun.call`."""
        key, place, *_ = *more, "", ""
        await self._runs.stops.load(id)
        try:
            run = await self._runs.start(method, id, text, parent, key=key, place=place)
            if retry and run.status in ("failed", "cancelled"):
                run.arguments = run.arguments or text
                await self._retry(run, force=retry == "force")
            elif retry and run.status != RunState.COMPLETED and await self._runs.rows.is_cancelled(run):
                raise InvocationFailed.because("it is still cleaning up after its cancellation")
        except InvocationFailed as error:
            if error.code is not Status.FAILED_PRECONDITION:  # a deploy may mend it
                raise
            run = RunRow(id, method, "", "", RunState.FAILED, problem=error.message)
        if run.status in ENDED:
            tell_parents(self._runs, run, [parent])
        elif parent not in (run.parent, *run.followers):
            for row in (run, getattr(self._runs.executions.get(run.id), "run", run)):
                if run.id == id:
                    row.parent = parent
                elif parent not in row.followers:
                    row.followers = [*row.followers, parent][:_MOST_FOLLOWERS]
            self._runs.rows.save(run)

    async def stop_child(self, id: str, operation: str, method: str, parent: Parent, *, came: int) -> None:
        """Cancel or terminate a child."""
        if (run := await self._runs.rows.run(id)) is None:  # its start may still be on its way
            now = self._runs.now()
            run = RunRow(id, method, id[-16:], "", created=now, began=now, parent=parent)
            run.launcher = await self._runs.workflows.launchers.of_new_run(parent)
            self._runs.rows.add(run)
            self._runs.note_cancellation(run, "cancelled before it began")
            self._runs.halt(run)
        await self.steer(operation, run, came=came, is_repeat=True)

    async def hear_of_child(self, id: str, name: str, view: Any) -> None:
        """Give a parent what `tell_parents` has sent."""
        if name != LOOK:
            self._runs.send(end_signal(name, id, view))
        elif (run := await self._runs.rows.run(id)) is not None and run.status in ("running", "waiting"):
            self._runs.wake(id, signal=LOOK)
