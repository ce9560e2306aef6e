"""Serves the calls about runs: those of callers, and those of WORKFLOW, which nodes make."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, cast

from orbit_lite._actors.call import ActorCall, current_call
from orbit_lite._actors.calls import serving
from orbit_lite._actors.runs.links import Parent, Ticket
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.runs.rows import RunRow
from orbit_lite._actors.runs.spaces import open_runs
from orbit_lite._actors.runs.states import ENDED
from orbit_lite._actors.turns.scope import scope_of
from orbit_lite._actors.workflows.control.schedules import take_proposal
from orbit_lite._actors.workflows.control.steering import Steering
from orbit_lite._actors.workflows.control.stopping import Stop
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.execution.children import look_at, stop_children
from orbit_lite._actors.workflows.execution.queueing import Queueing
from orbit_lite._actors.workflows.handle import run_id, start_id
from orbit_lite._actors.workflows.service import Runs, of_method
from orbit_lite._actors.workflows.stops import STOPPED
from orbit_lite._values.arguments import json_copy, render_arguments
from orbit_lite._values.changes.stamps import UNSTAMPED
from orbit_lite.errors import (
    AuthenticationError,
    Executed,
    InvocationFailed,
    OrbitError,
    RunNotFound,
    Status,
    TransactionAborted,
    quote,
)
from orbit_lite.model import Attempt, Json

_View = Any


class Operations:
    """Each method may raise OrbitError."""

    def __init__(self, runs: Runs) -> None:
        self._runs = runs

    async def serve_beside(self, call: ActorCall, method: str | None, asked: Stop) -> _View:
        """Serve a stop or "status" from the saved row. All other methods run in a turn."""
        runs, given = self._runs, cast(Any, asked.id)
        await runs.saved()
        id, *callers = given if isinstance(given, list) and len(given) == 2 else [given]
        found = await saved_run(runs.turns.records, runs.cell.reference, id := run_id(id))
        for caller in callers:
            _check_launcher(found, caller)
        if asked.operation == "status":
            return await self._status(self._expect(found, id, method))
        view: Any = {} if asked.child else self._expect(found, id, method).view()
        await runs.stops.save(stop := asked._replace(id=id, came=asked.came or runs.arrival(call)))
        return runs.stops.spread(call, stop, view)

    async def serve_caller(
        self, operation: str, method: str, id: Any, arguments: Any = None, waits: Any = False
    ) -> _View:
        """Serve one of the calls that a workflow adds to its actor."""
        runs = self._runs
        call = cast(ActorCall, current_call.get())
        with _for_caller(method, runs.cell.actor_type.name):
            if isinstance(id, list) and len(id) == 2:  # see `check_invocation`
                id, caller = id
                _check_launcher(None if id is None else await runs.rows.run(run_id(id)), caller)
            if operation == "start":
                place, waits = (waits, False) if isinstance(waits, dict) else (None, waits)  # see `Target.start`
                run = await runs.start(method, None if id is None else run_id(id), arguments, key=call.id, place=place)
                # A repeated call may be on probation, which must end soon.
                waits = waits and call.transaction is None and call.attempt in (Attempt.FIRST, Attempt.KEYED)
            else:
                run, waits = await self._find(run_id(id), method), operation == "wait"
            if operation in ("cancel", "resume", "retry", "terminate"):
                await Steering(runs).steer(
                    "force" if operation == "retry" and arguments is True else operation,
                    run,
                    came=runs.arrival(call),
                    is_repeat=arguments is True,
                )
            if operation in ("cancel", "terminate"):
                if call.transaction is not None or scope_of(runs.system) is not None:
                    runs.record(f"{STOPPED}{operation} {run.id}")
                elif call.method == f"{method}${operation}":
                    return runs.stops.spread(call, Stop(run.id, operation, came=runs.arrival(call)), run.view())
                else:  # in a method of the run's own actor
                    return run.view() | {"is_spreading": True}
        if waits and run.status not in ENDED and not runs.workflows.is_draining:
            runs.add_waiter(call, run)
        return await self._status(run) if operation == "status" else run.view()

    async def _status(self, run: RunRow) -> _View:
        runs = self._runs
        if run.status == "queued":
            return run.view() | {"problem": await Queueing(runs).problem(run)}
        if run.status == "running" and (execution := runs.executions.get(run.id)) is not None:
            run.problem = next(filter(None, (one.problem for one in [*execution.under_way])), run.problem)
        elif run.waits_for_children and not run.problem.startswith("the step"):
            findings = await look_at(runs, run.children)
            run.problem = next((one.problem for one in findings if one.problem), "")
        if run.id in runs.stops.pending and run.status not in ENDED:
            run.problem = f"it stops once its actor is free; {run.problem}".removesuffix("; ")
        return run.view()

    async def serve(self, operation: Any, *arguments: Any) -> Any:
        """Serve a call of WORKFLOW. An execution gives a function instead of an operation's name."""
        runs = self._runs
        if callable(operation):
            return await operation()
        call = cast(ActorCall, current_call.get())
        match operation, *arguments:
            case "cancel" | "resume" | "retry" | "force" | "terminate", str(id), *again:
                with _for_caller(operation, runs.cell.actor_type.name):
                    run, came = await self._find(id, None), runs.arrival(call)
                    await Steering(runs).steer(operation, run, came=came, is_repeat=bool(again))
                return runs.stops.spread(call, Stop(id, operation, came=came), run.view())
            case "wake" | "recover" | "expire", str(id):
                await runs.when_due(id, was_lost=operation == "recover")
            case "grant", list(ticket):
                if news := await Queueing(runs).take_slot(Ticket(*ticket)):
                    return news
            case "claims", str(id):
                await Queueing(runs).drop_claims_if_halted(id)
            case ("inbox",):
                await runs.distribute()
            case "signal", str(id), str(name), view:
                await Steering(runs).hear_of_child(id, name, view)
            case "child", str(method), str(id), _, list(parent), True | "terminate" as how, *times:
                stop = Stop(id, "cancel" if how is True else how, came=min([runs.arrival(call), *times]))
                await Steering(runs).stop_child(id, stop.operation, method, Parent(*parent), came=stop.came)
                return runs.stops.spread(call, stop, {})
            case "child", str(method), str(id), str(text), list(parent), False | "retry" | "force" as how, *more:
                await Steering(runs).start_child(method, id, text, Parent(*parent), *more, retry=how or "")
            case "children", str(id), str(how), int(first):
                if (found := await runs.rows.run(id)) is not None:
                    await stop_children(runs, found, how, first)
            case "schedule", *proposal:
                with _for_caller(operation, runs.cell.actor_type.name):
                    return await take_proposal(runs, proposal)
            case "once", str(key), str(method), list(values):
                return await self._call_once(key, method, values)
            case "stop", str(id), *_:
                if (left := await runs.stops.load(id)) is not None:
                    runs.record(runs.stops.call_for(left))
            case "receipt", str(id), _ if not await runs.rows.is_open(id):
                pass
            case "save", str(token) if token in runs.savers:
                await runs.savers[token]()
            case _:
                raise InvocationFailed.because(f"this activation cannot do {quote(repr(operation))}")
        if not runs.turns.activation.version and not open_runs(runs.turns):
            del runs.cell.instance.state  # else the call's answer would bring a deleted actor back
        return None

    async def _call_once(self, key: str, name: str, values: list[Json]) -> Json:
        """Serve the call of a step, or a scheduled one, that has an idempotency key. key: its `keyed_id`."""
        runs = self._runs
        cell, outer = runs.cell, cast(ActorCall, current_call.get())
        with _for_caller(name, cell.actor_type.name):
            method = cell.actor_type.method(name)
            if is_workflow(method.function):
                if outer.transaction is not None:
                    raise InvocationFailed.because("is a workflow: give the step the method of its class's proxy")
                await runs.start(name, None, text := render_arguments(values), key=start_id(key, name, None, text))
                return None
            work = method.function(cell.instance, *method.take(values, None if outer.transaction else UNSTAMPED))
        call = ActorCall(runs.system, cell.reference, name)
        call.id, call.attempt = key, Attempt.KEYED
        try:
            return method.write_result(await cast(Any, cell.durable).within_turn(call, method, work), json_copy)
        except Exception as error:
            if isinstance(error, TransactionAborted):
                raise
            outer.refused = told = serving.told(cell, call, error) or error
            raise told from error.__cause__

    async def _find(self, id: str, method: str | None) -> RunRow:
        return self._expect(await self._runs.rows.run(id), id, method)

    def _expect(self, run: RunRow | None, id: str, method: str | None) -> RunRow:
        if run is None or run.is_claim:
            problem = f"{quote(str(self._runs.cell.reference))} has no run {quote(id)!r}, or it has expired"
            raise RunNotFound(problem)
        return of_method(run, method)


def _check_launcher(run: RunRow | None, caller: Any) -> None:
    if run is not None and not run.is_launched_by(caller):
        problem = f"{quote(str(caller))} has not launched run {quote(run.id)!r}, and has `own_runs`"
        raise AuthenticationError(problem, code=Status.PERMISSION_DENIED)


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
