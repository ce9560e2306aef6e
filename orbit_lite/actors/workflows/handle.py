"""Lets a caller start, await and control a run. It makes only ordinary calls, so nodes, clients and actors share it."""

from __future__ import annotations

import asyncio
import builtins
import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Generic, TypeVar, cast

from orbit_lite.actors.calls.parameters import signature_of
from orbit_lite.actors.idempotency import call_digest, keyed_id
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.queues.declaring import place_of, queue_of
from orbit_lite.actors.raised import read_exception
from orbit_lite.actors.runs.links import Placement
from orbit_lite.actors.runs.rows import RunView
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.actors.scheduled.schedule import arguments_for
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.actors.turns.writers import current_turn
from orbit_lite.actors.values.arguments import split_stamps, without_unknown_fields
from orbit_lite.actors.values.changes.stamps import BLANK
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.actions import Action, RunRequest
from orbit_lite.actors.workflows.keywords import how_to_pass
from orbit_lite.actors.workflows.messages import caller_form, start_arguments
from orbit_lite.actors.workflows.step_waits import lending
from orbit_lite.actors.workflows.stops import stop_run, without_positions
from orbit_lite.config import Duration, limit_of
from orbit_lite.errors import (
    CommitRefused,
    Executed,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    TimeoutError,
    WorkflowCancelled,
    has_met_outage,
    quote,
)
from orbit_lite.model import AddressableReference
from orbit_lite.telemetry.secrets import redact_urls

_Result = TypeVar("_Result")

#: Seconds for the first call that waits for a run. The node answers after half of a call's time.
_FIRST_WAIT: Final = 60.0
#: Each further call waits twice as long, up to so many seconds.
_MAX_WAIT: Final = 3_600.0
#: An answer within so many seconds is early. On a full node, waiters evict each other's actors, and cause such answers.
_EARLY: Final = 0.5
#: The longest pause after many early answers, in seconds.
_MAX_PAUSE: Final = 10.0
#: How often an idempotent request is repeated after a refused commit.
_MAX_REPEATS: Final = 4


def start_id(call_id: str, method: str, run_id: str | None, arguments: str) -> str:
    """Return the id for a call that starts a run and has an idempotency key.

    The id combines a hash of the key with a digest of the workflow's name, the run's id and the run's arguments.

    Args:
        call_id: supplies the hash of the key, which is the part before its colon. Pass any call id that `keyed_id` has
            made from the same key.
        method: the workflow's name.
        arguments: the run's arguments, as JSON.
    """
    arguments = without_unknown_fields(split_stamps(arguments)[0])
    prefix, _, _ = call_id.partition(":")
    return f"{prefix}:" + call_digest(f"{method}$start", f"[{json.dumps(run_id)},{arguments}]")


def failure_of(view: RunView, errors: Sequence[type[Exception]]) -> BaseException:
    """Return the exception that a caller gets for a run that has failed or was cancelled.

    Args:
        errors: the exception classes that the run's actor registers. These are rebuilt with their own class.
    """
    kind = WorkflowCancelled if view["status"] == RunState.CANCELLED else InvocationFailed
    failed = kind(view["problem"])
    failed.complete()
    failed.raised = view["raised"]
    raised = read_exception(failed.raised, errors)
    if raised is None:
        return failed
    object.__setattr__(raised, "__cause__", failed)
    return raised


class RunStatus(str):
    """A run's status: "queued", "running", "waiting", "paused", "completed", "failed" or "cancelled".

    Attributes:
        problem: why the run has paused or failed, or for what it is waiting: a retry, a busy actor or a child run.
            For a run that has ended, it also names the signals that the run has not read.
    """

    __slots__ = ("problem",)

    problem: str


@dataclass(frozen=True, slots=True)
class Target:
    """A workflow method of one actor, with what a caller needs to start and control its runs.

    Attributes:
        caller: the node or client that makes the calls.
        errors: the exception classes that the actor's class registers.
        timeout: the timeout of the proxy, in seconds.
        key: the idempotency key of the proxy, if any.
        placement: the options for a new run, such as its queue key and priority.
        is_job: whether each run has an actor of its own, whose key is the run's id; see `for_run`.
    """

    caller: ActorCaller
    reference: AddressableReference
    method: Method
    errors: Sequence[type[Exception]] = ()
    timeout: float | None = None
    key: str = ""
    placement: Placement | None = None
    is_job: bool = False

    def for_run(self, run_id: str) -> Target:
        """Return the target for the run with this id. For a job, that is the actor whose key is the id."""
        if not self.is_job:
            return self
        return replace(self, reference=AddressableReference.of(self.reference.addressable_type, run_id))

    def placed(self, queue_key: object, priority: object, argument_count: int, keywords: Collection[str]) -> Target:
        """Return a copy of this target that starts runs with a queue key and a priority.

        Args:
            argument_count: how many positional arguments the workflow gets.
            keywords: the names of the workflow's keyword arguments.

        Raises:
            OrbitError: an option is invalid, may be meant as the workflow's argument, or the workflow has no queue.
        """
        placement = place_of(queue_key, priority)
        for name in placement:
            is_given = name in dict(self.method.takes[:argument_count]) or name in keywords
            if name in signature_of(self.method.function).parameters and not is_given:
                raise Misuse(f"`{name}=` is for the queue: {how_to_pass(name, self.method.function)}")
            if queue_of(self.method) is None:
                raise Misuse(f"`{name}=` needs a queue, and `{self.method.name}` has none: see @workflow(queue=…)")
        return replace(self, placement=cast(Placement, placement)) if placement else self

    def own_runs(self) -> Any:
        """Return the target actor's `ActorRuns` if the running code is in a turn of that same actor; otherwise None.

        The code must then use the runs directly, since a call of its own actor would wait for itself.
        """
        turn = current_turn.get()
        context = None if turn is None or turn.instance is None else turn.instance.context
        if context is not None and context.reference == self.reference and context._way() is self.caller:
            return context._runs()
        return None

    def keyed_id(self, run_id: str | None, arguments: str) -> str:
        """Return the call id for starting a run with the proxy's idempotency key, or "" if the proxy has no key."""
        return self.key and start_id(keyed_id(self.key, "", "[]"), self.method.name, run_id, arguments)

    def describe(self, run_id: str) -> str:
        """Return the words for a run in error messages: its id, its actor and its workflow."""
        return f"run {quote(run_id)!r} of {quote(str(self.reference))}.{self.method.name}"

    async def start(self, run_id: str | None, arguments: str, call_id: str = "", *, waits: bool = False) -> RunView:
        """Start a run, unless a run with this id exists, and return the run's current state.

        Args:
            run_id: None lets the actor choose an id.
            arguments: the workflow's arguments, as JSON.
            call_id: the call id for an idempotency key, if the proxy has no key itself.
            waits: whether the actor waits a moment for the run's end, so that a short run needs no second call.
        """
        name = f"{self.method.name}$start"
        call_id = self.keyed_id(run_id, arguments) or call_id
        args = start_arguments(run_id, arguments, self.placement, waits=waits)
        view = await self.caller.invoke(self.reference, name, args, timeout=self.timeout, keyed_id=call_id)
        return cast(RunView, view)

    async def ask(
        self, action: Action, run_id: str, *, is_repeat: bool = False, timeout: float | None = None
    ) -> RunView:
        """Send an action, such as STATUS or CANCEL, to a run, and return the run's current state.

        Args:
            is_repeat: whether the caller has sent this cancellation or termination before, and now only waits for its
                effect.
        """
        operation, args = caller_form(RunRequest(action, run_id, is_repeat=is_repeat))
        own_runs = None if action is Action.WAIT else self.own_runs()
        if own_runs is not None:
            return cast(RunView, await own_runs.operations.serve_caller(operation, self.method.name, *args))
        name = f"{self.method.name}${operation}"
        send = partial(self.caller.invoke, self.reference, name, args, timeout=timeout or self.timeout)
        if not (action is Action.STATUS or action.is_stop) or current_scope.get() is not None:
            return cast(RunView, await send())
        with suppress(CommitRefused):  # the activation has ended, and the next one can answer
            return cast(RunView, await send())
        with without_positions():
            for _ in range(_MAX_REPEATS - 1):
                with suppress(CommitRefused):
                    return cast(RunView, await send())
            return cast(RunView, await send())

    async def call(self, args: Sequence[object], keywords: Mapping[str, object]) -> Any:
        """Start a run, and return its result."""
        clock = asyncio.get_running_loop().time
        began = clock()
        view = await self.start(None, arguments_for(self.method, args, keywords), waits=True)
        if view["status"] in ENDED:
            return self.result_of(view)
        return await self.result_within(view["id"], self.timeout, spent=clock() - began)

    def result_of(self, view: RunView) -> Any:
        """Return the result of a run that has ended, or raise its exception."""
        if view["status"] != RunState.COMPLETED:
            raise failure_of(view, self.errors)
        return self.method.read_result(parse_result(view["result"]), view.get("stamp") or BLANK)

    async def result_within(self, run_id: str, seconds: float | None, *, spent: float = 0.0) -> Any:
        """Wait for a run to end, and return its result or raise its exception.

        Args:
            seconds: the time limit, or None for no limit.
            spent: how many of those seconds have passed already.

        Raises:
            TimeoutError: the run has not ended in time. It continues.
        """
        limit = asyncio.timeout(None if seconds is None else seconds - spent)
        try:
            async with limit:
                view = await self.end_of(run_id)
        except builtins.TimeoutError as error:
            if not limit.expired():
                raise
            problem = f"{self.describe(run_id)} did not end in {seconds:g} s, and goes on"
            raise TimeoutError(problem, executed=Executed.YES, retryable=False) from error
        return self.result_of(view)

    async def end_of(self, run_id: str) -> RunView:
        """Wait until a run has ended, by repeated long calls to its actor, and return the run's final state."""
        clock = asyncio.get_running_loop().time
        seconds = _FIRST_WAIT
        early_answers = 0  # in a row
        while True:
            began = clock()
            try:
                with lending((self.reference, run_id)):
                    view = await self.ask(Action.WAIT, run_id, timeout=seconds)
                if view["status"] in ENDED:
                    return view
            except TimeoutError:  # the call needs a turn, and a step may keep the actor busy for longer
                if clock() - began < 0.9 * seconds:  # an outer limit has ended the call
                    raise
            except OverloadedError:
                pass
            except OrbitError as error:
                if not has_met_outage(error):
                    raise
            early_answers = early_answers + 1 if clock() - began < _EARLY else 0
            if early_answers > 2:
                await asyncio.sleep(min(0.01 * early_answers**3, _MAX_PAUSE))
            seconds = min(2 * seconds, _MAX_WAIT)


class WorkflowRun(Generic[_Result]):
    """One run of a workflow. `launch` and `get_run` return it.

    Each method raises RunNotFound if the run does not exist or has expired.

    Attributes:
        id: the run's name among the runs of its actor.
    """

    __slots__ = ("_target", "id")

    def __init__(self, target: Target, id: str) -> None:
        self._target = target
        self.id = id

    @property
    def actor(self) -> AddressableReference:
        """A reference to the run's actor. Use `actor.key.value` to get the actor's key as a plain Python value."""
        return self._target.reference

    async def result(self, timeout: Duration | None = None) -> _Result:
        """Wait until the run has ended, and return its result. If the run has failed, raise its error.

        Args:
            timeout: how long to wait. None waits without a limit.

        Raises:
            WorkflowCancelled: the run was cancelled.
            TimeoutError: the timeout has expired. The run continues.
        """
        seconds = limit_of(timeout)
        if seconds is not None and seconds <= 0:  # the caller does not want to wait
            view = await self._target.ask(Action.STATUS, self.id)
            if view["status"] in ENDED:
                return cast(_Result, self._target.result_of(view))
        return cast(_Result, await self._target.result_within(self.id, seconds))

    async def status(self) -> RunStatus:
        """Return the run's status, such as "running" or "failed"."""
        view = await self._target.ask(Action.STATUS, self.id)
        status = RunStatus(view["status"])
        status.problem = redact_urls(view["problem"])
        return status

    async def cancel(self) -> None:
        """Make the workflow raise `asyncio.CancelledError` where it waits. This has no effect on a run that has ended.

        After `cancel` has returned, the run and its cancelled children start only steps that clean up. If you call
        `cancel` inside a method, a step or a transaction, that holds once the method, step or transaction has returned.
        Raises TimeoutError if cancelling takes too long.
        """
        await stop_run(partial(self._target.ask, Action.CANCEL, self.id), self._target.timeout)

    async def terminate(self) -> None:
        """End the run and its children as "cancelled", without running their `finally` blocks.

        This also works on a failed run, which then cannot be retried.
        """
        await stop_run(partial(self._target.ask, Action.TERMINATE, self.id), self._target.timeout)

    async def retry(self, *, force: bool = False) -> None:
        """Continue a failed run under the same id. Its completed steps are kept, and the failed step runs again.

        Raises InvocationFailed if the run has not failed. Unless you pass `force`, it is also raised if the run has
        begun steps since its failure, such as a refund, or if the failed step has repeated a call with other arguments.
        """
        await self._target.ask(Action.FORCE_RETRY if force else Action.RETRY, self.id)

    async def resume(self) -> None:
        """Let a paused run try again, with the code that is deployed now."""
        await self._target.ask(Action.RESUME, self.id)

    def __repr__(self) -> str:
        return f"<WorkflowRun: {self._target.describe(self.id)}>"
