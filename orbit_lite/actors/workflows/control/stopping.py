"""Lets a stop, which is a cancellation or a termination, reach all descendants of a run before its caller goes on.

The scheduled calls that stop children take their time, so the stop also goes down the tree in direct calls. A
cancellation spares what the code shields. If the code has not got the cancellation yet, a copy of the code shows that.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from contextvars import Context
from functools import partial
from typing import Final, cast

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.runs.links import ChildRun
from orbit_lite.actors.runs.reading import saved_run, saved_steps
from orbit_lite.actors.runs.rows import RunRow, RunView, StepRow
from orbit_lite.actors.runs.states import ENDED, RunState, StepKind, StepState
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.children import stop_call
from orbit_lite.actors.workflows.activation.engine import LateAnswer
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.stops import Stops
from orbit_lite.actors.workflows.activation.waiters import give_answer
from orbit_lite.actors.workflows.execution.execution import new_replay
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.messages import Stop
from orbit_lite.actors.workflows.replay.proof import replayed
from orbit_lite.errors import AddressableNotFound, InvocationFailed, OrbitError
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import delivery_of

#: Seconds between the looks whether a run's code has got its cancellation.
_PAUSES: Final = (0, 0.001, 0.003, 0.007, 0.015, 0.03, 0.06, 0.1, 0.1, 0.2)
#: Direct calls at once, for each parent.
_MAX_CALLS: Final = 32


class Spreading:
    """Forwards the cancellations and terminations of one active actor's runs to all their descendants."""

    def __init__(self, host: RunHost, stops: Stops, executions: Executions) -> None:
        self._host = host
        self._stops = stops
        self._executions = executions
        #: By run and action, the callers that wait, each with its final answer.
        self._callers: dict[tuple[str, Action], list[tuple[LateAnswer, RunView]]] = {}
        host.open_work.append(self._callers)

    def spread(self, call: ActorCall, stop: Stop, view: RunView) -> RunView:
        """Start to forward a run's cancellation or termination to its descendants, and delay the answer to `call`.

        The call waits for the forwarding after its turn has ended, so it does not block the actor.

        Returns:
            The answer that the caller gets if its time is up before the forwarding has finished.
        """
        host = self._host
        if call.transaction is not None or delivery_of(call.id):
            return view
        answer = host.loop.create_future()
        host.engine.late_answers[call] = answer
        callers = self._callers.setdefault((stop.run_id, stop.action), [])
        if not callers:
            came = self._stops.pending.get(stop.run_id, stop).came
            work = self._answer_callers(stop._replace(came=came))
            Context().run(host.tasks.spawn, work, f"{stop.action} the children of {host.reference}")
        callers.append((answer, view))
        return {**view, "is_spreading": True}

    async def _answer_callers(self, stop: Stop) -> None:
        try:
            with suppress(OrbitError):  # the callers ask again
                if await self._reach_all(stop):
                    for answer, view in self._callers[stop.run_id, stop.action]:
                        give_answer(answer, view)
        finally:
            del self._callers[stop.run_id, stop.action]
        self._host.deactivate_if_unused()

    async def _reach_all(self, stop: Stop) -> bool:
        """Carry out a run's saved cancellation or termination: interrupt its running steps, and stop its child runs.

        A cancellation spares the steps and children that the workflow's code protects, as with `asyncio.shield`.

        Returns:
            True once that is done. False if stopping a child has failed. The callers that have asked for the
                cancellation or termination must then ask again.
        """
        host = self._host
        for pause in _PAUSES:
            execution = self._executions.by_run.get(stop.run_id)
            is_pending = stop.run_id in self._stops.pending
            is_seen = not is_pending and (execution is None or execution.has_seen_cancel)
            if is_seen or is_pending:
                break
            await asyncio.sleep(pause)
        await host.saved()
        run = await saved_run(host.records, host.reference, stop.run_id)
        if run is None:
            return True
        rows = [row async for row in saved_steps(host.records, host.reference, run)]
        cancel = next((row for row in rows if row.kind is StepKind.CANCEL), None)
        came = stop.came if cancel is None else cancel.came

        ended = {row.number for row in rows if not row.is_outcome and (row.child or row.kind is StepKind.STEP)}
        if ended and stop.action is Action.CANCEL and run.status not in ENDED:
            is_lost = execution is None and run.status is RunState.RUNNING
            is_paused = run.status is RunState.PAUSED or await host.engine.batcher.is_cluster_paused()
            if is_seen and not is_lost and not is_paused:
                ended = {row.number for row in rows if row.status is StepState.CANCELLED}
            else:
                ended -= await self._spared(run, rows, cancel or self._cancel_row(rows, came))
        if execution is not None:
            execution.interrupt(ended)

        children = [row.child for row in rows if row.child is not None and row.number in ended]
        workers = [self._stop_each(run, children, stop.action, came) for _ in children[:_MAX_CALLS]]
        return not any(await gather(*workers, return_exceptions=True))

    async def _stop_each(self, run: RunRow, children: list[ChildRun], action: Action, came: int) -> None:
        """Stop child runs one by one, and wait each time until the stop has reached the child's descendants.

        Args:
            children: the children left to stop. Several tasks take children from this list concurrently.
        """
        host = self._host
        while children:
            child = children.pop()
            arguments = stop_call(host, run, child, action, came=came)
            with suppress(AddressableNotFound, InvocationFailed):  # the child cannot run, and its scheduled call stays
                while True:
                    view = await host.engine.system.invoke(child.reference, WORKFLOW, arguments)
                    if not view or not cast(RunView, view).get("is_spreading"):
                        break

    def _cancel_row(self, rows: list[StepRow], came: int) -> StepRow:
        """Build a step row that records a run's cancellation, numbered to follow `rows`. The row is not saved."""
        number = rows[-1].number + 1
        return StepRow(StepKind.CANCEL, "cancel", 1, number, at=self._host.now(), came=came, by_structure=True)

    async def _spared(self, run: RunRow, rows: list[StepRow], cancel: StepRow) -> set[int]:
        """Return the row numbers of the requests that survive a cancellation, such as those under `asyncio.shield`."""
        if cancel not in rows:
            rows = [*rows, cancel]
        with suppress(OrbitError), closing(await replayed(partial(new_replay, self._host, run, rows))) as copy:
            if not copy.has_stopped:
                return {request.row.number for request in (*copy.pending, *copy.held) if request.row is not None}
        # The code does not fit, or has ended. Only its cleanup is spared.
        return {row.number for row in rows if row.after > cancel.number and row.status is not StepState.CANCELLED}
