"""Works out what a retry does to the rows of a failed run: where its failure began, and which steps run once more.

A position is that of `replay.history`: the number of an outcome's row plus one. The point of a failure is the position
from which the run has only cleaned up.

After a forced retry, a step that has begun since the failure is not repeated for the same arguments.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from orbit_lite.actors.runs.links import ChildRun
from orbit_lite.actors.runs.problems import has_failed_like, has_repeated_call
from orbit_lite.actors.runs.reading import saved_run, saved_steps
from orbit_lite.actors.runs.rows import Retry, RunRow, StepRow
from orbit_lite.actors.runs.states import STEP_TRANSITIONS, RunState, StepEvent, StepKind, StepState
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.actors.workflows.replay.requests import LIMIT
from orbit_lite.actors.workflows.replay.sizes import result_text
from orbit_lite.errors import InvocationFailed, OrbitError, Status, quote
from orbit_lite.model.records import Records

#: A row, and the row that takes its place, if any.
RowChange = tuple[StepRow, StepRow | None]


def refusal(problem: str) -> InvocationFailed:
    """Return the error with which a request to retry a run is refused. `problem` is its message."""
    return InvocationFailed(problem, code=Status.FAILED_PRECONDITION)


# ---------------------------------------------------------------- what today's code does with the rows


def locate_failure(run: RunRow, rows: Sequence[StepRow], replay: Replay) -> None:
    """Work out from which point a failed run must be retried, and store that position in `run.failed_at`.

    The point is where the failure began: after it, the run has only cleaned up. `replay` is a replay of the run's code
    against `rows`.

    Raises:
        InvocationFailed: a retry would fail again in the same way.
    """
    main = replay.main
    unasked = replay.history.required.values()
    error = None
    if main.done() and not main.cancelled() and not unasked and not replay.next_arguments:
        error = main.exception()
    for request, row in replay.history.old_matches:
        request.identify(row)
    if not run.failed_at:  # release 0.2.0 has not saved it
        if error is not None:
            replay.note_failure(run, error)
        elif all(row.status is StepState.COMPLETED for row in unasked):  # the corrected code cleans nothing up
            run.failed_at = 1 + min((row.number for row in unasked), default=replay.timeline.position)

    point = run.failed_at - 1
    before = [row for row in rows if _asked_at(row) < point and row.kind is not StepKind.PATCH and not row.is_spare]
    latest = {(row.name, row.digest): row for row in before}
    failed = [row for row in before if _has_failed(row) and _has_failed(latest[row.name, row.digest])]
    if error is None or not failed or _numbers_to_reopen(run, before, point):
        return
    # The code has caught a failure, and gives up later.
    last = failed[-1]
    is_loop = any(row.name == last.name for row in failed[:-1])
    has_gone_on = any(row.kind is not StepKind.SLEEP and _asked_at(row) > last.number for row in before)
    if has_gone_on and not is_loop:
        raise refusal(
            f"run {quote(run.id)!r} would raise {type(error).__name__} again at once: it has gone on after its step "
            f"{quote(last.name)!r} failed, so that stays failed. Correct the code, or start a new run"
        )
    run.failed_at = last.number + 2


def refuse_if_failed(run: RunRow, replay: Replay) -> None:
    """Raise InvocationFailed if a retry of a failed run would fail again before it runs any step.

    `replay` has run the workflow's code against the step rows as the retry would leave them.
    """
    if replay.mismatch or not replay.has_stopped or replay.main.cancelled() or replay.next_arguments is not None:
        return
    error = replay.misuse or replay.main.exception()
    if error is None:
        try:
            result_text(replay)
            return
        except OrbitError as unsaved:
            error = unsaved
    raise refusal(
        f"run {quote(run.id)!r} would raise {type(error).__name__} again at once: a retry repeats only steps that have "
        "raised, and keeps the results of all others. Correct the code, or start a new run"
    )


# ---------------------------------------------------------------- the rows of the retry


async def rows_for_retry(records: Records, run: RunRow, rows: Sequence[StepRow], retry: Retry) -> list[RowChange]:
    """Return the changes that a retry makes to a failed run's step rows.

    Each change is a pair: the old row, and the new row or None if the old row is deleted.

    Raises:
        InvocationFailed: the retry is not forced, and may do harm in this run or in one of its descendants.
    """
    changes, doubt = _plan(run, rows, records.now(), retry)
    if retry is Retry.FORCED:
        return changes
    if doubt:
        raise refusal(f"run {quote(run.id)!r} {doubt}. To retry it anyway, give force=True or --force")
    for row, _ in changes:
        if row.child is not None:
            await _check_child(records, row.child)
    return changes


async def _check_child(records: Records, child: ChildRun) -> None:
    run = await saved_run(records, child.reference, child.id, child.key)
    if run is None:
        raise refusal(f"{child} is gone. To start it anew, give force=True or --force")
    if run.status in (RunState.FAILED, RunState.CANCELLED):
        rows = [row async for row in saved_steps(records, child.reference, run)]
        await rows_for_retry(records, run, rows, Retry.CHECKED)


def _plan(run: RunRow, rows: Sequence[StepRow], now: int, retry: Retry) -> tuple[list[RowChange], str]:
    """Work out how a retry changes a failed run's step rows.

    Returns:
        The changes; and a warning that says why the retry may do harm, or "" if it is safe.
    """
    point, doubt = _point_of_failure(run, rows)
    reopened = _numbers_to_reopen(run, rows, point)
    # The outcome of an added step moves no position, so only the numbers show what came before its failure.
    failed_additions = [row.number for row in rows if row.is_added and _has_failed(row) and row.after == point]
    reopened.update(failed_additions)
    cleanup_after = min(failed_additions, default=-1)
    has_unwound = point > 0 and (run.failed_at > 0 or any(row.kind is StepKind.CANCEL for row in rows))

    changes: list[RowChange] = []
    cleanup_names = []
    position = 0
    for row in rows:
        if row.is_outcome:
            position = row.number + 1
        if row.kind in (StepKind.CANCEL, StepKind.PATCH):
            if row.kind is StepKind.CANCEL and run.status is RunState.CANCELLED:
                changes.append((row, None))
        elif _asked_at(row) >= point and row.number > cleanup_after:
            may_have_begun = row.status is StepState.STARTED or row.after < position
            was_interrupted = has_unwound and not row.is_spare and may_have_begun
            if row.is_work and (row.is_outcome or row.attempts or was_interrupted):
                cleanup_names.append(repr(row.name))
            changes.append((row, _as_spare(row, now, retry)))
        elif row.number in reopened:
            if row.is_applied:
                doubt = f"would repeat an effect of the step {quote(row.name)!r}"
            elif has_repeated_call(row):
                doubt = (
                    f"may repeat the effects of the step {quote(row.name)!r}, which has repeated a call with other "
                    "arguments: check what has taken effect"
                )
            changes.append((row, reopen(row, now, retry)))
    if cleanup_names:
        names = quote(", ".join(cleanup_names), 300)
        doubt = f"has made steps since its failure, which may have undone others: {names}"
    return changes, doubt


def _as_spare(row: StepRow, now: int, retry: Retry) -> StepRow | None:
    """Return what a retry of a failed run keeps of a cleanup row: a replacement row, or None to delete the row.

    A cleanup row is any row that was written after the run began to fail. The retry keeps such a row if it records a
    step or a received signal, and flags it as *spare*. The retried code may skip a spare row. If the code does request
    the same step or signal again, the request is matched with that row.
    """
    if not row.is_work and not row.result:
        return None
    kept = row if row.status is StepState.COMPLETED else reopen(row, now, retry)
    return replace(kept, is_added=True, is_spare=True)


def reopen(row: StepRow, now: int, retry: Retry) -> StepRow:
    """Return a copy of a step's or wait's row that is reset for a retry of the run.

    A step gets all its attempts again. A wait with a time limit gets its whole time again, counted from `now`.
    """
    status = STEP_TRANSITIONS[row.status][StepEvent.REOPEN]
    reopened = replace(row, status=status, error="", problem="", is_applied=False, attempts=0)
    if row.is_work:
        reopened.due = 0
        is_waived = retry is Retry.FORCED and has_repeated_call(row)
        reopened.waived_calls = len(row.calls) if is_waived else min(row.waived_calls, len(row.calls))
        reopened.spent = row.spent + row.attempts + 1
        reopened.retry = retry if row.kind is StepKind.CHILD else None
        return reopened
    is_limit = row.target == LIMIT or row.kind is StepKind.WAIT or not row.branch
    if is_limit and (row.hint or row.due):
        reopened.due = now + int(row.hint or row.due - row.began)
    return reopened


def _numbers_to_reopen(run: RunRow, rows: Sequence[StepRow], point: int) -> set[int]:
    """Return the row numbers of the steps that must run again when a failed run is retried.

    These are the steps that have caused the failure, and the steps that the failure has interrupted.

    Args:
        point: the position in the run at which the failure began.
    """
    positions = (_asked_at(row) for row in rows if row.kind is not StepKind.CANCEL)
    last_asked = max((position for position in positions if position < point), default=0)
    return {
        row.number
        for row in rows
        if (_has_failed(row) and row.number >= last_asked)
        or (not row.is_outcome and row.number >= point)
        or (run.has_timed_out and row.target == LIMIT and row.number == point - 1)
    }


def _point_of_failure(run: RunRow, rows: Sequence[StepRow]) -> tuple[int, str]:
    """Find the point in a failed run's sequence of step outcomes at which the failure began.

    Returns:
        The position of that point; and a warning if the position is only a guess, or else "".
    """
    cancelled_at = next((row.number + 1 for row in rows if row.kind is StepKind.CANCEL), 0)
    if cancelled_at and run.status is RunState.CANCELLED:  # by the failure of its parent
        return cancelled_at, ""
    # A failure that begins with the run's cancellation is that of its cleanup, and the cleanup is what goes on.
    if run.failed_at > (cancelled_at + 1 if cancelled_at else 0):
        return run.failed_at - 1, ""
    outcomes = [row for row in rows if row.is_outcome]
    steps = [row for row in outcomes if row.is_work]
    failed = [row for row in steps if _has_failed(row)]
    doubt = "" if failed == steps[-1:] else "has not saved whether it has cleaned up"
    is_step_the_cause = bool(failed) and (not doubt or has_failed_like(run, failed[-1]))
    return max((row.number + 1 for row in (failed if is_step_the_cause else outcomes)), default=0), doubt


def _has_failed(row: StepRow) -> bool:
    return row.status is StepState.FAILED


def _asked_at(row: StepRow) -> int:
    """Return at which position in the run's sequence of outcomes the workflow's code requested the step in `row`.

    Release 0.2.0 did not save that position. For a row of that release, return the latest possible position if the step
    has an outcome, and otherwise 0.
    """
    if row.branch:
        return row.after
    return row.number if row.is_outcome else 0
