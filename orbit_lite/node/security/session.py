"""A Raft client session for the registrar, so that its proposals survive a change of leader."""

from __future__ import annotations

import secrets
from itertools import count

from orbit_lite.raft import RaftConsensus


class SessionLog:
    """Proposes entries to Raft in a session: a proposal whose answer was lost is repeated, but applied only once."""

    def __init__(self, consensus: RaftConsensus) -> None:
        self.read = consensus.read
        self._consensus = consensus
        self._name = f"registrar-{secrets.token_hex(8)}"
        self._numbers = count(1)

    async def propose(self, machine: str, data: bytes, *, timeout: float) -> bytes:
        """Propose an entry to the Raft log, and return the answer of the state machine named `machine`.

        The entry gets this client session's next sequence number, so that it is applied only once if it is resent.
        """
        # No applied entry has the new number, so the session may begin again here if it was forgotten while idle.
        seq, since = next(self._numbers), self._consensus.applied_index
        return await self._consensus.propose(machine, data, client=self._name, seq=seq, since=since, timeout=timeout)
