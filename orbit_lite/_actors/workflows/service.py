"""Serves the calls about runs, and keeps track of the executions in memory.

Each open run that is not waiting for ever has one scheduled call, and so has each ended run:

    running     `recover`, in a few seconds. It finds the execution at work, and schedules itself again; or the
                execution is lost, and it begins another. So a step needs no scheduled call of its own.
    queued      `wake`, at growing intervals, to see that its queue knows it
    waiting     `wake`, when its time is up
    paused      `resume`, which is parked, so that operators can count such runs without reading any others
    ended       `expire`. A failed run has a second one, by which operators count such runs.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from hashlib import sha256
from threading import get_ident
from typing import Any, TypeVar, cast

from orbit_lite._actors.backlog.admission import Admission
from orbit_lite._actors.call import RUNNING, ActorCall, current_call
from orbit_lite._actors.calls import serving
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.calls.routing import Moved
from orbit_lite._actors.collections.discovery import NoState
from orbit_lite._actors.idempotency import key_mark
from orbit_lite._actors.queues.courier import Courier
from orbit_lite._actors.queues.declaring import Ticket, queue_of
from orbit_lite._actors.queues.queueing import Queueing
from orbit_lite._actors.scheduled.schedule import arguments_for, first_time
from orbit_lite._actors.scheduled.scheduler import take_proposal
from orbit_lite._actors.turns.writers import Turns, open_runs
from orbit_lite._actors.workflows.control.children import (
    ChildRun,
    look_at,
    stop_children,
    tell_parents,
)
from orbit_lite._actors.workflows.control.reading import saved_run
from orbit_lite._actors.workflows.control.steering import Steering
from orbit_lite._actors.workflows.declaring import is_workflow, keep_of
from orbit_lite._actors.workflows.defaults import defaults_of
from orbit_lite._actors.workflows.execution import Execution
from orbit_lite._actors.workflows.handle import Target, failure_of, run_id, start_id
from orbit_lite._actors.workflows.launchers import Launchers
from orbit_lite._actors.workflows.receipts import Receipts, receipt_name
from orbit_lite._actors.workflows.requests import check_size
from orbit_lite._actors.workflows.runs import CANCEL, ENDED, MOST_WAITS, RunRow, RunRows, Signal
from orbit_lite._actors.workflows.telemetry import Telemetry
from orbit_lite._runtime.futures import when_done
from orbit_lite._runtime.wakeup import Wakeup
from orbit_lite._values.arguments import json_copy, parse_arguments, parse_result, render_arguments
from orbit_lite._values.changes.stamps import BLANK, INPUT, UNSTAMPED
from orbit_lite._values.methods import refusal
from orbit_lite.background import Tasks
from orbit_lite.errors import (
    AuthenticationError,
    DrainingError,
    Executed,
    IdempotencyKeyReused,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    RunNotFound,
    Status,
    TransactionAborted,
    quote,
)
from orbit_lite.fast import FAST
from orbit_lite.model import ANSWERS_KEPT, AddressableReference, Attempt, ChangeSet, Json, JsonText, LaterCall
from orbit_lite.model._limits import LARGEST_RUN_VALUE
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN, FAILED_RUN_DUE, delivery_of

_Result = TypeVar("_Result")
_View = dict[str, Any]
#: An operation, the workflow if named, the run's id, and whether it only asks after an earlier request.
_Urgent = tuple[str, str | None, Any, bool]

#: The name of the scheduled call that empties the inbox after a crash, and the milliseconds until it is due.
_INBOX, _INBOX_DELAY = "signals of workflows", 1_000
#: Runs that one turn gives signals to.
_AT_ONCE = 200
#: Executions of an actor beyond which a signal leaves the waking of a run to a scheduled call, which is paced.
_MOST_WOKEN = 200
#: Most seconds for which a call waits for the end of a run. Unlike a `wait`, a `start` cannot be repeated for ever.
_PATIENCE, _LONGEST_WAIT = 1.0, 43_200.0
#: Milliseconds until a running run is looked at, at first and at most: half of the time that it has been running.
_FIRST_LOOK, _LONGEST_LOOK = 2_000, 15_000
#: Least milliseconds until then for each step that waits on this node, so that a backlog causes no more looks.
_PER_WAITING = 5
#: Waiting steps from which launches are answered one at a time, and the most answers that wait for that.
_LONG_BACKLOG, _MOST_PACED = 100, 256
#: Seconds for which such an answer waits at most.
_LONGEST_PACE = 2.0
#: Seconds before a turn asks again for a place in a full mailbox.
_PAUSE = 0.05
#: Seconds after which a call that asks about a run, or stops it, passes a step that holds the actor.
_BEHIND_STEP = 0.5
#: Characters of arguments that such a call has at most.
_SHORT_CALL = 8_192


class Workflows:
    """The workflows of one actor system. observer, launchers: may be replaced."""

    def __init__(self, system: Any) -> None:
        self.observer = Telemetry(None)
        self.launchers = Launchers()
        self.courier = Courier(system)
        #: Whether all members know the receipts of steps.
        self.has_receipts: Callable[[], bool] = lambda: False
        self.is_draining = False
        #: For the steps that need a turn of their own actor, and for those that lock another one.
        self.turns, self.locks = Admission(1, 1), Admission(4, 8)
        #: How many steps wait for actors or use them.
        self.steps = 0
        self._pace, self._paced = asyncio.Lock(), 0
        #: By call: the future for which it will wait once its turn has ended.
        self.waits: dict[object, asyncio.Future[_View | None]] = {}
        self._system = system

    def runs_of(self, turns: Turns) -> Runs:
        """Return the runs of an activation, to any thread."""
        with turns.activation.buffer.lock:
            if turns.runs is None:
                turns.runs = Runs(self, self._system, turns)
        return cast(Runs, turns.runs)

    def _active(self) -> Iterator[Runs]:
        for cell in list(self._system._cells.values()):
            if (runs := _runs_in(cell)) is not None:
                yield runs

    @property
    def executions(self) -> int:
        """How many runs are in memory."""
        return sum(len(runs.executions) for runs in self._active())

    @property
    def backlog(self) -> int:
        """How many steps wait in memory for an actor."""
        return self.turns.waiting + self.locks.waiting

    async def _give_way(self) -> None:
        """Let one launcher go on in each round of the event loop, so that a burst leaves room for other calls."""
        self._paced += 1
        try:
            async with self._pace:
                await asyncio.sleep(0)
        finally:
            self._paced -= 1

    def is_working(self, cell: Cell) -> bool:
        """Return whether the end of an actor would interrupt a step."""
        return (runs := _runs_in(cell)) is not None and any(one.has_attempts for one in runs.executions.values())

    def is_awaited(self, cell: Cell) -> bool:
        """Return whether a caller waits for a run of an actor, or a long run waits in memory."""
        return (runs := _runs_in(cell)) is not None and bool(runs.waiters or runs.executions)

    def drain(self) -> None:
        """Let the running steps end, begin no others, and send waiting callers to other nodes."""
        self.is_draining = True
        for runs in self._active():
            runs.release_waiters()
            for execution in runs.executions.values():
                execution.poke()

    async def serve(self, cell: Cell, call: ActorCall, give: Callable[[object, str], _Result]) -> _Result:
        """Run a call of a workflow, or one of those that `workflow_calls` adds. It waits without a turn."""
        name, _, operation = call.method.partition("$")
        if call.transaction is not None and operation in ("", "wait"):
            cell.life.close_unused()
            reason = "is a workflow, for which a transaction cannot wait: `launch` it instead"
            raise refusal(name, cell.actor_type.name, reason, Status.FAILED_PRECONDITION)
        if not operation:
            return give(await self._call(cell, call), "the result")
        cell.workflow_calls += 1
        if operation == "wait" and self.is_draining:
            cell.life.close_unused()
            raise DrainingError("the node is shutting down: wait for the run on another one")
        if operation == "wait":
            call.is_delayed = partial(_is_delayed, cell, call, call.arguments)
        try:
            may_pass = not cell.mailbox.is_idle and call.transaction is None
            if may_pass and (asked := _urgent_request(call)) is not None:
                result = await _run_or_pass(cell, call, give, asked)
            else:
                result = await serving.run_saved(cell, call, give, None)
            if (end := self.waits.get(call)) is None:
                is_launch = operation == "start" and call.transaction is None
                if is_launch and self.backlog >= _LONG_BACKLOG and self._paced < _MOST_PACED:
                    with suppress(TimeoutError, OrbitError):  # the run is accepted, and its launcher must hear that
                        async with asyncio.timeout(min((call.deadline - cell.loop.time()) / 4, _LONGEST_PACE)):
                            await _while_running(call, self._give_way())
                if call.method == WORKFLOW and (runs := _runs_in(cell)) is not None:
                    runs.rest()
                return result
            patience = min((call.deadline - cell.loop.time()) / 2, _LONGEST_WAIT if operation == "wait" else _PATIENCE)
            timer = cell.loop.call_later(max(patience, 0.01), _release, end, context=Context())
            try:
                view = await _while_running(call, end)
            finally:
                timer.cancel()
            return result if view is None else give(view, "the result")
        finally:
            call.is_delayed = None
            if (end := self.waits.pop(call, None)) is not None:
                end.cancel()

    async def _call(self, cell: Cell, call: ActorCall) -> Json:
        """Start a run for a caller that knows only the method's name, and return its result."""
        name = call.method
        target = Target(self._system, cell.reference, cell.actor_type.methods[name])
        text = render_arguments(call.arguments) if isinstance(call.arguments, tuple) else call.arguments
        delivery = delivery_of(call.id)
        origin = call.identify() if delivery is None else str(delivery)
        id = _digest(origin, name) if origin and not key_mark(call.id) else None
        arguments = text if isinstance(text, str) else text.decode(errors="replace")
        if delivery is not None:  # its class may have changed since it was scheduled
            target.method.take(parse_arguments(arguments), UNSTAMPED)

        async def run() -> Json:
            key = start_id(call.id, name, None, arguments) if key_mark(call.id) else ""
            view = await target.start(id, arguments, key, waits=delivery is None)
            if delivery is not None:  # nobody waits for a scheduled call
                return None
            if view["status"] not in ENDED:
                view = await target.end_of(view["id"])
            if view["status"] != "completed":
                raise failure_of(view, ())
            return parse_result(view["result"])

        try:
            call.refuse_circle()
            return await _while_running(call, run())
        finally:
            cell.life.close_unused()


def _urgent_request(call: ActorCall) -> _Urgent | None:
    """Return what a call asks, if somebody waits to see or stop a run."""
    name, _, operation = call.method.partition("$")
    if operation in ("start", "wait") or call.size > _SHORT_CALL or delivery_of(call.id):
        return None
    with suppress(OrbitError):  # its turn reports that
        arguments = call.arguments if isinstance(call.arguments, tuple) else parse_arguments(call.arguments)
        match [*arguments] if call.method == WORKFLOW else [operation, *arguments]:
            case ["status" | "cancel" | "terminate" as asked, id, *flag]:
                return str(asked), None if call.method == WORKFLOW else name, id, any(flag)
            case ["child", _, id, _, _, True | "terminate" as how]:
                return "cancel" if how is True else "terminate", None, id, False
    return None


async def _run_or_pass(cell: Cell, call: ActorCall, give: Callable[[object, str], _Result], asked: _Urgent) -> _Result:
    """Run such a call in its turn, or without one if a step keeps the actor for long."""
    operation, method, id, is_repeat = asked
    plain_id = str(id[0] if isinstance(id, list) and id else id)
    passed, runs = OverloadedError("a step holds the actor"), None
    timer: asyncio.TimerHandle

    def look() -> None:
        nonlocal timer, runs
        runs = _runs_in(cell)
        if not (runs and runs.may_pass(operation, plain_id, is_repeat=is_repeat) and call.take_turn(passed)):
            timer = cell.loop.call_later(_BEHIND_STEP, look)

    timer = cell.loop.call_later(_BEHIND_STEP, look, context=Context())
    try:
        return await serving.run_saved(cell, call, give, None)
    except OverloadedError as error:
        if error is not passed:
            raise
    finally:
        timer.cancel()
    return give(await _while_running(call, cast(Runs, runs).serve_beside(operation, method, id)), "the result")


async def _while_running(call: ActorCall, work: Awaitable[_Result]) -> _Result:
    """Await work for a call that holds no turn, until the call is cut off or expires."""
    call.enter(RUNNING)
    try:
        return await work
    except asyncio.CancelledError as error:
        if call.was_cut() and call.ending is not None:
            raise call.ending from error
        raise


def _is_delayed(cell: Cell, call: ActorCall, arguments: JsonText | tuple[Json, ...]) -> bool:
    """Return whether load delays the run that a call awaits. Its id is the first argument."""
    try:
        id = next(iter(arguments if isinstance(arguments, tuple) else parse_arguments(arguments)), None)
    except OrbitError:  # the call fails in its turn
        return False
    if (runs := _runs_in(cell)) is None or not isinstance(id, str):
        return call.is_waiting
    if (execution := runs.executions.get(id)) is not None and execution.under_way:
        return any(attempt.is_delayed for attempt in execution.under_way)
    return id in runs.queued or call.is_waiting


def _release(end: asyncio.Future[_View | None], view: _View | None = None) -> None:
    """End the wait of a caller. Without a view, it asks again."""
    if not end.done():
        end.set_result(view)


def _runs_in(cell: Cell) -> Runs | None:
    return None if cell.durable is None else cast("Runs | None", cell.durable.turns.runs)


def _digest(*parts: object) -> str:
    return sha256(repr(parts).encode()).hexdigest()[:32]


class Runs:
    """The runs of one activation.

    executions, waiters: by the id of their run. savers: by token, what a step's transaction does as its last call.
    """

    def __init__(self, workflows: Workflows, system: Any, turns: Turns) -> None:
        self.system = system
        self.now = turns.records.now
        self.is_closed = False  # the activation has ended, or ends now
        self.executions: dict[str, Execution] = {}
        self.waiters: dict[str, dict[asyncio.Future[_View | None], None]] = {}
        self.queued: set[str] = set()  # the runs with waiters that are queued
        self.savers: dict[str, Callable[[], Awaitable[None]]] = {}
        self.workflows = workflows
        self.cell, self.turns, self.rows = turns.host, turns, RunRows(turns)
        self.receipts = Receipts(turns)
        self.spreading: dict[tuple[str, str], list[Callable[[], object]]] = {}  # see `Steering.spread`
        self.step_in_turn = ""  # the key of the step that holds the actor
        self.stopping: dict[str, set[str]] = {}  # by run, the operations of `stop_soon`
        self.tasks = Tasks()
        self.reports: dict[Ticket, object] = {}  # a token for each open `Queueing.report`; None: its run has begun
        self._is_called = False  # a turn that empties the inbox will follow
        self._is_saving = False  # `save` runs its function without a turn

    # ------------------------------------------------------------ turns for executions

    async def turn(self, work: Callable[[ActorCall], Awaitable[Json]], *, is_durable: bool = False) -> Json:
        """Do work in a turn of this activation, and return its result. Raises OrbitError, or Moved.

        is_durable: also wait for its commit, and run it again if a transaction of it must yield.
        """
        cell, in_flight = self.cell, self.cell.around.in_flight
        has_begun = False

        def begin() -> Awaitable[Json]:
            nonlocal has_begun
            has_begun = True
            if self.is_closed:  # the cell has another activation by now
                call.refused = Moved("the actor was deactivated")
                raise call.refused
            return work(call)

        while True:
            self.turns.commits.check_alive()
            call = ActorCall(self.system, cell.reference, WORKFLOW)
            call.arguments, call.loop, call.deadline = (begin,), cell.loop, math.inf  # type: ignore[assignment]
            try:
                in_flight.add(call, is_begun=True)
                try:
                    cell.workflow_calls += 1
                    return await (serving.run_saved if is_durable else serving.run_turn)(cell, call, json_copy, None)
                finally:
                    in_flight.remove(call)
            except OverloadedError:
                if has_begun:
                    raise
            await asyncio.sleep(_PAUSE)

    async def save(self, write: Callable[[], None], *, is_durable: bool = False) -> None:
        """Like `turn`, for work that reads no rows and never waits. That needs no turn while the actor is idle."""
        turns, activation = self.turns, self.turns.activation

        async def in_turn(_: object) -> None:
            write()

        is_idle = self.cell.mailbox.is_idle
        if not (FAST and is_idle and turns.commits.is_alive and turns.may_commit_alone()) or turns.commits.is_congested:
            await self.turn(in_turn, is_durable=is_durable)
            return
        self._is_saving = True
        try:
            write()
        except BaseException:
            activation.roll_back()
            raise
        finally:
            self._is_saving = False
        if activation.has_written():
            activation.keep(activation.state)
            turns.commits.add(activation.change())
        if is_durable:
            await self.saved()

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

    def guard(self, id: str, since: int) -> None:
        """Schedule the recovery of a run. since: when it began to run."""
        now = self.now()
        backlog = self.workflows.backlog * _PER_WAITING
        self.schedule_run("recover", id, now + max(min((now - since) // 2, _LONGEST_LOOK), _FIRST_LOOK, backlog))

    def halt(self, run: RunRow) -> None:
        """Save that an open run has paused or ended, as its status says. Nothing else may. `announce` must follow."""
        run.due, run.waits, run.children, run.look = 0, [], [], 0
        if run.status == "paused":
            self.schedule(f"workflow {run.id}", 0, "resume", run.id)  # see `is_paused_run`
        else:
            run.ended = self.now()
            run.due = first_time(run.ended, keep_of(self.cell.actor_type.methods.get(run.method)), None, "")
            if len(run.arguments.encode()) + len(run.result.encode()) > LARGEST_RUN_VALUE:
                run.arguments = ""
            self.schedule_run("expire", run.id, run.due)
        if run.status == "failed":
            self.schedule(FAILED_RUN + run.id, FAILED_RUN_DUE, "expire", run.id, run.due)
        self.rows.save(run)
        tell_parents(self, run, [run.parent, *run.followers])

    def note_cancellation(self, run: RunRow, how: str) -> None:
        """Put into a run's row that it ends without a result. how: completes "run 1 was"."""
        reason = f"run {quote(run.id)!r} was {how}"
        run.status, run.raised = "cancelled", ""
        run.problem = InvocationFailed.of(run.method, self.cell.actor_type.name, reason).message

    # ------------------------------------------------------------ calls that pass a step

    def may_pass(self, operation: str, id: str, *, is_repeat: bool = False) -> bool:
        """Return whether a step holds the actor, and a call can keep its promise without a turn."""
        if not self.step_in_turn or self.is_closed or not self.cell.may_run():
            return False
        if is_repeat:  # the first request may have been rolled back
            return operation in self.stopping.get(id, ()) and self.may_pass(operation, id)
        execution = self.executions.get(id)
        return operation == "status" or (execution is not None and execution.is_alone and self.workflows.has_receipts())

    async def serve_beside(self, operation: str, method: str | None, id: Any) -> _View:
        """Answer from the saved row. The step is not interrupted, since its calls may have had their effects."""
        await self.saved()
        id, *callers = id if isinstance(id, list) and len(id) == 2 else [id]
        found = await saved_run(self.turns.records, self.cell.reference, id := run_id(id))
        for caller in callers:
            _check_launcher(found, caller)
        run = self._expect(found, id, method)
        if operation == "status":
            return await self._status(run)
        if operation not in self.stopping.get(id, ()):
            await self.receipts.commit(run, operation, ChangeSet(()), self.step_in_turn)
            self.stop_soon(run, operation)
        return run.view() | {"is_spreading": not self.may_pass(operation, id)}

    def stop_soon(self, run: RunRow, operation: str) -> None:
        """Exchange the receipt for "cancel" or "terminate" in a turn. Until then the run begins nothing."""

        async def steer(_: object) -> None:
            self.record(receipt_name(run, operation))
            if (found := await self.rows.run(run.id)) is not None and found.uid == run.uid:
                await Steering(self).steer(operation, found, is_repeat=True)

        async def work() -> None:
            while not self.is_closed:
                with suppress(OrbitError):
                    await self.turn(steer)
                    break
                await asyncio.sleep(_BEHIND_STEP)
            operations.remove(operation)
            if not operations:
                del self.stopping[run.id]
            tell()

        def tell() -> None:
            if (execution := self.executions.get(run.id)) is not None:
                execution.expect_stop()

        if not self.is_closed and operation not in (operations := self.stopping.setdefault(run.id, set())):
            operations.add(operation)
            Context().run(self.tasks.spawn, work(), f"{operation} a run of {self.cell.reference}")
            tell()

    # ------------------------------------------------------------ calls, each in its turn

    async def serve_caller(
        self, operation: str, method: str, id: Any, arguments: Any = None, waits: Any = False
    ) -> _View:
        """Serve one of the calls that a workflow adds to its actor."""
        call = cast(ActorCall, current_call.get())
        with _for_caller(method, self.cell.actor_type.name):
            if isinstance(id, list) and len(id) == 2:  # see `check_invocation`
                id, caller = id
                _check_launcher(None if id is None else await self.rows.run(run_id(id)), caller)
            if operation == "start":
                place, waits = (waits, False) if isinstance(waits, dict) else (None, waits)  # see `Target.start`
                run = await self.start(method, None if id is None else run_id(id), arguments, key=call.id, place=place)
                # A repeated call may be on probation, which must end soon.
                waits = waits and call.transaction is None and call.attempt in (Attempt.FIRST, Attempt.KEYED)
            else:
                run, waits = await self._find(run_id(id), method), operation == "wait"
            is_repeat = arguments is True and operation in ("cancel", "terminate") and run.status != "cancelled"
            if is_repeat and (operation == "terminate" or not await self.rows.is_cancelled(run)):
                return run.view()  # the first request was rolled back
            if operation in ("cancel", "resume", "retry", "terminate"):
                await Steering(self).steer(
                    "force" if operation == "retry" and arguments is True else operation,
                    run,
                    is_repeat=arguments is True,
                )
                if call.method != f"{method}${operation}" or call.transaction is not None:
                    return run.view() | {"is_spreading": True}
                return Steering(self).spread(operation, run.id, run.view())
        if waits and run.status not in ENDED and not self.workflows.is_draining:
            self._add_waiter(call, run.id)
            call.is_delayed = partial(_is_delayed, self.cell, call, (run.id,))
            if run.status == "queued":
                self.queued.add(run.id)
        return await self._status(run) if operation == "status" else run.view()

    async def _status(self, run: RunRow) -> _View:
        if run.status == "queued":
            return run.view() | {"problem": await Queueing(self).problem(run)}
        if run.status == "running" and (execution := self.executions.get(run.id)) is not None:
            run.problem = next(filter(None, (one.problem for one in [*execution.under_way])), run.problem)
            if run.id in self.stopping:
                run.problem = f"it stops once its actor's running step has ended; {run.problem}".removesuffix("; ")
        elif run.waits_for_children and not run.problem.startswith("the step"):
            findings = await look_at(self, [ChildRun(*child) for child in run.children])
            run.problem = next((one.problem for one in findings if one.problem), "")
        return run.view()

    async def serve(self, operation: Any, *arguments: Any) -> Any:
        """Serve a call of WORKFLOW. An execution gives a function instead of an operation's name."""
        if callable(operation):
            return await operation()
        match operation, *arguments:
            case "cancel" | "resume" | "retry" | "force" | "terminate", str(id), *again:
                with _for_caller(operation, self.cell.actor_type.name):
                    await Steering(self).steer(operation, run := await self._find(id, None), is_repeat=bool(again))
                return Steering(self).spread(operation, id, run.view())
            case "wake" | "recover" | "expire", str(id):
                await self._when_due(id, was_lost=operation == "recover")
            case "grant", list(ticket):
                if news := await Queueing(self).take_slot(Ticket(*ticket)):
                    return news
            case ("inbox",):
                await self.distribute()
            case "signal", str(id), str(name), view:
                await Steering(self).hear_of_child(id, name, view)
            case "child", str(method), str(id), _, list(parent), True | "terminate" as how:
                return await Steering(self).stop_child(method, id, parent, "cancel" if how is True else how)
            case "child", str(method), str(id), str(text), list(parent), False | "retry" | "force" as how, *more:
                await Steering(self).start_child(method, id, text, parent, *more, retry=how or "")
            case "children", str(id), str(how), int(first):
                if (found := await self.rows.run(id)) is not None:
                    await stop_children(self, found, how, first)
            case "schedule", *proposal:
                with _for_caller(operation, self.cell.actor_type.name):
                    return await take_proposal(self.rows, self.start, proposal)
            case "once", str(key), str(method), list(values):
                return await self._call_once(key, method, values)
            case "receipt" | "stop", str(id), _ if not await self.rows.is_open(id):
                pass
            case "save", str(token) if token in self.savers:
                await self.savers[token]()
            case _:
                raise InvocationFailed.because(f"this activation cannot do {quote(repr(operation))}")
        if not self.turns.activation.version and not open_runs(self.turns):
            del self.cell.instance.state  # else the call's answer would bring a deleted actor back
        return None

    async def _call_once(self, key: str, name: str, values: list[Json]) -> Json:
        """Serve the call of a step, or a scheduled one, that has an idempotency key. key: its `keyed_id`."""
        cell, outer = self.cell, cast(ActorCall, current_call.get())
        with _for_caller(name, cell.actor_type.name):
            method = cell.actor_type.method(name)
            if is_workflow(method.function):
                if outer.transaction is not None:
                    raise InvocationFailed.because("is a workflow: give the step the method of its class's proxy")
                await self.start(name, None, text := render_arguments(values), key=start_id(key, name, None, text))
                return None
            work = method.function(cell.instance, *method.take(values, None if outer.transaction else UNSTAMPED))
        call = ActorCall(self.system, cell.reference, name)
        call.id, call.attempt = key, Attempt.KEYED
        try:
            return method.write_result(await cast(Any, cell.durable).within_turn(call, method, work), json_copy)
        except Exception as error:
            if isinstance(error, TransactionAborted):
                raise
            outer.refused = told = serving.told(cell, call, error) or error
            raise told from error.__cause__

    async def _find(self, id: str, method: str | None) -> RunRow:
        return self._expect(await self.rows.run(id), id, method)

    def _expect(self, run: RunRow | None, id: str, method: str | None) -> RunRow:
        if run is None:
            problem = f"{quote(str(self.cell.reference))} has no run {quote(id)!r}, or it has expired"
            raise RunNotFound(problem)
        return _of_method(run, method)

    async def start(
        self,
        method: str,
        id: str | None,
        arguments: str,
        parent: list[str] | None = None,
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
            return _of_method(run, method)
        if id is not None and (run := await self.rows.run(id)) is not None:
            return _of_method(run, method)
        called = self.cell.actor_type.method(method)
        if not is_workflow(called.function) or not isinstance(arguments, str):
            raise InvocationFailed.because(f"`{method}` is no workflow, or its arguments are no text")
        taken = called.take(values := parse_arguments(check_size(arguments, "the arguments of a run")))
        if not parent and any(called.stamps(values)):  # with the defaults of the fields that the caller has left out
            values = parse_arguments(arguments := check_size(arguments_for(called, taken), "the arguments of a run"))
        now = self.now()
        uid = _digest(reference, id, activation.new_name(), now)
        text = render_arguments(values) if "\n" in arguments else arguments
        run = RunRow(id or uid, method, uid[:16], text, created=now, began=now, parent=parent or [], launcher=launcher)
        run.key = key
        run.stamps = [BLANK if parent and stamp == INPUT else stamp for stamp in called.stamps(values)]
        run.defaults, run.has_order = defaults_of(called, len(values)), True
        if queue_of(called):
            await Queueing(self).enter(run, place, is_new=True)
            self.rows.add(run)
            return run
        self.guard(run.id, now)
        self.rows.add(run)
        self._begin(run.id, is_new=True)
        self.workflows.observer.run_changed(reference, run)
        return run

    async def _when_due(self, id: str, *, was_lost: bool) -> None:
        """Serve a run's scheduled call. What it is for follows from the run, since the call may be outdated."""
        if id in self.executions:
            self.wake(id)
        elif (run := await self.rows.run(id)) is None:
            self.record(FAILED_RUN + id)  # its actor was deleted
        elif run.status == "paused":
            pass
        elif run.status == "queued":
            await Queueing(self).look(run)
        elif run.status not in ENDED:
            self.wake(id, was_lost=was_lost and run.status == "running")
        elif run.due > self.now() + _INBOX_DELAY or not await self.rows.purge(run):
            self.schedule_run("expire", id, run.due)
        else:
            if run.status == "failed":
                self.record(FAILED_RUN + run.id)
            if isinstance(self.turns.state.value, NoState) and await self.rows.is_all_gone():
                del self.cell.instance.state

    def wake(self, id: str, *, was_lost: bool = False, signal: str = "") -> None:
        """Have a run go on, and look for a signal of this name."""
        if (execution := self.executions.get(id)) is None:
            self.guard(id, self.now())
            self._begin(id, was_lost=was_lost)
        else:
            self.guard(id, execution.since)
            execution.poke(CANCEL if execution.is_parked else None)
        if signal and (execution := self.executions.get(id)) is not None:
            execution.poke(signal)

    def _begin(self, id: str, *, is_new: bool = False, was_lost: bool = False) -> None:
        """Begin an execution. Its first turn follows this one, and so sees whether this one has taken effect."""
        if get_ident() != self.turns.thread:
            self.cell.loop.call_soon_threadsafe(self._begin, id, context=Context())
        elif id not in self.executions and not self.is_closed:
            self.queued.discard(id)
            self.executions[id] = Execution(self, id, is_new=is_new, was_lost=was_lost)

    # ------------------------------------------------------------ signals

    def send(self, signal: Signal) -> None:
        """Send a signal if the running method succeeds, from any thread. Raises OrbitError."""
        signal.at = self.now()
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
            elif (run := await self.rows.run(id)) is not None and _is_woken(run, name):
                if len(self.executions) < _MOST_WOKEN or run.status == "paused":
                    self.wake(id)
                else:
                    self.schedule_run("wake", id, self.now())
        if self.rows.inbox:
            self.schedule(_INBOX, self.now() + _INBOX_DELAY, "inbox")
            self._call_for_inbox()
        else:
            self.turns.schedule(_INBOX)

    # ------------------------------------------------------------ callers that wait

    def _add_waiter(self, call: ActorCall, id: str) -> None:
        def remove(_: object) -> None:
            del self.waiters[id][end]
            if not self.waiters[id]:
                del self.waiters[id]
                self.queued.discard(id)

        end = self.workflows.waits[call] = self.cell.loop.create_future()
        self.waiters.setdefault(id, {})[end] = None
        end.add_done_callback(remove, context=Context())

    def announce(self, run: RunRow, *, is_durable: bool = True) -> None:
        """Tell telemetry, its queue and callers what `halt` has saved. Until that is durable, callers ask again."""
        for end in self.waiters.get(run.id, ()) if run.status in ENDED else ():
            _release(end, run.view() if is_durable else None)
        self.workflows.observer.run_changed(self.cell.reference, run)
        if run.ticket and is_durable:
            self.workflows.courier.tell("end", Ticket(*run.ticket))
        elif run.ticket:
            Queueing(self).report(Ticket(*run.ticket))

    def release_waiters(self) -> None:
        """Have the callers that wait ask again."""
        for ends in self.waiters.values():
            for end in ends:
                _release(end)

    # ------------------------------------------------------------ the end of the activation

    def rest(self) -> None:
        """Deactivate an actor that has nothing to do, and that only its workflows have used."""
        cell = self.cell
        if (
            self.executions
            or self.waiters
            or self.spreading
            or self.reports
            or self._is_called
            or self.is_closed
            or cell.life.has_subscribers
        ):
            return
        if cell.calls <= cell.workflow_calls and cell in cell.around.places.idle and cell.may_run():
            cell.life.retire()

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


def _check_launcher(run: RunRow | None, caller: Any) -> None:
    if run is not None and not run.is_launched_by(caller):
        problem = f"{quote(str(caller))} has not launched run {quote(run.id)!r}, and has `own_runs`"
        raise AuthenticationError(problem, code=Status.PERMISSION_DENIED)


def _of_method(run: RunRow, method: str | None) -> RunRow:
    if method not in (None, run.method):
        raise InvocationFailed(f"run {quote(run.id)!r} is one of `{run.method}`", code=Status.ALREADY_EXISTS)
    return run


def _is_woken(run: RunRow, signal: str) -> bool:
    if run.status == "paused":
        return signal == CANCEL
    return run.status == "running" or signal.startswith("\0") or signal in run.waits or len(run.waits) >= MOST_WAITS


@contextmanager
def _for_caller(method: str, owner: str) -> Iterator[None]:
    """Give the caller an error about its request with its own status, instead of as a failure of the method."""
    try:
        yield
    except OrbitError as error:
        told = error
        if isinstance(error, InvocationFailed):
            told = type(error).of(method, owner, error.reason)
            told.code, told.executed = error.code, Executed.NO
        cast(ActorCall, current_call.get()).refused = told
        raise told from None
