"""A caller's side of a run. It makes only ordinary calls, so it is the same for nodes, clients and actors."""

from __future__ import annotations

import asyncio
import builtins
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Generic, TypeVar, cast
from uuid import UUID

from orbit_lite._actors.idempotency import call_digest, keyed_id
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.queues.declaring import place_of, queue_of
from orbit_lite._actors.raised import read_exception
from orbit_lite._actors.runs.states import ENDED
from orbit_lite._actors.scheduled.schedule import arguments_for
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.writers import current_turn
from orbit_lite._actors.workflows.step_waits import lending
from orbit_lite._actors.workflows.stops import stop_run
from orbit_lite._values.arguments import json_copy, parse_result, split_stamps
from orbit_lite._values.changes.stamps import BLANK
from orbit_lite._values.methods import Method
from orbit_lite.config import Duration, limit_of
from orbit_lite.errors import (
    Executed,
    InvocationFailed,
    OverloadedError,
    ParseError,
    TimeoutError,
    WorkflowCancelled,
    quote,
)
from orbit_lite.model import AddressableReference
from orbit_lite.model._limits import LONGEST_RUN_ID

__all__ = ["RunStatus", "Target", "WorkflowRun", "failure_of", "run_id"]

_Result = TypeVar("_Result")

#: Seconds for one call that waits for a run, at first and at most. The node answers after half of them.
_FIRST_WAIT, _LONGEST_WAIT = 60.0, 3_600.0
#: Seconds within which its answer is early, and the longest pause after many such answers.
_EARLY, _LONGEST_PAUSE = 0.5, 10.0


def run_id(id: object) -> str:
    """Return the text of a run's id. Raises OrbitError."""
    if isinstance(id, UUID) or type(id) is int:
        id = str(id)
    if not isinstance(id, str) or not id:
        raise ParseError(f"a run's id is a UUID, an integer, or text that is not empty: got {quote(repr(id))}")
    text = cast(str, json_copy(id, "a run's id"))
    if (size := len(text.encode())) > LONGEST_RUN_ID:
        raise ParseError(f"{size:,} bytes in a run's id are past the limit of {LONGEST_RUN_ID:,}")
    return text


def start_id(keyed: str, method: str, id: str | None, arguments: str) -> str:
    """Return the id of the call that starts a run under the same idempotency key as this call id."""
    arguments, _ = split_stamps(arguments)
    return f"{keyed.partition(':')[0]}:" + call_digest(f"{method}$start", f"[{json.dumps(id)},{arguments}]")


def failure_of(view: Mapping[str, Any], errors: Sequence[type[Exception]]) -> BaseException:
    """Return the exception for a run that has ended without a result. errors: those that its actor registers."""
    failed = (WorkflowCancelled if view["status"] == "cancelled" else InvocationFailed)(view["problem"])
    failed.complete()
    failed.raised = view["raised"]
    if (raised := read_exception(failed.raised, errors)) is None:
        return failed
    object.__setattr__(raised, "__cause__", failed)
    return raised


class RunStatus(str):
    """One of "queued", "running", "waiting", "paused", "completed", "failed" and "cancelled".

    problem: why the run is paused, has failed, waits for a retry or a busy actor, or why a child does not end.
    """

    __slots__ = ("problem",)

    problem: str


@dataclass(frozen=True, slots=True)
class Target:
    """A workflow of one actor. errors: the exceptions that its class registers. timeout, key: those of the proxy."""

    caller: ActorCaller
    reference: AddressableReference
    method: Method
    errors: Sequence[type[Exception]] = ()
    timeout: float | None = None
    key: str = ""
    place: Any = None  # see `place_of`

    def placed(self, key: object, priority: object, given: int) -> Target:
        """Return the target for a run with `queue_key` and `priority`. given: its arguments. Raises OrbitError."""
        for name in (place := place_of(key, priority)):
            if name in dict(self.method.takes[given:]):
                raise Misuse(f"`{name}=` is for the queue: give the `{name}` of `{self.method.name}` by position")
            if queue_of(self.method) is None:
                raise Misuse(f"`{name}=` needs a queue, and `{self.method.name}` has none: see @workflow(queue=…)")
        return replace(self, place=place) if place else self

    def own_runs(self) -> Any:
        """Return the actor's `Runs` if the caller is in one of its turns, where a call would wait for itself."""
        turn = current_turn.get()
        context = None if turn is None or turn.instance is None else turn.instance.context
        if context is not None and context.reference == self.reference and context._way() is self.caller:
            return context._runs()
        return None

    def keyed_id(self, id: str | None, arguments: str) -> str:
        """Return the id of the call that starts a run under the proxy's idempotency key; empty: it has none."""
        return self.key and start_id(keyed_id(self.key, "", "[]"), self.method.name, id, arguments)

    async def start(self, id: str | None, arguments: str, call_id: str = "", *, waits: bool = False) -> dict[str, Any]:
        """Start a run, unless there is one of this id, and return `RunRow.view`.

        call_id: that of an idempotency key. waits: for a moment, so that a short run needs no second call.
        """
        name = f"{self.method.name}$start"
        call_id = self.keyed_id(id, arguments) or call_id
        # Release 0.2.0 would refuse a fourth argument. It reads a place as `waits`, which does no harm.
        args = (id, arguments, self.place or True) if waits or self.place else (id, arguments)
        view = await self.caller.invoke(self.reference, name, args, timeout=self.timeout, keyed_id=call_id)
        return cast("dict[str, Any]", view)

    async def ask(self, operation: str, id: str, *flag: bool, timeout: float | None = None) -> dict[str, Any]:
        """Make one of the workflow's calls, and return `RunRow.view`."""
        if operation != "wait" and (runs := self.own_runs()) is not None:
            return cast("dict[str, Any]", await runs.operations.serve_caller(operation, self.method.name, id, *flag))
        name = f"{self.method.name}${operation}"
        view = await self.caller.invoke(self.reference, name, (id, *flag), timeout=timeout or self.timeout)
        return cast("dict[str, Any]", view)

    async def call(self, args: Sequence[object]) -> Any:
        """Start a run, and return its result."""
        clock = asyncio.get_running_loop().time
        began = clock()
        view = await self.start(None, arguments_for(self.method, args), waits=True)
        if view["status"] in ENDED:
            return self.result_of(view)
        return await WorkflowRun[Any](self, view["id"])._result(self.timeout, spent=clock() - began)

    def result_of(self, view: Mapping[str, Any]) -> Any:
        """Return the result of a run that has ended, or raise its exception."""
        if view["status"] != "completed":
            raise failure_of(view, self.errors)
        return self.method.read_result(parse_result(view["result"]), view.get("stamp") or BLANK)

    async def end_of(self, id: str) -> dict[str, Any]:
        """Wait until a run has ended, and return `RunRow.view`."""
        limit, clock = _FIRST_WAIT, asyncio.get_running_loop().time
        early = 0  # answers in a row that came early: on a full node, waiters evict each other's actors
        while True:
            began = clock()
            try:
                with lending((self.reference, id)):
                    if (view := await self.ask("wait", id, timeout=limit))["status"] in ENDED:
                        return view
            except TimeoutError:  # the call needs a turn, and a step may keep the actor busy for longer
                if clock() - began < 0.9 * limit:  # an outer limit has ended it
                    raise
            except OverloadedError:
                pass
            early = early + 1 if clock() - began < _EARLY else 0
            if early > 2:
                await asyncio.sleep(min(0.01 * early**3, _LONGEST_PAUSE))
            limit = min(2 * limit, _LONGEST_WAIT)


class WorkflowRun(Generic[_Result]):
    """One run of a workflow; `launch` and `get_run` return it. id: its name among the runs of its actor.

    Each method raises RunNotFound if there is no such run, or it has expired.
    """

    __slots__ = ("_target", "id")

    def __init__(self, target: Target, id: str) -> None:
        self._target = target
        self.id = id

    @property
    def actor(self) -> AddressableReference:
        """The run's actor; `actor.key.value` is its plain key."""
        return self._target.reference

    async def result(self, timeout: Duration | None = None) -> _Result:
        """Wait until the run has ended, and return its result. timeout: None = for any time.

        Raises what a call of the method would, WorkflowCancelled, or TimeoutError, after which the run goes on.
        """
        seconds = limit_of(timeout)
        if seconds is not None and seconds <= 0:  # the caller only looks
            view = await self._target.ask("status", self.id)
            if view["status"] in ENDED:
                return cast(_Result, self._target.result_of(view))
        return await self._result(seconds, spent=0)

    async def _result(self, seconds: float | None, *, spent: float) -> _Result:
        limit = asyncio.timeout(None if seconds is None else seconds - spent)
        try:
            async with limit:
                view = await self._target.end_of(self.id)
        except builtins.TimeoutError as error:
            if not limit.expired():
                raise
            problem = f"{self._name} did not end in {seconds:g} s, and goes on"
            raise TimeoutError(problem, executed=Executed.YES, retryable=False) from error
        return cast(_Result, self._target.result_of(view))

    async def status(self) -> RunStatus:
        """Return how far the run is."""
        view = await self._target.ask("status", self.id)
        status = RunStatus(view["status"])
        status.problem = view["problem"]
        return status

    async def cancel(self) -> None:
        """Have the workflow raise `asyncio.CancelledError` where it waits. It has no effect after the run's end.

        Once this has returned, neither the run nor a child that it has let go begins a step, except to clean up. In a
        method, step or transaction, that holds once this one has returned. Raises TimeoutError if it takes too long.
        """
        await stop_run(partial(self._target.ask, "cancel", self.id), self._target.timeout)

    async def terminate(self) -> None:
        """End the run and its children as "cancelled", without their `finally` blocks. It gives up a failed run."""
        await stop_run(partial(self._target.ask, "terminate", self.id), self._target.timeout)

    async def retry(self, *, force: bool = False) -> None:
        """Let a failed run go on under its id. Its completed steps are kept, and the one that failed runs again.

        Raises InvocationFailed if it has not failed, or, without `force`, if it has made steps since its failure.
        """
        await self._target.ask("retry", self.id, bool(force))

    async def resume(self) -> None:
        """Let a paused run try again, with the code that is deployed now."""
        await self._target.ask("resume", self.id)

    @property
    def _name(self) -> str:
        return f"run {quote(self.id)!r} of {quote(str(self._target.reference))}.{self._target.method.name}"

    def __repr__(self) -> str:
        return f"<WorkflowRun: {self._name}>"
