"""Begins a queued run: when its queue grants it a slot, when its delay is over, or when it has no queue any more."""

from __future__ import annotations

from orbit_lite.actors.queues.messages import TicketEvent
from orbit_lite.actors.runs.links import Placement, Ticket
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import UNDER_WAY, RunEvent, RunState
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.execution.executions import Executions
from orbit_lite.model.actor_text import actor_to_text


class Dequeuing:
    """Starts the work of one active actor that has waited in a queue.

    That work is either a queued run, or a call that a run has made to another workflow which has a queue. Each method
    of this class runs in a turn, and may raise OrbitError.
    """

    def __init__(self, host: RunHost, queueing: Queueing, executions: Executions) -> None:
        self._host = host
        self._queueing = queueing
        self._executions = executions

    async def take_slot(self, granted: Ticket) -> TicketEvent | None:
        """Begin a queued run, because its queue has granted a slot to the run's ticket (its entry in the queue).

        Returns:
            The reply for the queue: BEGIN if the slot is now in use, or END if the run has given it up. None if no run
                has this ticket any more.
        """
        if self._queueing.reports.threads_of(granted):
            return TicketEvent.BEGIN
        run = await self._host.rows.run_to_change(granted.run)
        if run is None or run.ticket is None or not run.ticket.is_same_stay(granted):
            return None
        ticket = run.ticket
        if await self._is_orphan(run):
            await self._queueing.drop_claim(run.id)
            return None
        if run.status is RunState.QUEUED:
            if not self._is_current(run, ticket):
                await self.check(run)
                return None
            self._queueing.reports.note_begun(ticket)
            self._begin(run, is_new=ticket.is_new)
        return TicketEvent.BEGIN if run.has_ticket(ticket) else TicketEvent.END

    async def check(self, run: RunRow) -> None:
        """Bring a queued run up to date with the queue that the deployed code declares for its workflow.

        If the run is in that queue already, report it to the queue again, and schedule the next check. If the workflow
        now has a different queue, move the run there. If the workflow has no queue any more, begin the run. A run with
        a delayed start is queued or begun only once its start time has come.
        """
        if run.is_delayed:
            await self._end_delay_if_due(run)
            return
        reports = self._queueing.reports
        ticket = run.ticket
        if ticket is not None and self._is_current(run, ticket):
            # A second report would void the answer to the first, so a slow queue would get ever more reports.
            if not reports.is_unanswered(ticket):
                reports.add(ticket)
            self._queueing.schedule_check(ticket)
            return
        if ticket is not None:
            reports.add(ticket)
        await self._enter_or_begin(run, None, is_new=ticket is not None and ticket.is_new)

    async def _end_delay_if_due(self, run: RunRow) -> None:
        if run.due > self._host.now():
            self._host.schedule_wake(run.id, run.due)
            return
        placement = run.placement
        run.placement = None
        run.due = 0
        await self._enter_or_begin(run, placement, is_new=True)

    async def _enter_or_begin(self, run: RunRow, placement: Placement | None, *, is_new: bool) -> None:
        if await self._queueing.enter(run, placement, is_new=is_new):
            self._host.rows.save(run)
        else:
            self._begin(run, is_new=is_new)

    def _is_current(self, run: RunRow, ticket: Ticket) -> bool:
        return ticket.is_for(self._queueing.queue_name(run), actor_to_text(self._host.reference))

    async def _is_orphan(self, claim: RunRow) -> bool:
        """Return whether a row is a slot request that is no longer needed.

        A slot request is the row with which a run waits in a queue when it calls a queued workflow. It is no longer
        needed if that run has paused, has ended or was deleted.
        """
        if not claim.is_claim or claim.parent is None:
            return False
        run = await self._host.rows.run(claim.parent.run)
        return run is None or run.status not in UNDER_WAY

    def _begin(self, run: RunRow, *, is_new: bool) -> None:
        if run.is_claim:
            self._queueing.grant_claim(run)
            return
        host = self._host
        run.advance(RunEvent.DEQUEUE)
        if is_new:
            run.began = host.now()
        host.rows.save(run)
        if is_new:
            host.schedule_recovery(run.id, run.began)
            self._executions.begin_new(run)
        else:
            self._executions.wake(run.id)
