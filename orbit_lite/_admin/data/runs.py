"""`orbit.lite.Runs`: operators see, cancel and resume the runs of workflows.

Runs are rows of their actors, so a listing walks the saved actors. Each request does a bounded part of that.
"""

from __future__ import annotations

import asyncio
import json
import logging
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from orbit_lite._actors.workflows.runs import ENDED, OPEN, RUNS, STEPS, RunRow, StepRow, steps_range
from orbit_lite._admin.data.records import RecordsAdministration
from orbit_lite._admin.data.saved import latest_rows
from orbit_lite._part import Part
from orbit_lite.actors import ActorSystem
from orbit_lite.background import Tasks
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.presence import fields, optional, required
from orbit_lite.errors import ClusterError, CommitRefused, OrbitError, ParseError, Status, quote
from orbit_lite.model import AddressableReference, Records
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._rows import ActorPage, GetRows, RowPage, ScanActors, ScanRows
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import refuse_remote
from orbit_lite.telemetry import Sample
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node")

_STATUSES = frozenset({"running", "waiting", "paused", *ENDED})
#: The most runs or steps in an answer, and actors in one read.
_PAGE = 100
#: Reads after which a listing answers with what it has.
_READS = 100
_MOST_COUNTED = 10_000
#: A key after the ids of all runs, since UTF-8 has no such byte.
_END = b"\xff"

#: Where a listing goes on: an actor, and the first key of its runs that is left.
_Position = tuple[AddressableReference, bytes]


class Runs(lite.RunsBase):
    """The runs of the cluster, as one node sees them.

    The service admits the callers who may see the state of actors. allow_remote: see `refuse_remote`.
    """

    def __init__(
        self, system: ActorSystem, records: Records, kept: RecordsAdministration, *, allow_remote: bool
    ) -> None:
        self._system = system
        self._records = records
        self._kept = kept
        self._rows = partial(latest_rows, records)
        self._paused = 0
        self._counted_for: object = None
        self._tasks = Tasks()
        self._check_caller = partial(refuse_remote, allow=allow_remote)
        self.part = Part("runs", services=[self], close=self._tasks.cancel, samples=self._samples)

    # ------------------------------------------------------------ listing

    async def list_runs(self, list_runs_request: lite.ListRunsRequest) -> lite.ListRunsResponse:
        self._check_caller("see runs")
        asked = list_runs_request
        only = optional(fields(asked), "actor", AddressableReferenceConverter.from_proto)
        return await self.list(asked.type, only, asked.statuses, asked.limit, asked.after)

    async def list(
        self, actor_type: str, only: AddressableReference | None, statuses: Sequence[str], limit: int, after: str
    ) -> lite.ListRunsResponse:
        """Return a page; see ListRunsRequest. Raises OrbitError."""
        if unknown := {*statuses} - _STATUSES:
            raise ParseError(f"{quote(min(unknown))!r} is no status: there are {', '.join(sorted(_STATUSES))}")
        wanted, limit, reads = {*statuses} or _STATUSES, min(limit or _PAGE, _PAGE), 0
        start, found = _position(after) if after else None, list[lite.Run]()
        space = OPEN if wanted.isdisjoint(ENDED) else RUNS
        async for actor, first in self._candidates(actor_type, only, space, start):
            key: bytes | None = first
            while key is not None:
                if (reads := reads + 1) > _READS:
                    return lite.ListRunsResponse(found, _cursor(actor, key))
                await asyncio.sleep(0)
                if key == _END:
                    break
                runs, key = await self._runs_of(actor, space, key)
                for run in runs:
                    if run.status in wanted:
                        if len(found) == limit:
                            return lite.ListRunsResponse(found, _cursor(actor, run.id.encode()))
                        found.append(_run(actor, run))
        return lite.ListRunsResponse(found)

    async def _candidates(
        self, actor_type: str, only: AddressableReference | None, space: str, start: _Position | None
    ) -> AsyncIterator[_Position]:
        """Yield the actors that may have rows in a space. Each read also yields the position after it."""
        if only is not None:
            yield only, b"" if start is None else start[1]
            return
        if start is not None:
            yield start
        last = None if start is None else start[0]
        name = actor_type or (await self._kept._type_after("") if last is None else last.addressable_type)
        while name:
            [page] = cast("list[ActorPage]", await self._records.read([ScanActors(name, after=last, limit=_PAGE)]))
            actors = [one.actor for one in page.actors]
            with suppress(CommitRefused):  # one was activated meanwhile, so each is read by itself
                sizes = await self._records.read([GetRows(one.actor, one.epoch, space) for one in page.actors])
                actors = [actor for actor, size in zip(actors, sizes, strict=True) if cast(RowPage, size).count != 0]
            for actor in actors:
                yield actor, b""
            if page.actors:
                yield (last := page.actors[-1].actor), _END
            if not page.has_more:
                name, last = "" if actor_type else await self._kept._type_after(name), None

    async def _runs_of(
        self, actor: AddressableReference, space: str, start: bytes
    ) -> tuple[Sequence[RunRow], bytes | None]:
        """Return some runs of an actor, and the key from which more follow."""
        page = await self._rows(actor, partial(ScanRows, space=space, start=start, limit=_PAGE))
        has_more = page.has_more
        if space == OPEN and page.rows:
            page = await self._rows(actor, partial(GetRows, space=RUNS, keys=[key for key, _ in page.rows]))
        runs = [RunRow.read(data) for _, data in page.rows if data is not None]
        return runs, page.rows[-1][0] + b"\0" if page.rows and (has_more or page.has_more) else None

    # ------------------------------------------------------------ one run

    async def _find(self, actor: AddressableReference, id: str) -> RunRow:
        page = await self._rows(actor, partial(GetRows, space=RUNS, keys=[id.encode()]))
        if not page.rows or (data := page.rows[0][1]) is None:
            problem = f"{quote(str(actor))} has no run {quote(id)!r}, or it has expired"
            raise ClusterError(problem, code=Status.NOT_FOUND)
        return RunRow.read(data)

    async def get_run(self, get_run_request: lite.GetRunRequest) -> lite.GetRunResponse:
        self._check_caller("see runs")
        asked = get_run_request
        return await self.get(_actor(asked), asked.id, asked.limit, asked.before)

    async def get(self, actor: AddressableReference, id: str, limit: int, before: bytes) -> lite.GetRunResponse:
        """Return a run with its last steps; see GetRunRequest. Raises OrbitError."""
        run, limit = await self._find(actor, id), min(limit or _PAGE, _PAGE)
        start, end = steps_range(run)
        if before and (end is None or before < end):
            end = before
        page = await self._rows(
            actor, partial(ScanRows, space=STEPS, start=start, end=end, limit=limit, is_reversed=True)
        )
        steps = [_step(StepRow.read(data)) for _, data in reversed(page.rows) if data is not None]
        earlier = page.rows[-1][0] if page.has_more else b""
        return lite.GetRunResponse(_run(actor, run), run.arguments, run.result, steps, earlier)

    async def change_run(self, change_run_request: lite.ChangeRunRequest) -> lite.ChangeRunResponse:
        """Cancel an open run, or resume a paused one, and log who has asked. Raises OrbitError."""
        self._check_caller("change runs")
        asked, call = change_run_request, current_call()
        operator = "" if call is None else f"at {call.peer}" if call.identity is None else call.identity.name
        actor, id, cancel = _actor(asked), asked.id, asked.cancel
        run, name = await self._find(actor, id), f"run {quote(id)!r} of {quote(str(actor))}"
        if run.status in ENDED or not (cancel or run.status == "paused"):
            raise ClusterError(f"{name} is {run.status}, so it cannot be {'cancelled' if cancel else 'resumed'}")
        operation = "cancel" if cancel else "resume"
        # Before the call, which may take effect without an answer. No template: the log drops repetitions of one.
        _log.warning(f"operator {quote(operator)} asks to {operation} {name}")
        await self._system.invoke(actor, WORKFLOW, [operation, id])
        return lite.ChangeRunResponse()

    # ------------------------------------------------------------ paused runs

    async def count_paused_runs(
        self, count_paused_runs_request: lite.CountPausedRunsRequest
    ) -> lite.CountPausedRunsResponse:
        """Return how many runs are paused. Raises OrbitError."""
        self._paused = await self._kept._count_paused(_MOST_COUNTED)
        return lite.CountPausedRunsResponse(self._paused)

    def _samples(self) -> Iterator[Sample]:
        """Yield the last count, and renew it if it may have changed, so that nodes that nobody asks do nothing."""

        async def count() -> None:
            with suppress(OrbitError):
                self._paused = await self._kept._count_paused(_MOST_COUNTED)
                self._counted_for = situation

        parked = self._kept.count_recorded()[1]
        situation = parked, self._records.now() // 60_000
        if parked and situation != self._counted_for and not self._tasks.running:
            with suppress(RuntimeError):  # a thread without an event loop gets the last count
                asyncio.get_running_loop()
                self._tasks.spawn(count(), "count paused runs")
        yield Sample("orbit_workflow_runs_paused", min(self._paused, parked))


def _cursor(actor: AddressableReference, key: bytes) -> str:
    return urlsafe_b64encode(json.dumps([actor_to_text(actor), key.hex()]).encode()).decode()


def _position(cursor: str) -> _Position:
    try:
        actor, key = json.loads(urlsafe_b64decode(cursor))
        return actor_from_text(actor), bytes.fromhex(key)
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ParseError(f"{quote(cursor)!r} is no cursor of a listing of runs") from error


def _actor(message: lite.Run | lite.GetRunRequest | lite.ChangeRunRequest) -> AddressableReference:
    return required(fields(message), "actor", AddressableReferenceConverter.from_proto)


def _run(actor: AddressableReference, run: RunRow) -> lite.Run:
    signals = [name for name in run.waits if not name.startswith("\0")]  # the others come from child runs
    reference = AddressableReferenceConverter.to_proto(actor)
    return lite.Run(reference, run.id, run.method, run.status, run.created, run.ended, run.due, signals, run.problem)


def _step(step: StepRow) -> lite.RunStep:
    times = step.began, step.at, step.due
    return lite.RunStep(step.name, step.count, step.kind, step.status, step.attempts, *times, step.problem, step.result)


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
    }


def step_document(step: lite.RunStep) -> dict[str, Any]:
    """Return a step as JSON, without its result."""
    return {
        "name": step.name,
        "count": step.count,
        "kind": step.kind,
        "status": step.status,
        "attempts": step.attempts,
        "began_ms": step.began_ms or None,
        "changed_ms": step.changed_ms or None,
        "due_ms": step.due_ms or None,
        "problem": step.problem or None,
    }
