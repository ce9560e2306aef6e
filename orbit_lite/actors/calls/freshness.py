"""Keeps an actor from answering out of memory after a node of another cluster has changed its record.

Nodes that share only a database (*strangers*) can have the same actor active. While there are any, each call first
compares the actor with its record. Afterwards, each actor is compared once more.

An activation that claims the record makes the stranger's running write fail. So a call that only reads the state
*borrows* the record instead: its activation begins as one that has lost its claim already, and can commit nothing. Any
other call ends that activation, as it ends each one whose claim is lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.state import StateCodec, StateType
from orbit_lite.actors.values.methods import Method
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Life, Records


def only_reads_state(actor_type: ActorDefinition, method: Method) -> bool:
    """Return whether a read-only method, and an activation for it, need nothing of the store but the actor's state."""
    return not (method.may_wait or actor_type.activates or actor_type.deactivates)


async def borrow(records: Records, actor: AddressableReference, states: StateType) -> Life | None:
    """Read an actor's record without claiming it, and give it a past epoch. Return None if it must be claimed.

    That is so if it has rows, which only the latest epoch may read, or if reading it makes values that must be saved.
    Raises OrbitError.
    """
    found = await records.peek(actor)
    if found is None or found.state is None or found.spaces or not found.epoch:
        return None
    _, written = StateCodec(states).begin(found.state, None)
    return None if written is None else replace(found, epoch=found.epoch - 1)


class RecordChecks:
    """Lets the calls of one actor wait for a check of its record, in their order of arrival.

    One check serves all calls that have arrived before it began.

    Attributes:
        waiting: the number of calls that wait for a check.
    """

    __slots__ = ("_begun", "_lock", "_passed", "_passed_with_claim", "waiting")

    def __init__(self) -> None:
        self.waiting = 0
        self._lock = asyncio.Lock()
        self._begun = 0
        #: The numbers of the last check, and of the last check that has also asked for the claim.
        self._passed = 0
        self._passed_with_claim = 0

    async def wait(self, check: Callable[[], Awaitable[None]], *, needs_claim: bool) -> None:
        """Return after a check that has begun since this method was called.

        Args:
            check: compares the actor with its record, and ends the activation if they differ.
            needs_claim: whether `check` also ends an activation whose record another node has only claimed.
        """
        begun_before = self._begun
        self.waiting += 1
        try:
            async with self._lock:
                if (self._passed_with_claim if needs_claim else self._passed) > begun_before:
                    return
                self._begun += 1
                await check()
                self._passed = self._begun
                if needs_claim:
                    self._passed_with_claim = self._begun
        finally:
            self.waiting -= 1
