"""Reads the runs of any actor from the store, while they go on. It activates no actor.

Runs are rows of their actors, so a listing walks the saved actors. Each page does a bounded part of that.
"""

from __future__ import annotations

import asyncio
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from orbit_lite._actors.runs.failures import Failure, run_failure_key, step_failures_prefix
from orbit_lite._actors.runs.query import FindRuns
from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.runs.spaces import FAILURES, KEYS, OPEN, RUNS, STEPS, key_row, steps_range
from orbit_lite._actors.runs.states import ENDED, RunState, StepKind
from orbit_lite._store.keys import after
from orbit_lite.errors import ClusterError, CommitRefused, ParseError, quote
from orbit_lite.model import AddressableReference, Records
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._rows import ActorPage, GetActors, GetRows, RowPage, ScanActors, ScanRows

#: Attempts to read the rows of an actor that is activated again and again.
_ATTEMPTS = 10
_STATUSES = frozenset({"queued", "running", "waiting", "paused", *ENDED})
#: The most runs in an answer, and actors in one read.
_PAGE = 100
#: Reads after which a listing answers with what it has.
_READS = 100
#: A key after the ids of all runs, since UTF-8 has no such byte.
_END = b"\xff"

#: Where a listing goes on: an actor, and the first key of its runs that is left.
_Position = tuple[AddressableReference, bytes]


async def latest_rows(
    records: Records, actor: AddressableReference, question: Callable[..., GetRows | ScanRows]
) -> RowPage:
    """Return rows of an actor's latest activation. question: takes the actor and its epoch. Raises OrbitError."""
    for _ in range(_ATTEMPTS):
        [saved] = cast(ActorPage, (await records.read([GetActors([actor])]))[0]).actors
        if not saved.version:
            return RowPage(0, 0, ())
        with suppress(CommitRefused):
            return cast(RowPage, (await records.read([question(actor, saved.epoch)]))[0])
    raise ClusterError(f"{quote(str(actor))} is activated again and again: try once more", retryable=True)


async def saved_run(records: Records, actor: AddressableReference, id: str, key: str = "") -> RunRow | None:
    """Return the run of this id, or else the last one of this `keyed_id`. Raises OrbitError."""

    async def get(space: str, key: bytes) -> bytes | None:
        return dict((await latest_rows(records, actor, partial(GetRows, space=space, keys=[key]))).rows).get(key)

    if data := await get(RUNS, id.encode()):
        return RunRow.read(data)
    other = await get(KEYS, key_row(key)) if key else None
    run = None if other is None else await saved_run(records, actor, other.decode())
    return run if run is not None and run.key == key else None


async def saved_steps(records: Records, actor: AddressableReference, run: RunRow) -> AsyncIterator[StepRow]:
    """Yield the steps of a run. Raises OrbitError."""
    start, end = steps_range(run)
    while rows := (await latest_rows(records, actor, partial(ScanRows, space=STEPS, start=start, end=end))).rows:
        for _, data in rows:
            yield StepRow.read(cast(bytes, data))
        start = rows[-1][0] + b"\0"


async def saved_traceback(records: Records, actor: AddressableReference, run: RunRow) -> str:
    """Return the traceback of a failed run, if it has one. Raises OrbitError."""
    if run.status is not RunState.FAILED:
        return ""
    page = await latest_rows(records, actor, partial(GetRows, space=FAILURES, keys=[run_failure_key(run)]))
    failures = [Failure.read(data) for _, data in page.rows if data is not None]
    # After a retry, a node that keeps no tracebacks may have ended the run.
    return failures[0].traceback if failures and failures[0].ended == run.ended else ""


async def saved_failures(records: Records, actor: AddressableReference, run: RunRow, step: StepRow) -> list[Failure]:
    """Return the failed attempts that a step has kept, in order. Raises OrbitError."""
    may_have_failed = step.attempts > 1 or step.problem or step.spent
    if step.kind is not StepKind.STEP or not may_have_failed:
        return []
    prefix = step_failures_prefix(run, step)
    page = await latest_rows(records, actor, partial(ScanRows, space=FAILURES, start=prefix, end=after(prefix)))
    failures = [Failure.read(data) for _, data in page.rows if data is not None]
    return sorted(failures, key=lambda failure: failure.serial)


async def find_runs(
    records: Records, asked: FindRuns, type_after: Callable[[str], Awaitable[str]] | None = None
) -> tuple[list[tuple[AddressableReference, RunRow]], str]:
    """Return a page and its cursor. type_after: gives the next type, for a listing of all. Raises OrbitError."""
    if unknown := {*asked.statuses} - _STATUSES:
        raise ParseError(f"{quote(min(unknown))!r} is no status: there are {', '.join(sorted(_STATUSES))}")
    wanted, limit, reads = {*asked.statuses} or _STATUSES, min(asked.limit or _PAGE, _PAGE), 0
    start, found = _position(asked.after) if asked.after else None, list[tuple[AddressableReference, RunRow]]()
    if start is not None and asked.actor_type not in ("", start[0].addressable_type):
        raise ParseError(f"{quote(asked.after)!r} is the cursor of another listing")
    space = OPEN if wanted.isdisjoint(ENDED) else RUNS
    async for actor, first in _candidates(records, asked, space, start, type_after):
        key: bytes | None = first
        while key is not None:
            if (reads := reads + 1) > _READS:
                return found, _cursor(actor, key)
            await asyncio.sleep(0)
            if key == _END:
                break
            runs, key = await _runs_of(records, actor, space, key)
            for run in runs:
                is_visible = not asked.launcher or run.is_launched_by(asked.launcher)
                if run.status in wanted and asked.method in ("", run.method) and is_visible and not run.is_claim:
                    if len(found) == limit:
                        return found, _cursor(actor, run.id.encode())
                    found.append((actor, run))
    return found, ""


async def _candidates(
    records: Records, asked: FindRuns, space: str, start: _Position | None, type_after: Any
) -> AsyncIterator[_Position]:
    """Yield the actors that may have rows in a space. Each read also yields the position after it."""
    actor_type, only = asked.actor_type, asked.actor
    if only is not None:
        yield only, b"" if start is None else start[1]
        return
    if start is not None:
        yield start
    last = None if start is None else start[0]
    name = actor_type or (await type_after("") if last is None else last.addressable_type)
    while name:
        [page] = cast("list[ActorPage]", await records.read([ScanActors(name, after=last, limit=_PAGE)]))
        actors = [one.actor for one in page.actors]
        with suppress(CommitRefused):  # one was activated meanwhile, so each is read by itself
            sizes = await records.read([GetRows(one.actor, one.epoch, space) for one in page.actors])
            actors = [actor for actor, size in zip(actors, sizes, strict=True) if cast(RowPage, size).count != 0]
        for actor in actors:
            yield actor, b""
        if page.actors:
            yield (last := page.actors[-1].actor), _END
        if not page.has_more:
            name, last = "" if actor_type else await type_after(name), None


async def _runs_of(
    records: Records, actor: AddressableReference, space: str, start: bytes
) -> tuple[Sequence[RunRow], bytes | None]:
    """Return some runs of an actor, and the key from which more follow."""
    page = await latest_rows(records, actor, partial(ScanRows, space=space, start=start, limit=_PAGE))
    has_more = page.has_more
    if space == OPEN and page.rows:
        page = await latest_rows(records, actor, partial(GetRows, space=RUNS, keys=[key for key, _ in page.rows]))
    runs = [RunRow.read(data) for _, data in page.rows if data is not None]
    return runs, page.rows[-1][0] + b"\0" if page.rows and (has_more or page.has_more) else None


def _cursor(actor: AddressableReference, key: bytes) -> str:
    return urlsafe_b64encode(json.dumps([actor_to_text(actor), key.hex()]).encode()).decode()


def _position(cursor: str) -> _Position:
    try:
        actor, key = json.loads(urlsafe_b64decode(cursor))
        return actor_from_text(actor), bytes.fromhex(key)
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ParseError(f"{quote(cursor)!r} is no cursor of a listing of runs") from error
