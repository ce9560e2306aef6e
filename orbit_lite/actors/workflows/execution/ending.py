"""Saves how a run's code has stopped: it does not fit the rows, it starts over, or it has ended."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.calls.failures import method_failed, raised_kind
from orbit_lite.actors.calls.parameters import binding_for
from orbit_lite.actors.runs.failures import Failure
from orbit_lite.actors.runs.launch_digests import keep_digests
from orbit_lite.actors.runs.problems import RESUME_ADVICE, needs_only_code
from orbit_lite.actors.runs.rows import CANCEL, RunRow
from orbit_lite.actors.runs.states import ENDED, RunEvent, RunState, StepKind
from orbit_lite.actors.values.arguments import parse_arguments
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.children import stop_children
from orbit_lite.actors.workflows.activation.halting import mark_cancelled, write_halt
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.replay.defaults import defaults_of
from orbit_lite.actors.workflows.replay.mismatches import Mismatch, MismatchKind
from orbit_lite.actors.workflows.replay.outside_io import advice_for
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.actors.workflows.replay.requests import named
from orbit_lite.actors.workflows.replay.sizes import result_text
from orbit_lite.errors import InvocationFailed, OrbitError, quote
from orbit_lite.telemetry.tracebacks import traceback_text

_log = logging.getLogger("orbit_lite.actors")

#: Characters in the problem of a paused run, and in that of a failed run.
_MAX_PAUSE_PROBLEM: Final = 1_000
_MAX_FAILURE_PROBLEM: Final = 2_000


class Ending:
    """Saves how a run's code has stopped in one execution: the run pauses, starts over or ends.

    Args:
        leave: removes the execution from its actor's list. It is called in the turn that pauses or ends the run.
    """

    def __init__(self, services: Services, run: RunRow, leave: Callable[[], None]) -> None:
        self._host = services.host
        self._halting = services.halting
        self._inbox = services.inbox
        self._run = run
        self._failure = ""  # the `raised_kind` of the exception that has failed the run
        self._leave = leave
        self._was_paused = run.status is RunState.PAUSED

    def log_task_errors(self, replay: Replay, *, has_ended: bool) -> None:
        """Log the exceptions of the workflow's tasks that the workflow's code has not awaited.

        If the run has ended, they are logged as errors. Otherwise they are only warnings, since the code may still
        await those tasks.
        """
        for error in replay.loop.unseen_errors(only_new=not has_ended):
            replay.results.reveal_causes()
            _log.log(
                logging.ERROR if has_ended else logging.WARNING,
                "a task of run %s of %s has raised %s, and was %s awaited",
                quote(self._run.id),
                str(self._host),
                type(error).__name__,
                "never" if has_ended else "not yet",
                exc_info=error,
            )

    # ------------------------------------------------------------ a pause

    async def pause_for_mismatch(self, replay: Replay, mismatch: Mismatch) -> None:
        """Pause a run because its code no longer matches its saved steps.

        The run's row also records what a later `resume` must do: accept changed step data, try a failed step again, or
        let a step keep its `step_key()`.
        """
        run = self._run
        is_disputed = mismatch.kind is MismatchKind.OTHER_DATA
        run.was_warned |= mismatch.kind is MismatchKind.OTHER_PYTHON
        run.disputed = replay.history.program if is_disputed else ""
        run.blocked_by = [row.number for row in replay.additions.failed]
        if mismatch.kind is MismatchKind.USED_KEY:
            run.blocked_by = [row.number for row in replay.history.used_keys]
        if is_disputed or mismatch.kind is MismatchKind.USED_KEY:
            problem = mismatch.text
        elif replay.additions.failed:
            row = replay.additions.failed[0]
            step = named(row.kind, row.name, row.count)
            problem = f"the added {step} has failed, and `resume` tries it again: {row.problem}"
        else:
            problem = f"the code no longer fits: {mismatch.text}. Deploy code that fits, and the run goes on"
        await self.pause(problem, waits_for_code=mismatch.kind is not MismatchKind.OTHER_PYTHON)

    async def pause(self, problem: str, *, waits_for_code: bool = False) -> None:
        """Pause the run, or end it if it was cancelled while it was paused.

        Args:
            problem: the reason, for people.
            waits_for_code: a deploy of other code should try the run again; see `RunRow.may_fit`.
        """
        run = self._run
        run.unfit = [self._host.program] if waits_for_code else []
        await self._host.turn(partial(self._write_pause, problem), is_durable=True)
        if run.status is RunState.PAUSED:
            _log.error("run %s of %s is paused: %s", quote(run.id), str(self._host), run.problem)
        self._halting.announce(run, is_durable=True)

    async def _write_pause(self, problem: str, _: ActorCall) -> None:
        host = self._host
        run = self._run
        is_cancelled = await host.rows.first_signal(run, CANCEL) is not None
        remark = ""
        if is_cancelled and (self._was_paused or not await self._has_code_got_cancel()):
            remark = await stop_children(host, run, Action.CANCEL)
        if is_cancelled and self._was_paused:
            how = "cancelled while it was paused, so its `finally` blocks have not run"
            mark_cancelled(self._host, run, how + remark)
        else:
            run.advance(RunEvent.PAUSE)
            run.problem = quote(problem, _MAX_PAUSE_PROBLEM)
            if needs_only_code(run):
                run.problem += f". {RESUME_ADVICE}"
        write_halt(self._host, run)
        self._leave()

    async def _has_code_got_cancel(self) -> bool:
        return any(row.kind is StepKind.CANCEL for row in await self._host.rows.steps(self._run))

    # ------------------------------------------------------------ a new round

    async def start_over(self, ledger: Ledger, arguments: str) -> None:
        """Prepare the run to start over: save its new arguments, and delete its steps."""
        host = self._host
        run = self._run
        replay = ledger.replay

        async def write(_: ActorCall) -> bool:
            ledger.write_rows()
            if replay.is_cancelled and replay.main.deferred:  # the code has not seen its cancellation
                await host.rows.cancel(run, host.now())
            values = parse_arguments(arguments)
            binding = binding_for(replay.method, values)
            keep_digests(run)
            run.keeps_order = True
            run.sees_unknown_fields = host.engine.has_version_8()
            run.arguments = arguments
            run.first = ledger.next_number + 1  # the keys of steps must differ, also after a round without any
            run.began = host.now()
            run.stamps = binding.method.stamps(values)
            run.defaults, run.default_stamps = defaults_of(binding)
            run.has_order = True
            host.rows.save(run)
            return await host.rows.purge(run)

        await host.saved()  # else the log would have a method's changes, and never its row
        is_purged = await host.turn(write, is_durable=True)
        while not is_purged:
            is_purged = await host.turn(lambda _: host.rows.purge(run), is_durable=True)

    # ------------------------------------------------------------ the end

    async def finish(self, ledger: Ledger) -> None:
        """Save the run's outcome, unless its last step's commit has done so, and tell the run's callers and queue."""
        if self._run.status not in ENDED:
            await self._host.save(partial(self.end_unless_signalled, ledger), is_durable=True)
        while self._run.status not in ENDED:
            await self._host.turn(partial(self._end_after_signals, ledger), is_durable=True)
        self._halting.announce(self._run, is_durable=True, failure=self._failure)

    def end_unless_signalled(self, ledger: Ledger) -> None:
        """End the run, unless the actor's inbox has signals, of which only open runs get copies. Call it in a turn."""
        if not self._host.rows.inbox:
            self._write_end(ledger)

    async def _end_after_signals(self, ledger: Ledger, _: ActorCall) -> None:
        """Deliver a batch of the actor's inbox, and end the run. A run that fails waits for all batches.

        The retry of a failed run needs each signal. Other runs only show them, which is not worth a delay.
        """
        await self._inbox.distribute()
        main = ledger.replay.main
        has_raised = ledger.replay.misuse is not None or (not main.cancelled() and main.exception() is not None)
        if not (has_raised and self._host.rows.inbox):
            self._write_end(ledger)

    def _write_end(self, ledger: Ledger) -> None:
        """Write the run's outcome and its last step rows."""
        run = self._run
        error = self._mark_outcome(ledger.replay)
        ledger.write_rows()
        write_halt(self._host, run)
        if error is not None:
            self._failure = raised_kind(error)
            self._host.rows.save_run_failure(run, Failure(traceback_text(error), run.ended))
        self._leave()

    def _mark_outcome(self, replay: Replay) -> BaseException | None:
        """Set the run's final status and result, now that the workflow's code has returned, raised or been cancelled.

        Return the exception if the run has failed, or else None.
        """
        run = self._run
        if replay.misuse is None and replay.main.cancelled():
            mark_cancelled(self._host, run, "cancelled")
            return None
        error = replay.misuse or replay.main.exception()
        if error is None:
            try:
                run.result = result_text(replay)
            except OrbitError as unsaved:
                error = InvocationFailed(getattr(unsaved, "reason", unsaved.message))
            else:
                run.advance(RunEvent.COMPLETE)
                run.problem = ""
                run.stamp = "" if replay.method.result is None else replay.method.result.stamp()
                return None
        replay.note_failure(run, error)
        advice = advice_for(error, replay.method.function.__module__, replay.results.raised)
        replay.results.reveal_causes()
        failed = method_failed(self._host.cell.actor_type, self._host.reference, run.method, error, run_id=run.id)
        run.advance(RunEvent.FAIL)
        run.problem = quote(failed.message, _MAX_FAILURE_PROBLEM - len(advice)) + advice
        run.raised = failed.raised
        if failed.raised or isinstance(error, InvocationFailed):  # `method_failed` has logged any other
            _log.warning("run %s of %s has failed: %s", quote(run.id), str(self._host), run.problem, exc_info=error)
        return error
