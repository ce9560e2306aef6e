"""A run's side of its queue: its own tickets, and the tickets of its calls of queued workflows.

A run's row alone says whether the run holds a slot, and the queue reads the rows of its holders. So no way to end a run
can leak a slot. Only a thread that outlives its step keeps the slot for longer; see `Reports.end`.
`control.dequeuing` begins a run that has got its slot.

A queued run keeps its signals, and its timers have not started. If it is cancelled, its cleanup needs no slot.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final, cast

from orbit_lite.actors.queues.declaring import place_of, queue_of
from orbit_lite.actors.queues.listing import holds_slot, is_paused
from orbit_lite.actors.runs.links import Parent, Placement, Ticket
from orbit_lite.actors.runs.rows import CANCEL, RunRow, Signal
from orbit_lite.actors.runs.states import UNDER_WAY, RunEvent, RunState
from orbit_lite.actors.scheduled.schedule import check_time, first_time
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.activation.inbox import Inbox
from orbit_lite.actors.workflows.activation.lending import lender_in, nearest_ticket, next_ancestor
from orbit_lite.actors.workflows.activation.reports import REPORT_TIMEOUT, Reports, workflow_of
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.config import seconds_of
from orbit_lite.errors import ParseError, quote
from orbit_lite.model.actor_text import actor_to_text

#: Milliseconds that `REPORT_TIMEOUT` grows by for each report that is ahead.
_TIMEOUT_PER_REPORT: Final = 10
#: How many slot requests (rows of queued workflows' calls) one turn deletes.
_MAX_DROPS_PER_TURN: Final = 1_000
#: Milliseconds after which a wait in nested queues may be a deadlock.
_SUSPECT_WAIT: Final = 60_000


def start_time(placement: Placement, now: int) -> int:
    """Return the start time, in Unix ms, that the launch option `at` or `after` sets for a new run.

    Raises OrbitError if the option is invalid.
    """
    at: object = placement.get("at")
    if at is None:
        return first_time(now, seconds_of(placement.get("after", 0.0), "after"), None, "")
    if type(at) is not int:
        raise ParseError(f"the time of a start is in whole milliseconds: got {quote(repr(at))}")
    return check_time(at)


async def give_ticket(host: RunWriter, run: RunRow, queue: str, placement: Placement | None, *, is_new: bool) -> Ticket:
    """Set a run's status to "queued", and give it a new ticket (its entry in the queue). Return the ticket.

    This changes only the object `run`, which the caller must save. `Queueing.enter` describes the arguments. Raises
    OrbitError.
    """
    earlier = run.ticket
    run.ticket = None
    checked = place_of(placement.get("queue_key"), placement.get("priority")) if placement else {}
    lender = await nearest_ticket(host.records, run, queue)
    model = earlier or lender
    ticket_id = f"{host.now():012x}{host.engine.batcher.next_serial() % 2**32:08x}{run.uid}"
    if earlier is not None and earlier.id and earlier.queue != queue and run.status is RunState.QUEUED:
        ticket_id = earlier.id  # a run that a deploy moves keeps its place
    ticket = Ticket(
        queue=queue,
        id=ticket_id,
        actor=actor_to_text(host.reference),
        run=run.id,
        key=checked.get("queue_key", "" if model is None else model.key),
        priority=checked.get("priority", 0 if model is None else model.priority),
        lender="" if lender is None else lender_in(lender),
        is_new=is_new,
    )
    run.advance(RunEvent.ENQUEUE)
    run.ticket = ticket
    return ticket


def schedule_check(host: RunWriter, ticket: Ticket, unsent: int = 0) -> None:
    """Schedule a wake-up of a queued run, in case the message that tells its queue about the run gets lost.

    Args:
        ticket: the run's entry in the queue.
        unsent: how many other tickets the actor has yet to report to their queues. The more there are, the later the
            wake-up is due.
    """
    ahead = unsent + host.engine.batcher.unanswered(ticket.queue)
    host.schedule_look(ticket.run, host.now() + REPORT_TIMEOUT + _TIMEOUT_PER_REPORT * ahead)


class Queueing:
    """Puts the runs of one active actor into their queues, and takes them out.

    Unless a method says otherwise, it runs in a turn, and may raise OrbitError.
    """

    def __init__(self, host: RunHost, inbox: Inbox) -> None:
        self._host = host
        self._inbox = inbox
        self.reports = Reports(host)

    def queue_name(self, run: RunRow) -> str | None:
        """Return the name of the queue that the deployed code declares for a run's workflow, or None if it has none."""
        queue = queue_of(workflow_of(self._host, run))
        return None if queue is None else queue.name

    # ------------------------------------------------------------ entering and leaving

    async def enter(self, run: RunRow, placement: Placement | None = None, *, is_new: bool = False) -> bool:
        """Put a run into its workflow's queue, or return False if there is no queue. The caller saves the run's row.

        Args:
            run: the run.
            placement: the queue key and priority. Missing values come from the run's earlier ticket, or else from its
                nearest ancestor in the queue.
            is_new: the run has never begun.
        """
        queue = self.queue_name(run)
        if queue is None:
            run.ticket = None
            return False
        ticket = await give_ticket(self._host, run, queue, placement, is_new=is_new)
        self.schedule_check(ticket)
        self.reports.add(ticket)
        return True

    def delay(self, run: RunRow, placement: Placement) -> bool:
        """Make a new run wait for the start time in its launch options. The caller must save the run's row.

        Returns:
            True if the run must wait. False, with nothing changed, if the start time has come already.
        """
        host = self._host
        due = start_time(placement, run.created)
        if due <= run.created:
            return False
        host.schedule_wake(run.id, due)
        run.advance(RunEvent.ENQUEUE)
        run.due = due
        run.placement = cast(Placement, place_of(placement.get("queue_key"), placement.get("priority")))
        return True

    def schedule_check(self, ticket: Ticket) -> None:
        """Schedule a wake-up of a queued run, in case the message that tells its queue about the run gets lost.

        `ticket` is the run's entry in the queue.
        """
        schedule_check(self._host, ticket, len(self.reports))

    def leave(self, run: RunRow, ticket: Ticket) -> None:
        """Take a cancelled run out of its queue, so that it can clean up without waiting for a slot."""
        self.reports.add(ticket)
        if run.status is RunState.QUEUED:
            run.advance(RunEvent.DEQUEUE)
        run.ticket = ticket._replace(id="")
        self._host.rows.save(run)

    async def requeue_if_lost(self, run: RunRow) -> bool:
        """Put a run back into its queue if the run's row says that it holds a slot, but the queue has no such record.

        That can happen after a restore from a backup. Return whether the run must now wait for a slot.
        """
        host = self._host
        ticket = run.ticket
        if ticket is None or not ticket.id or await holds_slot(host.records, ticket):
            return False
        if await host.rows.first_signal(run, CANCEL):
            self.leave(run, ticket)
        elif await self.enter(run):
            host.rows.save(run)
        return run.status is RunState.QUEUED

    async def problem(self, run: RunRow) -> str:
        """Return a message on why a queued run may never begin, or "" if no such reason is found.

        The run may belong to any actor. This method need not be called in a turn.
        """
        host = self._host
        ticket = run.ticket
        if ticket is None:
            return ""
        if await is_paused(host.records, ticket.queue):
            return f"the queue {ticket.queue!r} is paused: see `orbit-lite queues resume`"
        blocked = await host.engine.missing.problem_of_queue(host.records, ticket.queue)
        if blocked or host.now() - ticket.since < _SUSPECT_WAIT:
            return blocked
        ancestor = await next_ancestor(host.records, run)
        while ancestor is not None:
            if ancestor.ticket is not None and ancestor.ticket.queue != ticket.queue:
                return (
                    f"it waits for the queue {ticket.queue!r} while an ancestor holds a slot of "
                    f"{ancestor.ticket.queue!r}. If other runs nest these queues the other way round, all wait until "
                    "you cancel one"
                )
            ancestor = await next_ancestor(host.records, ancestor)
        return ""

    # ------------------------------------------------------------ slot requests; see `execution.claims`

    def grant_claim(self, claim: RunRow) -> None:
        """Record that a queue has granted a slot, and send a signal to the run that waits for it.

        The run needs the slot because its code has called another workflow of its actor, and that workflow has a queue.

        Args:
            claim: the slot request: the row that represents that call in the queue.
        """
        if claim.status is RunState.QUEUED:
            claim.advance(RunEvent.DEQUEUE)
        claim.advance(RunEvent.WAIT)
        self._host.rows.save(claim)
        self._host.schedule_wake(claim.id, 0)
        owner = cast(Parent, claim.parent)
        self._inbox.send(Signal(owner.signal, "null", run=owner.run))

    async def drop_claim(self, claim_id: str) -> None:
        """Delete a slot request, and tell its queue to free the request's slot or its place among the waiting.

        When a run calls a workflow that has a queue, a slot request is the row that represents the call in that queue.
        """
        claim = await self._host.rows.run(claim_id)
        if claim is None:
            return
        self._host.rows.drop_claim(claim)
        self._host.schedule_wake(claim.id, 0)
        if claim.ticket is not None:
            self.reports.add(claim.ticket)

    async def drop_claims(self, run: RunRow, kept: Container[str] = ()) -> bool:
        """Delete some of a run's slot requests, as many as fit into one turn.

        When a run calls a workflow that has a queue, the call gets a slot request: a row with which it waits for, and
        then holds, a slot in that queue.

        Args:
            kept: the ids of the slot requests to keep.

        Returns:
            Whether more are left to delete.
        """
        unused = [claim_id async for claim_id in self._host.rows.claim_ids(run) if claim_id not in kept]
        for claim_id in unused[:_MAX_DROPS_PER_TURN]:
            await self.drop_claim(claim_id)
        return len(unused) > _MAX_DROPS_PER_TURN

    async def drop_claims_if_halted(self, run_id: str) -> None:
        """Free the queue slots that the calls of a paused or ended run hold or wait for.

        Do nothing if the run has been resumed or retried meanwhile.
        """
        run = await self._host.rows.run(run_id)
        if run is not None and run.status not in UNDER_WAY and await self.drop_claims(run):
            self._host.drop_claims_soon(run)
