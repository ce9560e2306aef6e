"""`Jobs`: a named group of jobs, and the decorator that declares them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, overload

from orbit_lite.actors.jobs.definition import JobDefinition, JobOptions, check_name
from orbit_lite.actors.registry import ActorGroup
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.jobs.job import Job
from orbit_lite.node.jobs.routes import Router

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")


class _Decorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[_Parameters, Coroutine[Any, Any, _Result]], /
    ) -> Job[_Parameters, _Result]: ...

    @overload
    def __call__(self, function: Callable[_Parameters, _Result], /) -> Job[_Parameters, _Result]: ...


class Jobs(ActorGroup):
    """A group of jobs. A node hosts it like an actor class: by `serve --actors MODULE`, or `OrbitNode(actors=[jobs])`.

        jobs = Jobs("shop")

        @jobs.job(retries=5)
        def send(to: str) -> None: ...

    Args:
        name: begins the name under which each job is saved and shown, as in "shop.send".
        errors: the exception classes that `result()` raises as they were raised, as for `@actor`.
    """

    def __init__(self, name: str, *, errors: Sequence[type[Exception]] = ()) -> None:
        self.name = check_name(name, "a group of jobs")
        self._errors = tuple(errors)
        self._definitions: dict[str, JobDefinition] = {}
        self._router = Router()

    @overload
    def job(self, function: Callable[_Parameters, Coroutine[Any, Any, _Result]], /) -> Job[_Parameters, _Result]: ...

    @overload
    def job(self, function: Callable[_Parameters, _Result], /) -> Job[_Parameters, _Result]: ...

    @overload
    def job(self, /, **options: Unpack[JobOptions]) -> _Decorator: ...

    def job(self, function: Any = None, /, **options: Unpack[JobOptions]) -> Any:
        """Make a `def` or an `async def` a job. After a crash it runs again, so it must be safe to repeat.

        Raises ConfigurationError for a wrong option, and for a name that the group has already.

        Args:
            name: the job's name in the group. The default is the function's name.
            subprocess: run the function in a worker process, as `in_subprocess` does.
            queue, every, zone, keep: as for `@workflow`.
            retries, retry_if, backoff, timeout: as for a step.
        """
        if function is None:
            return lambda function: self._add(function, options)
        return self._add(function, options)

    def _add(self, function: Callable[..., Any], options: JobOptions) -> Job[..., Any]:
        definition = JobDefinition(self, self.name, function, options, self._errors)
        earlier = self._definitions.setdefault(definition.name, definition)
        if earlier is not definition:
            places = " and ".join(job.function.__module__ for job in (earlier, definition))
            raise ConfigurationError(f"job {definition.name} is declared twice, in {places}: give one another `name=`")
        return Job(definition, self._router)

    def _classes(self) -> list[type]:
        if not self._definitions:
            raise ConfigurationError(f"the group {self.name!r} has no job: import the modules with its jobs first")
        return [definition.hosted_class() for definition in self._definitions.values()]

    def __repr__(self) -> str:
        return f"<Jobs {self.name}>"
