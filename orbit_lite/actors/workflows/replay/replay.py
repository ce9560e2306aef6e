"""Runs a workflow's own code against the saved steps of a run, and tells its owner which requests are left to do.

The code makes requests: for a step, a signal or a timer. It gets one outcome at a time, and runs until all its tasks
wait before it gets the next. The owner, which does the I/O, repeats these until `has_stopped`:

    advance          gives the code the outcomes that are available
    fresh, dropped   the owner starts the requests that the code has made, and stops those that it has cancelled
    offer            the owner adds the outcome of a request, with its row

Changed code may stop at an added request before it has asked for all saved rows. Then the replay is *behind*, and the
run's time stands still: only added requests run, and their outcomes move neither the clock nor the position. The
clock does move if only timers and open waits remain, which the code may have dropped; see `proof`.

What becomes of a request depends on the row that `History` finds for it:

    its row                        the request
    none                           is pending; while the replay is behind, it is an added request
    an outcome                     waits in `Outcomes` for its turn
    cancelled                      is a *loser* of a race: it does not run, and the code must cancel it again
    started, or to be retried      is pending; while the replay is behind, it is delayed in `held`
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from functools import partial
from itertools import repeat
from typing import Final

from orbit_lite._base.caches import cached_property
from orbit_lite._base.runtime.internals import running_loop
from orbit_lite.actors.calls.parameters import binding_for
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.runs.states import StepKind, StepState
from orbit_lite.actors.scheduled.plans import SLACK_MS
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.arguments import parse_arguments, without_unknown_fields
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.replay.additions import Additions, may_lead_on
from orbit_lite.actors.workflows.replay.comparison import Comparison
from orbit_lite.actors.workflows.replay.defaults import load_defaults
from orbit_lite.actors.workflows.replay.history import Findings, History
from orbit_lite.actors.workflows.replay.identity.twins import Twins
from orbit_lite.actors.workflows.replay.making import RequestMaker
from orbit_lite.actors.workflows.replay.mismatches import OTHER_UUID, UNKNOWN_PYTHON, Mismatch, is_under_way
from orbit_lite.actors.workflows.replay.outcomes import Outcomes, Results
from orbit_lite.actors.workflows.replay.patches import Patches
from orbit_lite.actors.workflows.replay.queued_calls import OwnCalls
from orbit_lite.actors.workflows.replay.requests import LIMIT, Request, Step, id_of, named
from orbit_lite.actors.workflows.replay.tasks.loop import WorkflowLoop
from orbit_lite.actors.workflows.replay.tasks.onsets import chain_of
from orbit_lite.actors.workflows.replay.tasks.timeline import Cause, Timeline
from orbit_lite.actors.workflows.replay.uuids import Uuids
from orbit_lite.errors import quote

#: An alias for speed: each outcome uses it, and Python 3.11 is slow to look up a member of an enum.
_SLEEP: Final = StepKind.SLEEP


class StartOver(BaseException):
    """Raised by `start_over` to unwind a workflow's code. Its argument is the JSON text of the run's next arguments."""


def current_replay() -> Replay | None:
    """Return the replay that is running the current code, or None outside a workflow's own code."""
    loop = running_loop()
    return loop.owner if isinstance(loop, WorkflowLoop) and isinstance(loop.owner, Replay) else None


def running_replay(method: str) -> Replay:
    """Return the replay that is running the current code. Raises Misuse outside a workflow's own code.

    Args:
        method: the name of the `ActorContext` method that needs the replay, for the error message.
    """
    loop = running_loop()  # for speed, without a call of `current_replay`
    if not isinstance(loop, WorkflowLoop) or not isinstance(loop.owner, Replay):
        raise Misuse(f"`self.context.{method}` works only in a method with @workflow, and not inside one of its steps")
    return loop.owner


class Replay:
    """One pass of a workflow's code from its first line, in which saved steps return their saved outcomes.

    The constructor already runs the code until it first waits. It raises OrbitError if the run's saved arguments do not
    fit the method.

    Args:
        method: the workflow method.
        instance: the actor instance.
        run: the run's row.
        rows: the rows of the run's steps, in the order of their numbers.
        findings: what earlier replays of the same code have learned.
        methods: all methods of the actor's type.
        context: the context variables for the workflow's code; see `workflow_context`.
        clock: returns the time in Unix milliseconds. A timeout that changed code has added counts from this time.
        program: the `program_digest` of the running code, which changes with a deploy.
        may_queue: whether calls of the actor's own workflows may begin to wait in their queues.
        is_trial: whether this replay only shows where the code would go; see `trials`.
    """

    def __init__(
        self,
        method: Method,
        instance: object,
        run: RunRow,
        rows: Sequence[StepRow],
        findings: Findings,
        *,
        methods: Mapping[str, Method],
        context: Context,
        clock: Callable[[], int],
        program: str,
        may_queue: bool = True,
        is_trial: bool = False,
    ) -> None:
        values = parse_arguments(run.arguments if run.sees_unknown_fields else without_unknown_fields(run.arguments))
        binding = binding_for(method, values)
        arguments = binding.method.take(values, run.stamps or repeat(run.assumed))
        self.method = method
        self._clock = clock
        self._is_trial = is_trial
        #: The rows from which a trial begins. They grow only while a trial may be needed.
        self._rows = list(rows)
        #: Returns a trial: another replay, with the outcomes up to now.
        self.again = partial(
            Replay,
            method,
            instance,
            run,
            self._rows,
            findings,
            methods=methods,
            context=context,
            clock=clock,
            program=program,
            may_queue=may_queue,
            is_trial=True,
        )

        #: The requests that may run.
        self.pending: dict[Request, None] = {}
        #: The requests that may run once the replay is no longer behind.
        self.held: dict[Request, None] = {}
        #: The requests whose rows say that the code has cancelled them.
        self._losers: dict[Request, None] = {}
        #: The requests that have become pending, and new patches. The owner empties this list.
        self.fresh: list[Request] = []
        #: The requests that the code has cancelled. The owner empties this list.
        self.dropped: list[Request] = []

        #: Whether the code has yet to reach some saved rows.
        self.is_behind = bool(rows)
        #: Whether the code has got the run's cancellation.
        self.is_cancelled = False
        #: How the code differs from the rows. The run pauses.
        self.mismatch: Mismatch | None = None
        #: A mistake in the code, with which the run fails.
        self.misuse: Misuse | None = None

        timeline = Timeline(now=run.began, latest=max(run.began, run.retried), is_live=not rows)
        history = History(run, rows, findings, program, timeline)
        # The methods that the loop does not define raise Misuse, so it is not really abstract.
        loop = WorkflowLoop(timeline, context, counts_depth=history.has_old_rows, has_order=run.has_order)  # type: ignore[abstract]
        self.timeline = timeline
        self.history = history
        self.loop = loop
        loop.owner = self
        self.comparison = Comparison(history)
        self.additions = Additions()
        self.maker = RequestMaker(loop, timeline, notes_visits=is_trial)
        self.patches = Patches(self._rows, self.fresh, self.maker, timeline, history.frontier)
        self.uuids = Uuids(run, rows, timeline)
        self.calls = OwnCalls(method, methods, loop, self.maker, self.patches, may_queue=may_queue)
        self.results = Results(run, method.function.__module__, program, loop.onsets, timeline)
        self._outcomes = Outcomes(rows, history, timeline)

        defaults = run.defaults and load_defaults(binding, run.defaults, run.default_stamps)
        code = binding.call(instance, arguments, defaults)
        #: The task of the workflow's method.
        self.main = loop.begin(code, self.maker.start_timer, self.maker.note_visit)
        self._run_code()

    # ------------------------------------------------------------ outcomes

    def offer(self, request: Request | None, row: StepRow) -> None:
        """Queue a new outcome for the workflow's code: the outcome of `request`, or the run's cancellation if None."""
        if self.may_need_proof:
            self._rows.append(row)
            self.additions.note_saved(row)
        if request is None:
            self._outcomes.cancels.append(row)
        else:
            self.pending.pop(request, None)
            self._outcomes.add(request, row)

    def advance(self) -> bool:
        """Give the code its next outcome, and run it until it waits again. Return False if no outcome is ready."""
        outcomes = self._outcomes
        outcome = None
        if (outcomes.regular or outcomes.added or outcomes.cancels) and not self.has_stopped:
            outcome = outcomes.take(self.pending, self.is_behind)
        if outcome is None:
            if self.is_behind:
                self._try_to_arrive()
            return False
        _, row, request = outcome
        is_awaited = request is None or not request.future.done()

        timeline = self.timeline
        timeline.is_live = not self.is_behind
        timeline.latest = max(timeline.latest, row.at)
        if row.is_added:
            timeline.position = max(timeline.position, row.after)
            timeline.has_added = True
        else:
            timeline.position = max(timeline.position, row.number + 1)
        if is_awaited and (row.moves_time or not row.is_added):
            timeline.now = max(timeline.now, row.at)
        if row.came:
            timeline.cause = Cause(row.came, timeline.position, timeline.position, row.by_structure)

        if request is None:
            self.is_cancelled = True
            self.main.cancel()
        elif is_awaited:
            if row.kind is not _SLEEP and not row.is_added:
                request.waiter.anchor = row.number + 1
            if row.is_added or self.additions.failed:
                self.additions.note_delivered(request, row)
            self.mismatch = self.results.resolve(request, row)
        self._run_code()
        return True

    def suppose(self, request: Request, result: object) -> None:
        """Give a request a made-up result, and run the workflow's code until it waits again.

        Only a trial replay uses this, to see where the code goes after a request that a deploy has inserted.
        """
        self.timeline.position = max(self.timeline.position, request.after)
        self.timeline.has_added = True
        request.future.set_result(result)
        self._run_code()

    # ------------------------------------------------------------ requests

    @cached_property
    def twins(self) -> Twins:
        """The detector of steps that differ only in objects which a replay cannot compare."""
        return Twins(self.method)

    def _run_code(self) -> None:
        """Run the workflow's code until all its tasks wait, and then match and queue the requests that it has made."""
        self.maker.newest = None
        is_at_rest = self.loop.run_ready()
        if self.timeline.is_undecided:
            self.mismatch = self.mismatch or UNKNOWN_PYTHON

        requests = self.maker.take_submitted()
        if self.history.has_rows:
            self._match(requests)
        else:  # their counts are right already
            for request in requests:
                self._take_up(request, None)

        if not is_at_rest:
            self.misuse = Misuse("the workflow runs on without ever waiting for a step")
        elif self.main.done():
            unawaited = self.maker.unawaited_misuse()
            if unawaited and self.has_stopped and not self.main.cancelled() and self.main.exception() is None:
                self.misuse = unawaited
        elif not (self._is_waiting or self.mismatch):
            self.misuse = Misuse(
                "the workflow waits for something that is no step, sleep or signal, and never comes: put I/O into "
                "`await self.context.step(name, function, *arguments)`"
            )

    def _match(self, requests: list[Request]) -> None:
        """Match the code's new requests with their saved rows, and record any mismatch.

        Depending on its row, each request then gets its saved outcome, or waits to be run; see `_take_up`.
        """
        rows = self.history.match(requests)
        for request in requests:
            row = rows.get(request)
            self._take_up(request, row)
            if row is not None and row.branch != request.branch and self.uuids.are_left_behind(row, request.branch):
                self.mismatch = self.mismatch or OTHER_UUID
        self.comparison.note(requests, rows)
        self.mismatch = self.mismatch or self.history.mismatch

    def _take_up(self, request: Request, row: StepRow | None) -> None:
        """Decide what happens with a request that the code has just made, by the saved row that it has matched.

        Without a row, the request becomes pending, and will be started. If the row has an outcome, that outcome is
        queued for the code. For the row of an unfinished or cancelled step, `_resume` decides.
        """
        if row is not None and row.is_outcome:
            self._outcomes.add(request, row)
            return
        if type(request.work) is Step and request.work.problem:
            self.mismatch = self.mismatch or Mismatch(request.work.problem)
        if row is None:
            waiting = self.pending
            if self.uuids.unsaved:
                request.uuids = self.uuids.unsaved
                self.uuids.unsaved = {}
            if request.due:
                request.due += self._start_of_timer(request) - self.timeline.now
        else:
            waiting = self._resume(request, row)
        waiting[request] = None
        if waiting is self.pending:
            self.fresh.append(request)
        request.on_end = partial(self._note_cancelled, request)
        request.future.add_done_callback(request.on_end)

    def _start_of_timer(self, request: Request) -> int:
        """Return the start time for a timer that has no saved row.

        Normally that is the time of the replay's last outcome, which may be long ago. But a deploy may have added a
        timeout to a part of the code that the run has already passed. Such a timeout starts at the current time, so
        that it does not expire at once. Any timer starts at the current time if the clock was set back.
        """
        is_limit = request.target == LIMIT or request.kind is StepKind.WAIT
        now = self._clock()
        was_set_back = self.timeline.latest > now + SLACK_MS
        if was_set_back or (is_limit and self.timeline.position <= self.history.frontier):
            return now
        return self.timeline.latest

    def _resume(self, request: Request, row: StepRow) -> dict[Request, None]:
        """Attach the saved row of an unfinished or cancelled step to its request, and classify the request.

        Returns:
            The collection to which the caller must add the request. It is `_losers` if the step was cancelled, `held`
                if the step must wait until the code has caught up with the run's other saved steps, and otherwise
                `pending`.
        """
        request.row = row
        has_other_duration = request.work is None and row.due and row.hint != request.hint
        if not has_other_duration:
            request.due = row.due
        elif request.due:
            request.due = max(request.due, row.due)

        if row.status is StepState.CANCELLED:
            return self._losers
        has_moved_forward = row.after > self.timeline.position and (row.branch or row.began > self.timeline.now)
        if has_moved_forward:
            request.after = row.after
        elif self.is_behind and not row.is_added:
            return self.held
        return self.pending

    def _note_cancelled(self, request: Request, _: object) -> None:
        """Move a request to `dropped`, because the code has cancelled its future before an outcome came."""
        cause = self.timeline.cause
        request.cancelled_at = self.timeline.now if cause is None else cause.came
        request.on_end = None
        for waiting in (self.pending, self.held, self._losers):
            waiting.pop(request, None)
        self.dropped.append(request)

    # ------------------------------------------------------------ changed code

    @property
    def may_need_proof(self) -> bool:
        """Whether the code may differ from the run's saved steps, so that `needs_proof` can still become True.

        If this is False, the caller need not check `needs_proof`.
        """
        return self.is_behind or self.history.has_spares or bool(self.comparison.differences)

    @property
    def needs_proof(self) -> bool:
        """Whether `prove` must be called before any new request of the code is started.

        That is so if the code seems to have changed since the run's steps were saved. `prove` then checks by further
        replays that the code still fits those steps.
        """
        return self.comparison.doubt is not None or self.has_unproven_additions

    @property
    def has_unproven_additions(self) -> bool:
        """Whether the code waits for a request that a deploy has inserted before saved steps, and that may not run yet.

        Such a request may run only after `prove` has checked that the code still reaches the saved steps.
        """
        if not self.is_behind or self.has_stopped:
            return False
        return any(request.name not in self.additions.proven and request in self.pending for request in self.fresh)

    def settle_spare(self, request: Request) -> None:
        """Give a step the spare row that it did not match at first, if `History.settle_spare` now allows that.

        A spare row is a row from the cleanup that a failed run did before it was retried with `force`. The step did not
        match the row because their data differ. If the step does not get the row, it stays pending and runs as a new
        step.
        """
        row = self.history.settle_spare(request)
        if row is None or request not in self.pending:
            return
        if row.is_outcome:
            self.fresh.remove(request)
            del self.pending[request]
            self._outcomes.add(request, row)
        else:
            request.row = row

    def _try_to_arrive(self) -> None:
        """Check whether changed code has caught up with the run's saved steps, and if so, let the run go on normally.

        In that case `is_behind` is cleared, and the requests that were delayed until then may start. If the code can no
        longer reach a saved step that it must reach, `mismatch` is set instead.

        Neither is decided while the code waits for requests that a deploy has inserted. Once those have ended, the code
        may still reach further saved steps.
        """
        if self.mismatch is not None:
            return
        if may_lead_on(self.pending) and not self.has_stopped and (self._losers or self.history.next_expected()):
            return
        shortfall = self.shortfall()
        if shortfall is not None:
            if not self._is_trial:
                self.mismatch = shortfall
            return
        self.is_behind = False
        self.additions.failed = []
        self.fresh += self.held
        self.pending = self.held | self.pending
        self.held = {}
        if not self._is_trial:
            self.history.abandon([id for id, row in self.history.unasked.items() if not row.is_spare])

    def shortfall(self) -> Mismatch | None:
        """Return a mismatch if the replayed code has so far left out something that the run did earlier, or else None.

        An example is a saved step that the code has not requested.
        """
        if self.history.required:
            row = next(iter(self.history.required.values()))
            return Mismatch(f"the run has saved the {named(*id_of(row))}, but the code {self._activity()} instead")
        for row in self.history.unasked.values():
            # Older code must not take the other way: the newer code would not fit the run when it comes back.
            is_latest = row.after >= self.history.frontier and is_under_way(row)
            patch = self.patches.unknown_before(row) if is_latest else None
            if patch is not None:
                return Mismatch(
                    f"the run is at the {named(*id_of(row))}, and the code lacks its patch {quote(patch)!r}"
                )
        if self._losers and not self.has_stopped:
            loser = next(iter(self._losers))
            return Mismatch(f"the {loser} has lost a race or was cancelled, but the code waits for it")
        return None if self.uuids.are_as_saved() else OTHER_UUID

    def _activity(self) -> str:
        """Describe what the workflow's code does now, in words that follow "the code" in a message, such as "ends"."""
        if self.main.done() and not self.main.cancelled():
            error = self.main.exception()
            if isinstance(error, Exception):
                return f"raises {type(error).__name__}"
        requests = [*self.pending, *self.held, *self._losers]
        if not requests:
            return "ends"
        return f"asks for the {min(requests, key=lambda request: request.target == LIMIT)}"

    # ------------------------------------------------------------ the end

    @property
    def has_stopped(self) -> bool:
        """Whether the code gets no more outcomes: it has ended with all its tasks, or must not go on."""
        if self.mismatch is not None or self.misuse is not None:
            return True
        return self.main.done() and not (self.loop.tasks and self._is_waiting)

    @property
    def _is_waiting(self) -> bool:
        return bool(self.pending or self._outcomes.regular or self._outcomes.added or self.held or self._losers)

    @property
    def next_arguments(self) -> str | None:
        """The JSON arguments that the code has passed to `start_over`, or None if it has not started over."""
        if not self.main.done() or self.main.cancelled():
            return None
        error = self.main.exception()
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:  # inside a TaskGroup
            error = error.exceptions[0]
        return error.args[0] if isinstance(error, StartOver) else None

    def note_failure(self, run: RunRow, error: BaseException) -> None:
        """Record in a failed run's row where the failure began, and whether a TimeoutError is among its causes.

        The place is a position in the run's sequence of outcomes. A retry of the run continues from there.
        """
        errors = chain_of(error)
        run.failed_at = 1 + self.loop.onsets.onset_of(errors, self.timeline.position)
        run.has_timed_out = any(isinstance(link, TimeoutError) for link in errors)

    def close(self) -> None:
        """Unwind the workflow's code and free its tasks. From now on each request of the code raises `Suspended`."""
        self.maker.is_closed = True
        for request in (*self.pending, *self.held, *self._losers):  # without these cycles, all is freed at once
            request.future.cancel()
            request.on_end = None
        self.loop.unwind()
        self.loop.owner = None
