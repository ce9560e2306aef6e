"""Limits how many steps use an actor at once. A step needs a slot for its own actor, and for each actor it locks.

Nobody knows in advance which actors a transaction calls. If it calls an actor without a free slot, it aborts, waits for
a slot without holding any lock, and runs again. That happens only once, so it never waits for one such slot while it
holds another.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from orbit_lite.actors.backlog.admission import Admission
from orbit_lite.model import AddressableReference


@dataclass(eq=False, slots=True)
class Slots:
    """The admission slots that one attempt at a step holds. Call `leave` when the attempt ends.

    Only a limited number of steps may use an actor at once, and a slot is the permission to do so.

    Attributes:
        turns: gives out the slots for steps that need a turn of their own actor.
        locks: gives out the slots for steps that lock another actor.
        own: the run's actor.
        since: when the workflow's code has requested the step.
        wanted: another actor whose slot the step must wait for next, if any.
    """

    turns: Admission
    locks: Admission
    own: AddressableReference
    since: int
    wanted: AddressableReference | None
    _has_waited: bool = False
    _callees: list[AddressableReference] = field(default_factory=list)

    async def enter(self) -> None:
        """Wait for an admission slot: the permission for this step to use an actor. Raises OverloadedError.

        If the attribute `wanted` names an actor, wait for a slot of that actor. Otherwise wait for a slot of the run's
        own actor.
        """
        if (wanted := self.wanted) is None:
            await self.turns.enter(self.own, self, self.since)
            return
        self.leave_callees()
        self.wanted, self._has_waited, self._callees = None, True, [wanted]
        await self.locks.enter(wanted, self, self.since)

    def may_call(self, actor: AddressableReference) -> bool:
        """Return whether the step's transaction may call an actor now, and try to take an admission slot for that.

        The slots limit how many steps use an actor at once. If none is free, the result is False: the transaction must
        abort, wait for the slot, and run again. An attempt waits like that only once. Afterwards the result is True
        even if no slot is free. See `LocalRun.may_call`.
        """
        if self.locks.try_enter(actor, self):
            self._callees.append(actor)
        elif not self._has_waited:
            self.wanted = actor
        return self.wanted is None

    def leave_callees(self) -> None:
        """Release the admission slots of the actors that the step has called, but not of the run's own actor."""
        while self._callees:
            self.locks.leave(self._callees.pop(), self)

    def leave(self) -> None:
        """Release all admission slots (permissions to use an actor) that this attempt at a step holds."""
        self.leave_callees()
        self.turns.leave(self.own, self)
