"""What a workflow's code can wait for: `ActorContext.step`, `sleep` and `wait`. Their arguments are checked here."""

from __future__ import annotations

import asyncio
import enum
import inspect
import math
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from types import FunctionType, MethodType
from typing import Any, NoReturn, cast

from orbit_lite._actors.calls.routing import refuse_key
from orbit_lite._actors.collections.pending import Pending
from orbit_lite._actors.proxy import target_of
from orbit_lite._actors.runs.rows import Signal
from orbit_lite._actors.scheduled.schedule import arguments_for, first_time
from orbit_lite._actors.transactions.running import result_form
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.workflows.declaring import is_workflow
from orbit_lite._actors.workflows.handle import Target
from orbit_lite._actors.workflows.replay.history import History, Request
from orbit_lite._actors.workflows.replay.identity.arguments import actor_of, digest_of, plain_text
from orbit_lite._actors.workflows.replay.identity.copies import deep_copy
from orbit_lite._actors.workflows.replay.identity.data import data_digests, function_digest
from orbit_lite._actors.workflows.replay.identity.earlier import values_digest
from orbit_lite._actors.workflows.replay.identity.objects import SCALARS
from orbit_lite._actors.workflows.replay.loop import running_workflow
from orbit_lite._actors.workflows.replay.replay import Replay, StartOver
from orbit_lite._actors.workflows.replay.signals import annotation_of
from orbit_lite._values.arguments import json_copy, render_json
from orbit_lite._values.changes.stamps import INPUT
from orbit_lite._values.forms import Form, form_of
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import (
    AddressableNotFound,
    ConfigurationError,
    InvocationFailed,
    SerializationError,
    Status,
    quote,
)
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model._limits import LARGEST_RUN_VALUE, LONGEST_NAME, LONGEST_SHARED_STEP
from orbit_lite.model.messages import WORKFLOW


class Place(enum.Enum):
    """Where a step runs."""

    OUTSIDE = "beside the actor; a later turn saves its result"
    TURN = "in a turn, which saves its result"
    TRANSACTION = "in a turn, as a transaction that saves its result"
    CALL = "beside the actor, as a transaction whose last call saves its result"


@dataclass(slots=True)
class Step:
    """A function with its arguments. backoff: seconds. timeout: seconds for each attempt, if the workflow gave any."""

    place: Place
    call: Callable[[], Any]
    is_async: bool
    retries: int
    backoff: float
    timeout: float | None
    retry_if: Callable[[Any], object] | None
    callee: AddressableReference | None = None


@dataclass(frozen=True, slots=True)
class Child:
    """A run of another workflow."""

    target: Target
    arguments: str


class _Requested(Pending[Any]):
    """Refuses every use but `await`, and tells the replay if it is dropped without one."""

    __slots__ = ("_replay", "_request")

    _why = "has no result yet"
    _replay: Replay
    _request: Request

    def __init__(self, replay: Replay, request: Request, method: str) -> None:
        super().__init__("context", f"{{}}.{method}(…)", partial(_begin, replay, request))
        object.__setattr__(self, "_replay", replay)
        object.__setattr__(self, "_request", request)

    def __del__(self) -> None:
        self._replay.note_lost(self._request)


def _begin(replay: Replay, request: Request) -> Coroutine[Any, Any, Any]:
    replay.withdraw(request)
    return _outcome(replay, request)


async def _outcome(replay: Replay, request: Request) -> Any:
    return await replay.submit(request)


def running_replay(method: str) -> Replay:
    """Return the replay to which the running code belongs. Raises Misuse."""
    if (loop := running_workflow()) is None:
        raise Misuse(f"`self.context.{method}` works only in a method with @workflow, and not inside one of its steps")
    return loop.replay


def check_name(name: object, what: str) -> str:
    """Return the name of a step or signal. Raises OrbitError."""
    if not isinstance(name, str) or not 0 < len(name) <= LONGEST_NAME or "\0" in name:
        raise Misuse(
            f"the first argument is the {what}'s name, of 1 to {LONGEST_NAME} characters: got {quote(repr(name))}"
        )
    return name if type(name) is str and name.isascii() else cast(str, json_copy(name, f"the {what}'s name"))


def check_size(text: str, what: str) -> str:
    """Return the JSON text of a value if a run can save it. Raises SerializationError."""
    if len(text) > LARGEST_RUN_VALUE // 4 and (size := len(text.encode())) > LARGEST_RUN_VALUE:
        raise SerializationError(f"{size:,} bytes in {what} are past the limit of {LARGEST_RUN_VALUE:,}")
    return text


def text_of(value: object, form: Form | None, what: str) -> str:
    """Return the JSON text of a value. Raises SerializationError if a run cannot save it."""
    return check_size(render_json(value if form is None else form.dump(value, what), what), what)


def result_text(replay: Replay) -> str:
    """Return the JSON text of what a workflow has returned. Raises OrbitError if the run cannot save it."""
    return check_size(replay.method.write_result(replay.main.result(), render_json), "the result")


def sleep(duration: Duration) -> Coroutine[Any, Any, None]:
    """See `ActorContext.sleep`."""
    replay = running_replay("sleep")
    due = first_time(replay.now, seconds_of(duration, "duration"), None, "")
    request = replay.make("sleep", "sleep")
    request.due = max(1, due)
    return _Requested(replay, request, "sleep")


def wait(name: str, timeout: Duration | None, annotation: Any) -> Coroutine[Any, Any, Any]:
    """See `ActorContext.wait`."""
    replay, form, limit = running_replay("wait"), form_of(annotation), limit_of(timeout)
    due = 0 if limit is None or limit == math.inf else first_time(replay.now, max(0.0, limit), None, "")
    request = replay.make("wait", check_name(name, "signal"))
    request.due, request.form = due, form
    return _Requested(replay, request, "wait")


def signal(name: str, value: object, run: str, annotation: Any) -> Signal:
    """Return what `ActorContext.signal` sends. Raises OrbitError."""
    what = f"the value of the signal {quote(name := check_name(name, 'signal'))!r}"
    if annotation is None and type(value) in (list, tuple, dict):
        with suppress(SerializationError):
            return Signal(name, text_of(value, None, what), run=run, stamp=INPUT)
    text = text_of(value, form := form_of(annotation or annotation_of([value])), what)
    return Signal(name, text, run=run, stamp=INPUT if form is None or form.plain else form.stamp())


def start_over(args: Sequence[object]) -> NoReturn:
    """See `ActorContext.start_over`."""
    replay = running_replay("start_over")
    if asyncio.current_task() is not replay.main:
        raise Misuse("`self.context.start_over` works only in the workflow's own task")
    raise StartOver(check_size(arguments_for(replay.method, args), "the arguments of a run"))


def step(
    context: Any,
    name: str,
    function: Any,
    args: Sequence[Any],
    *,
    retries: int,
    retry_if: Callable[[Any], object] | None,
    backoff: Duration,
    timeout: float | None,
    queue_key: object,
    priority: object,
) -> Coroutine[Any, Any, Any]:
    """See `ActorContext.step`."""
    replay, name = running_replay("step"), check_name(name, "step")
    named: dict[str, Any] = {}
    while isinstance(function, partial):
        function, args, named = function.func, (*function.args, *args), function.keywords | named
    flags = function.__code__.co_flags if type(function) is FunctionType else 0
    is_async = bool(flags & inspect.CO_COROUTINE) or inspect.iscoroutinefunction(function)
    if not is_async and not _is_plain_function(function):
        if asyncio.iscoroutine(function):
            function.close()
        raise Misuse(f"a step takes a function without `yield` and its arguments, as in step({name!r}, charge, 500)")
    if type(retries) is not int or retries < 0 or (timeout is not None and timeout <= 0):
        raise Misuse(f"step {name!r}: `retries` is a whole number from 0, and `timeout` more than 0")
    if retry_if is not None and (
        isinstance(retry_if, type) or inspect.iscoroutinefunction(retry_if) or not callable(retry_if)
    ):
        raise Misuse(f"step {name!r}: `retry_if` is a plain function, such as lambda error: isinstance(error, OSError)")
    given = function
    work: Step | Child
    if is_workflow(function):
        if retries or timeout is not None or named:
            raise Misuse(
                f"step {name!r}: a child run takes only positional arguments; for a limit, use asyncio.timeout"
            )
        target = target_of(function).placed(queue_key, priority, len(args))
        work = Child(target, check_size(arguments_for(target.method, args, is_saved=True), "the arguments of a run"))
        kind, form = "child", target.method.result
    elif queue_key is not None or priority is not None:
        raise Misuse(f"step {name!r}: `queue_key` and `priority` are for a workflow with a queue")
    else:
        place, callee = _place_of(context, function), None
        if place in (Place.CALL, Place.TRANSACTION) and (timeout or 0) > LONGEST_SHARED_STEP:
            raise Misuse(f"step {name!r} is a transaction, whose `timeout` is at most {LONGEST_SHARED_STEP:g} s")
        kind, form = "step", _form_of_step(name, args[0] if place is Place.TRANSACTION and args else function)
        if place is Place.CALL:
            owner = copy(function.__self__)
            callee = getattr(owner, "_reference", None) or owner.reference
            owner._caller = _StepCaller(owner._caller)
            function = getattr(owner, function.__name__)
        call = partial(function, *args)
        if named or not SCALARS.issuperset(map(type, args)):
            opaque = _held_by_actor(context) if place is Place.OUTSIDE else {}
            call = partial(_call_with_copies, function, deep_copy((tuple(args), named), opaque), opaque)
        pause = max(0.0, seconds_of(backoff, "backoff"))
        work = Step(place, call, is_async, retries, pause, timeout, retry_if, callee)
    request = replay.make(kind, name)
    request.form, request.work = form, work
    request.function = given
    _describe(request, args, named, context, replay.history)
    return _Requested(replay, request, "step")


def _describe(request: Request, args: Sequence[Any], named: dict[str, Any], context: Any, history: History) -> None:
    """Set the digests by which a step finds its row."""
    function = request.function
    plain = plain_text(args, named)
    request.digest = digest_of(plain)
    request.program = history.program
    callee = actor_of(function.__self__) if type(function) is MethodType else None
    if callee is not None:
        request.target = digest_of(str(callee.key.value))  # without its type, which an operator may rename

    has_objects = "Ellipsis" in plain
    digest = None if has_objects else function_digest(function, context.recorder.host.instance)
    if digest is not None:
        request.data = digest
        return
    opaque = _held_by_actor(context)
    request.data, request.given_data = data_digests(function, [*args, named] if has_objects else (), opaque)
    if has_objects and request.name in history.earlier_names:
        request.values = values_digest(args, named, opaque)


def _held_by_actor(context: Any) -> dict[int, object]:
    """Return the actor and its attributes, by id. They are opaque: a client, or a fake of it, may be a dataclass."""
    instance = context.recorder.host.instance
    attributes = list(getattr(instance, "__dict__", {}).values())
    return {id(value): value for value in (instance, *attributes)}


def _is_plain_function(function: object) -> bool:
    return callable(function) and not inspect.isasyncgenfunction(function) and not inspect.isgeneratorfunction(function)


def _form_of_step(name: str, function: Any) -> Form | None:
    try:
        return None if getattr(function, "__qualname__", "") == "ActorRef.invoke" else result_form(function)
    except ConfigurationError as error:
        raise Misuse(f"the result of the step {name!r} cannot be saved: {error.message}") from error


def _place_of(context: Any, function: Any) -> Place:
    owner: Any = getattr(function, "__self__", None)
    if owner is None:
        return Place.OUTSIDE
    if owner is context:
        return Place.TRANSACTION if function.__name__ == "transact" else Place.TURN
    if owner is context.recorder.host.instance:
        return Place.TURN
    is_call = actor_of(owner) is not None and owner._caller is context._caller
    return Place.CALL if is_call else Place.OUTSIDE


@dataclass(slots=True)
class _StepCaller:
    """Makes the call that is a step: with the step's time limit, and with its key although it is in a transaction."""

    system: Any

    async def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None,
        keyed_id: str = "",
    ) -> Any:
        call = (WORKFLOW, ["once", keyed_id, method, [*args]]) if keyed_id else (method, args)
        try:
            return await self.system.invoke(reference, *call, timeout=timeout or 2 * LONGEST_SHARED_STEP)
        except InvocationFailed as error:
            if not keyed_id or not error.message.startswith(WORKFLOW):
                raise
            if error.code is Status.UNIMPLEMENTED:
                raise refuse_key(reference, method) from error
            if "cannot do" in error.reason:
                raise AddressableNotFound(
                    f"{reference} on a release that knows keys in steps: upgrade its node"
                ) from error
            raise


def _call_with_copies(function: Any, arguments: Any, opaque: dict[int, object]) -> Any:
    args, named = deep_copy(arguments, opaque)
    return function(*args, **named)
