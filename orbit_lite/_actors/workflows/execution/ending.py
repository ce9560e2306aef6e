"""Saves how a run's code has stopped: it does not fit, starts over, or has ended."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from orbit_lite._actors.calls.failures import method_failed
from orbit_lite._actors.runs.rows import CANCEL
from orbit_lite._actors.runs.states import ENDED, RunState
from orbit_lite._actors.workflows.execution.children import stop_children
from orbit_lite._actors.workflows.execution.ledger import Ledger
from orbit_lite._actors.workflows.replay.defaults import defaults_of
from orbit_lite._actors.workflows.replay.mismatches import Mismatch, MismatchKind
from orbit_lite._actors.workflows.replay.requests import named
from orbit_lite._actors.workflows.replay.sizes import result_text
from orbit_lite._values.arguments import parse_arguments
from orbit_lite.errors import InvocationFailed, OrbitError, quote

_log = logging.getLogger("orbit_lite.actors")


def report_errors(ledger: Ledger, *, has_ended: bool) -> None:
    """Log the exceptions of the workflow's tasks. Until the run ends, the code may still await them."""
    level, when = (logging.ERROR, "never") if has_ended else (logging.WARNING, "not yet")
    for error in ledger.replay.loop.unseen_errors(only_new=not has_ended):
        ledger.replay.results.reveal_causes()
        facts = quote(ledger.run.id), ledger.actor, type(error).__name__, when
        _log.log(level, "a task of run %s of %s has raised %s, and was %s awaited", *facts, exc_info=error)


def note_misfit(ledger: Ledger, mismatch: Mismatch) -> str:
    """Put into the run's row what `resume` will do about code that does not fit. Return why the run pauses."""
    run = ledger.run
    replay = ledger.replay
    run.was_warned |= mismatch.kind is MismatchKind.OTHER_PYTHON
    run.disputed = replay.history.program if mismatch.kind is MismatchKind.OTHER_DATA else ""
    run.blocked_by = [row.number for row in replay.additions.failed]
    if mismatch.kind is MismatchKind.OTHER_DATA:
        return mismatch.text
    if replay.additions.failed:
        row = replay.additions.failed[0]
        step = named(row.kind, row.name, row.count)
        return f"the added {step} has failed, and `resume` tries it again: {row.problem}"
    return f"the code no longer fits: {mismatch.text}. Deploy code that fits, and resume the run"


async def pause(ledger: Ledger, problem: str, leave: Callable[[], None], *, was_paused: bool) -> None:
    """Pause the run, or end it if it was cancelled while paused. leave: called in the same turn."""
    run, activation = ledger.run, ledger.activation

    async def save(_: object) -> None:
        run.status, run.problem = RunState.PAUSED, quote(problem, 1000)
        is_asked = await activation.rows.first_signal(run, CANCEL) is not None
        if is_asked and (was_paused or all(row.kind != "cancel" for row in await activation.rows.steps(run))):
            remark = await stop_children(activation, run, "cancel")
            if was_paused:
                how = "cancelled while it was paused, so its `finally` blocks have not run"
                activation.note_cancellation(run, how + remark)
        activation.halt(run)
        leave()

    await activation.turn(save, is_durable=True)
    if run.status == "paused":
        _log.error("run %s of %s is paused: %s", quote(run.id), ledger.actor, run.problem)
    activation.announce(run)


async def start_over(ledger: Ledger, arguments: str) -> None:
    """Give the run new arguments, and delete its steps."""
    run, rows = ledger.run, ledger.activation.rows

    async def save(_: object) -> bool:
        ledger.save_requests()
        if ledger.replay.is_cancelled and ledger.replay.main.deferred:  # the code has not seen it
            await rows.cancel(run, ledger.activation.now())
        ledger.next += 1  # the keys of steps must differ, also after a round without any
        run.arguments, run.first, run.began = arguments, ledger.next, ledger.activation.now()
        run.stamps = ledger.replay.method.stamps(parse_arguments(arguments))
        run.defaults, run.has_order = defaults_of(ledger.replay.method, len(parse_arguments(arguments))), True
        rows.save(run)
        return await rows.purge(run)

    await ledger.activation.saved()  # else the log would have a method's changes, and never its row
    is_purged = await ledger.activation.turn(save, is_durable=True)
    while not is_purged:
        is_purged = await ledger.activation.turn(lambda _: rows.purge(run), is_durable=True)


def _note_outcome(ledger: Ledger) -> None:
    """Put into the run's row how its code has ended."""
    run, cell, replay = ledger.run, ledger.activation.cell, ledger.replay
    if replay.misuse is None and replay.main.cancelled():
        ledger.activation.note_cancellation(run, "cancelled")
        return
    error = replay.misuse or replay.main.exception()
    if error is None:
        try:
            run.status, run.result, run.problem = RunState.COMPLETED, result_text(replay), ""
            run.stamp = "" if replay.method.result is None else replay.method.result.stamp()
            return
        except OrbitError as unsaved:
            error = InvocationFailed(getattr(unsaved, "reason", unsaved.message))
    replay.mark_failure(run, error)
    replay.results.reveal_causes()
    failed = method_failed(cell.actor_type, cell.reference, run.method, error)
    run.status, run.problem, run.raised = RunState.FAILED, quote(failed.message, 2000), failed.raised


def write_end(ledger: Ledger, leave: Callable[[], None]) -> None:
    """Write how the code has ended, in a turn."""
    _note_outcome(ledger)
    ledger.save_requests()
    ledger.activation.halt(ledger.run)
    leave()


async def finish(ledger: Ledger, leave: Callable[[], None]) -> None:
    """Save how the code has ended, unless its last step has, and tell those who wait. leave: called in that turn."""
    if ledger.run.status not in ENDED:
        await ledger.activation.save(partial(write_end, ledger, leave), is_durable=True)
    ledger.activation.announce(ledger.run)
