"""Starts and inspects workflow runs of one step, for a front end that has its own kind of job, such as Django's tasks.

The run's id is the key of its actor. Callers use `Start`, the actor uses `report`, and the step uses the rest. Times
are Unix milliseconds.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, cast

from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.call import current_call
from orbit_lite.actors.context import ActorContext
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.runs.failures import Failure
from orbit_lite.actors.runs.links import Placement
from orbit_lite.actors.runs.reading import saved_failures, saved_run, saved_steps
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import RunState, StepState
from orbit_lite.actors.stalls.subprocesses import in_subprocess
from orbit_lite.actors.threads import StepJobs, current_step
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.execution.step_calls import StepCall
from orbit_lite.actors.workflows.launching import start_options
from orbit_lite.actors.workflows.messages import start_arguments
from orbit_lite.actors.workflows.replay.sizes import check_size, text_of
from orbit_lite.model import AddressableReference, Json


class Start:
    """A request to start a run, which is validated but not yet saved.

    Raises:
        OrbitError: the request is invalid, for example because its arguments are too large.
    """

    def __init__(
        self,
        actor_type: str,
        workflow: str,
        run_id: str,
        args: Sequence[Json],
        *,
        priority: int,
        after: datetime | None,
    ) -> None:
        arguments = check_size(render_arguments(args), "the arguments of a run")
        placement = Placement(priority=priority) | start_options(run_id, after=after)
        self._actor = AddressableReference.of(actor_type, run_id)
        self._method = f"{workflow}$start"
        self._arguments = start_arguments(run_id, arguments, placement, waits=False)

    async def save(self, caller: ActorCaller) -> None:
        """Create the workflow run through `caller`, unless a run with its id already exists. Raises OrbitError."""
        await caller.invoke(self._actor, self._method, self._arguments)


# ---------------------------------------------------------------- in the run's actor


@dataclass(frozen=True, slots=True, kw_only=True)
class RunReport:
    """The saved state of a job's run.

    Attributes:
        args: the run's arguments, or None if they were too large to keep beside the result.
        failures: the failed attempts of the run's step.
        is_working: whether the run is executing, and waits neither in its queue nor for a retry.
        began: when the current attempt began, or 0 if none is under way.
        ended: when the run ended, or 0 while it is open.
    """

    status: RunState
    args: list[Json] | None
    result: Any
    problem: str
    failures: list[Failure]
    is_working: bool
    began: int
    ended: int


async def report(context: ActorContext) -> RunReport | None:
    """Return the saved state of the job run that belongs to the actor of `context`, or None if the actor has none."""
    host = _host_of(context)
    await host.saved()
    run, step, failures = await _saved_rows(host)
    if run is None:
        return None
    is_working = False
    began = 0
    if run.status is RunState.RUNNING and step is not None and step.due <= host.now():
        is_working = True
        if step.status is not StepState.FAILED:  # else the attempt is among the failures
            began = max(step.began, step.due, run.retried)
    return RunReport(
        status=run.status,
        args=parse_arguments(run.arguments) if run.arguments else None,
        result=json.loads(run.result) if run.status is RunState.COMPLETED else None,
        problem=run.problem,
        failures=failures,
        is_working=is_working,
        began=began,
        ended=run.ended,
    )


def now(context: ActorContext) -> int:
    """Return the current Unix milliseconds, by the same clock as the saved times of the actor's run."""
    return _host_of(context).now()


def _host_of(context: ActorContext) -> RunHost:
    return cast(RunHost, context._runs().host)


async def _saved_rows(host: RunHost) -> tuple[RunRow | None, StepRow | None, list[Failure]]:
    """Return the saved rows of a job's workflow run, of its one step, and of that step's failed attempts.

    A run or step that does not exist is None.
    """
    reference = host.reference
    run = await saved_run(host.records, reference, str(reference.key.value))
    if run is None:
        return None, None, []
    steps = [step async for step in saved_steps(host.records, reference, run) if step.is_work]
    if not steps:
        return run, None, []
    return run, steps[0], await saved_failures(host.records, reference, run, steps[0])


# ---------------------------------------------------------------- in the run's step


def is_last_attempt() -> bool:
    """Return whether the workflow step that calls this is in its last attempt, and will not be retried if it fails."""
    return cast(StepJobs, current_step.get()).is_last


def has_timed_out() -> bool:
    """Return whether the current attempt's time limit has passed.

    In a worker process this is always False, because a timeout ends the worker.
    """
    step = current_step.get()
    return step is not None and step.limit.expired()


async def earlier_failures(context: ActorContext) -> list[Failure]:
    """Return the earlier, failed attempts of the workflow step that calls this."""
    if _is_first_attempt():
        return []
    _, _, failures = await _saved_rows(_host_of(context))
    return failures


def earlier_failures_sync(context: ActorContext) -> list[Failure]:
    """Return the earlier, failed attempts of the workflow step that calls this.

    This is the blocking form of `earlier_failures`, for a step that runs in a thread.
    """
    if _is_first_attempt():
        return []
    return run_from_thread(earlier_failures(context), _host_of(context).loop).result()


def _is_first_attempt() -> bool:
    _, number = cast(StepCall, current_call.get()).source
    return number == 1


async def call_in_worker(function: Callable[[], Any]) -> Any:
    """From a workflow step, call a function in a worker process, and return its result.

    Raises NotBegun if the node drains before a worker is free. The step is then run again from its start, as if it had
    never begun. So the step must have had no effect before this call, and it must not catch that error.
    """
    in_worker = in_subprocess(function)
    cast(StepJobs, current_step.get()).function = in_worker
    return await in_worker()


def check_result(value: object, what: str) -> None:
    """Raise SerializationError if a workflow run could not save `value` as a result. `what` names it in the message."""
    text_of(value, None, what)
