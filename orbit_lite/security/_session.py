"""The registrar's client session, which takes its entries through a change of leader."""

from __future__ import annotations

import secrets
from itertools import count

from orbit_lite.raft import RaftConsensus


class SessionLog:
    """A log that repeats a proposal whose answer was lost, and applies it once."""

    def __init__(self, consensus: RaftConsensus) -> None:
        self.read = consensus.read
        self._consensus = consensus
        self._name = f"registrar-{secrets.token_hex(8)}"
        self._numbers = count(1)

    async def propose(self, machine: str, data: bytes, *, timeout: float) -> bytes:
        """See `RaftConsensus.propose`."""
        # No applied entry has the new number, so the session may begin again here if it was forgotten while idle.
        seq, since = next(self._numbers), self._consensus.applied_index
        return await self._consensus.propose(machine, data, client=self._name, seq=seq, since=since, timeout=timeout)
