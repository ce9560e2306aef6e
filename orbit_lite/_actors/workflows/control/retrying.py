"""Opens a failed run again: where its failure began, which of its rows stay, and which steps run once more."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from orbit_lite._actors.runs.reading import saved_run, saved_steps
from orbit_lite._actors.runs.rows import Retry, RunRow, StepRow
from orbit_lite._actors.runs.states import StepState
from orbit_lite._actors.workflows.replay.replay import Replay
from orbit_lite._actors.workflows.replay.requests import LIMIT
from orbit_lite._actors.workflows.replay.sizes import result_text
from orbit_lite.errors import InvocationFailed, OrbitError, Status, quote
from orbit_lite.model import Records

#: A row, and the row that takes its place, if any.
RowChange = tuple[StepRow, StepRow | None]


def locate_failure(run: RunRow, history: Sequence[StepRow], replay: Replay) -> None:
    """Correct `failed_at` by what today's code does with the rows. Raises InvocationFailed if no retry can help."""
    main, left = replay.main, replay.history.required.values()
    error = main.exception() if main.done() and not (main.cancelled() or left or replay.next_arguments) else None
    for request, row in replay.history.old_matches:
        request.identify(row)
    if not run.failed_at and error is not None:  # release 0.2.0 has not saved it
        replay.mark_failure(run, error)
    elif not run.failed_at and all(row.status == "completed" for row in left):  # the corrected code cleans nothing up
        run.failed_at = 1 + min((row.number for row in left), default=replay.progress.position)
    before = [row for row in history if _asked(row) < run.failed_at - 1 and row.kind != "patch" and not row.is_spare]
    latest = {(row.name, row.digest): row for row in before}
    failed = [row for row in before if row.status == "failed" and latest[row.name, row.digest].status == "failed"]
    if error is None or not failed or _to_reopen(run, before, run.failed_at - 1):
        return
    # The code has caught a failure, and gives up later.
    last = failed[-1]
    is_loop = any(row.name == last.name for row in failed[:-1])
    if not is_loop and any(row.kind != "sleep" and _asked(row) > last.number for row in before):
        problem = (
            f"run {quote(run.id)!r} would raise {type(error).__name__} again at once: it has gone on after its step "
            f"{quote(last.name)!r} failed, so that stays failed. Correct the code, or start a new run"
        )
        raise InvocationFailed(problem, code=Status.FAILED_PRECONDITION)
    run.failed_at = last.number + 2


def refuse_if_failed(run: RunRow, replay: Replay) -> None:
    """Raise InvocationFailed if the replay of a retried run has failed already."""
    if replay.mismatch or not replay.has_stopped or replay.main.cancelled() or replay.next_arguments is not None:
        return
    error = replay.misuse or replay.main.exception()
    if error is None:
        try:
            result_text(replay)
            return
        except OrbitError as unsaved:
            error = unsaved
    problem = (
        f"run {quote(run.id)!r} would raise {type(error).__name__} again at once: a retry repeats only steps that have "
        "raised, and keeps the results of all others. Correct the code, or start a new run"
    )
    raise InvocationFailed(problem, code=Status.FAILED_PRECONDITION)


def _to_reopen(run: RunRow, history: Sequence[StepRow], point: int) -> set[int]:
    """Return the numbers of the rows that have caused the failure at a point, or that it has cut short."""
    last = max((_asked(row) for row in history if _asked(row) < point and row.kind != "cancel"), default=0)
    return {
        row.number
        for row in history
        if (row.status == "failed" and row.number >= last)
        or (not row.is_outcome and row.number >= point)
        or (run.has_timed_out and row.target == LIMIT and row.number == point - 1)
    }


async def rows_for_retry(records: Records, run: RunRow, history: Sequence[StepRow], *, force: bool) -> list[RowChange]:
    """Return each row that changes, with what takes its place. Raises InvocationFailed, also for a descendant."""
    point, doubt = _point_of_failure(run, history)
    reopened = _to_reopen(run, history, point)
    # The outcome of an added step moves no position, so only the numbers show what came before its failure.
    failed_additions = [row.number for row in history if row.is_added and row.status == "failed" and row.after == point]
    reopened.update(failed_additions)
    cleanup_after = min(failed_additions, default=-1)
    changes: list[RowChange] = []
    cleanup, now, how = [], records.now(), "force" if force else "retry"
    position, has_unwound = 0, point and (run.failed_at or any(row.kind == "cancel" for row in history))
    for row in history:
        position = row.number + 1 if row.is_outcome else position
        if row.kind in ("cancel", "patch"):
            changes += [(row, None)] if row.kind == "cancel" and run.status == "cancelled" else []
        elif _asked(row) >= point and row.number > cleanup_after:
            was_interrupted = has_unwound and not row.is_spare and (row.status == "started" or row.after < position)
            if row.is_work and (row.is_outcome or row.attempts or was_interrupted):
                cleanup.append(repr(row.name))
            kept = row if row.status == "completed" else reopen(row, now, how)
            changes.append((row, replace(kept, is_added=True, is_spare=True) if row.is_work or row.result else None))
        elif row.number in reopened:
            doubt = f"would repeat an effect of the step {quote(row.name)!r}" if row.is_applied else doubt
            changes.append((row, reopen(row, now, how)))
    if cleanup:
        doubt = f"has made steps since its failure, which may have undone others: {quote(', '.join(cleanup), 300)}"
    if doubt and not force:
        problem = f"run {quote(run.id)!r} {doubt}. To retry it anyway, give force=True or --force"
        raise InvocationFailed(problem, code=Status.FAILED_PRECONDITION)
    for child in (row.child for row, _ in changes if row.child and not force):
        if (its := await saved_run(records, child.reference, child.id, child.key)) is None:
            problem = f"{child} is gone. To start it anew, give force=True or --force"
            raise InvocationFailed(problem, code=Status.FAILED_PRECONDITION)
        if its.status in ("failed", "cancelled"):
            await rows_for_retry(
                records, its, [row async for row in saved_steps(records, child.reference, its)], force=False
            )
    return changes


def _asked(row: StepRow) -> int:
    """Return the position at which the code has asked for a row, or for one of release 0.2.0 the latest possible."""
    return row.after if row.branch else row.number if row.is_outcome else 0


def reopen(row: StepRow, now: int, how: str) -> StepRow:
    """Return the row of a request that begins anew, with all its retries or the whole of its time limit."""
    new = replace(row, status=StepState.STARTED, error="", problem="", is_applied=False, attempts=0)
    if row.is_work:
        return replace(
            new, due=0, spent=row.spent + row.attempts + 1, retry=Retry(how) if row.kind == "child" else None
        )
    if (row.target == LIMIT or row.kind == "wait" or not row.branch) and (row.hint or row.due):
        new.due = now + int(row.hint or row.due - row.began)
    return new


def _point_of_failure(run: RunRow, history: Sequence[StepRow]) -> tuple[int, str]:
    """Return the position from which a run has only cleaned up, and what is in doubt if it has not saved that."""
    cancel = next((row.number + 1 for row in history if row.kind == "cancel"), 0)
    if cancel and run.status == "cancelled":  # by the failure of its parent
        return cancel, ""
    if run.failed_at > cancel + bool(cancel):  # else its cleanup has failed, and is what goes on
        return run.failed_at - 1, ""
    work = [row for row in history if row.is_work and row.is_outcome]
    failed = [row for row in work if row.status == "failed"]
    doubt = "" if failed == work[-1:] else "has not saved whether it has cleaned up"
    is_cause = failed and (not doubt or failed[-1].problem.partition(":")[0] in run.problem)
    return max((row.number + 1 for row in (failed if is_cause else history) if row.is_outcome), default=0), doubt
