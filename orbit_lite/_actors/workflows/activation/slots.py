"""Limits how many steps use an actor at once. A step needs a slot for its own actor, and for each actor it locks.

Nobody knows in advance which actors a transaction calls. If it calls an actor without a free slot, it aborts, waits for
a slot without holding any lock, and runs again. That happens only once, so it never waits for one such slot while it
holds another.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from orbit_lite._actors.backlog.admission import Admission
from orbit_lite.model import AddressableReference


@dataclass(eq=False, slots=True)
class Slots:
    """The admission slots that one attempt at a step holds. The attempt must end with `leave`.

    Attributes:
        turns: admits the steps that need a turn of their own actor.
        locks: admits the steps that lock another actor.
        own: the run's actor.
        since: when the code has requested the step.
        wanted: the other actor for whose slot the step must wait next, if any.
    """

    turns: Admission
    locks: Admission
    own: AddressableReference
    since: int
    wanted: AddressableReference | None
    _has_waited: bool = False
    _callees: list[AddressableReference] = field(default_factory=list)

    async def enter(self) -> None:
        """Wait for a slot of the actor in `wanted`, or else of the run's own actor. Raises OverloadedError."""
        if (wanted := self.wanted) is None:
            await self.turns.enter(self.own, self, self.since)
            return
        self.leave_callees()
        self.wanted, self._has_waited, self._callees = None, True, [wanted]
        await self.locks.enter(wanted, self, self.since)

    def may_call(self, actor: AddressableReference) -> bool:
        """Try to take a slot of an actor that the step's transaction calls, and return whether the call may proceed.

        False means that the transaction must abort and wait for the slot. After one such wait, calls proceed without a
        slot. See `LocalRun.may_call`.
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
        """Give up all slots."""
        self.leave_callees()
        self.turns.leave(self.own, self)
