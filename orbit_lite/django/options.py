"""Checks a backend's entry in the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from orbit_lite.actors.queues.declaring import Queue
from orbit_lite.actors.runs.failures import MAX_FAILURES
from orbit_lite.actors.workflows.declaring import workflow
from orbit_lite.config import limit_of, seconds_of
from orbit_lite.errors import ConfigurationError

_TASK_DEFAULTS: Final[Mapping[str, Any]] = {"retries": 0, "backoff": 1.0, "timeout": None, "subprocess": False}
_DEFAULTS: Final[Mapping[str, Any]] = {"concurrency": 8, "keep": "7d", **_TASK_DEFAULTS, "tasks": {}}


def name_in_cluster(alias: str, name: str) -> str:
    """Return the name under which the cluster knows a Django task or queue.

    It is `alias.name`, where `alias` is the backend's name in `TASKS`. For the backend "default", it is just `name`.
    """
    return name if alias == "default" else f"{alias}.{name}"


class TaskOptions(NamedTuple):
    """The options that can be set for a single task in the setting `TASKS`."""

    retries: int
    backoff: float
    timeout: float | None
    subprocess: bool


class Options:
    """The validated options of one backend in the setting `TASKS`. Invalid options raise ImproperlyConfigured.

    Attributes:
        of_tasks: the options that are set for individual tasks, by the task's module path.
        limits: how many tasks of each queue may run at once, by the queue's name in Django.
        workflows: for each queue, by its name in Django, a `workflow` decorator whose workflows run in that queue.
    """

    def __init__(self, alias: str, queues: Collection[str], options: Mapping[str, Any]) -> None:
        options = {**_DEFAULTS, **options}
        try:
            _check_queues(queues)
            _check_names(options, _DEFAULTS)
            self.of_other_tasks = _task_options(options)
            self.of_tasks = _options_by_path(options)
            self.limits = _limits(queues, options["concurrency"])
            self.workflows = {
                name: workflow(queue=Queue(name_in_cluster(alias, name), concurrency=limit), keep=options["keep"])
                for name, limit in self.limits.items()
            }
        except ConfigurationError as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error.message}") from error

    def of_task(self, path: str) -> TaskOptions:
        """Return the options of a task."""
        return self.of_tasks.get(path, self.of_other_tasks)


def _check_queues(queues: Collection[object]) -> None:
    if not queues:
        raise ConfigurationError("QUEUES is empty: name each queue, so that the nodes know it")
    for name in queues:
        if not isinstance(name, str) or "$" in name:
            raise ConfigurationError(f"the queue {name!r}: its name must be text without '$'")


def _check_names(options: Mapping[str, Any], known: Collection[str]) -> None:
    for name in options:
        if name not in known:
            raise ConfigurationError(f"there is no option {name!r}, only {', '.join(known)}")


def _task_options(options: Mapping[str, Any]) -> TaskOptions:
    retries = options["retries"]
    if type(retries) is not int or not 0 <= retries < MAX_FAILURES:  # so that a result has all its attempts
        raise ConfigurationError(f"retries={retries!r}: must be a whole number from 0 to {MAX_FAILURES - 1}")
    timeout = limit_of(options["timeout"])
    if timeout is not None and not timeout > 0:
        raise ConfigurationError(f"timeout={options['timeout']!r}: must be more than 0, or None")
    if not isinstance(options["subprocess"], bool):
        raise ConfigurationError(f"subprocess={options['subprocess']!r}: must be True or False")
    return TaskOptions(retries, seconds_of(options["backoff"], "backoff"), timeout, options["subprocess"])


def _options_by_path(options: Mapping[str, Any]) -> dict[str, TaskOptions]:
    tasks = options["tasks"]
    if not isinstance(tasks, Mapping) or not all(isinstance(changes, Mapping) for changes in tasks.values()):
        raise ConfigurationError('`tasks` has options by path, as in {"shop.tasks.send": {"retries": 3}}')
    by_path = {}
    for path, changes in tasks.items():
        try:
            _check_names(changes, _TASK_DEFAULTS)
            by_path[path] = _task_options({**options, **changes})
        except ConfigurationError as error:
            raise ConfigurationError(f"the task {path}: {error.message}") from error
    return by_path


def _limits(queues: Collection[str], concurrency: Any) -> dict[str, int | None]:
    """Return the concurrency of each queue."""
    if not isinstance(concurrency, Mapping):
        return dict.fromkeys(sorted(queues), concurrency)
    for name in concurrency:
        if name not in queues:
            raise ConfigurationError(f"`concurrency` names the queue {name!r}, which is not in QUEUES")
    return {name: concurrency.get(name, _DEFAULTS["concurrency"]) for name in sorted(queues)}
