"""The runs of workflows on the admin page: lists, one run with its steps, and their repairs.

Inputs, results and tracebacks hold the users' data, so like the states of actors they are only for operators. Values go
to the page as text, since JavaScript would round large integers.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping

from orbit_lite.actors.queues.listing import is_paused
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import ENDED, RunState
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.errors import ClusterError, ParseError, Status, quote
from orbit_lite.model import AddressableReference, Identity
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.labels import actor_from_label, actor_label, text_from_label, text_label
from orbit_lite.model.records import Records
from orbit_lite.node.admin.data.runs import Runs, run_document, step_document
from orbit_lite.node.admin.page.actions import as_operator, indented
from orbit_proto.orbit import lite

#: The values of `do` that change a run or its queue, each with what the operator reads afterwards.
RUN_ACTIONS = {
    "retry-run": "You have retried the run.",
    "resume-run": "You have resumed the run.",
    "cancel-run": "You have cancelled the run. Its `finally` blocks run before it ends.",
    "resume-queue": "You have resumed the queue.",
}
#: Runs in one answer.
_MAX_RUNS = 20
#: Steps in one answer.
_MAX_STEPS = 2_000
#: Characters of results and tracebacks after which an answer takes no more steps.
_MAX_STEP_TEXT = 4_000_000
#: Characters that the page shows of a run's input or result.
_MAX_RUN_VALUE = 20_000
#: Characters that the page shows of a step's result.
_MAX_STEP_VALUE = 2_000

_Document = dict[str, object]
_NO_RUNS: _Document = {"runs": [], "cursor": ""}


class RunPages:
    """Answers the admin page's requests about workflow runs. The caller must authorize each request."""

    def __init__(self, runs: Runs, records: Records) -> None:
        self._runs = runs
        self._records = records

    async def show(self, request: Mapping[str, str], *, is_operator: bool) -> _Document:
        """Return a page of runs, or one run with its steps. Raises OrbitError."""
        if "id" in request:
            actor = actor_from_text(request.get("actor", ""))
            return await self._run(actor, request["id"], request.get("before", ""), is_operator=is_operator)
        return await self._list(request)

    async def _list(self, request: Mapping[str, str]) -> _Document:
        """Return a page of the runs of a type and status, of an id, or of the label of an id or of an actor."""
        try:
            run_id = text_from_label(request["id_label"]) if "id_label" in request else request.get("find", "")
            actor = actor_from_label(request["actor_label"]) if "actor_label" in request else None
        except ParseError:  # the visitor has typed something else
            return _NO_RUNS
        if "id_label" in request and not run_id:  # the empty id would find all runs
            return _NO_RUNS
        actor_type = request.get("type", "") if actor is None else actor.addressable_type
        statuses = request.get("status", "").split()
        page = await self._runs.list(actor_type, actor, statuses, _MAX_RUNS, request.get("after", ""), run_id=run_id)
        return {"runs": [_run_document(run) for run in page.runs], "cursor": page.cursor}

    async def _run(self, actor: AddressableReference, run_id: str, before: str, *, is_operator: bool) -> _Document:
        try:
            end = bytes.fromhex(before)
        except ValueError as error:
            raise ParseError(f"{quote(before)!r} is no cursor of steps") from error
        answer = await self._with_steps(actor, run_id, end)
        row = await saved_run(self._records, actor, run_id)
        if row is None:
            raise ClusterError(f"run {quote(run_id)!r} has just expired", code=Status.NOT_FOUND)
        document = _run_document(answer.run) | {
            "now_ms": self._records.now(),
            "began_ms": row.began or row.created,
            "retried_ms": row.retried or None,
            "parents": [_link(parent.actor, parent.run) for parent in row.parents],
            "queue": await self._queue(row),
            "actions": _actions(row),
            "steps": [_step_document(step, is_operator=is_operator) for step in answer.steps],
            "has_earlier_steps": bool(answer.earlier),
            "has_later_steps": bool(before),
            "earlier": answer.earlier.hex(),
            "is_operator": is_operator,
        }
        if is_operator:
            document["input"] = _value_text(answer.arguments, _MAX_RUN_VALUE)
            document["result"] = _value_text(answer.result, _MAX_RUN_VALUE)
            document["traceback"] = answer.traceback
        return document

    async def _queue(self, run: RunRow) -> _Document | None:
        """Describe the queue in which a run waits for a slot, or return None if it does not."""
        if run.status is not RunState.QUEUED or run.ticket is None:
            return None
        return {"name": run.ticket.queue, "is_paused": await is_paused(self._records, run.ticket.queue)}

    async def _with_steps(self, actor: AddressableReference, run_id: str, end: bytes) -> lite.GetRunResponse:
        """Return a workflow run with one page of its steps: the latest steps that come before the cursor `end`.

        Steps are added to the page until it has `_MAX_STEPS` steps, or `_MAX_STEP_TEXT` characters of text.
        """
        answer = await self._runs.get(actor, run_id, 0, end)
        characters = sum(map(_characters, answer.steps))
        while answer.earlier and len(answer.steps) < _MAX_STEPS and characters < _MAX_STEP_TEXT:
            await asyncio.sleep(0)  # a store may answer without waiting
            page = await self._runs.get(actor, run_id, _MAX_STEPS - len(answer.steps), answer.earlier)
            answer.steps = [*page.steps, *answer.steps]
            answer.earlier = page.earlier
            characters += sum(map(_characters, page.steps))
        return answer

    async def change(self, operator: Identity, request: Mapping[str, str]) -> str:
        """Carry out one of `RUN_ACTIONS` as the command line would, and describe the outcome. Raises OrbitError."""
        action = request["do"]
        if action == "resume-queue":
            with as_operator(operator, "/orbit.lite.Runs/ChangeQueue"):
                await self._runs.change_queue(lite.ChangeQueueRequest(request.get("queue", ""), pause=False))
            return RUN_ACTIONS[action]
        actor = AddressableReferenceConverter.to_proto(actor_from_text(request.get("actor", "")))
        run_id = request.get("id", "")
        if action == "retry-run":
            with as_operator(operator, "/orbit.lite.Runs/RepairRun"):
                await self._runs.repair_run(lite.RepairRunRequest(actor, run_id))
        else:
            with as_operator(operator, "/orbit.lite.Runs/ChangeRun"):
                await self._runs.change_run(lite.ChangeRunRequest(actor, run_id, cancel=action == "cancel-run"))
        return RUN_ACTIONS[action]


def _actions(run: RunRow) -> list[str]:
    """Return the actions that the page offers for a run in its current state: "retry", "resume" or "cancel"."""
    if run.status in ENDED:
        return ["retry"] if run.status is RunState.FAILED else []
    if run.status is RunState.PAUSED or (run.problem and run.waits_for_children):
        return ["resume", "cancel"]
    return ["cancel"]


def _run_document(run: lite.Run) -> _Document:
    actor = AddressableReferenceConverter.from_proto(run.actor)
    labels = {"actor_label": actor_label(actor), "id_label": text_label(run.id)}
    return run_document(run) | labels | {"address": actor_to_text(actor)}


def _link(address: str | None, run_id: str) -> _Document:
    """Return what the page needs to link to a parent or a child run, whose actor may be unknown."""
    actor = f"{actor_label(actor_from_text(address))} " if address else ""
    return {"address": address, "id": run_id, "label": actor + text_label(run_id)}


def _step_document(step: lite.RunStep, *, is_operator: bool) -> _Document:
    document = step_document(step, with_values=is_operator)
    if step.child_id:
        document["child"] = _link(document["child"]["address"], step.child_id)
    if is_operator:
        document["result"] = _value_text(step.result, _MAX_STEP_VALUE)
    return document


def _characters(step: lite.RunStep) -> int:
    return len(step.result) + sum(len(attempt.traceback) for attempt in step.failed_attempts)


def _value_text(json_text: str, limit: int) -> str:
    """Format saved JSON for the page. If it has more than `limit` characters, return its beginning and a hint."""
    if len(json_text) > limit:
        return f"{json_text[:limit]}\n… `orbit-lite workflows show --json` has all {len(json_text):,} characters."
    return json_text and indented(json.loads(json_text))
