"""The backend that Django calls, and the setup function by which a node hosts its tasks."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, cast

import django
from django.apps import apps
from django.tasks import Task, TaskResult, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.registry import ActorRegistry
from orbit_lite._actors.runs.links import Placement
from orbit_lite._actors.workflows.launching import start_options
from orbit_lite._actors.workflows.messages import start_arguments
from orbit_lite._jobs.routes import Route, Router
from orbit_lite._values.arguments import render_arguments
from orbit_lite.django._actor import actor_class, workflow_name
from orbit_lite.django._discovery import declared_tasks, mark_of
from orbit_lite.django._options import Options
from orbit_lite.django._results import Call, Report, as_json, result_of
from orbit_lite.errors import AddressableNotFound, ConfigurationError, ConnectError
from orbit_lite.model import AddressableReference, Json

__all__ = ["Backend", "setup"]

_ID = re.compile(r"([0-9a-f]{16})-[0-9a-f]{32}")
_WHERE_TASKS_ARE = "A node has the tasks of each application's tasks.py, and those that the URLconf imports."

# Django makes a backend for each thread. These are for the whole process.
_router = Router()
_tasks_by_mark: dict[str, Task] = {}


class Backend(BaseTaskBackend):  # type: ignore[misc]  # Django ships no types
    """Runs Django's tasks on nodes. It finds them as the launch of a job does, and connects on first use."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._options = Options(alias, self.queues, self.options)

    def enqueue(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskResult:
        """Save a run of the task, and return its result, which is not finished yet. Raises OrbitError."""
        call = self._call_of(task, args, kwargs)
        route = self._route_to(task)
        result_id = route.wait(partial(self._start, route.caller, task, call))
        result = self._first_result(task, result_id, call)
        task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskResult:
        """See `enqueue`."""
        call = self._call_of(task, args, kwargs)
        result_id = await self._start(self._route_to(task).caller, task, call)
        result = self._first_result(task, result_id, call)
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the result of an id as it is now. Raises TaskResultDoesNotExist or OrbitError."""
        task = _task_of(result_id)
        route = self._route_to(task)
        report = route.wait(partial(self._report, route.caller, task, result_id))
        return result_of(task, self.alias, result_id, report)

    async def aget_result(self, result_id: str) -> TaskResult:
        """See `get_result`."""
        task = _task_of(result_id)
        report = await self._report(self._route_to(task).caller, task, result_id)
        return result_of(task, self.alias, result_id, report)

    def _route_to(self, task: Task) -> Route:
        return _router.route_to(self._options.prefix + task.module_path)

    def _actor_of(self, task: Task, result_id: str) -> AddressableReference:
        return AddressableReference.of(self._options.prefix + task.module_path, result_id)

    def _call_of(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> Call:
        self.validate_task(task)
        return Call(
            args=as_json(args),
            kwargs=as_json(kwargs),
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=None if task.run_after is None else task.run_after.isoformat(),
            enqueued=int(time.time() * 1000),
        )

    async def _start(self, caller: ActorCaller, task: Task, call: Call) -> str:
        """Save a run, and return its id."""
        mark = mark_of(task)
        _tasks_by_mark[mark] = task
        result_id = f"{mark}-{secrets.token_hex(16)}"
        run_after = task.run_after
        if run_after is not None and timezone.is_naive(run_after):  # without USE_TZ
            run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
        placement = Placement(priority=call["priority"]) | start_options(result_id, after=run_after)
        arguments = start_arguments(result_id, render_arguments([cast(Json, call)]), placement, waits=False)
        try:
            await caller.invoke(self._actor_of(task, result_id), f"{workflow_name(task.queue_name)}$start", arguments)
        except AddressableNotFound as error:
            error.add_note(_WHERE_TASKS_ARE)
            raise
        except ConnectError as error:
            error.add_note("`enqueue` needs a running node: start it with `manage.py orbit_serve`.")
            raise
        return result_id

    def _first_result(self, task: Task, result_id: str, call: Call) -> TaskResult:
        return result_of(
            task, self.alias, result_id, Report(call=call, status="READY", attempts=[], errors=[], ended=0)
        )

    async def _report(self, caller: ActorCaller, task: Task, result_id: str) -> Report:
        report = await caller.invoke(self._actor_of(task, result_id), "report", ())
        if report is None:
            raise TaskResultDoesNotExist(result_id)
        return cast(Report, report)


def _task_of(result_id: object) -> Task:
    """Return the task that an id belongs to. Raises TaskResultDoesNotExist."""
    match = _ID.fullmatch(result_id) if isinstance(result_id, str) else None
    if match is not None and match[1] not in _tasks_by_mark:
        _tasks_by_mark.update({mark_of(task): task for task in declared_tasks()})
    if match is None or match[1] not in _tasks_by_mark:
        raise TaskResultDoesNotExist(result_id)
    return _tasks_by_mark[match[1]]


def setup(registry: ActorRegistry) -> None:
    """The setup function that hosts the project's tasks, as in `MemoryNode(actors=[setup])`."""
    if not apps.ready:
        django.setup()
    backends = [backend for backend in task_backends.all() if isinstance(backend, Backend)]
    if not backends:
        raise ConfigurationError('no entry of the setting TASKS has the BACKEND "orbit_lite.django.Backend"')
    tasks = declared_tasks()
    if not tasks:
        raise ConfigurationError(f"the project has no task. {_WHERE_TASKS_ARE}")
    for backend in backends:
        for task in tasks:  # all of them, since `Task.using` may choose any backend
            registry.register(actor_class(task, backend, backend._options))
