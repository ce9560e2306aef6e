"""The actor of a task's run: it runs the task, sends Django's signals, and reports from the run's rows."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from inspect import iscoroutinefunction
from typing import Any, ClassVar, cast

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.tasks import Task, TaskContext, TaskResult
from django.tasks.signals import task_finished, task_started

from orbit_lite._actors.call import current_call
from orbit_lite._actors.reference import ActorContext
from orbit_lite._actors.registry import actor
from orbit_lite._actors.runs.failures import Failure, class_path
from orbit_lite._actors.runs.reading import saved_failures, saved_run, saved_steps
from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.runs.states import RunState, StepState
from orbit_lite._actors.workflows.activation.host import RunHost
from orbit_lite._actors.workflows.execution.step_calls import StepCall
from orbit_lite._actors.workflows.replay.sizes import text_of
from orbit_lite._runtime.django import close_connections
from orbit_lite._runtime.program import LOADED_WITH
from orbit_lite._values.arguments import parse_arguments
from orbit_lite._values.methods import read_only
from orbit_lite.django._options import Options
from orbit_lite.django._results import Attempt, Call, Report, as_json, error_of, result_of
from orbit_lite.errors import InvocationFailed
from orbit_lite.model import KeyKind
from orbit_lite.telemetry._tracebacks import traceback_text


def workflow_name(queue_name: str) -> str:
    """Return the name of a task's workflow for a queue."""
    return "run" if queue_name == "default" else f"run_in_{queue_name}"


def actor_class(task: Task, backend: Any, options: Options) -> type:
    """Return the actor class by which a backend runs a task."""
    members = {"__module__": task.func.__module__, "task": task, "backend": backend, "options": options}
    members[LOADED_WITH] = backend
    for queue_name, declare in options.workflows.items():
        name = workflow_name(queue_name)
        members[name] = declare(_new_workflow(name))
    return actor(options.prefix + task.module_path, key=KeyKind.STRING)(type(task.name, (TaskActor,), members))


def _new_workflow(name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    async def run(self: TaskActor, call: Any) -> Any:
        perform = _await_task if iscoroutinefunction(self.task.func) else _call_task
        return await self.context.step(
            "task",
            perform,
            self,
            call,
            retries=self.options.retries,
            backoff=self.options.backoff,
            retry_if=lambda _: not self.has_returned,
        )

    run.__name__ = name
    return run


class TaskActor:
    """The base of the class of each task. An actor's key is the id of its run."""

    task: ClassVar[Task]
    backend: ClassVar[Any]
    options: ClassVar[Options]
    context: ActorContext
    #: The task has returned in the latest attempt. If its value cannot be saved, a retry would only repeat its effect.
    has_returned = False

    @property
    def host(self) -> RunHost:
        """The actor's activation."""
        return cast(RunHost, self.context._runs().host)

    @read_only
    async def report(self) -> Any:
        """Return the run's `Report`; None if there is no such run."""
        await self.host.saved()
        run, step, failures = await _saved_rows(self.host)
        if run is None:
            return None
        if not run.arguments:
            raise InvocationFailed.because("the task's arguments and its result together were too large to keep")
        report = _report_after(cast(Call, parse_arguments(run.arguments)[0]), failures)
        report["ended"] = run.ended
        if run.status is RunState.COMPLETED:
            report["status"] = "SUCCESSFUL"
            report["attempts"].append(json.loads(run.result))
        elif run.status is RunState.CANCELLED:
            report["status"] = "FAILED"
            report["errors"].append(error_of("orbit_lite.WorkflowCancelled", run.problem))
        elif run.status is RunState.FAILED:
            report["status"] = "FAILED"
        elif run.status is RunState.RUNNING and step is not None and step.due <= self.host.now():
            report["status"] = "RUNNING"
            if step.status is not StepState.FAILED:  # else the attempt is among the failures
                began = max(step.began, step.due, run.retried)
                report["attempts"].append(Attempt(node=str(self.context.node_id), began=began))
        return report


async def _saved_rows(host: RunHost) -> tuple[RunRow | None, StepRow | None, list[Failure]]:
    """Return the run of a task's actor, its step, and the step's failed attempts."""
    reference = host.reference
    run = await saved_run(host.records, reference, str(reference.key.value))
    if run is None:
        return None, None, []
    steps = [step async for step in saved_steps(host.records, reference, run) if step.is_work]
    if not steps:
        return run, None, []
    return run, steps[0], await saved_failures(host.records, reference, run, steps[0])


def _report_after(call: Call, failures: Sequence[Failure]) -> Report:
    """Return the report of a run that waits for its next attempt."""
    return Report(
        call=call,
        status="READY",
        attempts=[Attempt(node=failure.node, began=failure.began) for failure in failures],
        errors=[error_of(failure.exception, failure.traceback) for failure in failures],
        ended=0,
    )


# ---------------------------------------------------------------- the step


class _Progress:
    """The results that the receivers of signals and the task itself see during one attempt."""

    def __init__(self, owner: TaskActor, call: Call, failures: Sequence[Failure]) -> None:
        self._owner = owner
        owner.has_returned = False
        self.sender = type(owner.backend)
        self.attempt = Attempt(node=str(owner.context.node_id), began=owner.host.now())
        used_retries = failures[-1].attempt if failures and failures[-1].due else 0  # an operator's retry begins anew
        self.is_last = used_retries >= owner.options.retries
        self._report = _report_after(call, failures)
        self._report["attempts"].append(self.attempt)
        self.started = self._result("RUNNING")

    def _result(self, status: str) -> TaskResult:
        owner = self._owner
        self._report["status"] = status
        if status != "RUNNING":
            self._report["ended"] = owner.host.now()
        return result_of(owner.task, owner.backend.alias, str(owner.context.key.value), self._report)

    def call(self) -> Any:
        """Call the task's function."""
        result = self.started
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    def succeed(self, value: object) -> TaskResult:
        """Return the result of a task that has returned.

        Raises TypeError or ValueError if its value is no JSON, and SerializationError if the value is too large.
        """
        self._owner.has_returned = True
        self.is_last = True
        self.attempt["value"] = as_json(value)
        text_of(self.attempt, None, "the task's return value")  # before `task_finished` reports a success
        return self._result("SUCCESSFUL")

    def fail(self, error: BaseException) -> TaskResult:
        """Return the result of a task that has raised."""
        self._report["errors"].append(error_of(class_path(error), traceback_text(error)))
        return self._result("FAILED")


def _is_first_attempt() -> bool:
    _, number = cast(StepCall, current_call.get()).source
    return number == 1


def _call_task(owner: TaskActor, call: Call) -> Any:
    """Run a `def` task, on the step's thread. An exception of a signal's receiver is only logged."""
    failures: list[Failure] = []
    if not _is_first_attempt():
        _, _, failures = asyncio.run_coroutine_threadsafe(_saved_rows(owner.host), owner.host.loop).result()
    progress = _Progress(owner, call, failures)
    task_started.send_robust(progress.sender, task_result=progress.started)
    try:
        result = progress.succeed(progress.call())
    except (Exception, SystemExit) as error:
        if progress.is_last:  # inside `except`, where Django's own receiver looks for the exception
            task_finished.send_robust(progress.sender, task_result=progress.fail(error))
        raise
    task_finished.send_robust(progress.sender, task_result=result)
    return progress.attempt


async def _await_task(owner: TaskActor, call: Call) -> Any:
    """The same for an `async def` task, on the node's event loop."""
    failures: list[Failure] = []
    if not _is_first_attempt():
        _, _, failures = await _saved_rows(owner.host)
    progress = _Progress(owner, call, failures)
    async with _own_thread():
        await task_started.asend_robust(progress.sender, task_result=progress.started)
        try:
            result = progress.succeed(await progress.call())
        except (Exception, SystemExit) as error:
            if progress.is_last:
                await task_finished.asend_robust(progress.sender, task_result=progress.fail(error))
            raise
        await task_finished.asend_robust(progress.sender, task_result=result)
    return progress.attempt


@asynccontextmanager
async def _own_thread() -> AsyncIterator[None]:
    """Give the block its own thread for `sync_to_async` and the ORM, as Django does for an ASGI request.

    Signals need that thread, too. If it were shared, a slow query would hold up the async tasks of all queues.
    """
    stack = AsyncExitStack()
    await stack.enter_async_context(ThreadSensitiveContext())
    try:
        yield
    finally:
        await asyncio.shield(sync_to_async(close_connections)())
        # asgiref 3.9 blocks the loop here until the thread is idle. So a cancelled wait leaves it to the collector.
        await stack.aclose()
