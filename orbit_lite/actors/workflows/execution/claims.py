"""Gets and frees a slot for each `await self.other_workflow()` whose workflow has a queue; see `replay.queued_calls`.

A *slot request*, named `claim` in the code, is a `RunRow` without code that stands for one such call in its
queue. So the queue, its audit and its repairs treat it as any run. It is "queued" until it has a slot, then "waiting",
and is deleted when the call ends or its run pauses or ends. Its `parent` is that run, which gets a signal for the slot.
Callers never see slot requests.

After a resume, a retry or a restore, a replay may stand inside a call that has no slot. The call then gets a new slot
request, and its steps wait for the slot.
"""

from __future__ import annotations

from itertools import islice

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.queues.batcher import MAX_BATCH
from orbit_lite.actors.runs.links import CLAIM, ChildRun, Parent
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.runs.states import RunState, StepKind
from orbit_lite.actors.workflows.activation.queueing import Queueing
from orbit_lite.actors.workflows.execution.agenda import Agenda
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.replay.queued_calls import call_around
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.model.actor_text import actor_to_text


class Claims:
    """Gets and frees the queue slots for a run's calls of queued workflows.

    Each open call has a *slot request*: a row that stands for the call in its queue.
    """

    def __init__(self, queueing: Queueing, ledger: Ledger, agenda: Agenda) -> None:
        self._queueing = queueing
        self._host = ledger.host
        self._ledger = ledger
        self._agenda = agenda
        self._changed = ledger.replay.calls.changed
        self._may_have_leftovers = ledger.run.has_claims
        self._queued: dict[str, Request] = {}  # the calls without a slot, by their signal
        self._held_back: dict[Request, list[Request]] = {}  # for such a call, its steps and inner calls

    @property
    def needs_update(self) -> bool:
        """Whether `update` must be called before the run's next step begins.

        That is so if the run may have begun or ended a call of a queued workflow, or got a slot for one, and the rows
        that represent such calls in their queues do not show that yet.
        """
        return bool(self._changed) or self._may_have_leftovers

    def hear(self, signal: str) -> None:
        """Note the arrival of a signal, which may announce a queue slot for one of the run's calls of queued workflows.

        If a waiting call expects a signal of this name, the next `update` checks that call.
        """
        if signal in self._queued:
            self._changed[self._queued[signal]] = None

    def hold_back(self, request: Request) -> bool:
        """Delay a request that was made inside a call of a queued workflow, until that call has got its queue slot.

        The request is a step, or a further call of a queued workflow. Return True if it is delayed, and False if it may
        begin now.
        """
        call = call_around(request)
        if call is None or self._ledger.replay.is_cancelled:  # cleanup must not wait for a slot
            return False
        if call.queued_call.claim is not None and call.queued_call.claim.status is RunState.WAITING:
            return False
        self._held_back.setdefault(call, []).append(request)
        return True

    def first_queued(self, count: int) -> list[ChildRun]:
        """Return the first `count` of the run's calls of queued workflows that still wait for a slot, the oldest first.

        These calls are no separate runs. They are described as `ChildRun`s because the code that reports a run's
        status, or shares its queue slots, handles them like child runs.
        """
        actor = actor_to_text(self._host.reference)
        claims = (call.queued_call.claim for call in islice(self._queued.values(), count))
        return [ChildRun(actor, claim.method, claim.id, signal="", key="") for claim in claims if claim is not None]

    async def update(self) -> None:
        """Create and delete the slot requests for one batch of the run's calls of queued workflows.

        When a run calls a workflow that has a queue, the call waits in that queue with a row, its slot request. That
        row is created here if the call has begun, and deleted if the call has ended.

        Write the outcomes of all steps before you call this method. Raises OrbitError.
        """
        await self._host.saved()  # the lender of a new slot request is read from the store
        await self._host.turn(self._update)

    async def _update(self, _: ActorCall) -> None:
        if self._may_have_leftovers:
            open_calls = [call for call in self._changed if call.queued_call.is_open]
            self._changed.clear()
            self._changed.update(dict.fromkeys(open_calls))
            kept = {self._ledger.claim_id(call) for call in open_calls}
            self._may_have_leftovers = await self._queueing.drop_claims(self._ledger.run, kept)
            return
        for call in list(islice(self._changed, MAX_BATCH)):
            del self._changed[call]
            if not call.queued_call.is_open:
                if call.row is not None or call.has_outcome:  # otherwise it was cancelled before it had an id
                    await self._queueing.drop_claim(self._ledger.claim_id(call))
                self._let_go(call)
            elif not self.hold_back(call):
                await self._claim(call)

    async def _claim(self, call: Request) -> None:
        claim = await self._host.rows.run(self._ledger.claim_id(call))
        if claim is None or claim.status not in (RunState.QUEUED, RunState.WAITING):  # release 0.3.0 pauses this row
            claim = self._new_claim(call)
            if await self._queueing.enter(claim):
                self._host.rows.save(claim)
            else:  # a deploy has removed the queue
                self._queueing.grant_claim(claim)
        elif claim.status is RunState.WAITING and call.queued_call.claim is None:  # an earlier execution has made it
            is_lost = await self._queueing.requeue_if_lost(claim)
            if not is_lost and not call.has_outcome:
                self._queueing.grant_claim(claim)
        call.queued_call.claim = claim
        if not self._ledger.run.has_claims:
            self._ledger.run.has_claims = True
            self._host.rows.save(self._ledger.run)
        if claim.status is RunState.QUEUED:
            self._queued[self._ledger.signal_of(call)] = call
        else:
            self._let_go(call)

    def _new_claim(self, call: Request) -> RunRow:
        ledger = self._ledger
        claim_id = ledger.claim_id(call)
        claim = RunRow(claim_id, call.name + CLAIM, claim_id[-16:], "", created=self._host.now())
        claim.parent = Parent(actor_to_text(self._host.reference), ledger.run.id, ledger.signal_of(call))
        outer = call_around(call)
        if outer is not None:
            claim.within = ledger.claim_id(outer)
        return claim

    def _let_go(self, call: Request) -> None:
        """Record that a call of a queued workflow no longer waits for a slot in its queue.

        The steps and further calls that were requested inside this call have been delayed until now. They may now
        begin.
        """
        if call.queued_call.claim is not None:
            self._queued.pop(self._ledger.signal_of(call), None)
        for request in self._held_back.pop(call, ()):
            if request.kind is StepKind.SLOT:
                self._changed[request] = None
            else:
                self._agenda.add(request)
