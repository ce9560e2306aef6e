"""What is saved of a task's run, and the `TaskResult` that follows from it. Times are Unix milliseconds."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NotRequired, TypedDict

from django.conf import settings
from django.utils import timezone
from django.utils.functional import Promise

from orbit_lite._values.plain import as_builtin
from orbit_lite.django._interface import Task, TaskError, TaskResult, TaskResultStatus, normalize_json


class Call(TypedDict):
    """The argument of a run: what `enqueue` has got."""

    args: list[Any]
    kwargs: dict[str, Any]
    queue_name: str
    priority: int
    #: In ISO 8601.
    run_after: str | None
    enqueued: int


class Attempt(TypedDict):
    """One attempt at a task. The successful attempt is the result of its run."""

    node: str
    began: int
    value: NotRequired[Any]


class Report(TypedDict):
    """What a node tells about a run."""

    call: Call
    #: A value of `TaskResultStatus`.
    status: str
    attempts: list[Attempt]
    #: The fields of each `TaskError`.
    errors: list[dict[str, str]]
    #: 0 while the run is open.
    ended: int


def as_json(value: object) -> Any:
    """Return a value as Django says that a task gets it. Raises TypeError or ValueError."""
    return json.loads(json.dumps(normalize_json(_translated(value)), allow_nan=False))


def _translated(value: object) -> object:
    """Return a value with texts in place of its lazy translations."""
    if isinstance(value, (list, tuple)):
        return [_translated(item) for item in value]
    if isinstance(value, Mapping):
        return {_translated(key): _translated(item) for key, item in value.items()}
    return as_builtin(value) if isinstance(value, Promise) else value


def error_of(class_path: str, traceback: str) -> dict[str, str]:
    """Return an item of `Report.errors`."""
    return {"exception_class_path": class_path, "traceback": traceback}


def result_of(task: Task, alias: str, result_id: str, report: Report) -> TaskResult:
    """Return the result for a report. alias: that of the backend."""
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
        errors=[TaskError(**error) for error in report["errors"]],
        worker_ids=[attempt["node"] for attempt in attempts],
    )
    if result.status == TaskResultStatus.SUCCESSFUL:
        object.__setattr__(result, "_return_value", attempts[-1]["value"])  # Django offers backends no other way
    return result


def _as_enqueued(task: Task, alias: str, call: Call) -> Task:
    run_after = None if call["run_after"] is None else datetime.fromisoformat(call["run_after"])
    chosen = {"backend": alias, "queue_name": call["queue_name"], "priority": call["priority"], "run_after": run_after}
    is_same = all(getattr(task, name) == value for name, value in chosen.items())
    return task if is_same else replace(task, **chosen)  # Django validates each copy


def _moment(time: int) -> datetime:
    """Return a time as `timezone.now()` would have."""
    moment = datetime.fromtimestamp(time / 1000, UTC)
    return moment if settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())
