"""Writes entries about transactions to the log, however long that takes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import ClusterError, NetworkError, TimeoutError
from orbit_lite.transactions.entries import Entry, decode, encode
from orbit_lite.transactions.machine import DecisionMachine
from orbit_lite.transactions.ports import TransactionLog

#: Name of the state machine in the log.
DECISIONS = "decisions"

_PAUSES = Backoff(0.05, longest=2.0, growth=2.0)

_Result = TypeVar("_Result")


async def insist(work: Callable[[], Awaitable[_Result]]) -> _Result:
    """Retry a request to the cluster, with growing pauses, until it is answered. Permanent errors propagate."""
    failures = 0
    while True:
        try:
            return await work()
        except (ClusterError, NetworkError, TimeoutError):
            failures += 1
            await asyncio.sleep(_PAUSES.after(failures, random.random()))


class Ledger:
    """Writes entries about two-phase commits to the log, and holds this node's copy of the resulting state.

    The copy, `machine`, may lag behind the log until `refresh` returns.
    """

    def __init__(self, log: TransactionLog, machine: DecisionMachine) -> None:
        self.machine = machine
        self._log = log

    async def write(self, entry: Entry) -> Entry:
        """Write an entry to the log durably, and return once this node has applied it.

        Writing the same entry again has no further effect.

        Returns:
            The entry that is in effect. That is `entry` itself, or a conflicting entry that was written first, such as
            the opposite decision. It is `Refused` if the state machine has refused `entry`.

        Raises:
            OrbitError: The log can never take the entry, for example because it is too large.
        """
        data = encode(entry)
        return decode(await insist(lambda: self._log.propose(DECISIONS, data)))

    async def refresh(self) -> None:
        """Wait until this node's copy of the state has everything that was written before the call."""
        await self._log.read()
