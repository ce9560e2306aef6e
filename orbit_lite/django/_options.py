"""Checks a backend's entry in the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured

from orbit_lite._actors.queues.declaring import Queue
from orbit_lite._actors.runs.failures import MAX_FAILURES
from orbit_lite._actors.workflows.declaring import workflow
from orbit_lite.config import seconds_of
from orbit_lite.errors import ConfigurationError

_DEFAULTS: Final[Mapping[str, Any]] = {"concurrency": 8, "retries": 0, "backoff": 1.0, "keep": "7d"}


class Options:
    """The options of one backend. Raises ImproperlyConfigured.

    Attributes:
        prefix: begins the names of the backend's tasks and queues in the cluster.
        workflows: by Django's name of each queue, the decorator for the workflow that runs in the queue.
    """

    def __init__(self, alias: str, queues: Collection[str], options: Mapping[str, Any]) -> None:
        self.prefix = "" if alias == "default" else f"{alias}."
        options = {**_DEFAULTS, **options}
        try:
            _check(queues, options)
            self.retries: int = options["retries"]
            self.backoff = seconds_of(options["backoff"], "backoff")
            self.workflows = {
                name: workflow(queue=Queue(self.prefix + name, concurrency=limit), keep=options["keep"])
                for name, limit in _limits(queues, options["concurrency"]).items()
            }
        except ConfigurationError as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error.message}") from error


def _check(queues: Collection[object], options: Mapping[str, Any]) -> None:
    if not queues:
        raise ConfigurationError("QUEUES is empty: name each queue, so that the nodes know it")
    for name in queues:
        if not isinstance(name, str) or "$" in name:
            raise ConfigurationError(f"the queue {name!r}: its name must be text without '$'")
    for name in options:
        if name not in _DEFAULTS:
            raise ConfigurationError(f"there is no option {name!r}, only {', '.join(_DEFAULTS)}")
    retries = options["retries"]
    if type(retries) is not int or not 0 <= retries < MAX_FAILURES:  # so that a result has all its attempts
        raise ConfigurationError(f"retries={retries!r}: must be a whole number from 0 to {MAX_FAILURES - 1}")


def _limits(queues: Collection[str], concurrency: Any) -> dict[str, int | None]:
    """Return the concurrency of each queue."""
    if not isinstance(concurrency, Mapping):
        return dict.fromkeys(sorted(queues), concurrency)
    for name in concurrency:
        if name not in queues:
            raise ConfigurationError(f"`concurrency` names the queue {name!r}, which is not in QUEUES")
    return {name: concurrency.get(name, _DEFAULTS["concurrency"]) for name in sorted(queues)}
