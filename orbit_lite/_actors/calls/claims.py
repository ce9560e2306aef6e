"""The claims with which the lives of a node's durable actors begin.

An actor without a home needs two decisions of the log before its first call runs: its home, and its claim. The node
that expects to become the home asks for both at once, so that they share one entry.

Such an early claim counts only if it is still the latest one when this node has applied the home. Then nobody has
changed the record since, just as after a claim that follows the home. If the actor gets another home, the claim costs
that node at worst a refused commit, like the late claim of a node that has lost its lease.
"""

from __future__ import annotations

import asyncio
from contextvars import Context

from orbit_lite.background import create_task
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, Change, ChangeSet, Life, Records


class Claims:
    """may_be_early: set if one log has both the homes and the records."""

    def __init__(self, records: Records) -> None:
        self.may_be_early = False
        self._records = records
        self._early: dict[AddressableReference, asyncio.Task[Life | None]] = {}

    def begin_early(self, actor: AddressableReference) -> None:
        """Claim an actor that has no cell, and is about to get its home here. `claim` or `drop` must follow."""
        if actor not in self._early:
            self._early[actor] = create_task(self._try(actor), context=Context())

    async def _try(self, actor: AddressableReference) -> Life | None:
        try:
            return await self._records.claim(actor)
        except OrbitError:
            return None

    async def claim(self, actor: AddressableReference) -> Life:
        """Begin a life of an actor whose home is here; see `Records.claim`."""
        early = self._early.pop(actor, None)
        if early is not None and (life := await early) is not None and self._records.is_alive(actor, life.epoch):
            return life
        return await self._records.claim(actor)

    def drop(self, actor: AddressableReference) -> None:
        """Give up the actor's early claim, if it has one. Delete a record that holds only that claim."""
        early = self._early.pop(actor, None)
        if early is None or early.cancel() or early.cancelled():
            return
        if (life := early.result()) is not None and not life.version:
            self._records.commit(ChangeSet((Change(actor, life.epoch, 0, 1),)))
