"""Does what callers, operators and parents ask of a run: cancels, terminates, resumes or retries it."""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final, cast

from orbit_lite.actors.runs.links import Parent
from orbit_lite.actors.runs.problems import Problem, added_step_in, problem_of_paused
from orbit_lite.actors.runs.rows import CANCEL, KeyUse, Retry, RunRow, RunView
from orbit_lite.actors.runs.states import ENDED, UNDER_WAY, RunEvent, RunState, StepState
from orbit_lite.actors.values.changes.stamps import BLANK
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.children import (
    CHECK_CHILDREN,
    RESTART_CHILDREN,
    end_signal,
    tell_parents,
)
from orbit_lite.actors.workflows.activation.halting import mark_cancelled, terminate, write_halt
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.control.dequeuing import Dequeuing
from orbit_lite.actors.workflows.control.reopening import refusal, reopen
from orbit_lite.actors.workflows.control.retrying import Retrying
from orbit_lite.actors.workflows.control.starting import Starter
from orbit_lite.actors.workflows.execution.execution import new_replay
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.messages import FromChild, StartChild, Stop, StoppedChild
from orbit_lite.actors.workflows.replay.proof import replayed
from orbit_lite.errors import InvocationFailed, OrbitError, Status, quote

_log = logging.getLogger("orbit_lite.actors")

#: The earlier programs that a paused run remembers. Each of two versions that run side by side tries it only once.
_MAX_UNFIT: Final = 3
#: Followers to which one turn can send a result. Further followers find the result when they check on their children.
_MAX_FOLLOWERS: Final = 3


class Steering:
    """Cancels, terminates, resumes and retries the runs of one active actor, and starts child runs on it.

    Each method runs in a turn, and may raise OrbitError.
    """

    def __init__(self, services: Services, executions: Executions, starter: Starter, dequeuing: Dequeuing) -> None:
        self._services = services
        self._host = services.host
        self._executions = executions
        self._starter = starter
        self._dequeuing = dequeuing
        self._retrying = Retrying(services.host, services.queueing, executions)

    async def steer(self, run: RunRow, action: Action, *, came: int, is_repeat: bool) -> None:
        """Cancel, terminate, resume or retry a run, as `action` says.

        Args:
            came: when the request has arrived, in Unix milliseconds; see `Stop`.
            is_repeat: the sender has made this request before, and only waits for its effect. This matters for a paused
                run: a new cancellation may end it without running its `finally` blocks, but a repeat never does.
        """
        if action.is_stop and not is_repeat:
            await self._starter.following.drop(run)
        if action in (Action.RETRY, Action.FORCE_RETRY):
            if run.status is not RunState.FAILED:
                raise refusal(f"run {quote(run.id)!r} is {run.status}, and only a failed one can be retried")
            await self._retrying.retry(run, Retry.FORCED if action is Action.FORCE_RETRY else Retry.CHECKED)
        elif action is Action.TERMINATE:
            await self._terminate(run)
        elif run.status in ENDED:
            pass
        elif action is Action.RESUME:
            await self._resume(run)
        else:
            await self._cancel(run, came=came, is_repeat=is_repeat)

    async def stop(self, stop: Stop) -> None:
        """Cancel or terminate a run.

        Nothing happens if the run does not exist, unless the request comes from the run's parent. The request may then
        have overtaken the child's start. So the child is saved as cancelled, and a late start does not run it.
        """
        run = await self._host.rows.run(stop.run_id)
        if run is None and stop.child is not None:
            run = await self._add_cancelled_child(stop.run_id, stop.child)
        if run is not None:
            # A parent sends its stop twice: as a direct call, and as a scheduled call.
            await self.steer(run, stop.action, came=stop.came, is_repeat=stop.is_repeat or stop.child is not None)

    # ------------------------------------------------------------ stopping

    async def _cancel(self, run: RunRow, *, came: int, is_repeat: bool) -> None:
        rows = self._host.rows
        ticket = run.ticket
        if run.is_delayed or (run.status is RunState.QUEUED and ticket is not None and ticket.is_new):
            self._end_without_code(run, "cancelled before it began")
            return
        if is_repeat and run.status is RunState.PAUSED and await rows.first_signal(run, CANCEL):
            return
        if ticket is not None and run.status in (RunState.QUEUED, RunState.PAUSED):
            self._services.queueing.leave(run, ticket)
        await rows.cancel(run, came)
        self._executions.wake(run.id, signal=CANCEL)

    async def _terminate(self, run: RunRow) -> None:
        if run.status is RunState.RUNNING and run.ticket is not None:
            for row in await self._host.rows.steps(run):  # the turn may be rolled back, so the runner goes by the rows
                self._host.follow_step(run, row, [run.ticket], is_cancelled=False)
        if await terminate(self._host, run):
            self._executions.stop_if_terminated(run.id)
            self._services.halting.announce(run, is_durable=False)

    def _end_without_code(self, run: RunRow, how: str) -> None:
        mark_cancelled(self._host, run, how)
        write_halt(self._host, run)
        self._services.halting.announce(run, is_durable=False)

    async def _add_cancelled_child(self, run_id: str, child: StoppedChild) -> RunRow:
        """Create a child run with the status "cancelled", because its cancellation has arrived before its start.

        If the request to start the child arrives later, it finds this row and runs nothing.
        """
        host = self._host
        now = host.now()
        run = RunRow(run_id, child.method, run_id[-16:], "", created=now, began=now, parent=child.parent)
        run.launcher = await host.engine.launchers.of_new_run(child.parent)
        host.rows.add(run)
        mark_cancelled(self._host, run, "cancelled before it began")
        write_halt(self._host, run)
        return run

    # ------------------------------------------------------------ resuming

    async def try_code(self, run: RunRow) -> bool:
        """Replay a paused run with newly deployed code. If the code fits, resume the run and return True."""
        host = self._host
        if not run.may_fit(host.program) or run.id in self._executions.by_run:
            return False
        rows = await host.rows.steps(run)
        fits = False
        with suppress(OrbitError), closing(await replayed(partial(new_replay, host, run, rows))) as replay:
            fits = replay.mismatch is None
        if fits:
            _log.info("run %s of %s goes on, because the deployed code fits it", quote(run.id), str(host))
            await self._resume(run, is_by_operator=False)
        else:
            run.unfit = [*run.unfit[-_MAX_UNFIT:], host.program]
            host.rows.save(run)
        return fits

    async def _resume(self, run: RunRow, *, is_by_operator: bool = True) -> None:
        if run.status is RunState.QUEUED:
            await self._dequeuing.check(run)
            return
        signal = RESTART_CHILDREN if run.status is RunState.WAITING else CHECK_CHILDREN
        if run.id not in self._executions.by_run:
            if run.problem:
                tell_parents(self._host, run, run.parents)
            was_paused = run.status is RunState.PAUSED
            if was_paused and is_by_operator:
                await self._lift_pause(run)
            run.disputed = ""
            run.blocked_by = []
            run.unfit = []
            run.advance(RunEvent.WAKE)
            run.problem = ""
            run.losses = 0
            is_queued = was_paused and await self._services.queueing.enter(run)
            self._host.rows.save(run)
            if is_queued:
                return
        self._executions.wake(run.id, signal=signal)

    async def _lift_pause(self, run: RunRow) -> None:
        """Remove the reasons for a run's pause, because an operator has resumed the run.

        What that means depends on the reason:

        - If it is unknown whether the run's saved values need an upgrade, they are assumed to need none.
        - If a deploy has changed the data of saved steps, the new data are accepted.
        - If a deploy has added a step before saved ones, it runs, also after further deploys.
        - If a step has failed and paused the run, the step is tried again.
        - If a retried step has other arguments than before, it keeps its `step_key()` all the same.
        """
        host = self._host
        if problem_of_paused(run) is Problem.UNKNOWN_UPGRADE:
            run.assumed = BLANK
        if run.disputed not in ("", host.program) and await self._pauses_at_same_added_step(run):
            run.disputed = host.program
        run.accepted = run.disputed or run.accepted
        for number in run.blocked_by:
            row = await host.rows.step(run, number)
            if row is None:
                continue
            if row.status is StepState.FAILED:
                host.rows.save_step(run, reopen(row, host.now(), Retry.CHECKED), None)
            else:
                host.rows.save_step(run, replace(row, key_use=KeyUse.KEPT), None)

    async def _pauses_at_same_added_step(self, run: RunRow) -> bool:
        """Return whether a run has paused at an added step, and this node's code would pause it at that step, too."""
        step = added_step_in(run.problem)
        if not step:
            return False
        rows = await self._host.rows.steps(run)
        with suppress(OrbitError), closing(await replayed(partial(new_replay, self._host, run, rows))) as replay:
            return replay.mismatch is not None and added_step_in(replay.mismatch.text) == step
        return False

    # ------------------------------------------------------------ parents and children

    async def start_child(self, start: StartChild) -> None:
        """Start or retry a child run on this actor, and register its parent to be notified when the child ends.

        If the child has ended already, the notification is scheduled at once.
        """
        await self._services.stops.load(start.run_id)
        try:
            run = await self._started_child(start)
        except InvocationFailed as error:
            if error.code is not Status.FAILED_PRECONDITION:  # a deploy may mend it, so the call is made again
                raise
            run = RunRow(start.run_id, start.method, "", "", RunState.FAILED, problem=error.message)
        if run.status in ENDED:
            tell_parents(self._host, run, [start.parent])
        elif start.parent not in run.parents:
            _add_parent(run, start.run_id, start.parent)
            execution = self._executions.by_run.get(run.id)
            if execution is not None and execution.run is not None:  # it saves its own copy of the row
                _add_parent(execution.run, start.run_id, start.parent)
            self._host.rows.save(run)

    async def _started_child(self, start: StartChild) -> RunRow:
        run = await self._starter.start(
            start.method, start.run_id, start.arguments, parent=start.parent, key=start.key, placement=start.placement
        )
        if start.retry is None or run.status is RunState.COMPLETED:
            return run
        if run.status in ENDED:
            run.arguments = run.arguments or start.arguments
            await self._retrying.retry(run, start.retry)
        elif await self._host.rows.is_cancelled(run):
            raise InvocationFailed.because("it is still cleaning up after its cancellation")
        return run

    async def hear_from_child(self, message: FromChild) -> None:
        """Deliver a child's message to its parent run: the child's end, or a request to check on the children."""
        if message.signal != CHECK_CHILDREN:
            self._services.inbox.send(end_signal(message.signal, message.run_id, cast(RunView, message.view)))
            return
        run = await self._host.rows.run(message.run_id)
        if run is not None and run.status in UNDER_WAY:
            self._executions.wake(run.id, signal=CHECK_CHILDREN)


def _add_parent(run: RunRow, child_id: str, parent: Parent) -> None:
    """Register a parent run that must be told when `run` ends.

    `child_id` is the id under which the parent has tried to start its child. Normally that is the id of `run`. But the
    parent may have used an idempotency key for which a run with another id exists already. In that case `run` keeps its
    original parent, and the new parent is added to `run.followers`.
    """
    if run.id == child_id:
        run.parent = parent
    elif parent not in run.followers:
        run.followers = [*run.followers, parent][:_MAX_FOLLOWERS]
