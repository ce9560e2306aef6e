"""Saves the outcomes of steps, so that a crash repeats as little as it can.

A step's row is written twice. The step begins only when the row is durable as "started". Its outcome is then saved in
one of two places, and the place is its guarantee:

    In the step's own commit, if its effect is a change of actors: a method, a transaction, a call of another actor.
        The changes and the outcome are durable together, or not at all. If the node dies before that commit, no actor
        has changed, and the step runs again. So it changes its actors exactly once; what else its function does, it
        does again. `in_cluster` has the details, among them a method that has committed a transaction of its own.

    In the actor's next commit, if the effect is outside the cluster, or the step has failed.
        If the node dies between the effect and that commit, the row still says "started". The next execution runs the
        step again, with the same `step_key()`, and counts no failed attempt. So it runs at least once.

One rule holds for both: the code gets a result as soon as only a fault, such as a crash or a lost lease, can keep that
result from being saved. The code runs until it waits again, and the rows of its new requests, or its end, travel with
the outcome. So five steps take six entries of the log. Code cannot be wound back, so after such a fault the execution
ends, and another one replays the saved rows. The code itself has no effects, and none of its new requests has begun.

By the same rule, the code waits for a commit that may be refused without any fault, for example over a unique key. It
also waits while another outcome or a stop may have to come first.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import replace
from functools import partial
from typing import Final

from orbit_lite._base.runtime.futures import when_done
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite.actors.model.limits import extent_of
from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.runs.states import StepKind, StepState
from orbit_lite.actors.workflows.activation.services import Services
from orbit_lite.actors.workflows.execution.ending import Ending
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.execution.notifications import Notifications
from orbit_lite.actors.workflows.execution.starts import ChildStarts
from orbit_lite.actors.workflows.execution.tasks import RunTasks
from orbit_lite.actors.workflows.execution.waiting import Waiting
from orbit_lite.actors.workflows.replay.queued_calls import slot_holder
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.actors.workflows.stops import STOPPED
from orbit_lite.errors import CommitRefused
from orbit_lite.model.records import ChangeSet

_log = logging.getLogger("orbit_lite.actors")

#: The rows and scheduled calls of a transaction that leaves room for a run's next rows,
_MAX_ITEMS: Final = 10_000
#: and its bytes.
_MAX_BYTES: Final = 1_000_000

_ENDED_BY_SIGNAL: Final = (StepKind.WAIT, StepKind.CHILD, StepKind.SLOT)


class Progress:
    """Advances a workflow's code with the outcomes of its steps, and decides which rows go into each commit.

    Args:
        restart: begins another execution of the run.
    """

    def __init__(
        self,
        services: Services,
        ledger: Ledger,
        *,
        notifications: Notifications,
        tasks: RunTasks,
        ending: Ending,
        restart: Callable[[], None],
    ) -> None:
        self.services = services
        self.ledger = ledger
        ledger.on_outcome_written = tasks.note_written
        self.notifications = notifications
        self.tasks = tasks
        self.waiting = Waiting(services, ledger, notifications)
        self.starts = ChildStarts(ledger)
        self._host = services.host
        self._replay = ledger.replay
        self._ending = ending
        self._restart = restart
        #: The steps that an earlier execution may have begun.
        self.doubtful: set[Request] = set()
        #: The outside steps that a stop has cut short before the code got the stop.
        self.interrupted: set[Request] = set()
        #: The code has got the result of a transaction whose commit is under way. Until that ends, nothing begins.
        self.is_committing = False

    def is_pending(self, request: Request) -> bool:
        """Return whether the code still waits for a request."""
        return request in self._replay.pending and not self.tasks.is_stopped

    # ------------------------------------------------------------ from outcomes to new requests

    def run_code(self) -> None:
        """Deliver all outcomes that are ready to the workflow's code, and run the code until it waits again."""
        ledger = self.ledger
        if ledger.results or ledger.outcome_queue:
            ledger.deliver()
        while self._replay.advance():
            pass

    def take_requests(self) -> None:
        """Process the requests, such as steps and timers, that the workflow's code has newly made or cancelled.

        New requests are added to the agenda, the index of pending requests, and cancelled requests are removed from it.
        Requests whose rows must be written are queued in `ledger.unsaved`.
        """
        ledger = self.ledger
        replay = self._replay
        unsaved = ledger.unsaved
        if ledger.lone is not None and replay.fresh and ledger.lone in replay.pending:
            unsaved.append(ledger.lone)
            ledger.lone = None
        for request in replay.fresh:
            if request in replay.pending:
                if request.kind in _ENDED_BY_SIGNAL:
                    self._await_signal(request)
                self.waiting.agenda.add(request)
            if request.row is None or request.row.retry:
                unsaved.append(request)
        for request in replay.dropped:
            self.cancel_attempt(request)
            self.waiting.agenda.remove(request)
            if request.row is None or request.row.status is not StepState.CANCELLED:
                unsaved.append(request)
        # A lone wait or sleep has no effect and races with nothing, so its row can join a later commit.
        if len(unsaved) == len(replay.pending) == 1 and unsaved[0].work is None and unsaved[0] in replay.pending:
            ledger.lone = unsaved.pop()
        replay.fresh.clear()
        replay.dropped.clear()

    def _await_signal(self, request: Request) -> None:
        request.signal = self.ledger.signal_of(request)
        self.notifications.unread[request.signal] = None
        if request.kind is StepKind.CHILD:
            self.starts.add(request)

    def cancel_attempt(self, request: Request) -> None:
        """Cancel the running attempt at a step, unless its outcome may already be part of a commit."""
        if request in self.ledger.outcome_queue:
            return
        self.tasks.cancel_attempt(request)
        row = request.row
        if row is not None and row.runner:
            run = self.ledger.run
            self._host.follow_step(run, row, [run.ticket, slot_holder(request, run).ticket], is_cancelled=True)

    async def late_threads(self) -> dict[asyncio.Future[None], str]:
        """Find the run's step functions that are still running although their steps have ended, as after a timeout.

        Such a function is waited for only during a grace period, and is left out after that.

        Returns:
            A dict that maps a future for the end of each function to the function's name for messages.
        """
        uid = self.ledger.run.uid
        jobs = self._host.cell.shared.threads.of_steps(lambda step: step.run == uid)
        if jobs:
            await asyncio.sleep(0)  # the attempts that were just cancelled abandon their jobs
        late = {job.released: str(job) for job in jobs if job.is_abandoned}
        late.update(dict.fromkeys(self._host.engine.runners.late.get(uid, ()), "a step on another node"))
        return late

    # ------------------------------------------------------------ the commit of a step's transaction

    def commit(self, request: Request, outcome: StepRow, changes: ChangeSet) -> Awaitable[None] | None:
        """Commit a step's transaction, but first give the step's result to the workflow's code, if that is safe.

        The code runs until it waits again. The rows of its new requests are added to the same commit. That avoids a
        second commit.

        Returns:
            The commit, which fails as `Records.commit` does. Or None if the code must not get the result early: then
                nothing was done, and the caller commits `changes`, which already contain the step's outcome.
        """
        if not self._is_next(request) or not self._can_only_fail_by_fault(changes):
            return None
        self.is_committing = True
        activation = self._host.turns.activation
        try:
            Context().run(self._host.write_without_turn, partial(self._go_on, request, outcome))
        except Exception as error:  # noqa: BLE001  # the transaction must end, or it keeps its locks
            _log.warning("a step of %s runs again, because its commit cannot take more: %r", activation.actor, error)
            commit: asyncio.Future[None] = self._host.loop.create_future()
            commit.set_exception(CommitRefused(str(error)))
        else:
            activation.keep(activation.state)
            extended = [
                activation.change(change.answers, change.repeated) if change.actor == activation.actor else change
                for change in changes.changes
            ]
            commit = future_of(self._host.records.commit(replace(changes, changes=extended)))
        when_done(commit, self._restart_if_lost)
        return commit

    def _is_next(self, request: Request) -> bool:
        """Return whether this step's outcome is certain to reach the workflow's code before any other event does.

        That requires that no other step, signal, timeout or stop of the run is under way.
        """
        ledger = self.ledger
        if len(self.tasks.attempts) != 1 or len(ledger.outcome_queue) != 1 or ledger.results or ledger.unsaved:
            return False
        if not self.is_pending(request) or request in self.doubtful or self._replay.may_need_proof:
            return False
        if self.notifications.unread or self.waiting.may_have_event:
            return False
        return ledger.run.id not in self.services.stops.pending

    def _can_only_fail_by_fault(self, changes: ChangeSet) -> bool:
        """Return whether the workflow's code may get a step's result early, before the step's commit has finished.

        Three things must hold. The store has no reason to refuse the commit, so that only a fault such as a crash can
        make it fail. The commit has room for the rows of the code's next requests. And no other work waits for the
        actor.
        """
        activation = self._host.turns.activation
        if changes.nested or activation.state is None or activation.has_written() or self._host.cell.mailbox.depth:
            return False
        items = 0
        size = 0
        for change in changes.changes:
            extent = extent_of(change)
            items += extent.calls + extent.rows
            size += extent.size
            if extent.problem or any(name.startswith(STOPPED) for name in change.cancelled):
                return False
            if extent.has_rows and any(key.is_unique or key.is_reserved for key in change.index_keys):
                return False
        return items <= _MAX_ITEMS and size <= _MAX_BYTES

    def _go_on(self, request: Request, outcome: StepRow) -> None:
        ledger = self.ledger
        replay = self._replay
        ledger.settle(request, outcome)
        self.run_code()
        if not replay.has_stopped:
            self.take_requests()
            # A child's start waits for the next commit, because a stop may get into the log before this commit.
            if all(unsaved.kind is not StepKind.CHILD for unsaved in ledger.unsaved):
                ledger.write_rows()
        elif not (replay.mismatch or replay.pending or replay.fresh or replay.dropped or replay.next_arguments):
            self._ending.end_unless_signalled(ledger)
        ledger.reserve(request)  # until the commit is decided, no other outcome may reach the code

    def _restart_if_lost(self, commit: asyncio.Future[None]) -> None:
        if commit.cancelled():  # the event loop ends
            self.tasks.stop()
        elif commit.exception() is not None and not self.tasks.is_stopped:
            self.tasks.fail()
            self.services.waiters.release()
            self._restart()

    # ------------------------------------------------------------ the end of an attempt

    def settle(self, request: Request, row: StepRow | None) -> None:
        """Record how an attempt at a step has ended. `row` is the row that the attempt has saved, or None.

        If the step has no result or final failure yet, it is put back on the agenda, to be attempted again.
        """
        if self.is_committing:
            self.is_committing = False
            self.ledger.confirm(request)
            return
        self.ledger.settle(request, row)
        if request not in self.ledger.outcome_queue:
            self.waiting.agenda.add(request)
