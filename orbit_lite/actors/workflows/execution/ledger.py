"""Gives a run's requests their rows, and gives its code their outcomes in the order of those rows.

Each replay gives outcomes in the order of their rows' numbers, so that a race has the same winner every time. The first
execution must keep that order, too. But an outcome gets its number before its commit, and that commit may be refused.
So such an outcome takes a place in `Ledger.outcome_queue`, and the later outcomes wait behind it until it is decided.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, cast

from orbit_lite.actors.runs.links import CLAIM, ChildRun, Placement
from orbit_lite.actors.runs.rows import (
    CHILD,
    KeyUse,
    RunRow,
    Signal,
    StepRow,
    child_id,
    full_name,
    key_for,
    key_in_child_id,
)
from orbit_lite.actors.runs.states import STEP_TRANSITIONS, RunState, StepEvent, StepKind
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.activation.children import start_child, stop_child, view_in
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.handle import failure_of
from orbit_lite.actors.workflows.replay.failures import texts_of
from orbit_lite.actors.workflows.replay.queued_calls import call_around
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.actors.workflows.replay.requests import Place, Request
from orbit_lite.model.actor_text import actor_to_text

#: Bytes of rows that surely fit into one turn.
_MAX_BYTES_PER_TURN: Final = 4_000_000
#: Bytes of a row without its result or a child's arguments.
_BYTES_PER_ROW: Final = 2_000

# For speed: each step uses these.
_START: Final = StepEvent.START
_COMPLETE: Final = StepEvent.COMPLETE
_STEP: Final = StepKind.STEP
_CHILD: Final = StepKind.CHILD
_PATCH: Final = StepKind.PATCH
_OUTSIDE: Final = Place.OUTSIDE

#: A new row, and the row that it replaces.
_RowChange = tuple[StepRow, StepRow | None]


class Ledger:
    """Creates and numbers the rows for a run's requests, and delivers their outcomes to the code in row order.

    Args:
        next_number: the number of the run's next row.
    """

    def __init__(self, host: RunHost, run: RunRow, replay: Replay, next_number: int) -> None:
        self.host = host
        self.run = run
        self.replay = replay
        self.next_number = next_number
        #: The outcomes that have their numbers, and that the code has not got. The row is None until its commit is
        #: decided. The request is None for the run's cancellation.
        self.outcome_queue: dict[Request | None, StepRow | None] = OrderedDict()
        #: The results of outside steps, as JSON text with its stamp, until they get their numbers.
        self.results: list[tuple[Request, str, str]] = []
        #: The requests that need a row: with their `outcome` if they have one, and else as started or cancelled.
        self.unsaved: list[Request] = []
        #: A wait or sleep that needs no row for as long as it is the only request.
        self.lone: Request | None = None
        #: Is called for each outside step whose result is written to its row.
        self.on_outcome_written: Callable[[Request], None] = lambda _: None
        self._has_database = host.cell.shared.database is not None
        #: The first row of the newest request. To overwrite that row costs less than to replace it.
        self._newest: StepRow | None = None
        #: The time span during which the last outcome had arrived, but the run could not continue from it yet.
        self._delayed = range(0)

    # ------------------------------------------------------------ names

    def name_of(self, request: Request) -> str:
        """Return a name for a request that is unique among the requests of all runs."""
        return full_name(self.run, request.kind, request.name, request.count)

    def key_of(self, request: Request) -> str:
        """Return a request's idempotency key, which `step_key()` returns inside the step."""
        if request.kind is StepKind.CHILD:
            return key_in_child_id(self._child_id(request))
        return key_for(self.name_of(request))

    def _child_id(self, request: Request) -> str:
        """Return the id of the child run that a request starts.

        A new child's id is computed from the step's name. That name changes if a job is renamed, so an id that is
        already saved in the request's row takes precedence.
        """
        if request.row is not None and request.row.child is not None:
            return request.row.child.id
        return child_id(self.run, request.name, request.count)

    def attempt_of(self, request: Request) -> tuple[str, str, int, int]:
        """Return a key that identifies the next attempt at a step. It includes a digest of the step's arguments."""
        row = request.row
        if row is None:
            return self.name_of(request), request.digest, 0, 0
        return self.name_of(request), request.digest, row.attempts, row.spent

    def signal_of(self, request: Request) -> str:
        """Return the name of the signal that completes a request: a wait, a child run, or a wait for a queue slot."""
        if request.kind is StepKind.WAIT:
            return request.name
        name = CHILD + self.key_of(request)
        if request.row is not None and request.row.spent:  # after a retry, the child's earlier end may still come
            return f"{name} {request.row.spent}"
        return name

    def claim_id(self, request: Request) -> str:
        """Return the id of a slot request: the row that represents a call of a queued workflow in its queue."""
        return self.run.uid + CLAIM + self.key_of(request)

    def child_of(self, request: Request) -> ChildRun:
        """Return the description of the child run that a request starts."""
        run_id = self._child_id(request)
        target = request.child.target.for_run(run_id)
        placement = target.placement
        call = call_around(request)
        if call is not None:
            placement = Placement() if placement is None else placement.copy()
            placement["within"] = self.claim_id(call)
        return ChildRun(
            actor=actor_to_text(target.reference),
            method=target.method.name,
            id=run_id,
            signal=request.signal or self.signal_of(request),
            key=target.keyed_id(None, request.child.arguments),
            placement=placement,
        )

    # ------------------------------------------------------------ making rows

    def row_for(self, request: Request, event: StepEvent) -> StepRow:
        """Create a row with the run's next number, which shows a request's state after `event`. It is not saved yet."""
        earlier = request.row
        status = STEP_TRANSITIONS[None if earlier is None else earlier.status][event]
        row = StepRow(request.kind, request.name, request.count, self.next_number, status, request.digest)
        self.next_number += 1
        row.began = request.began
        row.at = request.began if event is _START else self.host.now()
        if earlier is not None:
            row.spent = earlier.spent
            row.waived_calls = earlier.waived_calls
            if (request.has_read_key or earlier.key_use) and event is not _COMPLETE:
                row.key_use = KeyUse.READ
        request.identify(row)
        if self._has_database and request.kind is _STEP and not row.is_outcome:
            row.holds_actors = request.step.place is not Place.OUTSIDE
        if self.replay.is_behind:
            row.is_added = row.is_outcome or earlier is None or earlier.is_added
            row.moves_time = row.is_outcome and self.replay.additions.move_time
        return row

    def date(self, request: Request | None, row: StepRow, came: int) -> None:
        """Store in `row.came` the time at which a request's outcome has arrived.

        Normally that time is `came`. But at that time, earlier outcomes may still have been waiting for delivery to the
        workflow's code. This outcome has then arrived before the code could react to them, and a replay must see that
        too. So in that case a time before those earlier outcomes is stored instead.
        """
        if came in self._delayed:
            came = self._delayed.start - 1
        if any(other is not request for other in self.outcome_queue):
            came = min(came, self.replay.timeline.now)
        row.came = max(came, row.began)
        row.by_structure = True

    # ------------------------------------------------------------ the queue of outcomes

    def reserve(self, request: Request) -> None:
        """Append a placeholder for a request's outcome to the queue of outcomes for the workflow's code.

        Use this while it is unknown whether the outcome's commit succeeds. Later outcomes wait behind the placeholder.
        """
        self.outcome_queue.pop(request, None)
        self.outcome_queue[request] = None

    def settle(self, request: Request, row: StepRow | None) -> None:
        """Record how an attempt at a step has ended. `row` is the row that the attempt has saved, or None.

        The attempt may have reserved a place in `outcome_queue`, the outcomes for the workflow's code. If `row` holds
        the step's result or final failure, it takes that place. Otherwise the reservation is removed.
        """
        if row is not None and row.is_outcome and request in self.outcome_queue:
            self.outcome_queue[request] = row
            request.row = None
            return
        self.outcome_queue.pop(request, None)
        if row is not None:
            request.row = row
            request.due = row.due

    def confirm(self, request: Request) -> None:
        """Record that a step's commit has finished. This is for a step whose outcome the code got before the commit.

        Until now, the step has stayed in `outcome_queue`, and has blocked the later outcomes. It is now
        removed, and only from now on does its outcome count as delivered. The method `date` needs that time, because it
        backdates any outcome that arrives while an earlier outcome is undelivered.
        """
        del self.outcome_queue[request]
        self._delayed = range(self._delayed.start, self.host.now())

    def deliver(self) -> None:
        """Deliver the queued outcomes to the workflow's code, in the order of their rows.

        First, rows are created for the results that have come since the last call from outside steps (steps that are no
        actor methods). Then outcomes are delivered until the queue is empty, or until the next outcome is in a commit
        that the store may still refuse.
        """
        for step, result, stamp in self.results:
            if step.row is not None and step in self.replay.pending:
                self._complete(step, step.row, result, stamp)
        self.results.clear()
        while self.outcome_queue:
            request, row = next(iter(self.outcome_queue.items()))
            if row is None:
                return
            del self.outcome_queue[request]
            self._delayed = range(row.at, self.host.now())
            self.replay.offer(request, row)

    def _complete(self, step: Request, earlier: StepRow, result: str, stamp: str) -> None:
        """Create the "completed" row for the result of an outside step (a step that is no actor method).

        The row goes to the replay at once, unless earlier outcomes are still waiting. Then it is queued behind them.
        """
        if earlier is self._newest and earlier.number == self.next_number - 1 and not earlier.is_added:
            outcome = earlier
            outcome.status = STEP_TRANSITIONS[earlier.status][_COMPLETE]
            outcome.at = self.host.now()
            outcome.runner = ""
        else:
            outcome = self.row_for(step, _COMPLETE)
        outcome.attempts = earlier.attempts + 1
        outcome.result, _, outcome.notes = result.partition("\n")
        outcome.stamp = stamp
        step.outcome = outcome
        self.unsaved.append(step)
        if self.outcome_queue:
            self.date(step, outcome, outcome.at)
            self.outcome_queue[step] = outcome
        else:
            self.replay.offer(step, outcome)

    # ------------------------------------------------------------ signals and times, in a turn

    def write_cancellation(self, signal: Signal) -> None:
        """Write the row which records that the code receives the run's cancellation at this point."""
        row = StepRow(StepKind.CANCEL, "cancel", 1, self.next_number, at=self.host.now())
        self.next_number += 1
        self._write_outcome(None, row, signal.came or signal.at)

    def write_timeout(self, request: Request) -> None:
        """Write the row which records that a sleep has ended, or that a wait for a signal has timed out."""
        self._write_outcome(request, self.row_for(request, _COMPLETE), request.due)

    def write_signal(self, request: Request, signal: Signal) -> None:
        """Write the row which records that a request has received the signal that it was waiting for.

        The signal was sent by user code, or announces a child run's end, or grants a slot in a queue.
        """
        if request.kind is StepKind.CHILD:
            row = self._end_of_child(request, signal)
        else:
            row = self.row_for(request, _COMPLETE)
            row.result = signal.value
            if request.kind is StepKind.WAIT:
                row.stamp = signal.stamp_for(request.form)
        self._write_outcome(request, row, signal.came or signal.at)

    def _end_of_child(self, request: Request, signal: Signal) -> StepRow:
        view = view_in(signal.value)
        if view["status"] == RunState.COMPLETED:
            row = self.row_for(request, _COMPLETE)
        else:
            row = self.row_for(request, StepEvent.FAIL)
            row.problem, row.error = texts_of(failure_of(view, request.child.target.errors))
        row.child = self.child_of(request)
        row.result = view["result"]
        row.stamp = view.get("stamp", "")
        return row

    def _write_outcome(self, request: Request | None, row: StepRow, came: int) -> None:
        self.date(request, row, came)
        self.host.rows.save_step(self.run, row, None if request is None else request.row)
        self.outcome_queue[request] = row

    # ------------------------------------------------------------ the unsaved rows, in a turn

    def fitting(self) -> int:
        """Return how many requests from the front of `unsaved` can be written within one turn's limit on bytes."""
        size = 0
        for count, request in enumerate(self.unsaved):
            size += _BYTES_PER_ROW
            if request.kind is StepKind.CHILD:
                size += 4 * len(request.child.arguments)
            elif request.outcome is not None:
                size += 4 * (len(request.outcome.result) + len(request.outcome.notes))
            if count and size > _MAX_BYTES_PER_TURN:
                return count
        return len(self.unsaved)

    def write_rows(self) -> None:
        """Write the rows for the run's unsaved requests and outcomes, as many as fit into one turn's size limit.

        If such a row starts or cancels a child run, the call that does so is scheduled too.
        """
        if self.outcome_queue:  # a request that seems new or cancelled may have an outcome by now
            return
        count = self.fitting() if len(self.unsaved) > 2 else 2  # any two fit
        requests = dict.fromkeys(self.unsaved[:count])
        del self.unsaved[:count]
        changes: list[_RowChange] = []
        for request in requests:
            if request.outcome is not None:
                changes.append((request.outcome, request.row))
                self.on_outcome_written(request)
                request.outcome = None
                request.row = None
            elif request.has_outcome:
                continue
            elif request.kind is _PATCH:
                changes.append(self._renew_row(request, _COMPLETE))
            elif request not in self.replay.pending:
                changes.append(self._cancel(request))
            elif request.row is None or request.row.retry:
                is_child = request.kind is _CHILD
                changes.append(self._start_child(request) if is_child else self._renew_row(request, _START))
        if changes:
            self.host.rows.save_steps(self.run, changes)

    def write_lone(self) -> None:
        """Write the row of the request in the attribute `lone`, if there is such a request.

        `lone` is a sleep, or a wait for a signal, that was not saved at once because the run waits for nothing else.
        Such a request has no side effects and races with no other request, so its row can join a later commit.
        """
        if self.lone is not None and self.lone.row is None and self.lone in self.replay.pending:
            self.host.rows.save_step(self.run, *self._renew_row(self.lone, _START))
        self.lone = None

    def write_runner(self, row: StepRow, runner: str) -> None:
        """Record in an unfinished step's row the name of the process that runs the step, or "" if none does."""
        row.runner = runner
        self.host.rows.save_step(self.run, row, None)

    async def disown_steps(self) -> None:
        """Remove this process's name from the rows of the run's unfinished steps.

        A step's row names the process that runs the step. If the actor moves, its next node would ask that process for
        the step's outcome. Removing the name spares that question. Call this only while no step of the run is running.
        """
        own = self.host.runner
        rows = [step.row for step in self.replay.pending if own and step.row is not None and step.row.runner == own]

        def write() -> None:
            for row in rows[: _MAX_BYTES_PER_TURN // _BYTES_PER_ROW]:
                self.write_runner(row, "")

        if rows:
            await self.host.save(write)

    def _start_child(self, request: Request) -> _RowChange:
        row, earlier = self._renew_row(request, _START)
        retry = None if earlier is None else earlier.retry
        start_child(self.host, self.run, cast(ChildRun, row.child), request.child.arguments, retry)
        return row, earlier

    def _cancel(self, request: Request) -> _RowChange:
        row, earlier = self._renew_row(request, StepEvent.CANCEL)
        if row.child is not None:
            arguments = request.child.arguments
            stop_child(self.host, self.run, row.child, Action.CANCEL, arguments=arguments, came=request.cancelled_at)
        return row, earlier

    def _renew_row(self, request: Request, event: StepEvent) -> _RowChange:
        """Replace `request.row` by a row that shows the request's state after `event`. Return (new row, old row)."""
        earlier = request.row
        row = self.row_for(request, event)
        row.due = request.due
        if earlier is not None:
            row.attempts = earlier.attempts
            row.problem = earlier.problem
            row.calls = earlier.calls
        if request.kind is not _STEP:
            if request.kind is StepKind.SLOT:
                row.attempts = 1  # so release 0.3.0 pauses the run, instead of going past the queue
            elif request.kind is StepKind.CHILD and (earlier is not None or event is _START):
                row.child = self.child_of(request)  # a child that is cancelled before its first row never starts
        elif event is _START and request.step.place is _OUTSIDE and not self.host.engine.is_draining:
            row.runner = self.host.runner
        request.row = row
        self._newest = row if earlier is None else None
        return row, earlier
