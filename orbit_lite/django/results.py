"""The saved data of a task's run, and its conversion to Django's `TaskResult`. Times are Unix milliseconds.

If a task's arguments and return value exceed 900,000 bytes only together, the task succeeds, but its result cannot be
read. `worker_ids` has the node of each attempt, except attempts that a crash or a cancellation has cut off.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NotRequired, TypedDict

from django.conf import settings
from django.utils import timezone
from django.utils.functional import Promise

from orbit_lite._base.json_text import NestedTooDeeply
from orbit_lite.actors.model.json_values import as_builtin
from orbit_lite.actors.saved_names import current_path
from orbit_lite.django.interface import Task, TaskError, TaskResult, TaskResultStatus, normalize_json


class Call(TypedDict):
    """The arguments and options with which a task was enqueued. The task's run gets this as its only argument."""

    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    priority: int
    #: In ISO 8601.
    run_after: str | None
    enqueued: int


class Attempt(TypedDict):
    """The record of one attempt at running a task.

    Only a successful attempt has a `value`, which is the task's return value. The record of that attempt is saved as
    the result of the workflow that runs the task.
    """

    node: str
    began: int
    value: NotRequired[Any]


class Report(TypedDict):
    """The state of a task's run as a node reports it. The backend builds Django's `TaskResult` from it."""

    call: Call
    #: A value of `TaskResultStatus`.
    status: str
    attempts: list[Attempt]
    #: The fields of each `TaskError`.
    errors: list[dict[str, str]]
    #: 0 while the run is open.
    ended: int


def as_json(value: object) -> Any:
    """Return a value after a round trip through JSON, as Django's tasks require. Raises TypeError or ValueError."""
    try:
        return json.loads(json.dumps(normalize_json(_translated(value)), allow_nan=False))
    except RecursionError:
        raise NestedTooDeeply from None


def _translated(value: object) -> object:
    """Return a copy of a value in which Django's lazy translations are replaced by plain strings."""
    if isinstance(value, (list, tuple)):
        return [_translated(item) for item in value]
    if isinstance(value, Mapping):
        return {_translated(key): _translated(item) for key, item in value.items()}
    return as_builtin(value) if isinstance(value, Promise) else value


def error_of(class_path: str, traceback: str) -> dict[str, str]:
    """Return the fields of a Django `TaskError` as a dict, for `Report.errors`."""
    return {"exception_class_path": class_path, "traceback": traceback}


def result_of(task: Task, alias: str, result_id: str, report: Report) -> TaskResult:
    """Build Django's `TaskResult` from the report of a task's run.

    Args:
        alias: the backend's name in the setting `TASKS`.
    """
    call = report["call"]
    attempts = report["attempts"]
    result = TaskResult(
        task=_as_enqueued(task, alias, call),
        id=result_id,
        status=TaskResultStatus(report["status"]),
        enqueued_at=_moment(call["enqueued"]),
        started_at=_moment(attempts[0]["began"]) if attempts else None,
        last_attempted_at=_moment(attempts[-1]["began"]) if attempts else None,
        finished_at=_moment(report["ended"]) if report["ended"] else None,
        args=call["args"],
        kwargs=call["kwargs"],
        backend=alias,
        errors=[_task_error(**error) for error in report["errors"]],
        worker_ids=[attempt["node"] for attempt in attempts],
    )
    if result.status == TaskResultStatus.SUCCESSFUL:
        object.__setattr__(result, "_return_value", attempts[-1]["value"])  # Django offers backends no other way
    return result


def _task_error(exception_class_path: str, traceback: str) -> TaskError:
    """Django imports the class by its path, which another release may have stored."""
    return TaskError(exception_class_path=current_path(exception_class_path), traceback=traceback)


def _as_enqueued(task: Task, alias: str, call: Call) -> Task:
    run_after = None if call["run_after"] is None else datetime.fromisoformat(call["run_after"])
    chosen = {"backend": alias, "queue_name": call["queue_name"], "priority": call["priority"], "run_after": run_after}
    is_same = all(getattr(task, name) == value for name, value in chosen.items())
    return task if is_same else replace(task, **chosen)  # Django validates each copy


def _moment(time: int) -> datetime:
    """Convert Unix milliseconds to a datetime that is aware or naive as `USE_TZ` demands."""
    moment = datetime.fromtimestamp(time / 1000, UTC)
    return moment if settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())
