"""Tells queues what has become of their tickets.

A turn may be rolled back, so it cannot tell the queue itself. It only asks for a report. One task of the actor then
reads the saved rows, and sends what they say. That keeps the actor's runs in order, and its mailbox free.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextvars import Context
from dataclasses import dataclass
from itertools import islice
from typing import Final

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.queues.batcher import MAX_BATCH
from orbit_lite.actors.queues.declaring import waiting_flag_time
from orbit_lite.actors.queues.messages import TicketEvent, Wait
from orbit_lite.actors.runs.links import CLAIM, Ticket
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.writer import RunWriter

#: Milliseconds after which a run that has neither begun nor got its waiting flag is reported again.
REPORT_TIMEOUT: Final = 10_000


def workflow_of(host: RunHost, run: RunRow) -> Method | None:
    """Return the workflow method of a run, or None if the actor's class no longer has that method.

    `run` may also be a slot request: the row with which a run's call of another workflow waits in a queue. The result
    is then the called workflow.
    """
    return host.cell.actor_type.methods.get(run.method.removesuffix(CLAIM))


def waiting_flag_due(host: RunWriter, workflow: Method, ticket: Ticket, wait: Wait) -> int:
    """Return the due time for a queued run's waiting flag, or 0 if the run needs no such flag.

    The waiting flag is a scheduled call that normally never falls due. It lets `queues.audit` find the runs that wait
    in a queue for a long time.

    Args:
        wait: how long the run can expect to wait, according to its queue.
    """
    if wait is not Wait.LONG and (wait is not Wait.SHORT or host.now() - ticket.since < REPORT_TIMEOUT):
        return 0
    return waiting_flag_time(workflow)


@dataclass(eq=False, slots=True)
class _Report:
    """A pending task of telling a queue the state of a ticket (a run's entry in that queue).

    Attributes:
        has_begun: whether the run has got its slot since this object was created.
    """

    has_begun: bool = False


class Reports:
    """Tells queues which runs of one active actor wait for a slot, have begun, or have ended.

    A run's entry in a queue is called its ticket. A background task reads the runs' saved rows, and reports the state
    of each ticket.
    """

    def __init__(self, host: RunHost) -> None:
        self._host = host
        self._open: dict[Ticket, _Report] = {}
        host.open_work.append(self._open)
        #: The ids of the tickets that keep their slots only for the threads of their steps.
        self.kept: set[str] = set()
        host.open_work.append(self.kept)

    def __len__(self) -> int:
        return len(self._open)

    def add(self, ticket: Ticket) -> None:
        """Report a ticket's state to its queue, once the running turn is saved or rolled back.

        Any thread may call this.
        """
        host = self._host
        if not host.is_on_loop:
            host.loop.call_soon_threadsafe(self.add, ticket, context=Context())
            return
        if not self._open:
            host.engine.batcher.spawn(self._send_all())
        self._open[ticket] = _Report()

    def is_unanswered(self, ticket: Ticket) -> bool:
        """Return whether a queued run still waits for its queue to confirm its ticket (its entry in the queue).

        The result is False once the run has begun, even if the queue has not answered.
        """
        return ticket in self._open and not self._open[ticket].has_begun

    def note_begun(self, ticket: Ticket) -> None:
        """Record that a queued run has got its slot while the report of its ticket to the queue is still pending.

        The queue's answer may still say that the run must wait. This note keeps the run from then being flagged as
        waiting.
        """
        if ticket in self._open:
            self._open[ticket].has_begun = True

    def threads_of(self, ticket: Ticket) -> list[asyncio.Future[None]]:
        """Return futures for the step functions that still occupy the slot of a ticket (a run's entry in a queue).

        There is one future for each function, whether it runs in this process or in another.
        """
        ticket_id = ticket.id
        if not ticket_id:
            return []
        jobs = self._host.cell.shared.threads.of_steps(lambda step: ticket_id in step.tickets)
        ends: list[asyncio.Future[None]] = [*self._host.engine.runners.late.get(ticket_id, ())]
        ends += [job.released for job in jobs]
        return ends

    def end(self, ticket: Ticket) -> None:
        """Tell the queue to free the slot of a ticket that its run no longer uses.

        If step functions still run in that slot, the queue is told only once they have ended or are given up.
        """
        batcher = self._host.engine.batcher
        ends = self.threads_of(ticket)
        if not ends:
            batcher.notify(TicketEvent.END, ticket)
        elif ticket.id not in self.kept:
            self.kept.add(ticket.id)
            batcher.spawn(self._end_after(ticket, ends))

    async def _end_after(self, ticket: Ticket, ends: list[asyncio.Future[None]]) -> None:
        await asyncio.wait(ends)
        self.kept.remove(ticket.id)
        self.end(ticket)
        self._host.deactivate_if_unused()

    async def _send_all(self) -> None:
        begins_soon = False
        try:
            while self._open:
                batch = dict(islice(self._open.items(), MAX_BATCH))
                begins_soon = await self._send(batch)
                for ticket, report in batch.items():
                    latest = self._open[ticket]
                    if latest is report or latest.has_begun:
                        del self._open[ticket]
        finally:
            self._open.clear()
        if not begins_soon:
            self._host.deactivate_if_unused()

    async def _send(self, batch: Mapping[Ticket, _Report]) -> bool:
        """Tell the queues the state of a batch of tickets (the runs' entries in those queues).

        If a queue answers that a run will wait for a long time, the run gets a waiting flag: a scheduled call by which
        such runs can be found.

        Returns:
            Whether any of the runs is expected to begin soon.
        """
        host = self._host
        answers = {}
        for ticket, run in (await self._saved_runs(batch)).items():
            if run is None or not run.has_ticket(ticket):
                self.end(ticket)
            elif run.status is RunState.QUEUED:
                answers[ticket] = host.engine.batcher.notify(TicketEvent.ENTER, ticket), workflow_of(host, run)

        flags: dict[Ticket, int] = {}
        for ticket, (answer, workflow) in answers.items():
            wait = await answer
            due = 0 if workflow is None else waiting_flag_due(host, workflow, ticket, wait)
            if due:
                flags[ticket] = due

        def write_flags() -> None:
            for ticket, due in flags.items():
                report = batch[ticket]
                if self._open[ticket] is report and not report.has_begun:  # else the run has another scheduled call
                    host.schedule_wake(ticket.run, due)

        if flags:
            await host.save(write_flags)
        return len(flags) < len(answers)

    async def _saved_runs(self, tickets: Mapping[Ticket, object]) -> dict[Ticket, RunRow | None]:
        """Read the run of each ticket, wait until the rows that were read are durable, and return them by ticket.

        The value is None for a run that does not exist.
        """
        host = self._host
        runs = {ticket: host.rows.accepted_run(ticket.run) for ticket in tickets}

        async def read(_: ActorCall) -> None:
            for ticket in tickets:
                runs[ticket] = await host.rows.run(ticket.run)

        if host.turns.activation.has_changed or not all(runs.values()):
            await host.turn(read)
        await host.saved()
        return runs
