"""The workflows of a node: what their calls do before and after their turns, and what all actors' runs share."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar, cast

from orbit_lite._actors.backlog.admission import Admission
from orbit_lite._actors.call import RUNNING, ActorCall
from orbit_lite._actors.calls import serving
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._actors.definition import Catalog
from orbit_lite._actors.idempotency import key_mark
from orbit_lite._actors.mailbox import MailboxState
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.queues.batcher import Batcher
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.runs.states import ENDED
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._actors.workflows.catalog import WorkflowCatalog
from orbit_lite._actors.workflows.control.operations import Operations
from orbit_lite._actors.workflows.control.stopping import Stop
from orbit_lite._actors.workflows.deadlocks import RunDeadlockDetector
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.handle import Target, failure_of, start_id
from orbit_lite._actors.workflows.launchers import Launchers
from orbit_lite._actors.workflows.service import Runs, release, short_digest
from orbit_lite._actors.workflows.telemetry import Telemetry
from orbit_lite._runtime.program import program_digest
from orbit_lite._values.arguments import parse_arguments, parse_result, render_arguments
from orbit_lite._values.changes.stamps import UNSTAMPED
from orbit_lite._values.methods import refusal
from orbit_lite.errors import (
    DrainingError,
    OrbitError,
    OverloadedError,
    Status,
)
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model._actor_text import actor_to_text
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import delivery_of

_Result = TypeVar("_Result")
_View = dict[str, Any]

#: Most seconds for which a call waits for the end of a run. Unlike a `wait`, a `start` cannot be repeated for ever.
_PATIENCE, _LONGEST_WAIT = 1.0, 43_200.0
#: Waiting steps from which the answers to launchers are spaced out, and about how many launches then run at once.
_LONG_BACKLOG, _LAUNCHES = 100, 4
#: Seconds between two such answers, at least and at most. One that would wait for longer than the last goes at once.
_SHORTEST_GAP, _LONGEST_GAP, _LONGEST_PACE = 0.0005, 0.01, 1.0
#: Seconds after which a call that asks about a run, or stops it, passes the call that holds the actor.
_HELD = 0.5
#: Characters of arguments that such a call has at most.
_SHORT_CALL = 8_192


def note_programs(catalog: Catalog, declared: WorkflowCatalog) -> None:
    """Take the program's digest for each type with workflows, now and when a type is registered.

    Any later, the digest would depend on what the steps have imported, or on files that are not running yet.
    """

    def note() -> None:
        for name, hosted in catalog.types.items():
            has_workflows = any(is_workflow(method.function) for method in hosted.methods.values())
            if has_workflows and name not in declared.programs:
                declared.programs[name] = program_digest(hosted.cls)

    catalog.watchers[note] = None
    note()


class Workflows:
    """The workflows of one actor system. observer, launchers: may be replaced."""

    #: For the methods that `workflow_calls` adds, which clients load without the engine.
    operations = Operations

    def __init__(
        self,
        system: ActorCaller,
        cells: Mapping[AddressableReference, Cell],
        declared: WorkflowCatalog,
        deadlocks: RunDeadlockDetector,
        batcher: Batcher,
    ) -> None:
        self.declared = declared
        self.deadlocks = deadlocks
        self._cells = cells
        self.observer = Telemetry(None)
        self.launchers = Launchers()
        self.batcher = batcher
        #: Whether all members know the receipts of steps.
        self.has_receipts: Callable[[], bool] = lambda: False
        #: Whether all members replay the rows of `STEPS_VERSION`.
        self.is_upgraded: Callable[[], bool] = lambda: True
        self.is_draining = False
        #: Differs wherever the code of the workflows may.
        self.deploy = secrets.token_hex(4)
        #: For the steps that need a turn of their own actor, and for those that lock another one.
        self.turns, self.locks = Admission(1, 1), Admission(4, 8)
        #: How many steps wait for actors or use them.
        self.steps = 0
        self._next_answer = 0.0
        #: By call: the future for which it will wait once its turn has ended.
        self.waits: dict[object, asyncio.Future[_View | None]] = {}
        self._system = system

    def runs_of(self, cell: Cell, turns: Turns) -> Runs:
        """Return the runs of an activation, to any thread."""
        with turns.activation.buffer.lock:
            if turns.attachment is None:
                turns.attachment = Runs(self, self._system, cell, turns)
        return cast(Runs, turns.attachment)

    def _active(self) -> Iterator[Runs]:
        for cell in list(self._cells.values()):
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

    async def _give_way(self, call: ActorCall, began: float) -> None:
        """Hold back the answer to a launcher, so that a burst leaves room for its own steps and for other calls."""
        now = asyncio.get_running_loop().time()
        pause = max(self._next_answer - now, 0.0)
        if pause <= min((call.deadline - now) / 4, _LONGEST_PACE):
            self._next_answer = now + pause + min(max((now - began) / _LAUNCHES, _SHORTEST_GAP), _LONGEST_GAP)
            with suppress(OrbitError):  # the run is accepted, and its launcher must hear that
                await _while_running(call, asyncio.sleep(pause))

    def is_working(self, cell: Cell) -> bool:
        """Return whether the end of an actor would interrupt a step."""
        return (runs := _runs_in(cell)) is not None and any(one.has_attempts for one in runs.executions.values())

    def is_awaited(self, cell: Cell) -> bool:
        """Return whether a caller waits for a run of an actor, or a long run waits in memory."""
        return (runs := _runs_in(cell)) is not None and bool(runs.waiters or runs.executions)

    async def lend(self, call: ActorCall, actor: AddressableReference, run: str) -> None:
        """Let the run that a call awaits here, if any, share the slots of another one. Raises OrbitError."""
        if call.awaited and (cell := self._cells.get(call.reference)) and (runs := _runs_in(cell)):
            waiter = await saved_run(runs.turns.records, actor, run)
            await Queueing(runs).lend(waiter, actor_to_text(call.reference), call.awaited)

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
            cell.lifecycle.close_unused()
            reason = "is a workflow, for which a transaction cannot wait: `launch` it instead"
            raise refusal(name, cell.actor_type.name, reason, Status.FAILED_PRECONDITION)
        if not operation:
            return give(await self._call(cell, call), "the result")
        cell.system_calls += 1
        if operation == "wait" and self.is_draining:
            cell.lifecycle.close_unused()
            raise DrainingError("the node is shutting down: wait for the run on another one")
        if operation == "wait" and call.is_accepted:
            with suppress(OrbitError, IndexError):  # the call fails in its turn
                given = call.arguments if isinstance(call.arguments, tuple) else parse_arguments(call.arguments)
                call.awaited = str(given[0])
        began = cell.loop.time()
        try:
            may_pass = not cell.mailbox.is_idle and call.transaction is None
            if may_pass and (asked := _urgent_request(call)) and (asked.operation == "status" or self.has_receipts()):
                result = await self._run_or_pass(cell, call, give, asked)
            else:
                result = await serving.run_saved(cell, call, give, None)
            if (end := self.waits.get(call)) is None:
                if operation == "start" and call.transaction is None and self.backlog >= _LONG_BACKLOG:
                    await self._give_way(call, began)
                if call.method == WORKFLOW and (runs := _runs_in(cell)) is not None:
                    runs.rest()
                return result
            patience = min((call.deadline - cell.loop.time()) / 2, _LONGEST_WAIT if operation == "wait" else _PATIENCE)
            timer = cell.loop.call_later(max(patience, 0.01), release, end, context=Context())
            try:
                view = await _while_running(call, end)
            finally:
                timer.cancel()
            if view is None and operation == "wait" and call.is_accepted and not self.is_draining:
                await _while_running(call, asyncio.sleep(_PATIENCE))  # here, as a pause of `end_of` would count
            return result if view is None else give(view, "the result")
        finally:
            call.awaited = ""
            if (end := self.waits.pop(call, None)) is not None:
                end.cancel()

    async def _run_or_pass(self, cell: Cell, call: ActorCall, give: Callable[..., _Result], asked: Stop) -> _Result:
        """Run an urgent call in its turn, or without one if steps or one other call keep the actor for long."""
        passed, runs = OverloadedError("the actor is held"), None
        timer: asyncio.TimerHandle

        def look(served: int) -> None:
            nonlocal timer, runs
            is_open = cell.mailbox.state in (MailboxState.BUSY, MailboxState.LOCKED)
            runs = None if cell.durable is None or not is_open else self.runs_of(cell, cell.durable.turns)
            is_held = runs is not None and not runs.is_closed and (runs.step_in_turn or cell.calls == served)
            if not (is_held and cell.may_run() and call.take_turn(passed)):
                timer = cell.loop.call_later(_HELD, look, cell.calls)

        timer = cell.loop.call_later(_HELD, look, cell.calls, context=Context())
        try:
            return await serving.run_saved(cell, call, give, None)
        except OverloadedError as error:
            if error is not passed:
                raise
        finally:
            timer.cancel()
        method = None if call.method == WORKFLOW else call.method.partition("$")[0]
        view = await _while_running(call, Operations(cast(Runs, runs)).serve_beside(call, method, asked))
        return give(view, "the result")

    async def _call(self, cell: Cell, call: ActorCall) -> Json:
        """Start a run for a caller that knows only the method's name, and return its result."""
        name = call.method
        target = Target(self._system, cell.reference, cell.actor_type.methods[name])
        text = render_arguments(call.arguments) if isinstance(call.arguments, tuple) else call.arguments
        delivery = delivery_of(call.id)
        origin = call.identify() if delivery is None else str(delivery)
        id = short_digest(origin, name) if origin and not key_mark(call.id) else None
        arguments = text if isinstance(text, str) else text.decode(errors="replace")
        if delivery is not None:  # its class may have changed since it was scheduled
            target.method.take(parse_arguments(arguments), UNSTAMPED)

        async def run() -> Json:
            key = start_id(call.id, name, None, arguments) if key_mark(call.id) else ""
            view = await target.start(id, arguments, key, waits=delivery is None)
            if delivery is not None:  # nobody waits for a scheduled call
                return None
            if view["status"] not in ENDED:
                call.awaited = view["id"]
                view = await target.end_of(view["id"])
            if view["status"] != "completed":
                raise failure_of(view, ())
            return parse_result(view["result"])

        try:
            call.refuse_circle()
            return await _while_running(call, run())
        finally:
            cell.lifecycle.close_unused()


def _urgent_request(call: ActorCall) -> Stop | None:
    """Return what a call asks, if somebody waits to see or stop a run."""
    operation = call.method.partition("$")[2]
    if operation in ("start", "wait") or call.size > _SHORT_CALL or delivery_of(call.id):
        return None
    with suppress(OrbitError):  # its turn reports that
        arguments = call.arguments if isinstance(call.arguments, tuple) else parse_arguments(call.arguments)
        match [*arguments] if call.method == WORKFLOW else [operation, *arguments]:
            case ["status" | "cancel" | "terminate" as asked, id, *flag]:
                return Stop(cast(str, id), str(asked), any(flag))
            case ["child", method, str(id), _, parent, True | "terminate" as how, *times]:
                came = cast(int, times[0]) if times else 0
                return Stop(id, "cancel" if how is True else "terminate", child=[method, parent], came=came)
    return None


async def _while_running(call: ActorCall, work: Awaitable[_Result]) -> _Result:
    """Await work for a call that holds no turn, until the call is cut off or expires."""
    call.enter(RUNNING)
    try:
        return await work
    except asyncio.CancelledError as error:
        if call.was_cut() and call.ending is not None:
            raise call.ending from error
        raise


def _runs_in(cell: Cell) -> Runs | None:
    return None if cell.durable is None else cast("Runs | None", cell.durable.turns.attachment)
