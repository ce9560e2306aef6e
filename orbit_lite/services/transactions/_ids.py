"""Keeps the transactions of callers with different rights apart, whatever ids they choose.

Nodes, and clients whom the rules deny no call, use an id as it is. For any other client it stands for two ids: one that
it shares with all callers of the same rights, and one of its own, which still finds the outcome if its rights change.
"""

from __future__ import annotations

from hashlib import sha256

from orbit_lite._actors.transactions.driver import Transactions
from orbit_lite.errors import AuthenticationError, Status, quote


class Ids:
    """What an id stands for. caller, rights: see `Guard._client`.

    saved: the ids under which it commits. own: the one that depends on the caller's name, if it has one.
    """

    def __init__(self, id: str, caller: str, rights: str) -> None:
        self._id = id
        self.own = caller and self._within("name", caller)
        self.saved = [self._within("rights", rights), self.own] if rights else [id]

    def _within(self, *scope: str) -> str:
        return f"{self._id[:64]}~{sha256(ascii((self._id, scope)).encode()).hexdigest()[:32]}"

    async def committed(self, transactions: Transactions) -> str | None:
        """Return the id under which a client's transaction is known to have committed. Raises OrbitError."""
        for id in (self.own, self.saved[0]) if self.own else ():
            if await transactions.recall(id):
                return id
        if self._id not in self.saved and await transactions.recall(self._id):
            # That may have been this caller, before an upgrade or before the rules limited it.
            problem = f"transaction {quote(self._id)} has committed, for a caller whose rights may differ"
            raise AuthenticationError(problem, code=Status.PERMISSION_DENIED)
        return None
