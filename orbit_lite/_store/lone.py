"""The log of a node without consensus: it holds nothing, and every entry is committed at once."""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite._store.machine import RecordsMachine

__all__ = ["LoneLog"]


class LoneLog:
    """Applies entries to a machine in memory. check: raises OrbitError when the node is not alone."""

    def __init__(self, machine: RecordsMachine, check: Callable[[], None] = lambda: None) -> None:
        self._machine = machine
        self._check = check

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        """See `RaftConsensus.propose`."""
        self._check()
        return self._machine.apply(self._machine.applied_index + 1, data)
