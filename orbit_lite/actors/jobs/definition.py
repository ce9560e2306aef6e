"""Makes the actor class of a job. Its one workflow has the function's parameters, and calls it in one step."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import WRAPPER_ASSIGNMENTS, update_wrapper
from typing import Any, Final, TypedDict, cast

from orbit_lite._base.annotations import signature
from orbit_lite._base.caches import cached_property
from orbit_lite._base.runtime.program import LOADED_WITH
from orbit_lite.actors.model.limits import LONGEST_NAME
from orbit_lite.actors.queues.declaring import Queue
from orbit_lite.actors.registry import ActorType, actor, actor_type_of
from orbit_lite.actors.values.methods import Method, is_marked_retryable, retryable
from orbit_lite.actors.workflows.declaring import IS_JOB, workflow
from orbit_lite.actors.workflows.keywords import check_step_options
from orbit_lite.actors.workflows.replay.identity.copies import deep_copy
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import ConfigurationError, OrbitError, quote
from orbit_lite.model import KeyKind

#: The names of the workflow and of its step. Runs have saved both.
_WORKFLOW: Final = "run"
_STEP: Final = "job"
_RUN_OPTIONS: Final = ("queue", "every", "zone", "keep")
_STEP_OPTIONS: Final = ("retries", "retry_if", "backoff", "timeout")
#: What a wrapper takes from the job's function: its annotations and its module, on any version of Python.
_ALL_BUT_NAMES: Final = tuple(name for name in WRAPPER_ASSIGNMENTS if name not in ("__name__", "__qualname__"))


class JobOptions(TypedDict, total=False):
    """The keyword options of `@jobs.job`. `Jobs.job` describes each of them."""

    name: str
    subprocess: bool
    queue: Queue | None
    every: Duration | None
    zone: str | None
    keep: Duration
    retries: int
    retry_if: Callable[[Exception], object] | None
    backoff: Duration
    timeout: Duration | None


def check_name(name: object, what: str) -> str:
    """Return `name` if it is a valid name for a job or a group, else raise ConfigurationError.

    Args:
        what: the thing that is named, for the message, such as "a job".
    """
    if not isinstance(name, str) or not 0 < len(name) <= LONGEST_NAME or ":" in name or not name.isprintable():
        rule = f"has 1 to {LONGEST_NAME} printable characters, and no ':'"
        raise ConfigurationError(f"the name of {what} {rule}: got {quote(repr(name))}")
    return name


class JobDefinition:
    """A job's function and options, from which it makes the actor class that runs the job.

    Attributes:
        name: the name of the job's actor type: the group's name, a dot, and the job's own name.

    Raises:
        ConfigurationError: the function, the name or an option is invalid.
    """

    def __init__(
        self,
        group: object,
        group_name: str,
        function: Callable[..., Any],
        options: Mapping[str, Any],
        errors: Sequence[type[Exception]],
    ) -> None:
        _check_function(function)
        own_name = check_name(options.get("name", function.__name__), "a job")
        self.name = check_name(f"{group_name}.{own_name}", "a job with its group")
        self.function = function
        self.errors = errors
        self.has_queue = options.get("queue") is not None
        self._group = group
        self._step_options = {name: options[name] for name in _STEP_OPTIONS if name in options}
        self._is_in_subprocess = bool(options.get("subprocess"))
        try:
            _check_options(options)
            self._declare = workflow(**{name: options[name] for name in _RUN_OPTIONS if name in options})
        except OrbitError as error:
            raise ConfigurationError(f"job {self.name}: {error.message}") from error

    @cached_property
    def cls(self) -> type:
        """The actor class that runs the job.

        It is made on first use, and not when the job is declared, because the function's annotations may name classes
        that are defined later.
        """
        members = {
            _WORKFLOW: self._workflow(),
            "__module__": self.function.__module__,
            "__qualname__": f"{self.function.__qualname__}._definition.cls",  # by which other shards find it
            LOADED_WITH: self._group,
            IS_JOB: True,
        }
        return actor(self.name, key=KeyKind.STRING, errors=self.errors)(type(self.function.__name__, (), members))

    @cached_property
    def method(self) -> Method:
        """The description of the job's workflow method, with the types of its parameters and result.

        Raises ConfigurationError for an annotated type that cannot be serialized.
        """
        return cast(ActorType, actor_type_of(self.cls)).methods[_WORKFLOW].typed()

    def hosted_class(self) -> type:
        """Return the actor class that runs the job, for a node to host.

        Raises ConfigurationError if the job could never be launched, because a type in its annotations cannot be
        serialized.
        """
        _ = self.method
        return self.cls

    def _workflow(self) -> Any:
        function = self.function
        perform = self._step_function()

        async def run(instance: Any, /, *args: Any, **keywords: Any) -> Any:
            return await instance.context.step(_STEP, perform, _Call(function, args, keywords), **self._step_options)

        own = signature(function)
        instance = inspect.Parameter("_job_actor", inspect.Parameter.POSITIONAL_ONLY)
        _annotate_like(run, function)
        vars(run)["__signature__"] = own.replace(parameters=[instance, *own.parameters.values()])
        declared = self._declare(run)
        vars(run)["__wrapped__"] = function  # for the names in annotations. `@workflow` would have refused a `def`.
        return declared

    def _step_function(self) -> Callable[[_Call], Any]:
        """Return the function that the job's step runs: on the event loop, in a thread, or in a worker process.

        It has the job's return annotation, which says how the step saves its result.
        """

        def on_thread(call: _Call) -> Any:
            return call.make()

        async def on_loop(call: _Call) -> Any:
            return await call.make()

        perform: Callable[[_Call], Any]
        if self._is_in_subprocess:
            from orbit_lite.actors.stalls.subprocesses import wrap_for_worker  # noqa: PLC0415  # it loads the engine

            perform = wrap_for_worker(_Call.make, self.function.__qualname__, annotated=self.function)
        else:
            perform = on_loop if inspect.iscoroutinefunction(self.function) else on_thread
        _annotate_like(perform, self.function)
        perform.__name__ = _STEP  # so it stays the same step, wherever a deploy lets it run
        perform.__qualname__ = _STEP
        return retryable(perform) if is_marked_retryable(self.function) else perform


class _Call:
    """A job's function together with its arguments. The job's workflow passes it to its one step as a single argument.

    On a replay, the workflow engine compares a step's arguments with those of the saved step, but it does not look
    inside this object. So the saved step still matches after a deploy has changed the job's parameters.
    """

    def __init__(self, function: Callable[..., Any], args: Sequence[Any], keywords: Mapping[str, Any]) -> None:
        self._function = function
        self._arguments = args, keywords

    def make(self) -> Any:
        """Call the function. Each attempt gets its own copy of the arguments."""
        args, keywords = deep_copy(self._arguments, {})
        return self._function(*args, **keywords)


def _annotate_like(wrapper: Callable[..., Any], function: Callable[..., Any]) -> None:
    update_wrapper(wrapper, function, assigned=_ALL_BUT_NAMES, updated=())
    del vars(wrapper)["__wrapped__"]


def _check_function(function: Any) -> None:
    inner = inspect.unwrap(function)
    if not inspect.isfunction(inner) or inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise ConfigurationError(f"a job is a `def` or an `async def` without `yield`: got {quote(repr(function))}")


def _check_options(options: Mapping[str, Any]) -> None:
    """Check a job's options when it is declared, so that a mistake fails at the import instead of in each run."""
    for name in options:
        if name not in JobOptions.__annotations__:
            raise ConfigurationError(f"there is no option `{name}`, only {', '.join(JobOptions.__annotations__)}")
    check_step_options(_STEP, options.get("retries", 0), limit_of(options.get("timeout")), options.get("retry_if"))
    seconds_of(options.get("backoff", 0), "backoff")
