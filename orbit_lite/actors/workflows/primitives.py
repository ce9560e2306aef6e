"""Implements what a workflow's code calls: `ActorContext.step`, `sleep`, `wait` and the related methods.

These functions check their arguments, decide where a step runs, and create the requests of the running replay.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from types import FunctionType, MethodType
from typing import Any, Final, NoReturn, cast

from orbit_lite.actors.calls.routing import refuse_key
from orbit_lite.actors.collections.pending import Pending
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.model.limits import LONGEST_NAME, LONGEST_SHARED_STEP
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import have_same_caller, with_wrapped_caller
from orbit_lite.actors.runs.rows import Signal
from orbit_lite.actors.runs.states import StepKind
from orbit_lite.actors.scheduled.schedule import arguments_for, first_time
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.values.changes.stamps import INPUT
from orbit_lite.actors.values.forms import Form, UnresolvedResult, form_of, result_form
from orbit_lite.actors.workflows.declaring import is_workflow
from orbit_lite.actors.workflows.describing import describe, held_by
from orbit_lite.actors.workflows.guards import current_run_id, current_workflow
from orbit_lite.actors.workflows.handle import Target, WorkflowRun
from orbit_lite.actors.workflows.inferred_types import annotation_of
from orbit_lite.actors.workflows.keywords import (
    STEP_OPTIONS,
    check_keywords,
    check_option,
    check_step_options,
    how_to_pass,
    without_partial,
)
from orbit_lite.actors.workflows.launching import Launch, launch_of
from orbit_lite.actors.workflows.replay.identity.arguments import actor_of
from orbit_lite.actors.workflows.replay.identity.copies import deep_copy
from orbit_lite.actors.workflows.replay.identity.objects import SCALARS
from orbit_lite.actors.workflows.replay.making import RequestMaker
from orbit_lite.actors.workflows.replay.replay import StartOver, current_replay, running_replay
from orbit_lite.actors.workflows.replay.requests import Child, Place, Request, Step
from orbit_lite.actors.workflows.replay.sizes import check_size, text_of
from orbit_lite.actors.workflows.targets import target_of
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import (
    ConfigurationError,
    InvocationFailed,
    SerializationError,
    Status,
    quote,
)
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model.messages import WORKFLOW

#: The places at which a step is a transaction.
_TRANSACTIONS: Final = (Place.CALL, Place.TRANSACTION)
#: The preset keywords of a function that is no `partial`.
_NO_KEYWORDS: Final[Mapping[str, Any]] = {}
#: The `Request.function` for a job. It adds nothing to the step's data, so the job's function may be renamed.
_ANY_JOB: Final[Any] = object()


class _Requested(Pending[Any]):
    """The awaitable that `step`, `sleep` and `wait` return.

    It detects a missing `await` in two ways. It raises an error if the code uses it as if it were the result. And it
    tells the replay when the code drops its last reference to it.
    """

    __slots__ = ("_maker", "_request")

    _why = "has no result yet"
    _maker: RequestMaker
    _request: Request

    def __init__(self, maker: RequestMaker, request: Request, method: str) -> None:
        super().__init__("context", f"{{}}.{method}(…)", partial(_begin, maker, request))
        object.__setattr__(self, "_maker", maker)
        object.__setattr__(self, "_request", request)

    @property
    def _orbit_serial(self) -> int:
        """The serial number of the step, sleep or wait that this awaitable stands for.

        If `asyncio.as_completed` starts a task for the awaitable, the workflow's event loop names the task by this
        number. The property's name begins with an underscore because this class refuses access to public attributes.
        """
        return self._request.serial

    def __del__(self) -> None:
        self._maker.note_lost(self._request)


def _begin(maker: RequestMaker, request: Request) -> Coroutine[Any, Any, Any]:
    maker.note_used(request)
    return _outcome(maker, request)


async def _outcome(maker: RequestMaker, request: Request) -> Any:
    return await maker.submit(request)


def _check_name(name: object, what: str) -> str:
    """Check and return the name of a step, a signal or a patch. Raises OrbitError.

    Args:
        what: "step", "signal" or "patch", for the error message.
    """
    if not isinstance(name, str) or not 0 < len(name) <= LONGEST_NAME or "\0" in name:
        raise Misuse(
            f"the first argument is the {what}'s name, of 1 to {LONGEST_NAME} characters: got {quote(repr(name))}"
        )
    if type(name) is str and name.isascii():
        return name
    return cast(str, json_copy(name, f"the {what}'s name"))


def sleep(duration: Duration) -> Coroutine[Any, Any, None]:
    """Return an awaitable for a durable sleep of the running workflow. This implements `ActorContext.sleep`."""
    replay = running_replay("sleep")
    due = first_time(replay.timeline.now, seconds_of(duration, "duration"), None, "")
    request = replay.maker.make(StepKind.SLEEP, "sleep")
    request.due = max(1, due)
    return _Requested(replay.maker, request, "sleep")


def wait(name: str, timeout: Duration | None, annotation: Any) -> Coroutine[Any, Any, Any]:
    """Return an awaitable for the value of a signal to the running workflow. This implements `ActorContext.wait`."""
    replay = running_replay("wait")
    form = form_of(annotation)
    seconds = limit_of(timeout)
    due = 0
    if seconds is not None and seconds != math.inf:
        due = first_time(replay.timeline.now, max(0.0, seconds), None, "")
    request = replay.maker.make(StepKind.WAIT, _check_name(name, "signal"))
    request.due = due
    request.form = form
    return _Requested(replay.maker, request, "wait")


def signal(name: str, value: object, run: str, annotation: Any) -> Signal:
    """Check and encode the name and the value that `ActorContext.signal` sends to runs. Raises OrbitError."""
    name = _check_name(name, "signal")
    what = f"the value of the signal {quote(name)!r}"
    if annotation is None and type(value) in (list, tuple, dict):
        with suppress(SerializationError):  # it is no plain JSON
            return Signal(name, text_of(value, None, what), run=run, stamp=INPUT)
    form = form_of(annotation or annotation_of([value]))
    text = text_of(value, form, what)
    stamp = INPUT if form is None or form.plain else form.stamp()
    return Signal(name, text, run=run, stamp=stamp)


def start_over(args: Sequence[object], keywords: Mapping[str, object]) -> NoReturn:
    """Unwind the running workflow, so that it begins again with new arguments; see `ActorContext.start_over`."""
    replay = running_replay("start_over")
    if asyncio.current_task() is not replay.main:
        raise Misuse("`self.context.start_over` works only in the workflow's own task")
    raise StartOver(check_size(arguments_for(replay.method, args, keywords), "the arguments of a run"))


def patched(name: str) -> bool:
    """Return whether the running workflow takes the new code path of a patch; see `ActorContext.patched`."""
    replay = running_replay("patched")
    return replay.patches.applies(_check_name(name, "patch"), replay.loop.branch)


def new_uuid() -> uuid.UUID:
    """Return a uuid that is the same in each replay, or a random one outside a workflow's own code.

    This implements `ActorContext.uuid`.
    """
    replay = current_replay()
    return uuid.uuid4() if replay is None else replay.uuids.make(replay.loop.branch.name)


def run_id(turns: Turns | None) -> str:
    """Return the id of the run to which the running code belongs. Raises Misuse outside this actor's workflows.

    This implements `ActorContext.run_id`.
    """
    if turns is None or current_workflow.get() is not turns:
        raise Misuse("`self.context.run_id` works only in a workflow of this actor, and in its steps")
    return current_run_id.get()


# ---------------------------------------------------------------- steps


def step(
    context: Any,
    name: str,
    function: Any,
    args: Sequence[Any],
    named: dict[str, Any],
    *,
    retries: int,
    retry_if: Callable[[Any], object] | None,
    backoff: Duration,
    timeout: float | None,
    queue_key: object,
    priority: object,
) -> Coroutine[Any, Any, Any]:
    """Check a step of the running workflow, create its request, and return an awaitable for its result.

    This implements `ActorContext.step`, which describes the arguments.
    """
    replay = running_replay("step")
    name = _check_name(name, "step")
    keywords = named
    preset: Mapping[str, Any] = _NO_KEYWORDS
    if isinstance(function, partial):
        function, args, preset = without_partial(function, args)
        keywords = {**preset, **named}
    is_async = type(function) is FunctionType and bool(function.__code__.co_flags & inspect.CO_COROUTINE)  # for speed
    is_async = is_async or _check_function(name, function)
    check_step_options(name, retries, timeout, retry_if)
    instance = context.recorder.host.instance

    work: Step | Child
    start = None
    if is_workflow(function):
        if retries or timeout is not None:
            check_option(f"step {name!r}", "retries" if retries else "timeout", function, len(args), keywords)
            raise Misuse(f"step {name!r}: a child takes no `retries` or `timeout`; for a limit, use asyncio.timeout")
        target = target_of(function).placed(queue_key, priority, len(args), keywords)
        if keywords:
            check_keywords(f"step {name!r}", target.method.function, keywords, STEP_OPTIONS)
        arguments = arguments_for(target.method, args, keywords, is_saved=True)
        kind = StepKind.CHILD
        form = target.method.result
        work = Child(target, check_size(arguments, "the arguments of a run"))
    elif type(function) is MethodType and function.__self__ is context and function.__name__ == "launch" and args:
        start = _launch_in(args, {"queue_key": queue_key, "priority": priority} | keywords)
        kind = StepKind.STEP
        form = None
        pause = max(0.0, seconds_of(backoff, "backoff"))
        work = replace(_step_for(start, context), retries=retries, backoff=pause, timeout=timeout, retry_if=retry_if)
    elif queue_key is not None or priority is not None:
        advice = how_to_pass("priority" if queue_key is None else "queue_key", function)
        raise Misuse(f"step {name!r}: `queue_key` and `priority` are for a workflow with a queue; {advice}")
    else:
        place = _place_of(function, context, instance)
        if named or retries or timeout is not None:
            _check_call(name, place, partial(function, *args, **preset), named, retries=retries, timeout=timeout)
        if timeout is not None and timeout > LONGEST_SHARED_STEP and place in _TRANSACTIONS:
            raise Misuse(f"step {name!r} is a transaction, whose `timeout` is at most {LONGEST_SHARED_STEP:g} s")
        kind = StepKind.STEP
        form, problem = _form_of_step(name, args[0] if args and place is Place.TRANSACTION else function)
        if named and place is Place.TRANSACTION:
            call, callee = _bind(place, partial(_transact_with, partial(function, **preset)), args, named, instance)
        else:
            call, callee = _bind(place, function, args, keywords, instance)
        pause = max(0.0, seconds_of(backoff, "backoff"))
        work = Step(place, call, is_async, retries, pause, timeout, retry_if, callee, function, problem)

    request = replay.maker.make(kind, name)
    request.form = form
    request.work = work
    request.function = function
    describe(request, args, keywords, instance, replay, start=start)
    requested = _Requested(replay.maker, request, "step")
    return requested if start is None else _handle_of(start, requested)


def _check_call(
    name: str, place: Place, call: partial[Any], named: Mapping[str, Any], *, retries: int, timeout: float | None
) -> None:
    """Raise Misuse if a step has a keyword that its function does not take, or an option meant for that function.

    Args:
        call: the step's function with all its other arguments.
        named: the keywords that the code has given to `step`.
    """
    subject = f"step {name!r}"
    function, args, keywords = without_partial(call, ())
    if place is Place.TRANSACTION and args:
        function, args, keywords = without_partial(args[0], args[1:])
    if retries:
        check_option(subject, "retries", function, len(args), keywords)
    if timeout is not None:
        check_option(subject, "timeout", function, len(args), keywords)
    if named:
        check_keywords(subject, function, named, STEP_OPTIONS)


def _transact_with(transact: Callable[..., Any], function: Any, /, *args: Any, **keywords: Any) -> Any:
    """Call `transact` for a function, and pass the keywords to that function instead of to `transact`."""
    return transact(partial(function, **keywords), *args)


def _check_function(name: str, function: Any) -> bool:
    """Return whether a step's function is an `async def`. Raises Misuse if it is a generator or not callable."""
    if inspect.iscoroutinefunction(function):
        return True
    if callable(function) and not inspect.isasyncgenfunction(function) and not inspect.isgeneratorfunction(function):
        return False
    if asyncio.iscoroutine(function):
        function.close()
    raise Misuse(
        f"a step takes a function without `yield` and its arguments, as in step({name!r}, charge, 500); "
        "for a job, write `await job.run(500)`"
    )


def _place_of(function: Any, context: Any, instance: object) -> Place:
    owner = getattr(function, "__self__", None)
    if owner is None:
        return Place.OUTSIDE
    if owner is context:
        return Place.TRANSACTION if function.__name__ == "transact" else Place.TURN
    if owner is instance:
        return Place.TURN
    is_call = actor_of(owner) is not None and have_same_caller(owner, context)
    return Place.CALL if is_call else Place.OUTSIDE


def _form_of_step(name: str, function: Any) -> tuple[Form | None, str]:
    """Return the converter between a step's result and JSON (None for plain JSON), and the step's `problem`.

    Raises Misuse if results of the annotated type cannot be saved.
    """
    if getattr(function, "__qualname__", "") == "ActorRef.invoke":
        return None, ""
    try:
        return result_form(function), ""
    except UnresolvedResult as error:
        return None, f"the step {name!r} has not run: {error.message}"
    except ConfigurationError as error:
        raise Misuse(f"the result of the step {name!r} cannot be saved: {error.message}") from error


def _bind(
    place: Place, function: Any, args: Sequence[Any], keywords: dict[str, Any], instance: object
) -> tuple[Callable[[], Any], AddressableReference | None]:
    """Bind a step's function to its arguments, so that each attempt at the step gets fresh copies of the arguments.

    Returns:
        A callable that runs the step's function once; and the actor that the step calls, or None.
    """
    callee = None
    if place is Place.CALL:
        owner = with_wrapped_caller(function.__self__, _StepCaller)
        callee = actor_of(owner)
        function = getattr(owner, function.__name__)
    if not keywords and SCALARS.issuperset(map(type, args)):
        return partial(function, *args), callee
    opaque = held_by(instance) if place is Place.OUTSIDE else {}
    arguments = deep_copy((tuple(args), keywords), opaque)  # the code may change them before the step runs
    return partial(_call_with_copies, function, arguments, opaque), callee


def _call_with_copies(function: Any, arguments: Any, opaque: dict[int, object]) -> Any:
    args, keywords = deep_copy(arguments, opaque)
    return function(*args, **keywords)


# ---------------------------------------------------------------- a step that launches a run


async def launch(
    context: Any, workflow: Any, args: Sequence[Any], named: dict[str, Any], start: Launch
) -> WorkflowRun[Any]:
    """Launch another run as a step of the running workflow, and return its handle; see `ActorContext.launch`.

    Args:
        start: the checked request that `launch_of` has made from the other arguments.
    """
    replay = running_replay("launch")
    work = _step_for(start, context)
    function, args, preset = without_partial(workflow, args)
    request = replay.maker.make(StepKind.STEP, f"launch {start.target.method.name}"[:LONGEST_NAME])
    request.work = work
    request.function = function
    describe(request, [start.run_id, *args], preset | named, context.recorder.host.instance, replay, start=start)
    return WorkflowRun(start.target, await replay.maker.submit(request))


def _launch_in(args: Sequence[Any], keywords: dict[str, Any]) -> Launch:
    """Convert the arguments of `step(name, self.context.launch, *args, **keywords)` to a request to start a run."""
    run_id = keywords.pop("id", None)
    queue_key = keywords.pop("queue_key")
    priority = keywords.pop("priority")
    return launch_of(args[0], args[1:], keywords, run_id=run_id, queue_key=queue_key, priority=priority)


def _step_for(start: Launch, context: Any) -> Step:
    """Return a step that launches a workflow run.

    The run is created in the commit that saves the step, so it is created only once, even without a fixed run id.
    """
    target = start.target
    if target.caller is not context._way():
        raise Misuse("a workflow launches only workflows of `self` and of `self.context.actor(…)`")
    check_size(start.arguments, "the arguments of a run")
    work = Step(Place.TURN, start.save, is_async=True, retries=0, backoff=0.0, timeout=None, retry_if=None)
    if target.reference == context.reference:
        return work
    start = replace(start, target=replace(target, caller=cast(ActorCaller, _StepCaller(target.caller))))
    return replace(work, place=Place.CALL, call=start.save, callee=target.reference)


async def _handle_of(start: Launch, run_id: Awaitable[str]) -> WorkflowRun[Any]:
    return WorkflowRun(start.target, await run_id)


# ---------------------------------------------------------------- jobs, whose runs have no actor until they have an id


async def launch_job(context: Any, start: Launch, args: Sequence[Any], keywords: dict[str, Any]) -> WorkflowRun[Any]:
    """Launch a job as a step of the running workflow, and return the job's handle.

    The step's result is the job's id. So a replay returns a handle to the same job, and launches nothing.

    Args:
        args: the job's positional arguments. A replay uses them to find this step's saved row.
        keywords: the job's keyword arguments, which are used in the same way.
    """
    replay = running_replay("launch")
    target = start.target
    request = replay.maker.make(StepKind.STEP, f"launch {target.reference.addressable_type}"[:LONGEST_NAME])
    request.work = _step_for(start, context)
    request.function = _ANY_JOB
    describe(request, args, keywords, context.recorder.host.instance, replay, start=None)
    saved_id = await replay.maker.submit(request)
    return WorkflowRun(target.for_run(saved_id), saved_id)


def child_job(context: Any, target: Target, args: Sequence[Any], keywords: dict[str, Any]) -> Coroutine[Any, Any, Any]:
    """Return an awaitable that runs a job as a child of the running workflow, in a step that has the job's name."""
    replay = running_replay("step")
    arguments = check_size(arguments_for(target.method, args, keywords, is_saved=True), "the arguments of a run")
    request = replay.maker.make(StepKind.CHILD, target.reference.addressable_type)
    request.form = target.method.result
    request.work = Child(target, arguments)
    request.function = _ANY_JOB
    describe(request, args, keywords, context.recorder.host.instance, replay, start=None)
    return _Requested(replay.maker, request, "step")


# ---------------------------------------------------------------- a step that calls an actor


@dataclass(slots=True)
class _StepCaller:
    """Wraps the node or client through which a step calls an actor, and changes that call in two ways.

    If the call has no timeout, it gets one that is longer than a step is allowed to run. If the call has an idempotency
    key, it is sent inside a system call, the operation "once". In that form the key also works inside the step's
    transaction.
    """

    caller: ActorCaller

    async def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None,
        keyed_id: str = "",
    ) -> Any:
        timeout = timeout or 2 * LONGEST_SHARED_STEP
        if not keyed_id:
            return await self.caller.invoke(reference, method, args, timeout=timeout)
        try:
            return await self.caller.invoke(reference, WORKFLOW, ["once", keyed_id, method, [*args]], timeout=timeout)
        except InvocationFailed as error:
            # A refusal begins with the system method's name, and a failure of the method itself with that method's.
            if error.code is Status.UNIMPLEMENTED and error.message.startswith(WORKFLOW):
                raise refuse_key(reference, method) from error
            raise
