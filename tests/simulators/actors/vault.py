"""A database outside the simulated cluster's log, which takes part by two-phase commit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from orbit_lite.errors import StorageError
from orbit_lite.model import TransactionOperation
from orbit_lite.testing.simulation.kernel.world import World


class Vault:
    """A simulated database that takes part in two-phase commit. Its content survives every fault.

    Attributes:
        content: the numbers of the operations that have moved money in or out.
    """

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
        """Prepare a transaction's operations. One call in ten raises StorageError. See `Resource`."""
        await self._work()
        if self._random.random() < 0.1:
            raise StorageError("the vault is full")
        if transaction not in self._done:
            self.prepared[transaction] = [int(str(operation.operation_data)) for operation in operations]

    async def commit(self, transaction: str) -> None:
        """Add a transaction's prepared operations to the content. See `Resource`."""
        await self._work()
        self._end(transaction, is_commit=True)

    async def abort(self, transaction: str) -> None:
        """Drop a transaction's prepared operations. See `Resource`."""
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
