"""Extends deadlock detection to calls that wait for workflow runs.

Such a call waits in no mailbox, so only the run can tell whether load delays it.

A run that holds a slot in a queue also lends the slot to the runs for which its step waits. Otherwise those runs might
wait for that very slot. The search that follows waiting calls finds those runs, too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from orbit_lite.actors.backlog.waits import PRESUMED_DEADLOCK
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.idempotency import origin_of
from orbit_lite.actors.mailbox import Mailbox
from orbit_lite.actors.transactions.deadlocks import ANY_WAIT, MAX_TRAIL, VISIT, DeadlockDetector, asks
from orbit_lite.model import AddressableReference
from orbit_lite.model.participation import Trail

#: The prefix of a run's id, where a query to another node names a run instead of a call.
RUN = "run "


@dataclass(eq=False, repr=False, kw_only=True)
class RunDeadlockDetector(DeadlockDetector):
    """A node's deadlock detector that also follows calls which wait for workflow runs."""

    #: Lends a run's slots to the run that a call awaits; see `Workflows.lend`.
    lend: Callable[[ActorCall, AddressableReference, str], Awaitable[None]]
    #: Returns whether load delays a run; see `control.delays`.
    is_delayed: Callable[[str, Trail, bool], Awaitable[bool]]

    async def offer_slots(self, call: ActorCall, actor: AddressableReference, run: str) -> None:
        """Lend a run's queue slots to the other runs for which one of its steps is waiting. Raises OrbitError.

        The step has called an actor. That call may wait for other runs, directly or through further calls.

        Args:
            call: the call that the step has made.
            actor: the actor of the lending run.
            run: the id of the lending run.
        """
        # The first wait names the run's actor. The goal is no actor, and has the run's id as its key.
        await self._follow(call, replace(self._query(actor, VISIT), goal=AddressableReference.of("orbit.Run", run)))

    async def _follow_here(self, call: ActorCall, trail: Trail) -> Trail | None:
        if asks(trail, VISIT):
            await self.lend(call, trail.waits[0].actor, str(trail.goal.key.value))
        if asks(trail, ANY_WAIT) and call.awaited:
            is_delayed = await self.is_delayed(call.awaited, replace(trail, goal=call.reference), call.is_waiting)
            return trail if is_delayed else None
        return await super()._follow_here(call, trail)

    async def follow(self, call_id: str, trail: Trail) -> Trail | None:
        """Continue a search that another node has forwarded, at a call or a run on this node. Raises OrbitError.

        Args:
            call_id: the id of a call, or the prefix RUN and the id of a run.
            trail: the chain of waits that the search has followed so far.
        """
        if asks(trail, ANY_WAIT) and call_id.startswith(RUN):
            is_delayed = await self.is_delayed(call_id.removeprefix(RUN), trail, False)
            return trail if is_delayed else None
        return await super().follow(call_id, trail)

    def waits_here(self, call: ActorCall) -> bool:
        """Return whether a call is waiting on this node.

        The result is always False for a call that waits for a workflow run. `waits_elsewhere` judges such calls.
        """
        return not call.awaited and super().waits_here(call)

    async def waits_elsewhere(self, call: ActorCall, seconds: float) -> bool:
        """Return whether a call is slow because it is waiting elsewhere, rather than because it is running.

        The call may be waiting on another node, or for a workflow run that is slow because of load.

        Args:
            seconds: how long the call has waited so far.
        """
        if not (call.awaited or (call.away and call.id and not call.is_waiting)):
            return False
        query = self._query(call.reference, ANY_WAIT)
        if not self._may_await_run(call, seconds):
            query = replace(query, waits=query.waits * MAX_TRAIL)  # a full trail leads through no run
        return await self.any_waits([call], query)

    def _may_await_run(self, call: ActorCall, seconds: float) -> bool:
        """Return True if a call may keep waiting for a workflow run, and False if the wait might be a deadlock.

        A deadlock is possible if one of the call's callers has locked an actor: the run, or a run ahead of it in a
        queue, may need that actor.
        """
        caller = call.parent or call.caller
        while caller is not None:
            cell = self.cells.get(caller.reference)
            is_held = cell is not None and caller in cell.mailbox.running
            if cell is not None and is_held and (seconds > PRESUMED_DEADLOCK or _has_steps(cell.mailbox)):
                return False
            caller = caller.parent or caller.caller
        return True


def _has_steps(mailbox: Mailbox) -> bool:
    """Return whether a call from a workflow's step or from a transaction waits in a mailbox."""
    return any(call.transaction or origin_of(call.identify()) for call in mailbox.waiting)
