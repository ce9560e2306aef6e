"""A run's side of its queue."""

from __future__ import annotations

import asyncio
from collections.abc import Container, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from itertools import islice
from threading import get_ident
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.queues.batcher import MAX_BATCH
from orbit_lite._actors.queues.declaring import Queue, mark_time, place_of, queue_of
from orbit_lite._actors.queues.listing import holds_slot, is_paused
from orbit_lite._actors.queues.messages import TicketEvent, Wait
from orbit_lite._actors.runs.links import CLAIM, Parent, Ticket
from orbit_lite._actors.runs.reading import saved_run
from orbit_lite._actors.runs.rows import CANCEL, RunRow, Signal
from orbit_lite._actors.runs.states import RunState
from orbit_lite._values.methods import Method
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.model._actor_text import actor_from_text, actor_to_text

if TYPE_CHECKING:
    from orbit_lite._actors.workflows.service import Runs

#: Milliseconds until a run that has neither begun nor got its mark enters again, and for each report before its own.
_UNANSWERED, _PER_REPORT = 10_000, 10
#: Least milliseconds until a mark falls due while release 0.2.0, which has no audit, may come back.
_FOR_ROLLBACK = 60_000
#: Claims that one turn drops.
_DROPS = 1_000
#: Milliseconds after which a wait in nested queues may be a deadlock.
_SUSPECT = 60_000
#: Seconds between two offers of a slot to a run that a step awaits: at first, at first through a call, and at most.
_FIRST_OFFER, _FIRST_PROBE, _LAST_OFFER = 0.05, 1.0, 60.0


def is_under_way(run: RunRow | None) -> bool:
    """Return whether a run has begun, and has neither paused nor ended. Only such a run has claims."""
    return run is not None and run.status in ("running", "waiting")


class Queueing:
    """The public methods may raise OrbitError. Except for those that lend, they run in a turn."""

    def __init__(self, runs: Runs) -> None:
        self._runs = runs
        self._batcher = runs.workflows.batcher

    def _queue(self, run: RunRow) -> Queue | None:
        return queue_of(self._workflow(run))

    def _workflow(self, run: RunRow) -> Method | None:
        return self._runs.cell.actor_type.methods.get(run.method.removesuffix(CLAIM))

    async def enter(self, run: RunRow, place: Mapping[str, Any] | None = None, *, is_new: bool = False) -> bool:
        """Give a run a new ticket, and return False if it needs none. The caller saves its row."""
        runs, earlier, run.ticket = self._runs, run.ticket or None, None
        if (queue := self._queue(run)) is None:
            return False
        place = place_of(place.get("queue_key"), place.get("priority")) if place else {}
        lender = await self._lender(run, queue.name)
        model = earlier or lender
        kept = earlier.id if earlier and earlier.queue != queue.name and run.status == "queued" else ""  # its place
        ticket = Ticket(
            queue.name,
            kept or f"{runs.now():012x}{self._batcher.next_serial() % 2**32:08x}{run.uid}",
            actor_to_text(runs.cell.reference),
            run.id,
            place.get("queue_key", model.key if model else ""),
            place.get("priority", model.priority if model else 0),
            (lender.uid or lender.lender) if lender else "",
            is_new,
        )
        run.status, run.ticket = RunState.QUEUED, ticket
        self._guard(ticket)
        self.report(ticket)
        return True

    def _guard(self, ticket: Ticket) -> None:
        runs = self._runs
        before = len(runs.reports) + self._batcher.unanswered(ticket.queue)
        runs.schedule_run("wake", ticket.run, runs.now() + _UNANSWERED + _PER_REPORT * before)

    async def _lender(self, run: RunRow | None, queue: str) -> Ticket | None:
        """Return the ticket for a queue of a run, or else of its next ancestor that has one."""
        while run and (run.ticket is None or run.ticket.queue != queue):
            run = await self._parent(run)
        return run.ticket if run else None

    async def _parent(self, run: RunRow) -> RunRow | None:
        """Return the claim inside which a run was started, if that still exists, or else its parent."""
        if not run.parent:
            return None
        claim = await self._saved(run.parent[0], run.within) if run.within else None
        return claim or await self._saved(*run.parent[:2])

    async def _saved(self, actor: str, id: str, key: str = "") -> RunRow | None:
        return await saved_run(self._runs.turns.records, actor_from_text(actor), id, key)

    async def lend(self, waiter: RunRow | None, actor: str, id: str, key: str = "") -> None:
        """Let a run and its descendants share the slots of one that awaits it without being its parent."""
        found = [(actor, id, key)]
        for name in found:
            if (run := await self._saved(*name)) is None:
                continue
            found += [one for at, _, id, _, key, *_ in run.children if (one := (at, id, key)) not in found]
            if run.status == "queued" and run.ticket and (lender := await self._lender(waiter, run.ticket[0])):
                self._batcher.notify(TicketEvent.ENTER, run.ticket._replace(lender=lender.uid or lender.lender))

    def keep_lending(self, waiter: RunRow, awaited: tuple[AddressableReference, str] | ActorCall) -> Future[None]:
        """Repeat `lend` until the result is cancelled. Any thread may call this."""

        async def repeat() -> None:
            pause = _FIRST_OFFER if isinstance(awaited, tuple) else _FIRST_PROBE
            while not self._runs.is_closed:
                await asyncio.sleep(pause)
                pause = min(2 * pause, _LAST_OFFER)
                with suppress(OrbitError):
                    if isinstance(awaited, tuple):
                        await self.lend(waiter, actor_to_text(awaited[0]), awaited[1])
                    else:
                        await self._runs.workflows.deadlocks.offer_slots(awaited, self._runs.cell.reference, waiter.id)

        return Context().run(asyncio.run_coroutine_threadsafe, repeat(), self._runs.cell.loop)

    def leave(self, run: RunRow) -> None:
        """Let a run clean up without a slot, since a cancellation must not wait for one."""
        self.report(ticket := cast(Ticket, run.ticket))
        run.status, run.ticket = RunState.RUNNING if run.status == "queued" else run.status, ticket._replace(id="")
        self._runs.rows.save(run)

    def _is_outdated(self, run: RunRow) -> bool:
        return not (
            run.ticket
            and run.ticket.is_for(getattr(self._queue(run), "name", None), actor_to_text(self._runs.cell.reference))
        )

    async def look(self, run: RunRow) -> None:
        """See that a queued run is known to the queue which its workflow has now."""
        runs, ticket = self._runs, run.ticket or None
        # A second report would void the answer to the first, so a slow queue would get ever more of them.
        if ticket and (self._is_outdated(run) or not runs.reports.get(ticket)):
            self.report(ticket)
        if not self._is_outdated(run):
            self._guard(cast(Ticket, run.ticket))
        elif await self.enter(run, is_new=(is_new := bool(ticket and ticket.is_new))):
            runs.rows.save(run)
        else:
            self._begin(run, is_new=is_new)

    async def requeue_if_lost(self, run: RunRow) -> bool:
        """Queue a run that wakes without its slot, as after a restore. Return whether it must wait."""
        runs, ticket = self._runs, cast(Ticket, run.ticket)
        if not ticket.id or await holds_slot(runs.turns.records, ticket):
            return False
        if await runs.rows.first_signal(run, CANCEL):
            self.leave(run)
        elif await self.enter(run):
            runs.rows.save(run)
        return run.status == "queued"

    async def problem(self, run: RunRow) -> str:
        """Return why a queued run may not begin by itself, if so."""
        if not run.ticket:
            return ""
        ticket = run.ticket
        if await is_paused(self._runs.turns.records, ticket.queue):
            return f"the queue {ticket.queue!r} is paused: see `orbit-lite queues resume`"
        holder = run if self._runs.now() - ticket.since >= _SUSPECT else None
        while holder and (holder.ticket is None or holder.ticket.queue == ticket.queue):
            holder = await self._parent(holder)
        if holder is None:
            return ""
        return (
            f"it waits for the queue {ticket.queue!r} while an ancestor holds a slot of "
            f"{cast(Ticket, holder.ticket).queue!r}. If other "
            "runs nest these queues the other way round, all wait until you cancel one"
        )

    async def take_slot(self, ticket: Ticket) -> str:
        """Begin the run of a ticket. Return the news for its queue; empty if the run has no such ticket."""
        if (run := await self._runs.rows.run(ticket.run)) is None or not (
            run.ticket and run.ticket.is_same_stay(ticket)
        ):
            return ""
        ticket = run.ticket
        if run.is_claim and not is_under_way(await self._runs.rows.run(cast(Parent, run.parent).run)):
            await self.drop_claim(run.id)
            return ""
        if run.status == "queued" and self._is_outdated(run):
            await self.look(run)
            return ""
        if run.status == "queued":
            if ticket in self._runs.reports:
                self._runs.reports[ticket] = None
            self._begin(run, is_new=ticket.is_new)
        return "begin" if run.has_ticket(ticket) else "end"

    def _begin(self, run: RunRow, *, is_new: bool) -> None:
        if run.is_claim:
            self.grant_claim(run)
            return
        runs, now = self._runs, self._runs.now()
        run.status, run.began = RunState.RUNNING, now if is_new else run.began
        runs.rows.save(run)
        if is_new:
            runs.guard(run.id, now)
            runs.begin(run.id, is_new=True)
            runs.workflows.observer.run_changed(runs.cell.reference, run)
        else:
            runs.wake(run.id)

    def grant_claim(self, claim: RunRow) -> None:
        """Save that a claim has its slot, and tell its run."""
        claim.status = RunState.WAITING
        self._runs.rows.save(claim)
        self._runs.schedule_run("wake", claim.id, 0)
        self._runs.send(Signal(cast(Parent, claim.parent).signal, "null", run=cast(Parent, claim.parent).run))

    async def drop_claim(self, claim_id: str) -> None:
        """Delete a claim, and free its slot or its place in line."""
        claim = await self._runs.rows.run(claim_id)
        if claim is None:
            return
        self._runs.rows.drop_claim(claim)
        self._runs.schedule_run("wake", claim.id, 0)
        if claim.ticket:
            self.report(claim.ticket)

    async def drop_claims(self, run: RunRow, kept: Container[str] = ()) -> bool:
        """Drop a batch of a run's claims, except those with these ids. Return whether more are left."""
        unused = [claim_id async for claim_id in self._runs.rows.claim_ids(run) if claim_id not in kept]
        for claim_id in unused[:_DROPS]:
            await self.drop_claim(claim_id)
        return len(unused) > _DROPS

    def drop_claims_soon(self, run: RunRow) -> None:
        """Schedule `drop_claims_if_halted`."""
        self._runs.schedule(f"claims of {run.uid}", self._runs.now(), "claims", run.id)

    async def drop_claims_if_halted(self, run_id: str) -> None:
        """Drop all claims of a run, unless it has been resumed or retried meanwhile."""
        run = await self._runs.rows.run(run_id)
        if run is not None and not is_under_way(run) and await self.drop_claims(run):
            self.drop_claims_soon(run)

    def report(self, ticket: Ticket) -> None:
        """Tell the queue what has become of a ticket, once the running turn is saved or rolled back."""
        runs = self._runs
        if get_ident() != runs.turns.thread:
            runs.cell.loop.call_soon_threadsafe(self.report, ticket, context=Context())
            return
        if not runs.reports:
            self._batcher.spawn(self._report_all())
        runs.reports[ticket] = object()

    async def _report_all(self) -> None:
        """One task for the actor keeps its runs in order, and its mailbox free."""
        reports, is_soon = self._runs.reports, False
        try:
            while batch := dict(islice(reports.items(), MAX_BATCH)):
                is_soon = await self._report(batch)
                for ticket, token in batch.items():
                    if reports[ticket] in (token, None):
                        del reports[ticket]
        finally:
            reports.clear()
        if not is_soon:
            self._runs.rest()

    async def _report(self, batch: Mapping[Ticket, object]) -> bool:
        """Return whether one of the runs will begin soon."""
        runs, answers, marks = self._runs, {}, dict[Ticket, int]()
        rows = {ticket: runs.rows.accepted_run(ticket.run) for ticket in batch}

        async def read(_: object) -> None:
            for ticket in batch:
                rows[ticket] = await runs.rows.run(ticket.run)

        def mark() -> None:
            for ticket, due in marks.items():
                if batch[ticket] and runs.reports[ticket] is batch[ticket]:  # else it has another scheduled call
                    runs.schedule_run("wake", ticket.run, due)

        if runs.turns.activation.has_changed or not all(rows.values()):
            await runs.turn(read)
        await runs.saved()
        for ticket, run in rows.items():
            if run is None or not run.has_ticket(ticket):
                self._batcher.notify(TicketEvent.END, ticket)
            elif run.status == "queued":
                answers[ticket] = self._batcher.notify(TicketEvent.ENTER, ticket), self._workflow(run)
        for ticket, (answer, method) in answers.items():
            wait, age = await answer, runs.now() - ticket.since
            if method and (wait is Wait.LONG or (wait is Wait.SHORT and age >= _UNANSWERED)):
                is_audited = runs.workflows.has_receipts()
                marks[ticket] = mark_time(method) if is_audited else runs.now() + max(age, _FOR_ROLLBACK)
        if marks:
            await runs.save(mark)
        return len(marks) < len(answers)
