"""`@workflow`, and the calls that it adds to its actor.

For a workflow `fulfil`, callers use `fulfil$start`, `$status`, `$wait`, `$cancel`, `$resume`, `$retry` and
`$terminate`. No method of a class has such a name, and the rules for callers treat them all as `fulfil`.
Nodes use WORKFLOW for their own work.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from contextvars import ContextVar
from functools import partial, wraps
from types import FunctionType
from typing import Any, TypeVar, cast, overload

from orbit_lite.actors.proxy import MAKE_STUB
from orbit_lite.actors.queues.declaring import QUEUE, Queue
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.methods import TAKES_KEYWORDS, Method
from orbit_lite.actors.workflows.targets import OWNER, make_stub
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.messages import WORKFLOW

_Function = TypeVar("_Function", bound=Callable[..., Coroutine[Any, Any, Any]])

#: The attribute that every workflow has. It holds the seconds for which ended runs are kept.
_KEEP_ATTRIBUTE = "__orbit_workflow__"
#: The attribute of a workflow that has its `every` and its `zone`, if it has either.
SCHEDULE = "__orbit_schedule__"
#: The attribute that tells one use of `@workflow` from all others. Copies and decorators keep it.
DECLARATION = "__orbit_declaration__"
#: The attribute of the actor class that runs a job.
IS_JOB = "__orbit_job__"
#: Seconds for which an ended run is kept by default.
_KEEP = 7 * 86_400.0

#: In a workflow's own code, the function that runs another workflow of the actor as a part of the run; elsewhere None.
workflow_caller: ContextVar[Callable[..., Any] | None] = ContextVar("orbit_lite.workflow_caller", default=None)


@overload
def workflow(function: _Function, /) -> _Function: ...


@overload
def workflow(
    *, keep: Duration = ..., queue: Queue | None = ..., every: Duration | None = ..., zone: str | None = ...
) -> Callable[[_Function], _Function]: ...


def workflow(
    function: Any = None,
    /,
    *,
    keep: Duration = _KEEP,
    queue: Queue | None = None,
    every: Duration | None = None,
    zone: str | None = None,
) -> Any:
    """Make an actor's `async def` method a workflow: each run of it survives crashes, and may wait for any time.

    After a wait or a crash, the method may run again from the top, and then gets the saved results of its steps. So its
    own code must be deterministic, and must do all its work through `self.context.step`, `sleep` and `wait`.

    Raises ConfigurationError for a wrong option. `every` and `zone` are checked when the class is registered.

    Args:
        queue: a `Queue` in which runs wait until its limits let them start. Calls of this method from the actor's other
            workflows wait there, too.
        every: a cron expression or an interval. The cluster starts a run at each due time. If the method has a
            parameter, it gets that time.
        zone: the time zone of the cron expression, such as "Europe/Berlin". The default is UTC.
        keep: how long an ended run keeps its result and its id.
    """
    if not 0 < (seconds := seconds_of(keep, "keep")) < math.inf:
        raise ConfigurationError(f"keep={keep!r}: must be more than 0, and finite")
    if not isinstance(queue, Queue | None):
        raise ConfigurationError(f'queue={queue!r}: must be a Queue, such as Queue("mail", concurrency=10)')
    if function is None:
        return partial(workflow, keep=seconds, queue=queue, every=every, zone=zone)
    if not inspect.iscoroutinefunction(function) or not inspect.iscoroutinefunction(inspect.unwrap(function)):
        name = getattr(function, "__qualname__", repr(function))
        raise ConfigurationError(f"@workflow takes an `async def` without `yield` or @blocking, and {name} is none")

    declaration = object()

    @wraps(function)
    async def in_workflow(*args: Any, **named: Any) -> Any:
        call_workflow = workflow_caller.get()
        if call_workflow is None:
            raise Misuse(
                f"`{function.__name__}` is a workflow, for which its own actor cannot wait: write "
                f"`await self.context.launch(self.{function.__name__}, …)`"
            )
        return await call_workflow(declaration, partial(function, *args, **named))

    setattr(in_workflow, DECLARATION, declaration)
    setattr(in_workflow, _KEEP_ATTRIBUTE, seconds)
    setattr(in_workflow, MAKE_STUB, make_stub)
    setattr(in_workflow, TAKES_KEYWORDS, True)
    setattr(in_workflow, QUEUE, queue)
    if every is not None or zone is not None:
        setattr(in_workflow, SCHEDULE, (every, zone))
    return in_workflow


def is_workflow(function: object) -> bool:
    """Return whether a method, or a proxy's stub for it, is a workflow."""
    return hasattr(function, _KEEP_ATTRIBUTE)


def is_job(cls: type) -> bool:
    """Return whether an actor class runs a job."""
    return hasattr(cls, IS_JOB)


def adopt_workflows(cls: type, functions: Iterable[tuple[str, FunctionType]]) -> None:
    """Give a class its own copy of each workflow method, and record the class on the copy.

    So `Order.fulfil` knows its class, even if several actor classes share or inherit the function.
    """
    for name, function in list(functions):
        if is_workflow(function):
            own = FunctionType(
                function.__code__, function.__globals__, name, function.__defaults__, function.__closure__
            )
            own.__kwdefaults__ = function.__kwdefaults__
            setattr(wraps(function)(own), OWNER, cls)
            setattr(cls, name, own)


def keep_of(method: Method | None) -> float:
    """Return the seconds for which the ended runs of a workflow are kept.

    Args:
        method: the workflow, or None if the class no longer has it. Then the default applies.
    """
    return _KEEP if method is None else cast(float, getattr(method.function, _KEEP_ATTRIBUTE, _KEEP))


def workflow_calls(owner: str, methods: Mapping[str, Method]) -> Iterator[Method]:
    """Yield the system methods, such as `fulfil$start`, that a durable actor type gets for its workflows.

    Every type also gets the method WORKFLOW, which receives the workflow engine's internal messages. Even a type
    without workflows needs that method, since its actors may have runs from an older version of the class.
    """
    yield Method(owner, WORKFLOW, _serve, "operation, *arguments", 1, math.inf)
    for name, method in methods.items():
        if is_workflow(method.function):
            yield Method(owner, f"{name}$start", partial(_serve_start, name), "id, arguments, waits, options", 2, 4)
            for operation in ("status", "wait", "cancel", "resume", "retry", "terminate"):
                serve = partial(_serve_caller, operation, name)
                is_read_only = operation in ("status", "wait")
                yield Method(owner, f"{name}${operation}", serve, "id, flag", 1, 2, is_read_only=is_read_only)


def _serve(instance: Any, *arguments: Any) -> Any:
    if callable(arguments[0]):  # no JSON value is callable, so the call comes from this process
        return _do_own_work(arguments[0])
    return instance.context._runs().operations.serve(*arguments)


async def _do_own_work(begin: Callable[[], Awaitable[object]]) -> object:
    """Run a function that the engine has sent to its own actor with `RunHost.turn`, inside this process."""
    return await begin()


def _serve_start(method: str, instance: Any, *arguments: Any) -> Any:
    return instance.context._runs().operations.serve_start(method, *arguments)


def _serve_caller(operation: str, method: str, instance: Any, *arguments: Any) -> Any:
    return instance.context._runs().operations.serve_caller(operation, method, *arguments)
