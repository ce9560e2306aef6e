"""A database outside the simulated cluster's log, which takes part by two-phase commit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from orbit_lite.errors import StorageError
from orbit_lite.model import TransactionOperation
from orbit_lite.testing.simulation._kernel.world import World

__all__ = ["Vault"]


class Vault:
    """Its content survives everything. content: numbers of operations that have moved money in or out."""

    #: Called once in the process that commits next, right after the commit.
    ambush: Callable[[], None] | None = None

    def __init__(self, world: World, name: str) -> None:
        self.content: list[int] = []
        self.prepared: dict[str, list[int]] = {}
        #: Transactions that the vault was told to commit and to abort.
        self.contradictions: list[str] = []
        self._done: dict[str, bool] = {}
        self._world = world
        self._random = world.stream(name)

    async def _work(self) -> None:
        await asyncio.sleep(self._random.expovariate(1 / 0.005))

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> None:
        """See Resource."""
        await self._work()
        if self._random.random() < 0.1:
            raise StorageError("the vault is full")
        if transaction not in self._done:
            self.prepared[transaction] = [int(str(operation.operation_data)) for operation in operations]

    async def commit(self, transaction: str) -> None:
        """See Resource."""
        await self._work()
        self._end(transaction, is_commit=True)

    async def abort(self, transaction: str) -> None:
        """See Resource."""
        await self._work()
        self._end(transaction, is_commit=False)

    def _end(self, transaction: str, *, is_commit: bool) -> None:
        if self._done.setdefault(transaction, is_commit) is not is_commit:
            self.contradictions.append(transaction)
        prepared = self.prepared.pop(transaction, None)
        if is_commit and prepared is not None:
            self.content += prepared
            if self.ambush is not None:
                strike, self.ambush = self.ambush, None
                strike()
