"""Retries a failed run under the same id. A trial replay of its code first shows whether a retry can help.

If a step that has read `step_key()` gets other plain arguments, the retry pauses. Calling an actor on another node or
shard counts as reading the key. After a forced retry, an idempotency key or an `id` still refuses other arguments while
it lasts.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from orbit_lite.actors.runs.rows import CANCEL, Retry, RunRow, StepRow
from orbit_lite.actors.runs.states import RunEvent, RunState, StepState
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.control.reopening import RowChange, locate_failure, refuse_if_failed, rows_for_retry
from orbit_lite.actors.workflows.execution.execution import new_replay
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.replay.history import Findings
from orbit_lite.actors.workflows.replay.proof import replayed
from orbit_lite.actors.workflows.replay.trials import catch_up
from orbit_lite.errors import OrbitError, RunNotFound, quote
from orbit_lite.model.records import FAILED_RUN

#: Milliseconds before a run expires, from which its rows may be deleted.
EXPIRY_MARGIN: Final = 1_000


class Retrying:
    """Retries the failed workflow runs of one active actor, so that they continue from where they have failed."""

    def __init__(self, host: RunHost, queueing: Queueing, executions: Executions) -> None:
        self._host = host
        self._queueing = queueing
        self._executions = executions

    async def retry(self, run: RunRow, retry: Retry) -> None:
        """Reopen a failed run, or a child run that its parent's failure has cancelled.

        Call this in a turn of the run's actor. Raises OrbitError.
        """
        host = self._host
        if run.due <= host.now() + EXPIRY_MARGIN:
            raise RunNotFound(f"run {quote(run.id)!r} has expired")
        rows = await host.rows.steps(run)
        if run.status is RunState.FAILED:
            await self._locate_failure(run, rows)
        changes = await rows_for_retry(host.records, run, rows, retry)
        if run.status is RunState.FAILED:
            await self._refuse_if_in_vain(run, rows, changes)

        for old, new in changes:
            if new is None:
                host.rows.drop_step(run, old)
            else:
                host.rows.save_step(run, new, None)
        if run.status is RunState.CANCELLED:
            await self._drop_cancellations(run)
        self._executions.discard(run.id)  # that of a terminated run may not have noticed yet
        run.advance(RunEvent.RETRY)
        run.retried = host.now()
        run.problem = ""
        run.raised = ""
        run.ended = 0
        run.due = 0
        run.losses = 0
        run.failed_at = 0
        is_queued = await self._queueing.enter(run)
        host.rows.add(run)
        host.unschedule(FAILED_RUN + run.id)
        if not is_queued:
            self._executions.wake(run.id)

    async def _locate_failure(self, run: RunRow, rows: Sequence[StepRow]) -> None:
        if run.failed_at and not any(row.status is StepState.FAILED for row in rows):
            return
        try:
            replay = new_replay(self._host, run, rows, Findings())
        except OrbitError:  # the run will pause, and say why
            return
        with closing(replay):
            await catch_up(replay)
            locate_failure(run, rows, replay)

    async def _refuse_if_in_vain(self, run: RunRow, rows: Sequence[StepRow], changes: Sequence[RowChange]) -> None:
        """Raise InvocationFailed if a retry of a failed run would fail again before it runs any step.

        To find out, the workflow's code is replayed against `rows` with the retry's `changes` applied.
        """
        replacements = {old.number: new for old, new in changes}
        changed_rows = [replacements.get(row.number, row) for row in rows]
        retried = replace(run, retried=self._host.now())
        retried.advance(RunEvent.RETRY)
        try:
            replay = await replayed(partial(new_replay, self._host, retried, list(filter(None, changed_rows))))
        except OrbitError:  # the run will pause, and say why
            return
        with closing(replay):
            refuse_if_failed(run, replay)

    async def _drop_cancellations(self, run: RunRow) -> None:
        while True:
            cancellation = await self._host.rows.first_signal(run, CANCEL)
            if cancellation is None:
                return
            self._host.rows.take_signal(cancellation.key)
