"""The slots that one attempt at a step holds: for a turn of its own actor, and for the actors that it locks.

Nobody knows in advance whom a transaction calls. If it comes to an actor without a free slot, it yields, waits for one
without any lock, and runs again. That happens once, so it never waits for one such slot while it has another.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from orbit_lite._actors.backlog.admission import Admission
from orbit_lite.model import AddressableReference


@dataclass(eq=False, slots=True)
class Slots:
    """since: when the step was asked for. wanted: the actor for which it must wait next. `leave` must follow."""

    turns: Admission
    locks: Admission
    own: AddressableReference
    since: int
    wanted: AddressableReference | None
    _has_waited: bool = False
    _callees: list[AddressableReference] = field(default_factory=list)

    async def enter(self) -> None:
        """Wait for a slot of the wanted actor, or else of the own one. Raises OverloadedError."""
        if (wanted := self.wanted) is None:
            await self.turns.enter(self.own, self, self.since)
            return
        self.leave_callees()
        self.wanted, self._has_waited, self._callees = None, True, [wanted]
        await self.locks.enter(wanted, self, self.since)

    def may_call(self, actor: AddressableReference) -> bool:
        """See `LocalRun.may_call`."""
        if self.locks.try_enter(actor, self):
            self._callees.append(actor)
        elif not self._has_waited:
            self.wanted = actor
        return self.wanted is None

    def leave_callees(self) -> None:
        """Give up the slots of other actors."""
        while self._callees:
            self.locks.leave(self._callees.pop(), self)

    def leave(self) -> None:
        """Give up all slots."""
        self.leave_callees()
        self.turns.leave(self.own, self)
