"""The runs of one active actor: starts and wakes their executions, and gives them turns and scheduled calls.

Each open run that is not waiting for ever has one scheduled call, and so has each ended run:

    running     `recover`, in a few seconds. It finds the execution at work, and schedules itself again; or the
                execution is lost, and it begins another. So a step needs no scheduled call of its own.
    queued      `wake`, in a few seconds, to see that its queue knows it. Then a mark: see `scheduled.audit`
    waiting     `wake`, when its time is up
    paused      `resume`, which is parked, so that operators can count such runs without reading any others
    ended       `expire`. A failed run has a second one, by which operators count such runs.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from hashlib import sha256
from threading import get_ident
from typing import TYPE_CHECKING, Any

from orbit_lite._actors.call import ActorCall, current_call
from orbit_lite._actors.calls import serving
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.calls.routing import Moved
from orbit_lite._actors.collections.discovery import NoState
from orbit_lite._actors.idempotency import key_mark
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.queues.declaring import queue_of
from orbit_lite._actors.queues.messages import TicketEvent
from orbit_lite._actors.runs.links import Parent, Ticket
from orbit_lite._actors.runs.rows import CANCEL, MAX_WAITS, RunRow, Signal
from orbit_lite._actors.runs.spaces import RunRows, open_runs
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.scheduled.schedule import arguments_for, first_time
from orbit_lite._actors.turns.hooks import Attachment
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._actors.workflows.control.stopping import Stops
from orbit_lite._actors.workflows.declaring import is_workflow, keep_of
from orbit_lite._actors.workflows.execution.children import (
    tell_parents,
)
from orbit_lite._actors.workflows.execution.execution import Execution
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.execution.receipts import Receipts
from orbit_lite._actors.workflows.replay.defaults import defaults_of
from orbit_lite._actors.workflows.replay.sizes import check_size
from orbit_lite._runtime.futures import when_done
from orbit_lite._runtime.wakeup import Wakeup
from orbit_lite._values.arguments import json_copy, parse_arguments, render_arguments
from orbit_lite._values.changes.stamps import BLANK, INPUT
from orbit_lite.background import Tasks
from orbit_lite.errors import (
    IdempotencyKeyReused,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    Status,
    quote,
)
from orbit_lite.fast import FAST
from orbit_lite.model import ANSWERS_KEPT, AddressableReference, Json, LaterCall
from orbit_lite.model._actor_text import actor_to_text
from orbit_lite.model._limits import LARGEST_RUN_VALUE
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN, FAILED_RUN_DUE

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.control.hosting import Workflows

_View = Any

#: The name of the scheduled call that empties the inbox after a crash, and the milliseconds until it is due.
_INBOX, _INBOX_DELAY = "signals of workflows", 1_000
#: Runs that one turn gives signals to.
_AT_ONCE = 200
#: Executions of an actor beyond which a signal leaves the waking of a run to a scheduled call, which is paced.
_MOST_WOKEN = 200
#: Milliseconds until a running run is looked at, at first and at most: half of the time that it has been running.
_FIRST_LOOK, _LONGEST_LOOK = 2_000, 15_000
#: Least milliseconds until then for each step that waits on this node, so that a backlog causes no more looks.
_PER_WAITING = 10
#: A run that waits in a backlog is left alone for a multiple of its age, up to so many milliseconds for each such step.
_BACKOFF, _MOST_PER_WAITING = 3, 50
#: Seconds before a turn asks again for a place in a full mailbox.
_PAUSE = 0.05


def release(end: asyncio.Future[_View | None], view: _View | None = None) -> None:
    """End the wait of a caller. Without a view, it asks again."""
    if not end.done():
        end.set_result(view)


def short_digest(*parts: object) -> str:
    """Return 32 hex digits for an id."""
    return sha256(repr(parts).encode()).digest()[:16].hex()


class Runs(Attachment):
    """The runs of one activation.

    executions, waiters: by the id of their run. savers: by token, what a step's transaction does as its last call.
    """

    def __init__(self, workflows: Workflows, system: ActorCaller, cell: Cell, turns: Turns) -> None:
        self.system = system
        self.now = turns.records.now
        self.is_closed = False  # the activation has ended, or ends now
        self.executions: dict[str, Execution] = {}
        self.terminated: list[str] = []  # their executions go on until a turn sees that it was saved
        self.waiters: dict[str, dict[asyncio.Future[_View | None], None]] = {}
        self.savers: dict[str, Callable[[], Awaitable[None]]] = {}
        self.workflows = workflows
        self.cell, self.turns, self.rows = cell, turns, RunRows(turns)
        self.receipts = Receipts(turns)
        self.stops = Stops(self)
        self.step_in_turn = ""  # the key of the `self.method` step that holds the actor
        self.tasks = Tasks()
        self.reports: dict[Ticket, object] = {}  # a token for each open `Queueing.report`; None: its run has begun
        self._is_called = False  # a turn that empties the inbox will follow
        self._is_saving = False  # `write` runs its function

    @property
    def program(self) -> str:
        """The `program_digest` of the actor's class; empty if that has no workflow."""
        return self.workflows.declared.programs.get(self.cell.actor_type.name, "")

    @property
    def operations(self) -> Any:
        """What serves the calls about these runs."""
        return self.workflows.operations(self)

    # ------------------------------------------------------------ turns for executions

    async def turn(
        self, work: Callable[[ActorCall], Awaitable[Json]], *, is_durable: bool = False, is_step: bool = False
    ) -> Json:
        """Do work in a turn of this activation, and return its result. Raises OrbitError, or Moved.

        is_durable: also wait for its commit. is_step: run it again if a transaction of it must yield.
        """
        cell, in_flight = self.cell, self.cell.shared.in_flight
        has_begun = False

        def begin() -> Awaitable[Json]:
            nonlocal has_begun
            has_begun = True
            if self.is_closed:  # the cell has another activation by now
                call.refused = Moved("the actor was deactivated")
                raise call.refused
            return self._end_terminated(work, call) if self.terminated else work(call)

        while True:
            self.turns.commits.check_alive()
            call = ActorCall(self.system, cell.reference, WORKFLOW)
            call.arguments, call.loop, call.deadline = (begin,), cell.loop, math.inf  # type: ignore[assignment]
            try:
                in_flight.add(call, is_begun=True)
                try:
                    cell.system_calls += 1
                    if is_durable or is_step:
                        return await serving.run_saved(cell, call, json_copy, None, has_reply=is_durable)
                    return await serving.run_turn(cell, call, json_copy, None)
                finally:
                    in_flight.remove(call)
            except OverloadedError:
                if has_begun:
                    raise
            await asyncio.sleep(_PAUSE)

    async def _end_terminated(self, work: Callable[[ActorCall], Awaitable[Json]], call: ActorCall) -> Json:
        """Stop the executions whose termination was not rolled back. Then do the work, unless it is theirs."""
        for id in list(self.terminated):
            execution = None if await self.rows.is_open(id) else self.executions.pop(id, None)
            self.terminated.remove(id)
            if execution is not None:
                execution.stop()
                if execution.is_current:
                    call.refused = Moved("the run was terminated")
                    raise call.refused
        return await work(call)

    async def save(self, write: Callable[[], None], *, is_durable: bool = False) -> None:
        """Like `turn`, for work that reads no rows and never waits. That needs no turn while the actor is idle."""
        turns, activation = self.turns, self.turns.activation

        async def in_turn(_: object) -> None:
            write()

        is_idle = self.cell.mailbox.is_idle and not self.terminated
        if not (FAST and is_idle and turns.commits.is_alive and turns.may_commit_alone()) or turns.commits.is_congested:
            await self.turn(in_turn, is_durable=is_durable)
            return
        self.write(write)
        if activation.has_written():
            activation.keep(activation.state)
            turns.commits.add(activation.change())
        if is_durable:
            await self.saved()

    def write(self, work: Callable[[], None]) -> None:
        """Let a function write without a turn. The caller commits that before anything else gets the actor."""
        self._is_saving = True
        try:
            work()
        except BaseException:
            self.turns.activation.roll_back()
            raise
        finally:
            self._is_saving = False

    async def saved(self) -> None:
        """Wait until all commits up to now are durable, and go on in the last one's callback. Raises OrbitError."""
        if (commit := self.turns.commits.last) is None:
            self.turns.commits.check_alive()  # it may have failed already
            return
        done = Wakeup(self.cell.loop)
        when_done(commit, lambda _: done.fire())
        await done
        commit.result()

    # ------------------------------------------------------------ scheduled calls, in a turn

    def schedule(self, name: str, due: int, *arguments: Json, to: AddressableReference | None = None) -> None:
        """Schedule a call of WORKFLOW. It replaces the one of the same name."""
        self.record(LaterCall(name, to or self.cell.reference, WORKFLOW, render_arguments(arguments), due))

    def record(self, call: LaterCall | str) -> None:
        """Schedule a call, or cancel the one of this name."""
        (self.turns.activation.record if self._is_saving else self.turns.schedule)(call)

    def schedule_run(self, operation: str, id: str, due: int) -> None:
        """Set the scheduled call of a run. due: 0 for none."""
        if due:
            self.schedule(f"workflow {id}", due, operation, id)
        else:
            self.record(f"workflow {id}")

    def guard(self, id: str, since: int, *, is_in_line: bool = False) -> None:
        """Schedule the recovery of a run. since: when it began to run."""
        now, waiting = self.now(), self.workflows.backlog
        pause = max(min((now - since) // 2, _LONGEST_LOOK), _FIRST_LOOK, waiting * _PER_WAITING)
        if is_in_line:
            pause = max(pause, min((now - since) * _BACKOFF, waiting * _MOST_PER_WAITING))
        self.schedule_run("recover", id, now + pause)

    def halt(self, run: RunRow) -> None:
        """Save that an open run has paused or ended, as its status says. Nothing else may. `announce` must follow."""
        run.due, run.waits, run.children, run.look = 0, [], [], 0
        if run.status == RunState.PAUSED:
            self.schedule(f"workflow {run.id}", 0, "resume", run.id)  # see `is_paused_run`
        else:
            run.ended = self.now()
            run.due = first_time(run.ended, keep_of(self.cell.actor_type.methods.get(run.method)), None, "")
            if len(run.arguments.encode()) + len(run.result.encode()) > LARGEST_RUN_VALUE:
                run.arguments = ""
            self.schedule_run("expire", run.id, run.due)
        if run.status == RunState.FAILED:
            self.schedule(FAILED_RUN + run.id, FAILED_RUN_DUE, "expire", run.id, run.due)
        if run.has_claims:
            Queueing(self).drop_claims_soon(run)
        self.rows.save(run)
        tell_parents(self, run, run.parents)

    def note_cancellation(self, run: RunRow, how: str) -> None:
        """Put into a run's row that it ends without a result. how: completes "run 1 was"."""
        reason = f"run {quote(run.id)!r} was {how}"
        run.status, run.raised = RunState.CANCELLED, ""
        run.problem = InvocationFailed.of(run.method, self.cell.actor_type.name, reason).message

    # ------------------------------------------------------------ starting and waking

    async def start(
        self,
        method: str,
        id: str | None,
        arguments: str,
        parent: Parent | None = None,
        *,
        key: str = "",
        place: Any = None,
    ) -> RunRow:
        """Return the run of this id or `keyed_id`, and create it if there is none. Raises OrbitError."""
        activation, reference = self.turns.activation, self.cell.reference
        launcher = await self.workflows.launchers.of_new_run(parent)
        key = key if key_mark(key) else ""
        run = await self.rows.run_of_key(key) if key else None
        if run is not None and (run.status not in ENDED or self.now() < run.ended + 1000 * ANSWERS_KEPT):
            if run.key not in (key, ""):
                raise IdempotencyKeyReused("its idempotency key was used before, for another method or other arguments")
            return of_method(run, method)
        if id is not None and (run := await self.rows.run(id)) is not None:
            return of_method(run, method)
        called = self.cell.actor_type.method(method)
        if not is_workflow(called.function) or not isinstance(arguments, str):
            raise InvocationFailed.because(f"`{method}` is no workflow, or its arguments are no text")
        taken = called.take(values := parse_arguments(check_size(arguments, "the arguments of a run")))
        if not parent and any(called.stamps(values)):  # with the defaults of the fields that the caller has left out
            values = parse_arguments(arguments := check_size(arguments_for(called, taken), "the arguments of a run"))
        now = self.now()
        uid = short_digest(actor_to_text(reference), id, activation.new_name(), now)
        text = render_arguments(values) if "\n" in arguments else arguments
        run = RunRow(id or uid, method, uid[:16], text, created=now, began=now, parent=parent, launcher=launcher)
        run.key = key
        run.within = place.get("within", "") if parent and place else ""
        run.stamps = [BLANK if parent and stamp == INPUT else stamp for stamp in called.stamps(values)]
        run.defaults, run.has_order = defaults_of(called, len(values)), True
        if queue_of(called):
            await Queueing(self).enter(run, place, is_new=True)
            self.rows.add(run)
            return run
        self.guard(run.id, now)
        self.rows.add(run)
        self.begin(run.id, is_new=True)
        self.workflows.observer.run_changed(reference, run)
        return run

    async def when_due(self, id: str, *, was_lost: bool) -> None:
        """Serve a run's scheduled call. What it is for follows from the run, since the call may be outdated."""
        if id in self.executions:
            self.wake(id)
        elif (run := await self.rows.run(id)) is None:
            self.record(FAILED_RUN + id)  # its actor was deleted
        elif run.status == RunState.PAUSED or (run.is_claim and run.status != RunState.QUEUED):
            pass
        elif run.status == RunState.QUEUED:
            await Queueing(self).look(run)
        elif run.status not in ENDED:
            self.wake(id, was_lost=was_lost and run.status == RunState.RUNNING)
        elif run.due > self.now() + _INBOX_DELAY or not await self.rows.purge(run):
            self.schedule_run("expire", id, run.due)
        else:
            if run.status == RunState.FAILED:
                self.record(FAILED_RUN + run.id)
            if isinstance(self.turns.state.value, NoState) and await self.rows.is_all_gone():
                del self.cell.instance.state

    def wake(self, id: str, *, was_lost: bool = False, signal: str = "") -> None:
        """Have a run go on, and look for a signal of this name."""
        if (execution := self.executions.get(id)) is None:
            self.guard(id, self.now())
            self.begin(id, was_lost=was_lost)
        else:
            steps = execution.under_way  # one look serves all steps of a fan-out, which so needs no longer pause
            self.guard(id, execution.since, is_in_line=len(steps) == 1 and next(iter(steps)).is_in_line)
            execution.poke(CANCEL if execution.is_parked else None)
        if signal and (execution := self.executions.get(id)) is not None:
            execution.poke(signal)

    def begin(self, id: str, *, is_new: bool = False, was_lost: bool = False) -> None:
        """Begin an execution. Its first turn follows this one, and so sees whether this one has taken effect."""
        if get_ident() != self.turns.thread:
            self.cell.loop.call_soon_threadsafe(self.begin, id, context=Context())
        elif id not in self.executions and not self.is_closed:
            self.executions[id] = Execution(self, id, is_new=is_new, was_lost=was_lost)

    # ------------------------------------------------------------ signals

    def arrival(self, call: ActorCall | None) -> int:
        """Return when a call has reached the actor: before the end of each step that it has waited for or is in."""
        waited = time.time() - call.waits_since if call is not None and call.waits_since else None
        return self.now() - (bool(self.step_in_turn) if waited is None else 1 + max(0, int(1000 * waited)))

    def send(self, signal: Signal) -> None:
        """Send a signal if the running method succeeds, from any thread. Raises OrbitError."""
        signal.at, signal.came = self.now(), self.arrival(current_call.get())
        if not open_runs(self.turns):
            self.turns.admit()
            return
        self.schedule(_INBOX, signal.at + _INBOX_DELAY, "inbox")
        self.rows.send(signal)
        self.cell.loop.call_soon_threadsafe(self._call_for_inbox, context=Context())

    def _call_for_inbox(self) -> None:
        async def empty() -> None:
            with suppress(OrbitError):  # the scheduled call does it then
                await self.turn(lambda _: self.distribute())

        if not self._is_called and not self.is_closed and not self.workflows.is_draining:
            self._is_called = True
            Context().run(self.tasks.spawn, empty(), f"signals of {self.cell.reference}")

    async def distribute(self) -> None:
        """Give signals of the inbox to their runs, and wake those that wait for them."""
        self._is_called = False
        if not self.rows.inbox:
            return
        async for id, name in self.rows.distribute(_AT_ONCE):
            if id in self.executions:
                if self.executions[id].is_parked:
                    self.wake(id)
                self.executions[id].poke(name)
            elif (run := await self.rows.run(id)) is not None and _is_woken(run, name, self.workflows.deploy):
                if len(self.executions) < _MOST_WOKEN or run.status == RunState.PAUSED:
                    self.wake(id)
                else:
                    self.schedule_run("wake", id, self.now())
        if self.rows.inbox:
            self.schedule(_INBOX, self.now() + _INBOX_DELAY, "inbox")
            self._call_for_inbox()
        else:
            self.turns.schedule(_INBOX)

    # ------------------------------------------------------------ callers that wait

    def add_waiter(self, call: ActorCall, run: RunRow) -> None:
        """Let a call wait, after its turn, for the end of a run."""
        id = run.id

        def remove(_: object) -> None:
            del self.waiters[id][end]
            if not self.waiters[id]:
                del self.waiters[id]

        end = self.workflows.waits[call] = self.cell.loop.create_future()
        self.waiters.setdefault(id, {})[end] = None
        end.add_done_callback(remove, context=Context())
        call.awaited = id

    def announce(self, run: RunRow, *, is_durable: bool = True) -> None:
        """Tell telemetry, its queue and callers what `halt` has saved. Until that is durable, callers ask again."""
        for end in self.waiters.get(run.id, ()) if run.status in ENDED else ():
            release(end, run.view() if is_durable else None)
        self.workflows.observer.run_changed(self.cell.reference, run)
        if run.ticket and is_durable:
            self.workflows.batcher.notify(TicketEvent.END, run.ticket)
        elif run.ticket:
            Queueing(self).report(run.ticket)

    def release_waiters(self) -> None:
        """Have the callers that wait ask again."""
        for ends in self.waiters.values():
            for end in ends:
                release(end)

    # ------------------------------------------------------------ the end of the activation

    def rest(self) -> None:
        """Deactivate an actor that has nothing to do, and that only its workflows have used."""
        cell = self.cell
        if (
            self.executions
            or self.waiters
            or self.stops.spreading
            or self.stops.pending
            or self.reports
            or self._is_called
            or self.is_closed
            or cell.lifecycle.is_observed
        ):
            return
        if cell.calls <= cell.system_calls and cell in cell.shared.places.idle and cell.may_run():
            cell.lifecycle.retire()

    def close(self) -> None:
        """End all executions. If the actor can still save, their runs go on at once, wherever it lives next."""
        self.is_closed = True
        self.release_waiters()
        self.tasks.cancel()
        for id, execution in list(self.executions.items()):
            execution.stop()
            if self.turns.commits.is_alive and not execution.is_parked:
                self.hand_over(id)
        self.executions.clear()

    def hand_over(self, id: str) -> None:
        """Have a run woken at once. The actor's last commit saves that."""
        wake = LaterCall(f"workflow {id}", self.cell.reference, WORKFLOW, render_arguments(["wake", id]), self.now())
        with suppress(InvocationFailed):  # there are too many, and its recovery does it
            self.turns.activation.record(wake)


def of_method(run: RunRow, method: str | None) -> RunRow:
    """Return the run. Raises InvocationFailed if it is one of another workflow."""
    if method not in (None, run.method):
        raise InvocationFailed(f"run {quote(run.id)!r} is one of `{run.method}`", code=Status.ALREADY_EXISTS)
    return run


def _is_woken(run: RunRow, signal: str, deploy: str) -> bool:
    if run.status == RunState.PAUSED:
        return signal == CANCEL
    if run.status == RunState.WAITING and run.deploy != deploy:  # today's code may wait for other signals
        return True
    return (
        run.status == RunState.RUNNING or signal.startswith("\0") or signal in run.waits or len(run.waits) >= MAX_WAITS
    )
