"""Decides what a run does next, for as long as its code asks for something.

The loop in `Driver.drive` does the first of these that applies:

    1. give the code the outcomes that have come
    2. prove changed code, or wait for a stop that is on its way
    3. save the unsaved rows
    4. take a cancellation, a signal or the end of a time
    5. begin the steps that are due
    6. wait in memory while a step runs, or for a short time
    7. save that the run waits, and leave memory
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from heapq import heappop
from itertools import islice
from typing import Final, cast

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.runs.rows import CANCEL, MAX_WAITS
from orbit_lite.actors.runs.states import RunEvent, RunState, StepKind
from orbit_lite.actors.workflows.activation.children import tell_parents
from orbit_lite.actors.workflows.execution.agenda import AT_ONCE, NEVER
from orbit_lite.actors.workflows.execution.attempt import StepAttempt
from orbit_lite.actors.workflows.execution.child_watch import ChildWatch
from orbit_lite.actors.workflows.execution.in_cluster import CallAttempt, MethodAttempt, TransactionAttempt
from orbit_lite.actors.workflows.execution.outside import OutsideAttempt
from orbit_lite.actors.workflows.execution.progress import Progress
from orbit_lite.actors.workflows.messages import Stop
from orbit_lite.actors.workflows.replay.contexts import step_context
from orbit_lite.actors.workflows.replay.proof import prove
from orbit_lite.actors.workflows.replay.requests import Place, Request

#: Milliseconds for which a run waits in memory, instead of scheduling a call.
_MAX_WAIT_IN_MEMORY: Final = 1_000
#: A waiting run with at least so many steps stays in memory for a while, because a replay costs as the steps grow.
_LONG_RUN_STEPS: Final = 50
#: Seconds that it stays for each step.
_STAY_PER_STEP: Final = 0.05
#: The same if it surely wakes in that time, or waits for many things, each of which wakes it.
_BUSY_STAY_PER_STEP: Final = 60
#: Children that the row of a waiting run names, for `status`.
_SHOWN_CHILDREN: Final = 5

_RUNNING: Final = RunState.RUNNING  # for speed

_ATTEMPTS: Final[dict[Place, type[StepAttempt]]] = {
    Place.OUTSIDE: OutsideAttempt,
    Place.TURN: MethodAttempt,
    Place.TRANSACTION: TransactionAttempt,
    Place.CALL: CallAttempt,
}


class Driver:
    """Runs the main loop of one execution of a workflow run.

    The loop saves the requests of the workflow's code, begins the requested steps, and delivers their outcomes.

    Args:
        progress: runs the workflow's code and saves outcomes.
        child_watch: checks on child runs while the run waits.
        under_way: the set in which each attempt at a step is listed while it runs.
        leave: removes the execution from its actor's list, so that the next event begins a new execution.
        since: when the run last started or resumed running, in Unix milliseconds.
    """

    def __init__(
        self,
        progress: Progress,
        child_watch: ChildWatch,
        under_way: dict[StepAttempt, None],
        leave: Callable[[], None],
        since: int,
    ) -> None:
        self.progress = progress
        self.since = since
        self._child_watch = child_watch
        self._under_way = under_way
        self._leave = leave
        self._host = progress.services.host
        self._stops = progress.services.stops
        self._ledger = progress.ledger
        self._run = progress.ledger.run
        self._notifications = progress.notifications
        self._tasks = progress.tasks
        self._agenda = progress.waiting.agenda

    async def drive(self) -> bool:
        """Run the workflow's code, and carry out the steps and waits that it requests.

        Return True once the code has stopped. Return False if the run is to be unloaded from memory before that.
        """
        progress = self.progress
        replay = self._ledger.replay
        ledger = self._ledger
        host = self._host
        run = self._run
        agenda = self._agenda
        tasks = self._tasks
        notifications = self._notifications
        may_have_effects = True
        while not tasks.is_stopped:
            if progress.is_committing:
                await notifications.wait()
                continue
            progress.run_code()
            if replay.has_stopped:
                return True
            if replay.may_need_proof and replay.needs_proof:
                await prove(replay)
                continue
            progress.take_requests()
            if may_have_effects:
                may_have_effects = False
                self._adopt_effects()
            if run.id in self._stops.inherited and not host.engine.is_draining:
                await self._finish_passed_step(self._stops.inherited[run.id])
                continue
            if run.id in self._stops.pending:
                await notifications.wait()
                continue
            if replay.is_cancelled and await self._hold_new_children():
                continue

            if ledger.unsaved and not notifications.unread and not ledger.outcome_queue and run.status is _RUNNING:
                await host.save(self._write_rows)
                if ledger.unsaved or ledger.results or ledger.outcome_queue or tasks.is_stopped:
                    continue

            due = agenda.next_time()
            now = host.now() if due > AT_ONCE or agenda.timers else AT_ONCE  # for speed: most steps need no clock
            if due > now and agenda.hasten_retries(now):
                continue
            is_due = NEVER < due <= now
            if host.engine.is_draining and not ledger.unsaved:
                if not tasks.attempts:
                    await ledger.disown_steps()
                    break
                await notifications.wait()
            elif (
                notifications.unread
                or ledger.unsaved
                or (is_due and (run.status is not _RUNNING or agenda.expired(now)))
            ):
                await (notifications.wait() if ledger.outcome_queue else host.turn(self._take_event))
            elif progress.waiting.claims.needs_update:
                await progress.waiting.claims.update()
            elif is_due:
                self._begin_due_steps(now)
                if tasks.attempts and not agenda.steps and not agenda.timers:
                    await notifications.wait()
            elif (
                tasks.attempts
                or ledger.outcome_queue
                or (NEVER < due <= now + _MAX_WAIT_IN_MEMORY and run.status is _RUNNING)
            ):
                await (notifications.wait() if due == NEVER else notifications.wait_at_most((due - now) / 1000))
            elif not await self._wait_on_disk(due):
                break
        return False

    async def _hold_new_children(self) -> bool:
        """Before a cancelled run starts new child runs, wait for its earlier step functions that still run.

        Cancelling a step cannot stop its thread, so the function may outlast the step. The run's cleanup steps wait for
        such functions too. Return whether there was anything to wait for.
        """
        late = await self.progress.late_threads() if any(map(_is_new_child, self._ledger.unsaved)) else {}
        if late:
            await asyncio.wait(late)
        return bool(late)

    def _write_rows(self) -> None:
        if CANCEL not in self._notifications.unread:  # it may have come meanwhile, and then no child must start
            self._ledger.write_rows()

    # ------------------------------------------------------------ steps

    def _begin_due_steps(self, now: int) -> None:
        steps = self._agenda.steps
        while steps and steps[0][0] <= now:
            _, _, step = heappop(steps)
            if step in self._ledger.replay.pending and not self.progress.waiting.claims.hold_back(step):
                self._begin_attempt(step)

    def _adopt_effects(self) -> None:
        """Take over the step functions and outcomes that the run's previous execution has left in this process.

        Cancel the functions for which the workflow's code no longer waits.
        """
        effects = self._host.engine.effects.take(self._host.reference, self._run.id)
        if not effects:
            return
        steps = self._agenda.steps
        for _, _, step in steps:
            if step in self._ledger.replay.pending and step.row is not None and step.step.place is Place.OUTSIDE:
                if self._host.runner not in ("", step.row.runner):  # it has begun elsewhere since
                    continue
                effect = effects.pop(self._ledger.attempt_of(step), None)
                if effect is not None:
                    self._tasks.effects[step] = effect
                    self._begin_attempt(step)
        steps[:] = sorted(entry for entry in steps if entry[2] not in self._tasks.effects)
        for effect in effects.values():
            effect.cancel()

    def _begin_attempt(self, request: Request) -> None:
        context = step_context(cast(Context, request.context))
        self._tasks.attempts[request] = self._tasks.spawn(
            self._attempt, context, request, self.progress.starts.next_order()
        )

    async def _attempt(self, request: Request, start_order: int) -> None:
        step = request.step
        attempt = _ATTEMPTS[step.place](self.progress, request, step, start_order)
        await self._host.saved()  # a step begins only when its row and all earlier rows are durable
        self._under_way[attempt] = None
        try:
            await attempt.run()
        finally:
            del self._under_way[attempt]
        attempt.report()
        self._host.engine.suspects.clear(self._tasks)
        self._tasks.attempts.pop(request, None)
        self._notifications.notify()

    async def _finish_passed_step(self, stop: Stop) -> None:
        """After a crash, run an interrupted step again before the run's saved cancellation takes effect.

        The cancellation was saved while that step occupied the actor, and was to be applied after the step. The crash
        may have left the step's work half done, so the step is finished first.
        """
        inherited = self._stops.inherited
        passed = [(due, step) for due, _, step in self._agenda.steps if self._ledger.key_of(step) == stop.passed]
        for due, step in passed:
            if due <= self._host.now() and step in self._ledger.replay.pending:
                self._agenda.take_out(step)
                self._begin_attempt(step)
                while step in self._tasks.attempts and stop.run_id in inherited:
                    await self._notifications.wait()
        if stop.run_id in inherited and not self._host.engine.is_draining:
            self._stops.apply_soon(stop)

    def interrupt(self, numbers: set[int]) -> None:
        """Cancel the running attempts at the steps with these row numbers, because the run is being cancelled.

        This stops the steps early, before the workflow's code receives the cancellation. Do nothing if the run has
        already read its cancellation.
        """
        if not self.progress.waiting.has_unread_cancel:
            return
        with_effect = {attempt.request for attempt in self._under_way if attempt.has_outside_effect}
        for step in list(self._tasks.attempts):
            if step.row is None or step.row.number not in numbers or step in self._ledger.outcome_queue:
                continue
            if step in with_effect:
                self.progress.interrupted.add(step)
            self.progress.cancel_attempt(step)
            self._agenda.add(step)

    async def end_attempts(self) -> None:
        """Cancel all pending steps and waits, because the workflow's code has stopped.

        Then wait for the steps that may still take effect.
        """
        ledger = self._ledger
        replay = ledger.replay
        if not replay.mismatch:
            replay.dropped += replay.pending
            replay.pending.clear()
            self.progress.take_requests()
        for request in list(self._tasks.attempts):
            self.progress.cancel_attempt(request)
        while None in ledger.outcome_queue.values():
            await self._notifications.wait()
        ledger.deliver()
        if replay.mismatch:  # code that does not fit saves no request
            ledger.unsaved = [request for request in ledger.unsaved if request.outcome is not None]
        # The last rows of a run that ends go with its end.
        while len(ledger.unsaved) > (0 if replay.mismatch else ledger.fitting()):
            await self._host.save(ledger.write_rows)

    # ------------------------------------------------------------ signals and times

    async def _take_event(self, _: ActorCall) -> None:
        """Write the run's unsaved step rows, and then the row for its earliest undelivered signal or timeout, if any.

        This runs in a turn of the run's actor.
        """
        host = self._host
        ledger = self._ledger
        run = self._run
        is_cancelled = False
        if ledger.unsaved and CANCEL in self._notifications.unread:
            is_cancelled = await host.rows.first_signal(run, CANCEL) is not None
        if (
            ledger.outcome_queue
        ):  # an outcome that the code has not seen may cancel a wait, which then must take no signal
            return
        if run.id in self._stops.pending:
            return
        if run.status is not _RUNNING:
            self._write_running()
        new_children = []
        if is_cancelled:  # no child starts before the code has got the cancellation
            new_children = [request for request in ledger.unsaved if _is_new_child(request)]
            ledger.unsaved = [request for request in ledger.unsaved if not _is_new_child(request)]
        ledger.write_rows()
        is_all_written = not ledger.unsaved
        ledger.unsaved += new_children
        if is_all_written:
            await self.progress.waiting.take_first()

    def _write_running(self) -> None:
        run = self._run
        run.advance(RunEvent.WAKE)
        run.due = 0
        run.waits = []
        run.problem = ""
        self.since = self._host.now()
        self._host.rows.save(run)
        self._host.schedule_recovery(run.id, self.since)

    async def _wait_on_disk(self, due: int) -> bool:
        """Save the run with the status "waiting", and schedule a wake-up at the time `due`.

        A run with many steps then stays in memory for a while, because replaying it would be expensive.

        Returns:
            True if the run is to continue in memory; False if it is to be unloaded until it is woken.
        """
        host = self._host
        run = self._run
        steps = self._ledger.next_number - run.first
        now = host.now()
        had_child_problem = bool(self._child_watch.problem)
        children = self._agenda.children.values()
        await self._child_watch.update(self._ledger, children, now)
        if children:
            self._child_watch.plan_next(run, next(reversed(children)), now)
            due = min(due or run.look, run.look)
        has_left = False

        def write() -> None:
            nonlocal has_left
            if self._notifications.unread:
                return
            self._write_waiting(due, had_child_problem=had_child_problem)
            if steps < _LONG_RUN_STEPS:
                has_left = True
                self._leave()

        await host.save(write)
        if run.status is _RUNNING:
            return True
        if has_left or self._tasks.is_stopped:
            return False
        if self._notifications.unread or host.engine.is_draining:
            return True
        wakes_soon = NEVER < due < now + 1000 * _BUSY_STAY_PER_STEP * steps
        is_busy = wakes_soon or len(self._ledger.replay.pending) > 2
        return await self._notifications.wait_at_most(steps * (_BUSY_STAY_PER_STEP if is_busy else _STAY_PER_STEP))

    def _write_waiting(self, due: int, *, had_child_problem: bool) -> None:
        """Write the run's row with the status "waiting", and schedule the run's wake-up for the time `due`.

        The row also records what the run waits for: signals, child runs, or the retry of a step.
        """
        host = self._host
        ledger = self._ledger
        run = self._run
        agenda = self._agenda
        watch = self._child_watch
        ledger.write_lone()
        run.advance(RunEvent.WAIT)
        run.due = due
        run.problem = watch.problem
        if agenda.steps:
            _, _, step = agenda.steps[0]
            if step.row is not None:
                run.problem = f"the {step} is tried again: {step.row.problem}"  # see `runs.problems`
        shown = [*(watch.troubled or ()), *islice(agenda.children.values(), _SHOWN_CHILDREN)]
        run.children = [ledger.child_of(request) for request in shown]
        run.children += self.progress.waiting.claims.first_queued(_SHOWN_CHILDREN)
        if had_child_problem != bool(watch.problem):
            tell_parents(host, run, run.parents)
        run.waits = sorted(islice(agenda.waits, MAX_WAITS))
        run.deploy = host.engine.deploy
        host.rows.save(run)
        if agenda.steps and due:
            host.schedule_look(run.id, due)
        else:
            host.schedule_wake(run.id, due)


def _is_new_child(request: Request) -> bool:
    return request.kind is StepKind.CHILD and request.row is None
