"""One run while it is in memory: it replays the saved steps, and then does what the workflow asks for.

All that it saves goes through turns of its actor, and only it changes the run's row. It holds no turn in between, and
leaves memory when the run only waits. If anything of its own fails, it just ends: the run's scheduled call begins
another execution from the rows.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from functools import partial
from heapq import heappop
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._actors.call import RUNNING, ActorCall
from orbit_lite._actors.runs.rows import CANCEL, RunRow, StepRow
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.execution.ahead import commit_with, may_extend
from orbit_lite._actors.workflows.execution.attempts import StepAttempt
from orbit_lite._actors.workflows.execution.differences import accept_if_cancelled, keep_outcomes
from orbit_lite._actors.workflows.execution.ending import (
    finish,
    note_misfit,
    pause,
    report_errors,
    start_over,
    write_end,
)
from orbit_lite._actors.workflows.execution.ledger import Ledger
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.execution.receipts import receipt_name
from orbit_lite._actors.workflows.execution.starts import ChildStarts
from orbit_lite._actors.workflows.execution.waiting import Waiting
from orbit_lite._actors.workflows.replay.contexts import step_context, workflow_context
from orbit_lite._actors.workflows.replay.history import Findings
from orbit_lite._actors.workflows.replay.proof import prove, replayed
from orbit_lite._actors.workflows.replay.replay import Replay
from orbit_lite._actors.workflows.replay.requests import Request
from orbit_lite._runtime.futures import when_done
from orbit_lite.background import create_task
from orbit_lite.errors import InvocationFailed, OrbitError, quote
from orbit_lite.model import ChangeSet

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

_log = logging.getLogger("orbit_lite.actors")

#: Milliseconds for which a run waits in memory, instead of scheduling a call.
_SHORT_WAIT = 1_000
#: A waiting run with at least so many steps stays in memory for so many seconds per step: a replay costs as they grow.
_LONG_RUN, _STAY_PER_STEP = 50, 0.05
#: Seconds per step instead, if it surely wakes in that time, or waits for many things, each of which wakes it.
_LONG_STAY = 60
#: Executions in a row that may be lost without a new step. Then the run pauses: it may be what ends the nodes.
_MOST_LOSSES = 10
#: Receipts whose rows surely fit into one turn.
_RECEIPTS = 8


def new_replay(runs: Runs, run: RunRow, history: Sequence[StepRow], findings: Findings) -> Replay:
    """Begin a workflow's code. Raises OrbitError with the reason for a pause."""
    if (method := runs.cell.actor_type.methods.get(run.method)) is None or not is_workflow(method.function):
        raise InvocationFailed(f"the code no longer fits: the class has no workflow `{run.method}`")
    context = workflow_context(runs.turns)
    context.run(runs.workflows.launchers.enter, run.launcher)
    may_queue = bool(runs.workflows.declared.queues) and runs.workflows.is_upgraded()
    return Replay(
        method,
        runs.cell.instance,
        run,
        history,
        findings,
        methods=runs.cell.actor_type.methods,
        context=context,
        clock=runs.now,
        program=runs.program,
        may_queue=may_queue,
    )


class _Presence(ActorCall):
    """Counts an execution among the node's calls, so that a drain waits for its steps, and then cuts it off."""

    __slots__ = ("stop",)

    stop: Callable[[], None]

    def _end(self, kind: type[OrbitError], how: str) -> bool:
        self.stop()
        return True


class Execution:
    """It begins at once. is_new: the run has no steps. was_lost: the last execution has ended without a word.

    since: when it last began to run. is_parked: its row does not say that the run runs.
    """

    run: RunRow
    starts: ChildStarts

    def __init__(self, activation: Runs, id: str, *, is_new: bool, was_lost: bool) -> None:
        self.activation = activation
        self.since = activation.now()
        self.is_parked = False
        self._id = id
        self._is_new, self._was_lost = is_new, was_lost
        #: The steps that an earlier execution may have begun.
        self.doubtful: set[Request] = set()
        #: Those whose attempt a stop has cut short before the code got it.
        self.withdrawn: set[Request] = set()
        self.under_way: dict[StepAttempt, None] = {}
        self._was_paused = self._is_stopped = False
        self._is_ahead = False  # the code has the result of a transaction that is not decided
        self._history: Sequence[StepRow] | None = None
        self.ledger: Ledger = Ledger(activation)
        self._waiting = Waiting(self.ledger, {} if is_new else {CANCEL: None})
        self._attempts: dict[Request, asyncio.Task[None]] = {}
        self._news: asyncio.Future[None] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._name = f"run {id} of {activation.cell.reference}"
        self._spawn(self._live, Context())

    def _spawn(self, work: Callable[..., Awaitable[None]], context: Context, *arguments: object) -> asyncio.Task[None]:
        """Like `Tasks.spawn`, without its two callbacks for each step."""
        guarded = self._guarded(work, *arguments)
        task = create_task(guarded, name=self._name, context=context, loop=self.activation.cell.loop)
        self._tasks[task] = None
        return task

    async def _guarded(self, work: Callable[..., Awaitable[None]], *arguments: object) -> None:
        task: Any = asyncio.current_task(self.activation.cell.loop)
        try:
            await work(*arguments)
        except Exception as error:  # noqa: BLE001  # nobody awaits the task
            self.stop()
            if isinstance(error, OrbitError):
                _log.debug("= run %s of %s is left to its recovery: %s", quote(self._id), self.ledger.actor, error)
            else:
                _log.exception("run %s of %s is left to its recovery", quote(self._id), self.ledger.actor)
        finally:
            self._tasks.pop(task, None)

    @property
    def has_attempts(self) -> bool:
        """Whether a step runs now, or is not saved yet."""
        return bool(self._attempts or self.ledger.results or self.ledger.unsaved)

    @property
    def has_seen_cancel(self) -> bool:
        """Whether the code has got the run's cancellation, if any, and what it has dropped is saved."""
        return CANCEL not in self._waiting.unread and not self.ledger.unsaved

    @property
    def has_unread_cancel(self) -> bool:
        """Whether the run may have a cancellation that it has not looked at."""
        return CANCEL in self._waiting.unread and self._id not in self.activation.stops.inherited

    @property
    def has_news(self) -> bool:
        """Whether a time is up, or a signal or a child's end may have come, and the code does not know. In a turn."""
        agenda, activation = self._waiting.agenda, self.activation
        has_signal = (agenda.waits or agenda.children) and (self._waiting.unread or activation.rows.inbox)
        return bool(has_signal or (agenda.timers and agenda.expired(activation.now())))

    async def let_news_pass(self, request: Request, failed_at: int) -> bool:
        """Let the run first take what came before a step's failure. Return False if there is nothing. In a turn.

        If that cancels the step, the code gets the cancellation in place of the failure, as under plain asyncio.
        """
        if self.activation.workflows.is_draining or not await self._waiting.has_news_before(failed_at):
            return False
        stops = self.activation.stops
        if self._id in stops.inherited:
            stops.apply_soon(stops.inherited[self._id])
        self.ledger.settle(request, None)
        self.poke(CANCEL)
        return True

    def withdraw(self, numbers: set[int]) -> None:
        """Cancel the attempts at the steps of these rows, for a stop that the code cannot get yet."""
        begun = {attempt.outside for attempt in self.under_way}
        for one in [one for one in self._attempts if one.row and one.row.number in numbers]:
            if self.has_unread_cancel and one not in self.ledger.slots:
                self.withdrawn |= {one} & begun
                self._cancel_attempt(one)
                self._waiting.agenda.add(one)

    def poke(self, signal: str | None = None) -> None:
        """Have the execution look at the time, and for a signal of this name."""
        if signal is not None:
            self._waiting.hear(signal)
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    @property
    def is_current(self) -> bool:
        """Whether the running task is one of its own, which `stop` does not cancel."""
        return asyncio.current_task() in self._tasks

    def stop(self) -> None:
        """End at once. While the node drains, stay listed, so that the activation's end hands the run over."""
        self._is_stopped = True
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()
        if not self.activation.workflows.is_draining:
            self._leave()

    def _leave(self) -> None:
        if self.activation.executions.get(self._id) is self:
            del self.activation.executions[self._id]

    # ------------------------------------------------------------ its life

    async def _live(self) -> None:
        activation, in_flight = self.activation, self.activation.cell.shared.in_flight
        presence = _Presence(activation.system, activation.cell.reference, f"run {self._id}")
        presence.stop, presence.stage = self.stop, RUNNING
        in_flight.add(presence, is_begun=True)
        try:
            if self._is_new and (run := activation.rows.accepted_run(self._id)) is not None:
                self._take_up(run, [])
            else:
                while await activation.turn(self._load, is_durable=self._was_lost):
                    pass
            while self._history is not None:
                history, self._history = self._history, None
                await self._play(history)
        finally:
            in_flight.remove(presence)
            del presence.stop
            self.stop()
        self.activation.rest()

    async def _load(self, _: object) -> bool:
        """Read the run. Return True if that needs another turn."""
        rows = self.activation.rows
        if (run := await rows.run(self._id)) is None or run.status in ("queued", *ENDED):  # its start was rolled back
            self._leave()
            return False
        history = [] if self._is_new else await rows.steps(run)
        if (
            run.status == RunState.RUNNING
            and not self._is_new
            and (left := await self.activation.receipts.left_by(run))
        ):
            earlier = {(row.kind, row.name, row.count): row for row in history}
            for row in left[:_RECEIPTS]:
                rows.save_step(run, row, earlier.get((row.kind, row.name, row.count)))
                self.activation.record(receipt_name(run, row))
            return True
        if not self._is_new:
            await self.activation.stops.load(run.id)
        may_have_lost = run.ticket and run.status != RunState.PAUSED and not self._is_new
        if may_have_lost and await Queueing(self.activation).requeue_if_lost(run):
            self._leave()
            return False
        await accept_if_cancelled(self.activation.rows, run, history, self.activation.program)
        self._take_up(run, history)
        if self._was_lost:
            run.losses, run.lost_at = run.losses + 1 if run.lost_at == self.ledger.next else 1, self.ledger.next
            rows.save(run)
        return False

    def _take_up(self, run: RunRow, history: Sequence[StepRow]) -> None:
        self.run = self.ledger.run = run
        self._history, self._waiting.trouble = history, run.problem if run.children else ""
        self._was_paused, self.is_parked = run.status == RunState.PAUSED, run.status != RunState.RUNNING
        self.ledger.next = history[-1].number + 1 if history else run.first

    async def _play(self, history: Sequence[StepRow]) -> None:
        """Run the workflow's code until the run ends, starts over, pauses or waits."""
        try:
            if (losses := self.run.losses) >= _MOST_LOSSES and self.run.lost_at == self.ledger.next:
                raise InvocationFailed(f"it was lost {losses} times without a new step, and may be what ends its node")
            replay = self.ledger.replay = await replayed(partial(new_replay, self.activation, self.run, history))
        except OrbitError as error:
            await pause(self.ledger, error.message, self._leave, was_paused=self._was_paused)
            return
        try:
            if not self._is_new and self.run.status == RunState.RUNNING:
                self.doubtful = {*replay.pending, *replay.held}
            if replay.comparison.differences and not replay.mismatch:
                await keep_outcomes(self.ledger)
            if not await self._drive():
                report_errors(self.ledger, has_ended=False)
                return
            await self._end_attempts()
            report_errors(self.ledger, has_ended=not replay.mismatch)
            if replay.mismatch:
                await pause(
                    self.ledger, note_misfit(self.ledger, replay.mismatch), self._leave, was_paused=self._was_paused
                )
            elif replay.next_arguments is not None:
                await start_over(self.ledger, replay.next_arguments)
                self._history, self._waiting.unread[CANCEL], self._is_new = [], None, True
            else:
                await finish(self.ledger, self._leave)
        finally:
            replay.close()

    async def _drive(self) -> bool:
        """Do what the code asks for. Return True once it asks for no more, and False to leave memory."""
        ledger, waiting, activation = self.ledger, self._waiting, self.activation
        replay, agenda = ledger.replay, waiting.reset()
        self.starts = ChildStarts(ledger)
        while not self._is_stopped:
            if self._is_ahead:
                await self._wait(None)
                continue
            if ledger.results or ledger.slots:
                ledger.deliver()
            while replay.advance():
                pass
            if replay.has_stopped:
                return True
            if replay.may_need_proof and replay.needs_proof:
                await prove(replay)
                continue
            self._note_requests()
            if self._id in activation.stops.inherited and not activation.workflows.is_draining:
                await self._finish_passed_step()
                continue
            if self._id in activation.stops.pending:
                await self._wait(None)
                continue
            if ledger.unsaved and not (waiting.unread or ledger.slots or self.is_parked):
                await activation.save(self._save_requests)
                if ledger.unsaved or ledger.results or ledger.slots or self._is_stopped:
                    continue
            due = agenda.next_time()
            now = activation.now() if due > 1 or agenda.timers else 1
            if activation.workflows.is_draining and not ledger.unsaved:
                if not self._attempts:
                    break
                await self._wait(None)
            elif waiting.unread or ledger.unsaved or (0 < due <= now and (self.is_parked or agenda.expired(now))):
                await (self._wait(None) if ledger.slots else activation.turn(self._poll))
            elif waiting.claims.needs_update:
                await waiting.claims.update()
            elif 0 < due <= now:
                while agenda.steps and agenda.steps[0][0] <= now:
                    if (one := heappop(agenda.steps)[2]) in replay.pending and not waiting.claims.hold_back(one):
                        self._begin_attempt(one)
                if self._attempts and not (agenda.steps or agenda.timers):
                    await self._wait(None)
            elif self._attempts or ledger.slots or (0 < due <= now + _SHORT_WAIT and not self.is_parked):
                await self._wait((due - now) / 1000 if due else None)
            elif not await self._park(due):
                break
        return False

    def _save_requests(self) -> None:
        if CANCEL not in self._waiting.unread:  # it may have come meanwhile, and then no child must start
            self.ledger.save_requests()

    def _note_requests(self) -> None:
        """Decide which requests get a row now: all but a lone wait or sleep, whose row can join a later commit."""
        ledger, waiting, replay, unsaved = self.ledger, self._waiting, self.ledger.replay, self.ledger.unsaved
        if ledger.lone in replay.pending and replay.fresh:
            unsaved.append(ledger.lone)
            ledger.lone = None
        for one in replay.fresh:
            if one in replay.pending:
                if one.kind in ("wait", "child", "slot"):
                    one.signal = ledger.signal_of(one)
                    waiting.unread[one.signal] = None
                waiting.agenda.add(one)
                if one.kind == "child":
                    self.starts.add(one)
            if one.row is None or one.row.retry:
                unsaved.append(one)
        for one in replay.dropped:
            self._cancel_attempt(one)
            waiting.agenda.remove(one)
            if one.row is None or one.row.status != "cancelled":
                unsaved.append(one)
        is_lone = len(unsaved) == len(replay.pending) == 1 and (one := unsaved[0]) in replay.pending
        if is_lone and one.work is None:
            ledger.lone = unsaved.pop()
        replay.fresh.clear()
        replay.dropped.clear()

    def _wait(self, seconds: float | None) -> Awaitable[Any]:
        """Wait for a `poke`, at most for so many seconds."""
        self._news = asyncio.Future(loop=self.activation.cell.loop)
        return self._news if seconds is None else asyncio.wait([self._news], timeout=max(seconds, 0.001))

    # ------------------------------------------------------------ steps

    def _begin_attempt(self, request: Request) -> None:
        context = step_context(cast(Context, request.context))
        self._attempts[request] = self._spawn(self._attempt, context, request, self.starts.mark())

    async def _attempt(self, request: Request, mark: int) -> None:
        if isinstance(end := await StepAttempt(self, request, mark).run(), str):
            self.ledger.results.append((request, end))
        elif self._is_ahead:
            self._is_ahead = False
            self.ledger.confirm(request)
        else:
            self.ledger.settle(request, end)
            if request not in self.ledger.slots:
                self._waiting.agenda.add(request)
        self._attempts.pop(request, None)
        self.poke()

    def commit_ahead(self, request: Request, row: StepRow, changes: ChangeSet) -> asyncio.Future[None] | None:
        """Commit a step's transaction with what the code does next; see `ahead`. Return None if the code must wait."""
        ledger, replay = self.ledger, self.ledger.replay
        is_alone = len(self._attempts) == len(ledger.slots) == 1 and not (ledger.results or ledger.unsaved)
        is_usual = self.is_pending(request) and request not in self.doubtful and not replay.may_need_proof
        if not (is_alone and is_usual) or self._waiting.unread or self.has_news:
            return None
        if self._id in self.activation.stops.pending or not may_extend(self.activation.turns, changes):
            return None

        def go_on() -> None:
            ledger.settle(request, row)
            ledger.deliver()
            while replay.advance():
                pass
            if not replay.has_stopped:
                self._note_requests()
                if all(one.kind != "child" for one in ledger.unsaved):  # a stop may get into the log first
                    ledger.save_requests()
            elif not (replay.mismatch or replay.pending or replay.fresh or replay.dropped or replay.next_arguments):
                write_end(ledger, self._leave)
            ledger.reserve(request)

        def decided(commit: asyncio.Future[None]) -> None:
            if commit.cancelled():  # the event loop ends
                self.stop()
            elif commit.exception() is not None and not self._is_stopped:
                self.stop()
                self.activation.release_waiters()
                self.activation.begin(self._id)

        self._is_ahead = True
        commit = commit_with(self.activation.turns, changes, partial(self.activation.write, go_on))
        when_done(commit, decided)
        return commit

    async def _finish_passed_step(self) -> None:
        """Repeat an interrupted step that a cancellation has passed, since it may be half done. Then stop the run."""
        activation, steps = self.activation, self._waiting.agenda.steps
        stop = activation.stops.inherited[self._id]
        for entry in [entry for entry in steps if self.ledger.key_of(entry[2]) == stop.passed]:
            if entry[0] <= activation.now() and (one := entry[2]) in self.ledger.replay.pending:
                steps.remove(entry)
                steps.sort()
                self._begin_attempt(one)
                while one in self._attempts and self._id in activation.stops.inherited:
                    await self._wait(None)
        if not activation.workflows.is_draining and self._id in activation.stops.inherited:
            activation.stops.apply_soon(stop)

    def _cancel_attempt(self, request: Request) -> None:
        """Cancel a step, unless it may have taken effect in the cluster."""
        if request in self._attempts and request not in self.ledger.slots:
            task = self._attempts.pop(request)
            task.add_done_callback(lambda _: self._tasks.pop(task, None))  # it may never begin
            task.cancel()

    async def _end_attempts(self) -> None:
        """Give up all requests, because the code has ended. Wait for the steps that may still take effect."""
        ledger, replay = self.ledger, self.ledger.replay
        if not replay.mismatch:
            replay.dropped += replay.pending
            replay.pending.clear()
            self._note_requests()
        for request in list(self._attempts):
            self._cancel_attempt(request)
        while None in ledger.slots.values():
            await self._wait(None)
        ledger.deliver()
        if replay.mismatch:
            ledger.unsaved = [one for one in ledger.unsaved if one.outcome is not None]
        while len(ledger.unsaved) > (0 if replay.mismatch else ledger.fitting()):
            await self.activation.save(ledger.save_requests)

    def is_pending(self, request: Request) -> bool:
        """Return whether the code still waits for a request."""
        return request in self.ledger.replay.pending and not self._is_stopped

    # ------------------------------------------------------------ waiting

    async def _poll(self, _: object) -> None:
        """Save the new requests, and then the first thing that the run has waited for, if any."""
        activation, ledger, waiting, run = self.activation, self.ledger, self._waiting, self.run
        is_cancelled = ledger.unsaved and CANCEL in waiting.unread and await activation.rows.first_signal(run, CANCEL)
        if ledger.slots:  # an outcome that the code has not seen may cancel a wait, which then must take no signal
            return
        if self._id in activation.stops.pending:
            return
        if self.is_parked:
            run.status, run.due, run.waits, run.problem = RunState.RUNNING, 0, [], ""
            self.is_parked, self.since = False, activation.now()
            activation.rows.save(run)
            activation.guard(run.id, self.since)
        held = [one for one in ledger.unsaved if one.kind == "child" and not one.row] if is_cancelled else []
        if held:
            ledger.unsaved = [one for one in ledger.unsaved if one.kind != "child" or one.row]
        ledger.save_requests()
        ledger.unsaved += held
        if len(ledger.unsaved) > len(held):
            return
        await waiting.take_first()

    async def _park(self, due: int) -> bool:
        """Save that the run waits. Return whether the execution goes on."""
        run, steps = self.run, self.ledger.next - self.run.first
        now = self.activation.now()
        due, describe = await self._waiting.plan(due, now)

        def park() -> None:
            if self._waiting.unread:
                return
            self.ledger.save_lone()
            describe()
            self.activation.rows.save(run)
            self.activation.schedule_run("wake", run.id, due)
            self.is_parked = True
            if steps < _LONG_RUN:
                self._leave()

        await self.activation.save(park)
        if not self.is_parked or self.activation.executions.get(run.id) is not self:
            return not self.is_parked
        is_busy = len(self.ledger.replay.pending) > 2 or 0 < due < now + 1000 * _LONG_STAY * steps
        stay = steps * (_LONG_STAY if is_busy else _STAY_PER_STEP)
        return bool(self._waiting.unread or self.activation.workflows.is_draining or (await self._wait(stay))[0])
