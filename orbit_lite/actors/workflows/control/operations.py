"""Serves the requests about an actor's runs: those of callers, and those that nodes make by WORKFLOW."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, cast

from orbit_lite._base.caches import cached_property
from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.calls import serving
from orbit_lite.actors.calls.parameters import bind
from orbit_lite.actors.collections.discovery import NoState
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.runs.failure_flags import failure_flag_of
from orbit_lite.actors.runs.problems import is_retrying_step
from orbit_lite.actors.runs.reading import saved_run, status_of
from orbit_lite.actors.runs.rows import CANCEL, RunRow, RunView
from orbit_lite.actors.runs.spaces import open_runs
from orbit_lite.actors.runs.states import CLUSTER_IS_PAUSED, ENDED, RunState
from orbit_lite.actors.turns.scope import scope_of
from orbit_lite.actors.values.arguments import render_named
from orbit_lite.actors.values.changes.stamps import UNSTAMPED
from orbit_lite.actors.workflows import messages
from orbit_lite.actors.workflows.actions import Action, RunRequest
from orbit_lite.actors.workflows.activation.children import check_children, stop_children
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.actors.workflows.control.dequeuing import Dequeuing
from orbit_lite.actors.workflows.control.retrying import EXPIRY_MARGIN
from orbit_lite.actors.workflows.control.schedules import take_proposal
from orbit_lite.actors.workflows.control.starting import Starter, check_method
from orbit_lite.actors.workflows.control.steering import Steering
from orbit_lite.actors.workflows.control.stopping import Spreading
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.execution.execution import Origin
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.actors.workflows.handle import start_id
from orbit_lite.actors.workflows.keyed_calls import inner_names
from orbit_lite.actors.workflows.messages import Stop
from orbit_lite.actors.workflows.stops import stopped_name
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
from orbit_lite.model import AddressableReference, Attempt, Json
from orbit_lite.model.records import FAILED_RUN

#: The answer to a parent that stops its child. The parent only looks whether that is still spreading.
_NO_VIEW = cast(RunView, {})


class Operations:
    """Serves the requests about one active actor's runs, from callers and from other nodes.

    Each method may raise OrbitError, and all but `serve_beside` run in a turn.
    """

    def __init__(self, services: Services, executions: Executions) -> None:
        host = services.host
        self._services = services
        self._host = host
        self._executions = executions
        self.starter = Starter(host, services.queueing, executions)

    # Most activations need none of these parts.

    @cached_property
    def _dequeuing(self) -> Dequeuing:
        return Dequeuing(self._host, self._services.queueing, self._executions)

    @cached_property
    def steering(self) -> Steering:
        """The helper that cancels, terminates, resumes and retries runs."""
        return Steering(self._services, self._executions, self.starter, self._dequeuing)

    @cached_property
    def _spreading(self) -> Spreading:
        return Spreading(self._host, self._services.stops, self._executions)

    # ------------------------------------------------------------ for callers

    async def serve_start(self, method: str, *arguments: Any) -> RunView:
        """Serve a call of `method$start`: start a run of the workflow `method`, and return the run's view."""
        call = cast(ActorCall, current_call.get())
        with self._for_caller(method):
            start = messages.parse_start(*arguments)
            if start.launcher is not None and start.run_id is not None:
                _check_launcher(await self._host.rows.run(start.run_id), start.launcher)
            run = await self.starter.start(
                method, start.run_id, start.arguments, key=call.id, placement=start.placement
            )
        # A repeated call may be watched for ending its node, and must end soon.
        if start.waits and call.transaction is None and call.attempt in (Attempt.FIRST, Attempt.KEYED):
            self._wait_for_end(call, run)
        return run.view()

    async def serve_caller(self, operation: str, method: str, *arguments: Any) -> RunView:
        """Serve a call of `method$operation`, such as "status", "wait" or "cancel", and return the run's view."""
        host = self._host
        call = cast(ActorCall, current_call.get())
        with self._for_caller(method):
            request = messages.parse_run_request(operation, *arguments)
            action = request.action
            run = expect_run(host.reference, await host.rows.run(request.run_id), request, method)
            if action not in (Action.STATUS, Action.WAIT):
                await self.steering.steer(run, action, came=host.arrival(call), is_repeat=request.is_repeat)
            if action.is_stop:
                return self._answer_stop(call, run, action, is_own_call=call.method == f"{method}${operation}")
        if action is Action.STATUS:
            return await self._status(run)
        if action is Action.WAIT:
            self._wait_for_end(call, run)
        return run.view()

    async def serve_beside(self, call: ActorCall, method: str | None, request: RunRequest | Stop) -> RunView:
        """Serve a request for a run's status, cancellation or termination without waiting for a turn of the actor.

        The run is read from the store. A cancellation or termination is saved, and is applied once the actor is free.

        Args:
            method: the name of the workflow that the caller has called, or None if the request is an internal message
                of the workflow engine.
        """
        host = self._host
        await host.saved()
        if isinstance(request, Stop):
            stop = request
            view = _NO_VIEW
        else:
            saved = await saved_run(host.records, host.reference, request.run_id)
            run = expect_run(host.reference, saved, request, method)
            if request.action is Action.STATUS:
                return await self._status(run)
            stop = Stop(run.id, request.action, request.is_repeat)
            view = run.view()
        stop = stop._replace(came=stop.came or host.arrival(call))
        await self._services.stops.save(stop)
        return self._spreading.spread(call, stop, view)

    def _answer_stop(self, call: ActorCall, run: RunRow, action: Action, *, is_own_call: bool) -> RunView:
        """Return the run's state as the answer to a request to cancel or terminate the run.

        Also arrange for the request to be forwarded to the run's descendants once it is saved.
        """
        host = self._host
        if call.transaction is not None or scope_of(host.engine.system) is not None:
            host.unschedule(stopped_name(action, run.id))
            return run.view()
        if is_own_call:
            return self._spreading.spread(call, Stop(run.id, action, came=host.arrival(call)), run.view())
        return {**run.view(), "is_spreading": True}  # a method of the run's own actor asks again after its commit

    def _wait_for_end(self, call: ActorCall, run: RunRow) -> None:
        if run.status not in ENDED and not self._host.engine.is_leaving:
            self._services.waiters.add(call, run.id)

    async def _status(self, run: RunRow) -> RunView:
        """Return a run's state for a caller, with an up-to-date message (`problem`) on what the run waits for."""
        services = self._services
        host = self._host
        if run.status in ENDED and host.rows.may_have_signals:
            await host.saved()
            return await status_of(host.records, host.reference, run, host.turns.activation.epoch)
        if run.status not in (*ENDED, RunState.PAUSED) and await self._host.engine.batcher.is_cluster_paused():
            return {**run.view(), "problem": CLUSTER_IS_PAUSED}
        if run.status is RunState.QUEUED:
            return {**run.view(), "problem": await services.queueing.problem(run)}
        execution = self._executions.by_run.get(run.id)
        if run.status is RunState.RUNNING and execution is not None:
            run.problem = execution.problem or run.problem
        elif run.waits_for_children and not is_retrying_step(run):
            reports = await check_children(self._host, services.queueing, run.children)
            run.problem = next((report.problem for report in reports if report.problem), "")
        if run.id in services.stops.pending and run.status not in ENDED:
            run.problem = f"it stops once its actor is free; {run.problem}".removesuffix("; ")
        return run.view()

    @contextmanager
    def _for_caller(self, method: str) -> Iterator[None]:
        """Re-raise an OrbitError from the `with` block as a refusal of the current call.

        The caller then gets the error with its own status code, rather than as an exception that the actor's method has
        raised.
        """
        try:
            yield
        except OrbitError as error:
            told = error
            if isinstance(error, InvocationFailed):
                told = type(error).of(method, self._host.cell.actor_type.name, error.reason)
                told.code = error.code
                told.executed = Executed.NO
            cast(ActorCall, current_call.get()).refused = told
            raise told from None

    # ------------------------------------------------------------ for nodes

    async def serve(self, *arguments: Any) -> object:
        """Handle one internal message of the workflow engine, and return the answer as a JSON value.

        The message arrives as the arguments of a call of the actor's system method WORKFLOW; see `messages`.
        """
        host = self._host
        services = self._services
        call = cast(ActorCall, current_call.get())
        message = messages.parse(arguments)
        match message:
            case messages.WriteStep(token) if token in host.step_writers:
                host.step_writers[token]()
            case messages.Grant(ticket):
                event = await self._dequeuing.take_slot(ticket)
                if event is not None:
                    return event.value
            case messages.Due(run_id, is_recovery):
                await self.when_due(run_id, is_recovery=is_recovery)
            case RunRequest():
                return await self._serve_operator(call, message)
            case Stop():
                arrival = host.arrival(call)
                stop = message._replace(came=min(arrival, message.came or arrival))
                await self.steering.stop(stop)
                return self._spreading.spread(call, stop, _NO_VIEW)
            case messages.StartChild():
                await self.steering.start_child(message)
            case messages.FromChild():
                await self.steering.hear_from_child(message)
            case messages.StopMoreChildren(run_id, action, first):
                run = await host.rows.run(run_id)
                if run is not None:
                    await stop_children(host, run, action, first)
            case messages.EmptyInbox():
                await services.inbox.distribute()
            case messages.DropClaims(run_id):
                await services.queueing.drop_claims_if_halted(run_id)
            case messages.SavedStop(run_id):
                saved = await services.stops.load(run_id)
                if saved is not None:  # this delivery deletes the call, and the stop has no effect yet
                    host.record(services.stops.call_for(saved))
            case messages.Receipt(run_id) if not await host.rows.is_open(run_id):
                pass
            case messages.CallOnce():
                return await self._call_once(call, message)
            case messages.ScheduleProposal():
                with self._for_caller("schedule"):
                    return [*await take_proposal(host, self.starter, message)]
            case _:
                raise messages.cannot_do(arguments[0])
        if not host.turns.activation.version and not open_runs(host.turns):
            del host.cell.instance.state  # else the call's answer would bring a deleted actor back
        return None

    async def _serve_operator(self, call: ActorCall, request: RunRequest) -> RunView:
        host = self._host
        with self._for_caller(str(request.action)):
            run = expect_run(host.reference, await host.rows.run(request.run_id), request, None)
            came = host.arrival(call)
            await self.steering.steer(run, request.action, came=came, is_repeat=request.is_repeat)
        if not request.action.is_stop:
            return run.view()
        return self._spreading.spread(call, Stop(run.id, request.action, came=came), run.view())

    async def when_due(self, run_id: str, *, is_recovery: bool) -> None:
        """Serve a run's scheduled call: recover, wake or expire the run.

        The run's row decides which, since the call may be outdated.
        """
        if run_id in self._executions.by_run:
            self._executions.wake(run_id)
            return
        run = await self._host.rows.run(run_id)
        if run is None:  # its actor was deleted
            self._host.unschedule(FAILED_RUN + run_id)
        elif run.status is RunState.QUEUED:
            await self._dequeuing.check(run)
        elif run.is_claim:
            pass
        elif run.status is RunState.PAUSED:
            if is_recovery and await self._host.rows.first_signal(run, CANCEL):  # its cancellation was put off
                self._executions.wake(run_id)
            elif not await self.steering.try_code(run):  # this call may have replaced its failure flag
                self._host.record(failure_flag_of(self._host.reference, run))
        elif run.status in ENDED:
            if await expire(self._host, run, has_state=not isinstance(self._host.turns.state.value, NoState)):
                del self._host.cell.instance.state
        else:
            is_lost = is_recovery and run.status is RunState.RUNNING
            self._executions.wake(run_id, origin=Origin.LOST if is_lost else Origin.WOKEN)

    async def _call_once(self, outer: ActorCall, once: messages.CallOnce) -> Json:
        """Run an actor's method at most once for an idempotency key, and return its result.

        Args:
            outer: the system call that has delivered the request. The method runs in this call's turn.
            once: the request, with the key, the method's name and its arguments.
        """
        cell = self._host.cell
        with self._for_caller(once.method):
            method = cell.actor_type.method(once.method)
            names = inner_names(once.arguments)
            if is_workflow(method.function):
                if outer.transaction is not None:
                    raise InvocationFailed.because("is a workflow: give the step the method of its class's proxy")
                text = render_named(once.arguments, names)
                await self.starter.start(once.method, None, text, key=start_id(once.key, once.method, None, text))
                return None
            stamps = UNSTAMPED if outer.transaction is None else None
            binding = bind(method, names, len(once.arguments)).check()
            work = binding.call(cell.instance, binding.method.take(once.arguments, stamps, cell.shared))
        call = ActorCall(self._host.engine.system, cell.reference, once.method)
        call.id = once.key
        call.attempt = Attempt.KEYED
        with self._host.engine.telemetry.wrapped_call(cell.reference, method.name):
            try:
                return method.write_result(await cast(Any, cell.durable).within_turn(call, method, work), json_copy)
            except Exception as error:
                if isinstance(error, TransactionAborted):
                    raise
                told = serving.told(cell, call, error) or error
                outer.refused = told
                raise told from error.__cause__


async def expire(host: RunWriter, run: RunRow, *, has_state: bool) -> bool:
    """Delete a batch of an expired run's rows, and schedule the next batch if more remain.

    Returns:
        Whether the actor should be deleted too, because it has neither state nor rows left.
    """
    if run.due > host.now() + EXPIRY_MARGIN or not await host.rows.purge(run):
        host.schedule_expiry(run.id, run.due)
        return False
    if run.status is RunState.FAILED:
        host.unschedule(FAILED_RUN + run.id)
    return not has_state and await host.rows.is_all_gone()


def expect_run(actor: AddressableReference, run: RunRow | None, request: RunRequest, method: str | None) -> RunRow:
    """Check that a request may access `run`, and return `run`. Raises OrbitError otherwise.

    The run must exist. If `method` is set, the run must belong to the workflow of that name. If `request.launcher` is
    set, that caller must have launched the run.
    """
    if request.launcher is not None:
        _check_launcher(run, request.launcher)
    if run is None or run.is_claim:
        raise RunNotFound(f"{quote(str(actor))} has no run {quote(request.run_id)!r}, or it has expired")
    if method is not None:
        check_method(run, method)
    return run


def _check_launcher(run: RunRow | None, caller: str) -> None:
    if run is not None and not run.is_launched_by(caller):
        problem = f"{quote(caller)} has not launched run {quote(run.id)!r}, and has `own_runs`"
        raise AuthenticationError(problem, code=Status.PERMISSION_DENIED)
