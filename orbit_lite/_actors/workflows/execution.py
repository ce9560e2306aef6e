"""One run while it is in memory: it replays the saved steps, and then does what the workflow asks for.

All that it saves goes through turns of its actor, and only it changes the run's row. It holds no turn in between, and
leaves memory when the run only waits. If anything of its own fails, it just ends: the run's scheduled call begins
another execution from the rows.

The workflow must see outcomes in the order of their numbers. So an outcome takes a slot when it gets its number, and
waits there for the earlier ones, whose transactions may not be decided yet. The code sees the result of an outside
step before that is saved, so that one commit has the result and what the code asks for next.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from functools import partial
from hashlib import sha256
from heapq import heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._actors.call import RUNNING, ActorCall
from orbit_lite._actors.calls.failures import method_failed
from orbit_lite._actors.queues.queueing import Queueing
from orbit_lite._actors.workflows.attempts import StepAttempt
from orbit_lite._actors.workflows.control.agenda import Agenda
from orbit_lite._actors.workflows.control.children import (
    LOOK,
    RESUME,
    ChildRun,
    Finding,
    end_signal,
    look_at,
    stop_children,
    tell_parents,
    view_in,
)
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.defaults import defaults_of
from orbit_lite._actors.workflows.failures import texts_of
from orbit_lite._actors.workflows.handle import failure_of
from orbit_lite._actors.workflows.history import OTHER_PYTHON, Findings, Request
from orbit_lite._actors.workflows.loop import step_context, workflow_context
from orbit_lite._actors.workflows.proof import prove, replayed
from orbit_lite._actors.workflows.receipts import receipt_name
from orbit_lite._actors.workflows.replay import Replay
from orbit_lite._actors.workflows.requests import check_size
from orbit_lite._actors.workflows.runs import CANCEL, CHILD, ENDED, MOST_WAITS, RunRow, Signal, StepRow
from orbit_lite._values.arguments import parse_arguments, render_json
from orbit_lite.background import create_task
from orbit_lite.errors import InvocationFailed, OrbitError, quote
from orbit_lite.model._actor_text import actor_to_text

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs
    from orbit_lite._actors.workflows.telemetry import Telemetry

_log = logging.getLogger("orbit_lite.actors")

#: Milliseconds for which a run waits in memory, instead of scheduling a call.
_SHORT_WAIT = 1_000
#: A waiting run with at least so many steps stays in memory for so many seconds per step: a replay costs as they grow.
_LONG_RUN, _STAY_PER_STEP = 50, 0.05
#: Seconds per step instead, if it surely wakes in that time, or waits for many things, each of which wakes it.
_LONG_STAY = 60
#: Bytes of new requests that surely fit into one turn, and those of one without its result or a child's arguments.
_AT_ONCE, _PER_REQUEST = 4_000_000, 2_000
#: Milliseconds until a parent looks at its children: at least, at most while one has a problem, and at most.
_FIRST_LOOK, _WORRIED_LOOK, _LAST_LOOK = 5_000, 600_000, 86_400_000
#: Children that `status` looks at.
_SHOWN = 5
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
    return Replay(method, runs.cell.instance, run, history, findings, context=context, clock=runs.now)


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
    _replay: Replay
    _agenda: Agenda

    def __init__(self, activation: Runs, id: str, *, is_new: bool, was_lost: bool) -> None:
        self.activation = activation
        self.observer: Telemetry = activation.workflows.observer
        self.since = activation.now()
        self.is_parked = False
        self._id = id
        self._is_new, self._was_lost = is_new, was_lost
        #: The steps that an earlier execution may have begun.
        self.doubtful: set[Request] = set()
        self.under_way: dict[StepAttempt, None] = {}
        self._is_cancel_first = False  # `cancel` has returned, so new requests must start no children
        self._was_paused = self._is_stopped = False
        self._history: Sequence[StepRow] | None = None
        self._next = 0  # the number of the next row
        self._slots: dict[Request | None, StepRow | None] = OrderedDict()
        self._results: list[tuple[Request, str]] = []  # of outside steps, until they get their numbers
        self._attempts: dict[Request, asyncio.Task[None]] = {}
        self._unread = {} if is_new else {CANCEL: None}  # the names under which the run may have a signal
        self._come: list[tuple[int, bytes, str]] = []  # a heap of the times, positions and names in `_read`
        self._read: dict[str, tuple[bytes, Signal]] = {}  # the first signal of a name
        self._unsaved: list[Request] = []  # those to save as started or cancelled, or with their `outcome`
        self._lone: Request | None = None  # it needs no row as long as it is the only one
        self._newest: StepRow | None = None  # a request's first row: to overwrite it costs less than to replace it
        self._look = ""  # LOOK or RESUME, if either has come
        self._trouble = ""  # what the last look has found
        self._troubled: list[Request] | None = None  # the child that it names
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
                _log.debug("= run %s of %s is left to its recovery: %s", quote(self._id), self._actor, error)
            else:
                _log.exception("run %s of %s is left to its recovery", quote(self._id), self._actor)
        finally:
            self._tasks.pop(task, None)

    @property
    def _actor(self) -> str:
        return quote(str(self.activation.cell.reference))

    @property
    def has_attempts(self) -> bool:
        """Whether a step runs now, or is not saved yet."""
        return bool(self._attempts or self._results or self._unsaved)

    @property
    def has_seen_cancel(self) -> bool:
        """Whether the code has got the run's cancellation, if any, and what it has dropped is saved."""
        return CANCEL not in self._unread and not self._unsaved

    @property
    def has_unread_cancel(self) -> bool:
        """Whether the run may have a cancellation that it has not looked at."""
        return CANCEL in self._unread and self.run.uid not in self.activation.receipts.stops

    @property
    def is_alone(self) -> bool:
        """Whether the run is at a step, and no child must hear of its cancellation."""
        if not self.under_way or self._is_stopped or self._agenda.children:
            return False
        return not any(one.kind == "child" for one in self._unsaved)

    def expect_stop(self) -> None:
        """Begin nothing before the run has looked for a cancellation."""
        self._is_cancel_first = True
        self.poke(CANCEL)

    def poke(self, signal: str | None = None) -> None:
        """Have the execution look at the time, and for a signal of this name."""
        if signal is not None:
            self._unread[signal] = None
            if signal in (LOOK, RESUME) and self._look != RESUME:
                self._look = signal
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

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
        activation, in_flight = self.activation, self.activation.cell.around.in_flight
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
        if run.status == "running" and not self._is_new and (left := await self.activation.receipts.left_by(run)):
            earlier = {(row.kind, row.name, row.count): row for row in history}
            for row in left[:_RECEIPTS]:
                rows.save_step(run, row, earlier.get((row.kind, row.name, row.count)))
                self.activation.record(receipt_name(run, row))
            return True
        if "terminate" in self.activation.receipts.stops.get(run.uid, ()):
            for operation in self.activation.receipts.stops.pop(run.uid):
                self.activation.stop_soon(run, operation)
        may_have_lost = run.ticket and run.status != "paused" and not self._is_new
        if may_have_lost and await Queueing(self.activation).requeue_if_lost(run):
            self._leave()
            return False
        self._take_up(run, history)
        if self._was_lost:
            run.losses, run.lost_at = run.losses + 1 if run.lost_at == self._next else 1, self._next
            rows.save(run)
        return False

    def _take_up(self, run: RunRow, history: Sequence[StepRow]) -> None:
        self.run, self._history, self._trouble = run, history, run.problem if run.children else ""
        self._was_paused, self.is_parked = run.status == "paused", run.status != "running"
        self._next = history[-1].number + 1 if history else run.first

    async def _play(self, history: Sequence[StepRow]) -> None:
        """Run the workflow's code until the run ends, starts over, pauses or waits."""
        try:
            if (losses := self.run.losses) >= _MOST_LOSSES and self.run.lost_at == self._next:
                raise InvocationFailed(f"it was lost {losses} times without a new step, and may be what ends its node")
            replay = self._replay = await replayed(partial(new_replay, self.activation, self.run, history))
        except OrbitError as error:
            await self._pause(error.message)
            return
        try:
            if not self._is_new and self.run.status == "running":
                self.doubtful = {*replay.pending, *replay.held}
            if not await self._drive():
                self._report_errors(has_ended=False)
                return
            await self._end_attempts()
            self._report_errors(has_ended=not replay.misfit)
            if replay.misfit:
                self.run.was_warned |= replay.misfit == OTHER_PYTHON
                await self._pause(f"the code no longer fits: {replay.misfit}")
            elif replay.next_arguments is not None:
                await self._start_over(replay.next_arguments)
            else:
                self._note_outcome()
                await self._finish()
        finally:
            replay.close()

    def _report_errors(self, *, has_ended: bool) -> None:
        """Log the exceptions of the workflow's tasks. Until the run ends, the code may still await them."""
        level, when = (logging.ERROR, "never") if has_ended else (logging.WARNING, "not yet")
        for error in self._replay.loop.unseen_errors(only_new=not has_ended):
            self._replay.reveal_causes()
            facts = quote(self._id), self._actor, type(error).__name__, when
            _log.log(level, "a task of run %s of %s has raised %s, and was %s awaited", *facts, exc_info=error)

    async def _drive(self) -> bool:
        """Do what the code asks for. Return True once it asks for no more, and False to leave memory."""
        replay, activation = self._replay, self.activation
        agenda = self._agenda = Agenda()
        self._come, self._read = [], {}
        while not self._is_stopped:
            if self._results or self._slots:
                self._deliver()
            while replay.advance():
                pass
            if replay.has_stopped:
                return True
            if replay.is_behind and replay.needs_proof:
                await prove(replay)
                continue
            self._note_requests()
            if self.run.uid in activation.receipts.stops and not activation.workflows.is_draining:
                await self._finish_passed_step()
                continue
            if self._id in activation.stopping:
                await self._wait(None)
                continue
            if self._unsaved and not (self._unread or self._slots or self.is_parked):
                await activation.save(self._save_requests)
                if self._unsaved or self._results or self._slots or self._is_stopped:
                    continue
            due = agenda.next_time()
            now = activation.now() if due > 1 or agenda.timers else 1
            if activation.workflows.is_draining and not self._unsaved:
                if not self._attempts:
                    break
                await self._wait(None)
            elif self._unread or self._unsaved or (0 < due <= now and (self.is_parked or agenda.expired(now))):
                await (self._wait(None) if self._slots else activation.turn(self._poll))
            elif 0 < due <= now:
                while agenda.steps and agenda.steps[0][0] <= now:
                    if (one := heappop(agenda.steps)[2]) in replay.pending:
                        self._attempts[one] = self._spawn(self._attempt, step_context(cast(Context, one.context)), one)
                if not (agenda.steps or agenda.timers):
                    await self._wait(None)
            elif self._attempts or self._slots or (0 < due <= now + _SHORT_WAIT and not self.is_parked):
                await self._wait((due - now) / 1000 if due else None)
            elif not await self._park(due):
                break
        return False

    def _deliver(self) -> None:
        for step, result in self._results:
            if (earlier := step.row) is not None and step in self._replay.pending:
                outcome = step.outcome = earlier
                if earlier is self._newest and earlier.number == self._next - 1 and not earlier.is_added:
                    outcome.status, outcome.at = "completed", self.activation.now()
                else:
                    outcome = step.outcome = self.row_for(step)
                outcome.attempts, outcome.result = earlier.attempts + 1, result
                outcome.stamp = "" if step.form is None else step.form.stamp()
                self._unsaved.append(step)
                if self._slots:
                    self._slots[step] = outcome
                else:
                    self._replay.offer(step, outcome)
        self._results.clear()
        while self._slots:
            request, row = next(iter(self._slots.items()))
            if row is None:
                return
            del self._slots[request]
            self._replay.offer(request, row)

    def _note_requests(self) -> None:
        """Decide which requests get a row now: all but a lone one whose row can join a later commit."""
        replay, unsaved = self._replay, self._unsaved
        if self._lone in replay.pending and replay.fresh:
            unsaved.append(self._lone)
            self._lone = None
        for one in replay.fresh:
            if one in replay.pending:
                if one.kind in ("wait", "child"):
                    one.signal = self._signal_of(one)
                    self._unread[one.signal] = None
                self._agenda.add(one)
            if one.row is None or one.row.retry:
                unsaved.append(one)
        for one in replay.dropped:
            self._cancel_attempt(one)
            self._agenda.remove(one)
            if one.row is None or one.row.status != "cancelled":
                unsaved.append(one)
        is_lone = len(unsaved) == len(replay.pending) == 1 and (one := unsaved[0]) in replay.pending
        if is_lone and (one.work is None or (one.kind == "step" and not one.work.needs_row)):
            self._lone = unsaved.pop()
        replay.fresh.clear()
        replay.dropped.clear()

    def save_lone(self) -> None:
        """Give the lone request its row, in a turn."""
        if self._lone is not None and self._lone.row is None and self._lone in self._replay.pending:
            self.activation.rows.save_step(self.run, *self._progress(self._lone, "started"))
        self._lone = None

    def _wait(self, seconds: float | None) -> Awaitable[Any]:
        """Wait for a `poke`, at most for so many seconds."""
        self._news = asyncio.Future(loop=self.activation.cell.loop)
        return self._news if seconds is None else asyncio.wait([self._news], timeout=max(seconds, 0.001))

    # ------------------------------------------------------------ steps

    async def _attempt(self, request: Request) -> None:
        if isinstance(end := await StepAttempt(self, request).run(), str):
            self._results.append((request, end))
            self.poke()
        else:
            self.settle(request, end)
            if request not in self._slots:
                self._agenda.add(request)
        self._attempts.pop(request, None)

    async def _finish_passed_step(self) -> None:
        """Repeat an interrupted step that a cancellation has passed, since it may be half done. Then stop the run."""
        activation, steps = self.activation, self._agenda.steps
        stops = activation.receipts.stops[self.run.uid]
        for entry in [entry for entry in steps if self.key_of(entry[2]) == stops.get("cancel")]:
            if entry[0] <= activation.now() and (one := entry[2]) in self._replay.pending:
                steps.remove(entry)
                steps.sort()
                self._attempts[one] = self._spawn(self._attempt, step_context(cast(Context, one.context)), one)
                await self._attempts[one]
        if not activation.workflows.is_draining:
            for operation in activation.receipts.stops.pop(self.run.uid):
                activation.stop_soon(self.run, operation)

    def _cancel_attempt(self, request: Request) -> None:
        """Cancel a step, unless it may have taken effect in the cluster."""
        if request in self._attempts and request not in self._slots:
            task = self._attempts.pop(request)
            task.add_done_callback(lambda _: self._tasks.pop(task, None))  # it may never begin
            task.cancel()

    async def _end_attempts(self) -> None:
        """Give up all requests, because the code has ended. Wait for the steps that may still take effect."""
        replay = self._replay
        if not replay.misfit:
            replay.dropped += replay.pending
            replay.pending.clear()
            self._note_requests()
        for request in list(self._attempts):
            self._cancel_attempt(request)
        while None in self._slots.values():
            await self._wait(None)
        self._deliver()
        if replay.misfit:
            self._unsaved = [one for one in self._unsaved if one.outcome is not None]
        while len(self._unsaved) > (0 if replay.misfit else self._fitting()):
            await self.activation.save(self._save_requests)

    def key_of(self, request: Request) -> str:
        """Return the `step_key` of a request."""
        name = f"{self.run.uid} {self.run.first} {request.kind} {request.count} {request.name}"
        return sha256(name.encode()).hexdigest()[:32]

    def is_pending(self, request: Request) -> bool:
        """Return whether the code still waits for a request."""
        return request in self._replay.pending and not self._is_stopped

    def row_for(self, request: Request, status: str = "completed") -> StepRow:
        """Return the next row, for a request."""
        self._next += 1
        row = StepRow(request.kind, request.name, request.count, self._next - 1, status, request.digest)
        row.began, row.at = request.began, request.began if status == "started" else self.activation.now()
        if request.row is not None:
            row.spent = request.row.spent
        request.identify(row)
        row.is_added = self._replay.is_behind and (row.is_outcome or request.row is None or request.row.is_added)
        return row

    def reserve(self, request: Request) -> None:
        """Give a request the last slot, because its outcome gets the next number."""
        self._slots.pop(request, None)
        self._slots[request] = None

    def settle(self, request: Request, row: StepRow | None) -> None:
        """Note the row that an attempt has left, if any."""
        if row is not None and row.is_outcome and request in self._slots:
            self._slots[request], request.row = row, None
        else:
            self._slots.pop(request, None)
            if row is not None:
                request.row, request.due = row, row.due
        self.poke()

    # ------------------------------------------------------------ signals, times and children

    def _signal_of(self, request: Request) -> str:
        if request.kind == "wait":
            return request.name
        # After a retry, the child's earlier end may still come.
        return CHILD + self.key_of(request) + (f" {request.row.spent}" if request.row and request.row.spent else "")

    def _child_of(self, request: Request) -> ChildRun:
        target, id = request.work.target, f"{request.name[:64]}-{self.key_of(request)}"
        key = target.keyed_id(None, request.work.arguments)
        return ChildRun(
            actor_to_text(target.reference),
            target.method.name,
            id,
            request.signal or self._signal_of(request),
            key,
            target.place,
        )

    async def _look_at_children(self, requests: list[Request]) -> None:
        """Take the ends that no signal has brought, repeat the starts that have failed, and note what else is wrong."""
        activation, run, may_restart, self._look = self.activation, self.run, self._look == RESUME, ""

        async def mend(request: Request, found: Finding, _: object) -> None:
            if found.end is None:
                how = "retry" if request.row and request.row.spent else "start"
                self._child_of(request).send(activation, run, how, request.work.arguments)
            else:
                activation.send(end_signal(request.signal, run.id, found.end.view()))

        run.look, self._trouble, self._troubled = 0, "", None
        for request, found in zip(requests, await look_at(activation, [*map(self._child_of, requests)]), strict=True):
            if (child := self._child_of(request)).key:  # somebody else may have started it
                await Queueing(activation).lend(run, child.actor, child.id, child.key)
            is_restarted = found.is_gone and may_restart
            if found.end or found.is_stale or is_restarted:
                await activation.turn(partial(mend, request, found))
            self._trouble = self._trouble or ("" if is_restarted else found.problem)

    async def _poll(self, _: object) -> None:
        """Save the one thing that has happened first, if any: a cancellation, a signal, or the end of a time."""
        activation, rows, run = self.activation, self.activation.rows, self.run
        if self._slots:  # an outcome that the code has not seen may cancel a wait, which then must take no signal
            return
        if self._id in activation.stopping:
            return
        if self.is_parked:
            run.status, run.due, run.waits, run.problem = "running", 0, [], ""
            self.is_parked, self.since = False, activation.now()
            rows.save(run)
            activation.guard(run.id, self.since)
        held = [one for one in self._unsaved if one.kind == "child" and not one.row] if self._is_cancel_first else []
        if held:
            self._unsaved = [one for one in self._unsaved if one.kind != "child" or one.row]
        self._save_requests()
        self._unsaved += held
        if len(self._unsaved) > len(held):
            return
        self._is_cancel_first = False
        if rows.inbox:
            await self.activation.distribute()
        expired = None if rows.inbox else self._agenda.expired(activation.now())
        found = await self._first_signal()
        if found is not None and (expired is None or found[0] is None or found[2].at <= expired.due):
            request, key, signal = found
            rows.take_signal(key)
            self._save_outcome(request, signal.value, signal)
        elif expired is not None:
            self._save_outcome(expired, "")

    async def _first_signal(self) -> tuple[Request | None, bytes, Signal] | None:
        """Return the cancellation, or else the oldest signal that a request waits for. Its name stays unread."""
        rows, taker_of = self.activation.rows, self._agenda.taker_of
        for name in list(self._unread):
            is_wanted = not self._replay.is_cancelled if name == CANCEL else name not in self._read and taker_of(name)
            if is_wanted and (found := await rows.first_signal(self.run, name)) is not None:
                if name == CANCEL:
                    return None, *found
                self._read[name] = found
                heappush(self._come, (found[1].at, found[0][-8:], name))
            del self._unread[name]
        while self._come:
            found = self._read.pop(name := heappop(self._come)[2])
            if (request := taker_of(name)) is not None:
                self._unread = {name: None, **self._unread}
                return request, *found
        return None

    def _save_outcome(self, request: Request | None, value: str, signal: Signal | None = None) -> None:
        if request is None:
            self._next += 1
            row = StepRow("cancel", "cancel", 1, self._next - 1, at=self.activation.now())
        else:
            row = self.row_for(request)
            row.result = value
            self._agenda.remove(request)
            if request.kind == "wait" and signal is not None:
                row.stamp = signal.stamp_for(request.form)
            if request.kind == "child":
                view = view_in(value)
                row.result, row.stamp = view["result"], view.get("stamp", "")
                if view["status"] != "completed":
                    row.status, row.child = "failed", [*self._child_of(request)]
                    row.problem, row.error = texts_of(failure_of(view, request.work.target.errors))
        self.activation.rows.save_step(self.run, row, None if request is None else request.row)
        self._slots[request] = row

    def _fitting(self) -> int:
        """Return how many of the unsaved requests one turn takes."""
        size = 0
        for count, one in enumerate(self._unsaved):
            text = one.work.arguments if one.kind == "child" else one.outcome.result if one.outcome else ""
            if (size := size + _PER_REQUEST + 4 * len(text) + 2 * len(str(one.fields))) > _AT_ONCE and count:
                return count
        return len(self._unsaved)

    def _save_requests(self) -> None:
        """Save as many results, new requests and cancelled ones as fit, and tell the children among them."""
        if self._slots:  # one of them may have an outcome by now
            return
        count = self._fitting() if len(self._unsaved) > 2 else 2  # any two fit
        unsaved, self._unsaved = self._unsaved[:count], self._unsaved[count:]
        rows = []
        for request in dict.fromkeys(unsaved):
            if request.outcome is not None:
                rows.append((request.outcome, request.row))
                request.outcome = request.row = None
                continue
            is_cancelled, is_new = request not in self._replay.pending, request.row is None
            how = "cancel" if is_cancelled else "start" if request.row is None else request.row.retry
            if how and not request.has_outcome:
                status = "completed" if request.kind == "patch" else "cancelled" if is_cancelled else "started"
                rows.append(self._progress(request, status))
                if request.kind == "child" and not (is_new and is_cancelled):
                    self._child_of(request).send(self.activation, self.run, how, request.work.arguments)
        if rows:
            self.activation.rows.save_steps(self.run, rows)

    def _progress(self, request: Request, status: str) -> tuple[StepRow, StepRow | None]:
        """Give a request its next row, which is no outcome. Return it, and the one before."""
        row = self.row_for(request, status)
        row.due = request.due
        if request.row is not None:
            row.attempts, row.problem = request.row.attempts, request.row.problem
            row.calls = request.row.calls
        if request.kind == "child" and (request.row is not None or status == "started"):
            row.child = [*self._child_of(request)]
        earlier, request.row = request.row, row
        self._newest = row if earlier is None else None
        return row, earlier

    # ------------------------------------------------------------ leaving memory

    async def _park(self, due: int) -> bool:
        """Save that the run waits. Return whether the execution goes on."""
        run, steps = self.run, self._next - self.run.first
        agenda, now, told = self._agenda, self.activation.now(), self._trouble
        if not (children := agenda.children.values()):
            run.look, self._trouble, self._troubled, self._look = 0, "", [], ""
        else:
            if self._look or 0 < run.look <= now:
                await self._look_at_children([*children])
            if self._troubled is None:
                self._troubled = [one for one in children if self._trouble and self.key_of(one) in self._trouble]
            if self._replay.pending.keys().isdisjoint(self._troubled):
                self._trouble, self._troubled = "", []
            pause = max((now - max(next(reversed(children)).began, run.retried)) // 2, _FIRST_LOOK)
            run.look = min(run.look or now + pause, now + min(pause, _WORRIED_LOOK if self._trouble else _LAST_LOOK))
            due = min(due or run.look, run.look)
        shown = [*self._troubled, *islice(children, _SHOWN)]

        def park() -> None:
            if self._unread:
                return
            self.save_lone()
            run.status, run.due, run.problem = "waiting", due, self._trouble
            if agenda.steps and (step := agenda.steps[0][2]).row is not None:
                run.problem = f"the {step} is tried again: {step.row.problem}"
            run.children = [[*self._child_of(one)] for one in shown]
            if bool(told) != bool(self._trouble):
                tell_parents(self.activation, run, [run.parent, *run.followers])
            run.waits = sorted(islice(agenda.waits, MOST_WAITS))
            self.activation.rows.save(run)
            self.activation.schedule_run("wake", run.id, due)
            self.is_parked = True
            if steps < _LONG_RUN:
                self._leave()

        await self.activation.save(park)
        if not self.is_parked or self.activation.executions.get(run.id) is not self:
            return not self.is_parked
        is_busy = len(self._replay.pending) > 2 or 0 < due < now + 1000 * _LONG_STAY * steps
        stay = steps * (_LONG_STAY if is_busy else _STAY_PER_STEP)
        return bool(self._unread or self.activation.workflows.is_draining or (await self._wait(stay))[0])

    async def _pause(self, problem: str) -> None:
        run, activation = self.run, self.activation

        async def pause(_: object) -> None:
            run.status, run.problem = "paused", quote(problem, 1000)
            if await activation.rows.first_signal(run, CANCEL) is not None:
                remark = await stop_children(activation, run, "cancel")
                if self._was_paused:
                    how = "cancelled while it was paused, so its `finally` blocks have not run"
                    activation.note_cancellation(run, how + remark)
            activation.halt(run)
            self._leave()

        await activation.turn(pause, is_durable=True)
        if run.status == "paused":
            _log.error("run %s of %s is paused: %s", quote(run.id), self._actor, run.problem)
        activation.announce(run)

    # ------------------------------------------------------------ the end

    async def _start_over(self, arguments: str) -> None:
        run, rows = self.run, self.activation.rows

        async def start_over(_: object) -> bool:
            self._save_requests()
            self._next += 1  # the keys of steps must differ, also after a round without any
            run.arguments, run.first, run.began = arguments, self._next, self.activation.now()
            run.stamps = self._replay.method.stamps(parse_arguments(arguments))
            run.defaults, run.has_order = defaults_of(self._replay.method, len(parse_arguments(arguments))), True
            rows.save(run)
            return await rows.purge(run)

        is_purged = await self.activation.turn(start_over, is_durable=True)
        while not is_purged:
            is_purged = await self.activation.turn(lambda _: rows.purge(run), is_durable=True)
        self._history, self._unread[CANCEL], self._is_new = [], None, True

    def _note_outcome(self) -> None:
        """Put into the run's row how its code has ended."""
        run, cell, replay = self.run, self.activation.cell, self._replay
        if replay.flaw is None and replay.main.cancelled():
            self.activation.note_cancellation(run, "cancelled")
            return
        error = replay.flaw or replay.main.exception()
        if error is None:
            try:
                text = cell.actor_type.methods[run.method].write_result(replay.main.result(), render_json)
                run.status, run.result, run.problem = "completed", check_size(text, "the result"), ""
                run.stamp = "" if replay.method.result is None else replay.method.result.stamp()
                return
            except OrbitError as unsaved:
                error = InvocationFailed(getattr(unsaved, "reason", unsaved.message))
        replay.onsets.mark(run, error, replay.history.position)
        replay.reveal_causes()
        failed = method_failed(cell.actor_type, cell.reference, run.method, error)
        run.status, run.problem, run.raised = "failed", quote(failed.message, 2000), failed.raised

    async def _finish(self) -> None:
        run, activation = self.run, self.activation

        def finish() -> None:
            self._save_requests()
            activation.halt(run)
            self._leave()

        await activation.save(finish, is_durable=True)
        self.activation.announce(run)
