"""Reads the saved rows of any actor's run from the store, even while the run executes. It activates no actor."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import cast

from orbit_lite.actors.runs.failures import Failure, run_failure_key, step_failures_prefix
from orbit_lite.actors.runs.layout import FAILURES, KEYS, RUNS, SIGNALS, STEPS, TRACES
from orbit_lite.actors.runs.rows import INTERNAL, RunRow, RunView, Signal, StepRow
from orbit_lite.actors.runs.spaces import key_row, signals_range, steps_range, trace_in
from orbit_lite.actors.runs.states import ENDED, RunState, StepKind
from orbit_lite.actors.store.keys import after
from orbit_lite.errors import ClusterError, CommitRefused, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Records
from orbit_lite.model.rows import ActorPage, GetActors, GetRows, RowPage, ScanRows

#: Attempts to read the rows of an actor that is activated again and again.
_ATTEMPTS = 10
#: The most unread signals that a run's status counts.
_MAX_UNREAD = 20


async def latest_rows(
    records: Records, actor: AddressableReference, question: Callable[..., GetRows | ScanRows], epoch: int = 0
) -> RowPage:
    """Read rows of an actor from the store, at the actor's current epoch. Raises OrbitError.

    Args:
        records: the store.
        actor: the owner of the rows.
        question: builds the read request from the actor and its epoch.
        epoch: a guess at the actor's epoch, which saves a read if it is right; 0 for no guess.
    """
    if epoch:
        with suppress(CommitRefused):
            return cast(RowPage, (await records.read([question(actor, epoch)]))[0])
    for _ in range(_ATTEMPTS):
        [saved] = cast(ActorPage, (await records.read([GetActors([actor])]))[0]).actors
        if not saved.version:
            return RowPage(0, 0, ())
        with suppress(CommitRefused):
            return cast(RowPage, (await records.read([question(actor, saved.epoch)]))[0])
    raise ClusterError(f"{quote(str(actor))} is activated again and again: try once more", retryable=True)


async def saved_run(records: Records, actor: AddressableReference, id: str, key: str = "") -> RunRow | None:
    """Read a run from the store by its id, or return None. Raises OrbitError.

    If no run has the id, return the last run that was started with `key`, a `keyed_id` made from an idempotency key.
    """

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


async def status_of(records: Records, actor: AddressableReference, run: RunRow, epoch: int = 0) -> RunView:
    """Return a run's view. If the run has ended, its `problem` names the signals that it has not read.

    Raises OrbitError. `epoch` is as for `latest_rows`.
    """
    view = run.view()
    if run.status not in ENDED:
        return view
    start, end = signals_range(run)
    question = partial(ScanRows, space=SIGNALS, start=start, end=end, limit=_MAX_UNREAD)
    page = await latest_rows(records, actor, question, epoch)
    counts = Counter(Signal.read(cast(bytes, data)).name for _, data in page.rows)
    unread = [f"{count} {quote(name)!r}" for name, count in sorted(counts.items()) if not name.startswith(INTERNAL)]
    if unread:
        more = ", and more" if page.has_more else ""
        view["problem"] = f"{view['problem']}; unread signals: {', '.join(unread)}{more}".removeprefix("; ")
    return view


async def saved_trace(records: Records, actor: AddressableReference, run: RunRow) -> str:
    """Read a run's tracing context (its `traceparent`) from the store, or return "". Raises OrbitError.

    The context is saved in a separate row, which `saved_run` does not read.
    """
    page = await latest_rows(records, actor, partial(GetRows, space=TRACES, keys=[run.id.encode()]))
    return trace_in(dict(page.rows).get(run.id.encode()), run)


async def saved_traceback(records: Records, actor: AddressableReference, run: RunRow) -> str:
    """Return the traceback of a failed run, if it has one. Raises OrbitError."""
    if run.status is not RunState.FAILED:
        return ""
    page = await latest_rows(records, actor, partial(GetRows, space=FAILURES, keys=[run_failure_key(run)]))
    failures = [Failure.read(data) for _, data in page.rows if data is not None]
    # After a retry, a node that keeps no tracebacks may have ended the run.
    return failures[0].traceback if failures and failures[0].ended == run.ended else ""


async def saved_failures(records: Records, actor: AddressableReference, run: RunRow, step: StepRow) -> list[Failure]:
    """Read the failed attempts of a step from the store, oldest first. Raises OrbitError.

    Only a few failed attempts are saved for each step, so some may be missing.
    """
    may_have_failed = step.attempts > 1 or step.problem or step.spent
    if step.kind is not StepKind.STEP or not may_have_failed:
        return []
    prefix = step_failures_prefix(run, step)
    page = await latest_rows(records, actor, partial(ScanRows, space=FAILURES, start=prefix, end=after(prefix)))
    failures = [Failure.read(data) for _, data in page.rows if data is not None]
    return sorted(failures, key=lambda failure: failure.serial)
