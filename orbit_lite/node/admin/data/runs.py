"""`orbit.lite.Runs`: operators see and repair the runs of workflows, and any caller launches one by name."""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.internals import running_loop
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors import ActorSystem
from orbit_lite.actors.admin.records import Parked, RecordsAdministration
from orbit_lite.actors.admin.standstill import problem_of_queue, problem_of_run
from orbit_lite.actors.calls.parameters import binding_for
from orbit_lite.actors.queues.declaring import QUEUE_TYPE, place_of, queue_of
from orbit_lite.actors.queues.listing import holder_types, list_queues
from orbit_lite.actors.queues.messages import QueueOperation
from orbit_lite.actors.runs.failures import Failure
from orbit_lite.actors.runs.layout import STEPS
from orbit_lite.actors.runs.query import FindRuns
from orbit_lite.actors.runs.reading import (
    latest_rows,
    saved_failures,
    saved_run,
    saved_trace,
    saved_traceback,
    status_of,
)
from orbit_lite.actors.runs.rows import RunRow, StepRow, child_id
from orbit_lite.actors.runs.spaces import steps_range
from orbit_lite.actors.runs.states import CLUSTER_IS_PAUSED, ENDED, RunState, StepKind, StepState
from orbit_lite.actors.values.arguments import KEYWORD, parse_arguments, render_named, split_stamps
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.stops import ask_by_node, stop_run
from orbit_lite.config import suggestion
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.json_text import load_json
from orbit_lite.converters.presence import fields, optional, required
from orbit_lite.errors import (
    ClusterError,
    InvocationFailed,
    OrbitError,
    ParseError,
    Status,
    quote,
)
from orbit_lite.model import AddressableReference, Json
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Records
from orbit_lite.model.rows import ScanRows
from orbit_lite.node.part import Part
from orbit_lite.node.services.actors.service import for_caller
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import AllowCall, refuse_remote
from orbit_lite.telemetry import Sample
from orbit_lite.telemetry.logs import redact
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node")

#: The most steps in an answer.
_PAGE = 100
#: Bytes of tracebacks after which an answer takes no more steps.
_MAX_TRACEBACK_BYTES = 1 << 20
_MOST_COUNTED = 10_000
#: The counts of paused and failed runs are reused for so many times as long as counting took, up to so many seconds.
_REST = 20
_LONGEST_REST = 15.0
#: Seconds that a list waits for the node of a running run.
_STATUS_TIMEOUT = 0.5


class Runs(lite.RunsBase):
    """Implements the gRPC service `orbit.lite.Runs`, which lists, starts and repairs the cluster's workflow runs.

    Runs contain users' data. So all methods except `start_run` and `count_paused_runs` admit only callers who may see
    the state of actors.

    Args:
        allow: applies the access rules, which say whether the current caller may call an actor's method. None allows
            all calls.
        hosted_types: returns the actor types that any member hosts.
        allow_remote: admit callers on other machines; see `refuse_remote`.
    """

    def __init__(
        self,
        system: ActorSystem,
        records: Records,
        kept: RecordsAdministration,
        allow: AllowCall | None,
        hosted_types: Callable[[], set[str]],
        *,
        allow_remote: bool,
    ) -> None:
        self._system = system
        self._missing = system._workflows.engine.missing
        self._records = records
        self._kept = kept
        self._allow = allow
        self._hosted_types = hosted_types
        #: The paused runs and the parked calls, as of the last count; see `counts`.
        self.parked = Parked()
        self._failed = 0
        self._next_count = 0.0  # by the loop's clock
        self._tasks = Tasks()
        self._queues: Sequence[dict[str, Any]] = ()
        self._is_listing = False
        self._check_caller = partial(refuse_remote, allow=allow_remote)
        self.part = Part("runs", services=[self], close=self._tasks.cancel, samples=self._samples)

    # ------------------------------------------------------------ listing

    async def list_runs(self, list_runs_request: lite.ListRunsRequest) -> lite.ListRunsResponse:
        self._check_caller("see runs")
        asked = list_runs_request
        only = optional(fields(asked), "actor", AddressableReferenceConverter.from_proto)
        return await self.list(asked.type, only, asked.statuses, asked.limit, asked.after, run_id=asked.id)

    async def list(
        self,
        actor_type: str,
        only: AddressableReference | None,
        statuses: Sequence[str],
        limit: int,
        after: str,
        *,
        run_id: str = "",
    ) -> lite.ListRunsResponse:
        """Return one page of the runs that match the filters, which `ListRunsRequest` describes. Raises OrbitError."""
        asked = FindRuns(actor_type, "", only, statuses, after, limit, run_id=run_id)
        found, cursor = await self._system._workflows.engine.lister.find(self._records, asked)
        return lite.ListRunsResponse(await gather(*(self._as_of_now(*one) for one in found)), cursor)

    async def _as_of_now(self, actor: AddressableReference, run: RunRow) -> lite.Run:
        """Convert a saved workflow run to its protobuf message, with the current reason why it waits, if any.

        For a running run, this asks the run's node, because only that node knows whether a step waits for a thread.
        """
        shown = _run(actor, run)
        missing = "" if run.status in ENDED else self._missing.problem_of_type(actor.addressable_type)
        if not missing and run.status == "queued" and run.ticket is not None:
            missing = await self._missing.problem_of_queue(self._records, run.ticket.queue)
        if missing:
            shown.problem = f"{missing}; {shown.problem}".removesuffix("; ")
        elif run.status not in (*ENDED, RunState.PAUSED) and self._system._workflows.engine.batcher.is_held():
            shown.problem = f"{CLUSTER_IS_PAUSED}; {shown.problem}".removesuffix("; ")
        elif run.status == "running":
            with suppress(OrbitError, TimeoutError):
                async with asyncio.timeout(_STATUS_TIMEOUT):
                    view: Any = await self._system.invoke(actor, f"{run.method}${Action.STATUS}", [run.id])
                if view["status"] == "running":
                    shown.problem = redact(view["problem"])
        return shown

    # ------------------------------------------------------------ one run

    async def _find(self, actor: AddressableReference, id: str) -> RunRow:
        if (run := await saved_run(self._records, actor, id)) is None:
            problem = f"{quote(str(actor))} has no run {quote(id)!r}, or it has expired"
            raise ClusterError(problem, code=Status.NOT_FOUND)
        return run

    async def get_run(self, get_run_request: lite.GetRunRequest) -> lite.GetRunResponse:
        self._check_caller("see runs")
        asked = get_run_request
        return await self.get(_actor(asked), asked.id, asked.limit, asked.before)

    async def get(self, actor: AddressableReference, id: str, limit: int, before: bytes) -> lite.GetRunResponse:
        """Return a workflow run with one page of its steps. Raises OrbitError.

        The page has the latest `limit` steps that come before the cursor `before`, or fewer. With an empty cursor, it
        ends with the run's last step.
        """
        run, limit = await self._find(actor, id), min(limit or _PAGE, _PAGE)
        start, end = steps_range(run)
        if before and (end is None or before < end):
            end = before
        page = await latest_rows(
            self._records, actor, partial(ScanRows, space=STEPS, start=start, end=end, limit=limit, is_reversed=True)
        )
        steps: list[lite.RunStep] = []
        traceback_bytes = 0
        rows = [StepRow.read(cast(bytes, data)) for _, data in page.rows]
        for step in rows:
            failures = await saved_failures(self._records, actor, run, step)
            steps.append(_step(run, step, failures))
            if step.child is not None and step.child.key:  # the key may have led to an earlier run, with another id
                child = await saved_run(self._records, step.child.reference, step.child.id, step.child.key)
                steps[-1].child_id = step.child.id if child is None else child.id
            traceback_bytes += sum(len(failure.traceback.encode()) for failure in failures)
            if traceback_bytes > _MAX_TRACEBACK_BYTES:
                break
        has_earlier = page.has_more or len(steps) < len(page.rows)
        earlier = page.rows[len(steps) - 1][0] if has_earlier else b""
        traceback = redact(await saved_traceback(self._records, actor, run))  # earlier releases have left URLs whole
        run.trace = await saved_trace(self._records, actor, run)
        values = split_stamps(run.arguments)[0], run.result
        standstill = await problem_of_run(self._records, actor, run, rows)
        if standstill:  # its actor is not asked, since activating it may be what crashes nodes
            shown = _run(actor, run)
            shown.problem = f"{standstill}; {shown.problem}".removesuffix("; ")
        elif run.status in ENDED:
            shown = _run(actor, run)
            shown.problem = redact((await status_of(self._records, actor, run))["problem"])
        else:
            shown = await self._as_of_now(actor, run)
        return lite.GetRunResponse(shown, *values, steps[::-1], earlier, traceback, run.trace_id)

    async def change_run(self, change_run_request: lite.ChangeRunRequest) -> lite.ChangeRunResponse:
        """Cancel a workflow run that has not ended, or resume a run. Raises OrbitError.

        A run can be resumed only if it is paused, is queued, or waits for its child runs.
        """
        self._check_caller("change runs")
        asked = change_run_request
        actor, id, cancel = _actor(asked), asked.id, asked.cancel
        run, name = await self._find(actor, id), f"run {quote(id)!r} of {quote(str(actor))}"
        if run.status in ENDED or not (cancel or run.status in ("paused", "queued") or run.waits_for_children):
            raise ClusterError(f"{name} is {run.status}, so it cannot be {'cancelled' if cancel else 'resumed'}")
        await self._steer(actor, Action.CANCEL if cancel else Action.RESUME, id)
        return lite.ChangeRunResponse()

    async def repair_run(self, repair_run_request: lite.RepairRunRequest) -> lite.ChangeRunResponse:
        """Retry or terminate a run. Raises OrbitError."""
        self._check_caller("change runs")
        asked = repair_run_request
        if (await self._find(_actor(asked), asked.id)).status == "completed":
            raise ClusterError(f"run {quote(asked.id)!r} has completed", code=Status.FAILED_PRECONDITION)
        retry = Action.FORCE_RETRY if asked.force else Action.RETRY
        await self._steer(_actor(asked), Action.TERMINATE if asked.terminate else retry, asked.id)
        return lite.ChangeRunResponse()

    async def _steer(self, actor: AddressableReference, action: Action, id: str) -> None:
        what = "force a retry of" if action is Action.FORCE_RETRY else action
        _log_request(f"{what} run {quote(id)!r} of {quote(str(actor))}")
        await stop_run(ask_by_node(self._system, actor, action, id), None)

    async def start_run(self, start_run_request: lite.StartRunRequest) -> lite.StartRunResponse:
        """Start a run of a workflow by name, if the access rules allow the caller to. Raises OrbitError."""
        asked = start_run_request
        actor, name, arguments = _actor(asked), f"{asked.method}$start", asked.arguments or "[]"
        launcher = self._allow and self._allow(actor.addressable_type, name)
        id: Json = [asked.id or None, launcher.name] if launcher else asked.id or None  # see `check_invocation`
        place = place_of(asked.queue_key or None, asked.priority or None)
        hosted = self._system.registry.get(actor.addressable_type)
        if place and hosted and name in hosted.methods and not queue_of(hosted.methods[asked.method]):
            raise ParseError(f"`{asked.method}` has no queue, so it takes neither a queue key nor a priority")
        if arguments.lstrip().startswith("{"):
            arguments = _by_keyword(arguments, hosted.methods.get(asked.method) if hosted else None)
        try:
            view = cast(Any, await self._system.invoke(actor, name, [id, arguments, place]))
        except OrbitError as error:
            if isinstance(error, InvocationFailed) and error.code is Status.UNIMPLEMENTED:
                raise ParseError(f"{quote(actor.addressable_type)} has no workflow {quote(asked.method)!r}") from error
            raise for_caller(error)  # noqa: B904  # it is the same error
        is_held = view["status"] not in ENDED and self._system._workflows.engine.batcher.is_held()
        problem = CLUSTER_IS_PAUSED if is_held else redact(view["problem"])
        return lite.StartRunResponse(view["id"], view["status"], view["result"], problem)

    # ------------------------------------------------------------ queues

    async def list_queues(self, list_queues_request: lite.ListQueuesRequest) -> lite.ListQueuesResponse:
        self._check_caller("see queues")
        note = {} if QUEUE_TYPE in self._hosted_types() else {"limits": "no node has a queue, so these figures are old"}
        rows: list[dict[str, Any]] = [one | note for one in await self.queues()]
        queues = [lite.RunQueue(**row) for row in rows]
        holders = await gather(*(holder_types(self._records, queue.name) for queue in queues))
        for queue, types in zip(queues, holders, strict=True):
            queue.missing_types = self._missing.among(types)
        return lite.ListQueuesResponse(queues)

    async def queues(self) -> Sequence[dict[str, Any]]:
        """Return a dict for each queue of runs, with the fields of the message `RunQueue`. Raises OrbitError."""
        try:
            queues = await list_queues(self._records, self._system.registry._workflows.queues)
            busy = [queue for queue in queues if queue["depth"] or queue["running"]]
            problems = await gather(*(problem_of_queue(self._records, queue["name"]) for queue in busy))
            for queue, problem in zip(busy, problems, strict=True):
                queue["problem"] = problem
            self._queues = queues
        finally:
            self._is_listing = False
        return self._queues

    async def change_queue(self, change_queue_request: lite.ChangeQueueRequest) -> lite.ChangeRunResponse:
        self._check_caller("change queues")
        name, pause = change_queue_request.name, change_queue_request.pause
        if name not in (names := [one["name"] for one in await self.queues()]):
            raise ClusterError(f"there is no queue {quote(name)!r}{suggestion(name, names)}", code=Status.NOT_FOUND)
        _log_request(f"{'pause' if pause else 'resume'} the queue {name!r}")
        queue = AddressableReference.of(QUEUE_TYPE, name)
        operation = QueueOperation.PAUSE if pause else QueueOperation.UNPAUSE
        await self._system.invoke(queue, WORKFLOW, [operation.value])
        return lite.ChangeRunResponse()

    def _queue_samples(self) -> Iterator[Sample]:
        """Yield the metrics of the queues of runs, from the cached result of `queues`. Refresh it in the background."""

        async def renew() -> None:
            with suppress(OrbitError):
                await self.queues()

        if self._system.registry._workflows.queues and not self._is_listing and running_loop():
            self._is_listing = True
            self._tasks.spawn(renew(), "list queues")
        for one in self._queues:
            labels = {"queue": one["name"]}
            yield Sample("orbit_queue_depth", one["depth"], labels)
            yield Sample("orbit_queue_running", one["running"], labels)
            yield Sample("orbit_queue_oldest_wait_seconds", one["oldest_wait_ms"] / 1000, labels)

    # ------------------------------------------------------------ paused and failed runs

    async def count_paused_runs(
        self, count_paused_runs_request: lite.CountPausedRunsRequest
    ) -> lite.CountPausedRunsResponse:
        """Count the paused and the failed workflow runs. Raises OrbitError.

        The reply also lists the actor types that have runs waiting to continue, but that no node hosts.
        """
        await self._count()
        missing = self._missing.among(await self._kept.types_with_due_runs())
        return lite.CountPausedRunsResponse(self.parked.runs, self._failed, missing)

    async def _count(self) -> None:
        self.parked = await self._kept.count_parked(_MOST_COUNTED)
        self._failed = await self._kept.count_failed(_MOST_COUNTED)

    def counts(self) -> tuple[int, int]:
        """Return the cached numbers of paused and of failed runs.

        Unless the last count is too recent, this also starts a new one in the background, whose result a later call
        returns. A node on which nobody calls this method does no such counting.
        """
        loop = running_loop()  # a thread without one gets the last count
        if loop is not None and loop.time() >= self._next_count:
            self._next_count = math.inf
            self._tasks.spawn(self._recount(), "count paused and failed runs")
        return self.parked.runs, self._failed

    async def _recount(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            with suppress(OrbitError):
                await self._count()
        finally:
            self._next_count = loop.time() + min(_REST * (loop.time() - began), _LONGEST_REST)

    def _samples(self) -> Iterator[Sample]:
        yield from map(Sample, ("orbit_workflow_runs_paused", "orbit_workflow_runs_failed"), self.counts())
        yield from self._queue_samples()


def _log_request(what: str) -> None:
    """Log an operator's request. Call this before sending it, because it may take effect even if no answer comes.

    The log suppresses repeated messages that have the same format string. So the message is built as an f-string, which
    keeps different requests from counting as repeats.
    """
    call = current_call()
    operator = "" if call is None else f"at {call.peer}" if call.identity is None else call.identity.name
    _log.warning(f"operator {quote(operator)} asks to {what}")


def _by_keyword(text: str, workflow: Method | None) -> str:
    """Convert a JSON object of keyword arguments to the saved form of a run's arguments. Raises OrbitError.

    Args:
        workflow: the method against which the names are checked, or None if this node lacks it.
    """
    keywords = cast(dict[str, Json], load_json("arguments", text))
    arguments = render_named(list(keywords.values()), tuple(KEYWORD + name for name in keywords))
    if workflow is not None:  # the actor would take a misspelled name for one of newer code, and pause the run
        binding_for(workflow, parse_arguments(arguments))
    return arguments


def _actor(message: Any) -> AddressableReference:
    return required(fields(message), "actor", AddressableReferenceConverter.from_proto)


def _run(actor: AddressableReference, run: RunRow) -> lite.Run:
    signals = [name for name in run.waits if not name.startswith("\0")]  # the others come from child runs
    reference = AddressableReferenceConverter.to_proto(actor)
    shown = lite.Run(
        reference, run.id, run.method, run.status, run.created, run.ended, run.due, signals, redact(run.problem)
    )
    if run.parent is not None:
        shown.parent_actor = AddressableReferenceConverter.to_proto(actor_from_text(run.parent.actor))
        shown.parent_id = run.parent.run
    return shown


def _step(run: RunRow, step: StepRow, failures: Sequence[Failure]) -> lite.RunStep:
    times = step.began, step.at, step.due
    shown = lite.RunStep(
        step.name, step.count, step.kind, step.status, step.attempts, *times, redact(step.problem), step.result
    )
    shown.failed_attempts = [
        lite.FailedAttempt(
            failure.attempt, failure.began, failure.ended, redact(failure.problem), redact(failure.traceback)
        )
        for failure in failures
    ]
    if step.kind is StepKind.STEP and step.status is not StepState.RETRYING:
        shown.attempt_began_ms = _attempt_began(run, step, failures)
    if step.kind is StepKind.CHILD:
        shown.child_id = child_id(run, step.name, step.count) if step.child is None else step.child.id
    if step.child is not None:
        shown.child_actor = AddressableReferenceConverter.to_proto(step.child.reference)
    return shown


def _attempt_began(run: RunRow, step: StepRow, failures: Sequence[Failure]) -> int:
    """Return the time at which a step's last attempt fell due, in Unix milliseconds.

    That time is not saved, so it is derived from the times at which an attempt can have been due:

    - when the step first began,
    - when a failed attempt began, and when its retry was due,
    - when the whole run was retried.

    The latest of these is returned. If the step has ended, times after its end are ignored.
    """
    causes = [step.began]
    for failure in failures:
        causes += failure.began, failure.due or failure.began
    if step.spent:
        causes.append(run.retried)
    return max((time for time in causes if time <= step.at or not step.is_outcome), default=step.at)


def _address(message: Any, field: str) -> str | None:
    """Return the actor reference in a protobuf message's field as text, or None if the field is not set.

    `actor_from_text` can parse that text.
    """
    actor = optional(fields(message), field, AddressableReferenceConverter.from_proto)
    return None if actor is None else actor_to_text(actor)


def run_document(run: lite.Run) -> dict[str, Any]:
    """Return a run as JSON, for the command line and the admin page."""
    actor = _actor(run)
    return {
        "actor": str(actor),
        "type": actor.addressable_type,
        "key": actor.key.value,
        "key_kind": actor.key.kind.name.lower(),
        "id": run.id,
        "method": run.method,
        "status": run.status,
        "created_ms": run.created_ms,
        "ended_ms": run.ended_ms or None,
        "due_ms": run.due_ms or None,
        "signals": list(run.signals),
        "problem": run.problem or None,
        "parent": {"address": _address(run, "parent_actor"), "id": run.parent_id} if run.parent_id else None,
    }


def step_document(step: lite.RunStep, *, with_values: bool = False) -> dict[str, Any]:
    """Return a step as JSON, for the command line and the admin page.

    Args:
        with_values: include the step's result and tracebacks, which may contain the users' data.
    """
    document = {
        "name": step.name,
        "count": step.count,
        "kind": step.kind,
        "status": step.status,
        "attempts": step.attempts,
        "began_ms": step.began_ms or None,
        "changed_ms": step.changed_ms or None,
        "due_ms": step.due_ms or None,
        "problem": step.problem or None,
        "attempt_began_ms": step.attempt_began_ms or None,
        "failed_attempts": [_attempt_document(attempt, with_values=with_values) for attempt in step.failed_attempts],
        "child": {"address": _address(step, "child_actor"), "id": step.child_id} if step.child_id else None,
    }
    if with_values:
        document["result"] = json.loads(step.result or "null")
    return document


def _attempt_document(attempt: lite.FailedAttempt, *, with_values: bool) -> dict[str, Any]:
    document = {
        "number": attempt.number,
        "began_ms": attempt.began_ms,
        "ended_ms": attempt.ended_ms,
        "problem": attempt.problem,
    }
    if with_values:
        document["traceback"] = attempt.traceback
    return document
