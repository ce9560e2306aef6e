"""The backends that Django calls, and the setup function by which a node hosts their tasks."""

from __future__ import annotations

import json
import re
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, cast

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.core import checks

from orbit_lite.actors import ActorRegistry
from orbit_lite.actors.jobs.runs import Start
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.django.actor import actor_class, start_of
from orbit_lite.django.checks import enlarge_pools, log_problems
from orbit_lite.django.discovery import declared_tasks, id_prefix_of
from orbit_lite.django.feeder import feed
from orbit_lite.django.interface import (
    BaseTaskBackend,
    Task,
    TaskResult,
    TaskResultDoesNotExist,
    signals,
    task_backends,
)
from orbit_lite.django.options import Options, name_in_cluster
from orbit_lite.django.results import Call, Report, as_json, error_of, result_of
from orbit_lite.django.settings import uses_outbox
from orbit_lite.django.table import Row, Table
from orbit_lite.errors import AddressableNotFound, ConfigurationError, ConnectError, OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.node.jobs.feeders import FedNode, Stop
from orbit_lite.node.jobs.local_nodes import local_nodes
from orbit_lite.node.jobs.routes import Route, Router

_ID = re.compile(r"([0-9a-f]{16})-[0-9a-f]{32}")
_WHERE_TASKS_ARE = "A node has the tasks of each application's tasks.py, and those that the URLconf imports."

# Django makes a backend for each thread. These are for the whole process.
_router = Router()
_tasks_by_prefix: dict[str, Task] = {}


class _NewRun(NamedTuple):
    """A validated call of a task, which `enqueue` has yet to save."""

    task: Task
    id: str
    call: Call
    start: Start


class Backend(BaseTaskBackend):  # type: ignore[misc]  # Django ships no types
    """A Django task backend that sends each task to a node at once, without an outbox table.

    It prefers a node that runs in this process, and otherwise connects to a cluster on first use. The library's
    background jobs (`Jobs`) find their node by the same rules.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True
    _has_orbit_outbox = False

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        self._options = Options(alias, self.queues, self.options)

    def enqueue(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskResult:
        """Save a call of the task, and return its result, which is not finished yet. Raises OrbitError."""
        run = self._new_run(task, args, kwargs)
        self._save(run)
        result = self._waiting_result(task, run.id, run.call)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskResult:
        """Save a call of the task, and return its unfinished result. This is the async form of `enqueue`."""
        run = self._new_run(task, args, kwargs)
        await self._asave(run)
        result = self._waiting_result(task, run.id, run.call)
        await signals.task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result of the task call with this id. Raises TaskResultDoesNotExist or OrbitError."""
        task = _task_of(result_id)
        route = self._route_to(task)
        report = route.wait(partial(self._report, route.caller, task, result_id))
        return result_of(task, self.alias, result_id, report)

    async def aget_result(self, result_id: str) -> TaskResult:
        """Return the current result of the task call with this id. This is the async form of `get_result`."""
        task = _task_of(result_id)
        report = await self._report(self._route_to(task).caller, task, result_id)
        return result_of(task, self.alias, result_id, report)

    def _type_of(self, task: Task) -> str:
        return name_in_cluster(self.alias, task.module_path)

    def _route_to(self, task: Task) -> Route:
        return _router.route_to(self._type_of(task))

    def _new_run(self, task: Task, args: Sequence[object], kwargs: Mapping[str, object]) -> _NewRun:
        self.validate_task(task)
        call = Call(
            args=as_json(args),
            kwargs=as_json(kwargs),
            queue_name=task.queue_name,
            priority=int(task.priority),
            run_after=None if task.run_after is None else task.run_after.isoformat(),
            enqueued=int(time.time() * 1000),
        )
        prefix = id_prefix_of(task)
        _tasks_by_prefix[prefix] = task
        result_id = f"{prefix}-{secrets.token_hex(16)}"
        return _NewRun(task, result_id, call, start_of(self.alias, task.module_path, result_id, call))

    def _save(self, run: _NewRun) -> None:
        route = self._route_to(run.task)
        route.wait(partial(_send, run.start, route.caller))

    async def _asave(self, run: _NewRun) -> None:
        await _send(run.start, self._route_to(run.task).caller)

    def _waiting_result(self, task: Task, result_id: str, call: Call, problem: str = "") -> TaskResult:
        errors = [error_of(problem.partition(":")[0], problem)] if problem else []
        report = Report(call=call, status="READY", attempts=[], errors=errors, ended=0)
        return result_of(task, self.alias, result_id, report)

    async def _report(self, caller: ActorCaller, task: Task, result_id: str) -> Report:
        report = await caller.invoke(AddressableReference.of(self._type_of(task), result_id), "report", ())
        if report is None:
            raise TaskResultDoesNotExist(result_id)
        return cast(Report, report)


class OutboxBackend(Backend):
    """A Django task backend that saves each enqueued task in an outbox table of the project's database.

    The row is written in the caller's database transaction. Nodes poll the table, and run the tasks that they find.
    """

    _has_orbit_outbox = True

    def get_result(self, result_id: str) -> TaskResult:
        """Return the current result of the task call with this id. A call that is still in the outbox needs no node."""
        task = _task_of(result_id)
        row = self._find(result_id)  # first, because a row is deleted only after its run is saved
        if row is None:
            return super().get_result(result_id)
        if self._has_local_node(task, row):
            with suppress(TaskResultDoesNotExist, OrbitError):
                return super().get_result(result_id)
        return self._waiting_result(task, result_id, json.loads(row.payload), row.problem)

    async def aget_result(self, result_id: str) -> TaskResult:
        """Return the current result of the task call with this id. This is the async form of `get_result`."""
        task = _task_of(result_id)
        row = await sync_to_async(self._find)(result_id)
        if row is None:
            return await super().aget_result(result_id)
        if self._has_local_node(task, row):
            with suppress(TaskResultDoesNotExist, OrbitError):
                return await super().aget_result(result_id)
        return self._waiting_result(task, result_id, json.loads(row.payload), row.problem)

    def check(self, **_: object) -> Iterator[checks.CheckMessage]:
        """Yield an error for `manage.py check` if "orbit_lite.django" is not in INSTALLED_APPS."""
        if not apps.is_installed("orbit_lite.django"):
            yield checks.Error('OutboxBackend needs "orbit_lite.django" in INSTALLED_APPS.', id="orbit_lite.E001")

    def _save(self, run: _NewRun) -> None:
        Table().insert(run.id, self.alias, run.task.module_path, run.call)

    async def _asave(self, run: _NewRun) -> None:
        await sync_to_async(self._save)(run)

    def _find(self, result_id: str) -> Row | None:
        return Table().find(result_id, self.alias)

    def _has_local_node(self, task: Task, row: Row) -> bool:
        """Return whether a node in this process may already have started the task of this outbox row.

        A row is deleted only some time after its task has started. So if the result is True, the caller asks the node
        for the task's result instead of trusting the row.

        In a test, the in-memory node of the pytest fixture `orbit_node` counts even if it is not running yet. That node
        starts when it is asked for the result.
        """
        return not row.problem and local_nodes.find(self._type_of(task)) is not None


async def _send(start: Start, caller: ActorCaller) -> None:
    try:
        await start.save(caller)
    except AddressableNotFound as error:
        error.add_note(_WHERE_TASKS_ARE)
        raise
    except ConnectError as error:
        error.add_note("`enqueue` needs a running node: start it with `manage.py orbit_serve`.")
        raise


def _task_of(result_id: object) -> Task:
    """Return the task that a result id belongs to, by the id's prefix. Raises TaskResultDoesNotExist."""
    match = _ID.fullmatch(result_id) if isinstance(result_id, str) else None
    if match is not None and match[1] not in _tasks_by_prefix:
        _tasks_by_prefix.update({id_prefix_of(task): task for task in declared_tasks()})
    if match is None or match[1] not in _tasks_by_prefix:
        raise TaskResultDoesNotExist(result_id)
    return _tasks_by_prefix[match[1]]


def setup(registry: ActorRegistry) -> None:
    """Register the project's Django tasks on a node. Use it as a setup function: `MemoryNode(actors=[setup])`."""
    if not apps.ready:
        django.setup()
    backends = [backend for backend in task_backends.all() if isinstance(backend, Backend)]
    if not backends:
        raise ConfigurationError('no entry of the setting TASKS has the BACKEND "orbit_lite.django.OutboxBackend"')
    tasks = declared_tasks()
    if not tasks:
        raise ConfigurationError(f"the project has no task. {_WHERE_TASKS_ARE}")
    for backend in backends:
        unknown = backend._options.of_tasks.keys() - {task.module_path for task in tasks}
        if unknown:
            paths = ", ".join(sorted(map(str, unknown)))
            raise ConfigurationError(f"TASKS[{backend.alias!r}] has options for no task: {paths}. {_WHERE_TASKS_ARE}")
        for task in tasks:  # all of them, since `Task.using` may choose any backend
            registry.register(actor_class(task, backend, backend._options, _begin))
    enlarge_pools()


def _begin(node: FedNode) -> Stop | None:
    """Prepare a starting node for Django's tasks, and log any problems with the project's settings.

    If the project has an outbox table, start moving its tasks to the node, and return a function that stops moving
    them. Otherwise return None.
    """
    log_problems(node.threads)
    return feed(node) if uses_outbox() else None
