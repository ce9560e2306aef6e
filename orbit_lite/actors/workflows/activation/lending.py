"""Lets a run share its slot with the runs that it waits for, in the same queue. Otherwise a full queue would deadlock.

A child's ticket names its lender from the start. For a run that somebody else has started, the waiting run offers its
slot afterwards. All functions read saved rows, need no turn, and may raise OrbitError.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from typing import Final

from orbit_lite.actors.queues.messages import TicketEvent
from orbit_lite.actors.runs.links import Ticket
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import RunState
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.step_waits import Awaited
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.model.records import Records

#: Seconds until a step first offers its slot to a run that it awaits.
_FIRST_OFFER: Final = 0.05
#: The same if the step awaits a call, which may lead to a run.
_FIRST_OFFER_BY_CALL: Final = 1.0
#: Seconds between two offers, at most.
_MAX_OFFER_PAUSE: Final = 60.0


async def next_ancestor(records: Records, run: RunRow) -> RunRow | None:
    """Read the row of a run's nearest ancestor from the store. Return None if the run has no parent.

    If the parent has started the run inside a call of a queued workflow, the nearest ancestor is that call's row (its
    slot request). Otherwise it is the parent run.
    """
    if run.parent is None:
        return None
    actor = actor_from_text(run.parent.actor)
    claim = await saved_run(records, actor, run.within) if run.within else None
    return claim or await saved_run(records, actor, run.parent.run)


async def nearest_ticket(records: Records, run: RunRow | None, queue: str) -> Ticket | None:
    """Return a run's ticket (its entry) in the named queue.

    If the run has no ticket there, return the ticket of its nearest ancestor that has one, or else None.
    """
    while run is not None:
        if run.ticket is not None and run.ticket.queue == queue:
            return run.ticket
        run = await next_ancestor(records, run)
    return None


def lender_in(ticket: Ticket) -> str:
    """Return the uid of the run that lends its queue slot to the descendants of a ticket's run.

    A ticket is a run's entry in a queue. Normally the lender is the ticket's own run. But a cancelled run may leave its
    queue and clean up without a slot, and then has none to lend. In that case the result is `ticket.lender`, the run's
    nearest ancestor in the same queue.
    """
    return ticket.uid or ticket.lender


async def lend(host: RunHost, waiter: RunRow | None, actor: AddressableReference, run_id: str, key: str = "") -> None:
    """Offer the queue slots of the run `waiter` to another run for which it waits, and to that run's descendants.

    This is needed only if the other run is not a child of `waiter`. A child may always use its parent's slots.

    Args:
        actor: the actor of the other run.
        run_id: the id of the other run.
    """
    family = [(actor, run_id, key)]
    for member in family:  # the list grows
        run = await saved_run(host.records, *member)
        if run is None:
            continue
        for child in run.children:
            if (child.reference, child.id, child.key) not in family:
                family.append((child.reference, child.id, child.key))
        if run.status is RunState.QUEUED and run.ticket is not None:
            ticket = await nearest_ticket(host.records, waiter, run.ticket.queue)
            if ticket is not None:
                host.engine.batcher.notify(TicketEvent.ENTER, run.ticket._replace(lender=lender_in(ticket)))


def keep_lending(host: RunHost, waiter: RunRow, awaited: Awaited) -> Future[None]:
    """Start a task that repeatedly offers the queue slots of the run `waiter` to the runs for which it waits.

    Return the task's future. Cancel that future to end the offers. Any thread may call this.

    Args:
        awaited: what a step of `waiter` is waiting for: another run, or an actor call that may itself wait for runs.
    """

    async def repeat() -> None:
        pause = _FIRST_OFFER if isinstance(awaited, tuple) else _FIRST_OFFER_BY_CALL
        while True:  # the step may outlive its activation
            await asyncio.sleep(pause)
            pause = min(2 * pause, _MAX_OFFER_PAUSE)
            with suppress(OrbitError):
                if isinstance(awaited, tuple):
                    await lend(host, waiter, *awaited)
                else:
                    await host.engine.deadlocks.offer_slots(awaited, host.reference, waiter.id)

    return Context().run(asyncio.run_coroutine_threadsafe, repeat(), host.loop)
