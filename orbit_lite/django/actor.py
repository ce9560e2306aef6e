"""Runs a Django task as a workflow: builds the task's actor class, whose workflow has one step, and reports on runs."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from datetime import datetime
from inspect import iscoroutinefunction
from typing import Any, ClassVar, cast

from django.utils import timezone

from orbit_lite._base.runtime.program import LOADED_WITH
from orbit_lite.actors import ActorContext, actor, read_only
from orbit_lite.actors.jobs import runs
from orbit_lite.actors.runs.failures import Failure
from orbit_lite.actors.runs.states import RunState
from orbit_lite.django.attempts import TaskAttempt
from orbit_lite.django.interface import Task
from orbit_lite.django.options import Options, TaskOptions, name_in_cluster
from orbit_lite.django.results import Attempt, Call, Report, error_of
from orbit_lite.errors import InvocationFailed
from orbit_lite.model import Json, KeyKind
from orbit_lite.node.jobs.feeders import FEEDER, Feeder


def _workflow_name(queue_name: str) -> str:
    return "run" if queue_name == "default" else f"run_in_{queue_name}"


def start_of(alias: str, path: str, result_id: str, call: Call) -> runs.Start:
    """Return the request that starts the run of an enqueued task. Raises OrbitError.

    Args:
        alias: the backend's name in the setting `TASKS`.
        path: the task's module path.
    """
    run_after = None if call["run_after"] is None else datetime.fromisoformat(call["run_after"])
    if run_after is not None and timezone.is_naive(run_after):  # without USE_TZ
        run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
    actor_type = name_in_cluster(alias, path)
    workflow = _workflow_name(call["queue_name"])
    return runs.Start(actor_type, workflow, result_id, [cast(Json, call)], priority=call["priority"], after=run_after)


def actor_class(task: Task, backend: Any, options: Options, feeder: Feeder) -> type:
    """Create the actor class that runs a Django task for one task backend.

    The class has one workflow for each of the backend's queues.
    """
    members = {
        "__module__": task.func.__module__,
        "task": task,
        "backend": backend,
        "options": options.of_task(task.module_path),
        LOADED_WITH: backend,
        FEEDER: feeder,
    }
    for queue_name, declare in options.workflows.items():
        name = _workflow_name(queue_name)
        members[name] = declare(_new_workflow(name))
    declare_actor = actor(name_in_cluster(backend.alias, task.module_path), key=KeyKind.STRING)
    return declare_actor(type(task.name, (TaskActor,), members))


def _new_workflow(name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    async def run(self: TaskActor, call: Any) -> Any:
        options = self.options
        perform = _await_task if options.subprocess or iscoroutinefunction(self.task.func) else _call_task
        return await self.context.step(
            "task",
            perform,
            self,
            call,
            retries=options.retries,
            backoff=options.backoff,
            timeout=options.timeout,
            retry_if=lambda _: self.attempt is None or not self.attempt.has_returned,
        )

    run.__name__ = name
    return run


class TaskActor:
    """The base class of the actors that run Django tasks.

    Each enqueued task gets its own actor, which executes the task as one run of a workflow. The id of that run is the
    actor's key.
    """

    task: ClassVar[Task]
    backend: ClassVar[Any]
    options: ClassVar[TaskOptions]
    context: ActorContext
    #: The latest attempt of this activation.
    attempt: TaskAttempt | None = None

    @read_only
    async def report(self) -> Any:
        """Return a `Report` with the status, attempts and errors of this actor's task.

        Return None if the actor has no workflow run for the task.
        """
        run = await runs.report(self.context)
        if run is None:
            return None
        if run.args is None:
            raise InvocationFailed.because("the task's arguments and its result together were too large to keep")
        report = _report_after(cast(Call, run.args[0]), run.failures)
        report["ended"] = run.ended
        if run.status is RunState.COMPLETED:
            report["status"] = "SUCCESSFUL"
            report["attempts"].append(run.result)
        elif run.status is RunState.CANCELLED:
            report["status"] = "FAILED"
            report["errors"].append(error_of("orbit_lite.WorkflowCancelled", run.problem))
        elif run.status is RunState.FAILED:
            report["status"] = "FAILED"
        elif run.is_working:
            report["status"] = "RUNNING"
            if run.began:
                report["attempts"].append(Attempt(node=str(self.context.node_id), began=run.began))
        return report


def _report_after(call: Call, failures: Sequence[Failure]) -> Report:
    """Return the status report of a task that is waiting for its next attempt, after these failed attempts."""
    return Report(
        call=call,
        status="READY",
        attempts=[Attempt(node=failure.node, began=failure.began) for failure in failures],
        errors=[error_of(failure.exception, failure.traceback) for failure in failures],
        ended=0,
    )


# ---------------------------------------------------------------- the step. Runs have saved the names of its functions.


def _call_task(owner: TaskActor, call: Call) -> Any:
    return _new_attempt(owner, call, runs.earlier_failures_sync(owner.context)).run_here()


async def _await_task(owner: TaskActor, call: Call) -> Any:
    attempt = _new_attempt(owner, call, await runs.earlier_failures(owner.context))
    return await (attempt.run_in_worker() if owner.options.subprocess else attempt.run_in_loop())


def _new_attempt(owner: TaskActor, call: Call, failures: Sequence[Failure]) -> TaskAttempt:
    report = _report_after(call, failures)
    report["attempts"].append(Attempt(node=str(owner.context.node_id), began=runs.now(owner.context)))
    attempt = TaskAttempt(
        task=owner.task,
        sender=type(owner.backend),
        alias=owner.backend.alias,
        result_id=str(owner.context.key.value),
        report=report,
        is_last=runs.is_last_attempt(),
    )
    owner.attempt = attempt
    return attempt
