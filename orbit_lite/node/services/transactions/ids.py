"""Keeps the transactions of callers with different rights apart, whatever ids they choose.

For nodes, and for clients that may make every call, a transaction's id is saved unchanged. For any other client, two
derived ids are saved. All callers with the same rights share the first. The second belongs to this caller alone, and
still finds the outcome if the caller's rights change.

A client that may call every method of each type that the rules name shares its ids with nodes and `orbit-lite tx`. Once
a shared id has committed, a restricted client that uses it gets an error.
"""

from __future__ import annotations

from hashlib import sha256

from orbit_lite.actors.transactions.driver import Transactions
from orbit_lite.errors import AuthenticationError, Status, quote


class Ids:
    """Turns the transaction id that a caller has chosen into the ids under which the transaction is saved.

    If the caller has unlimited rights, the chosen id is used unchanged. If the caller has limited rights, the
    transaction is saved under two derived ids. One is derived from the chosen id and the caller's rights, so callers
    with equal rights share it. The other is derived from the chosen id and the caller's name.

    Args:
        id: the id that the caller has chosen.
        caller: the caller's name, or ""; see `Guard._client`.
        rights: a text that stands for the caller's rights, or "" if they are unlimited.

    Attributes:
        saved: the ids under which the transaction commits.
        own: the id that is derived from the caller's name, or "" if the caller has no name.
    """

    def __init__(self, id: str, caller: str, rights: str) -> None:
        self._id = id
        self.own = caller and self._within("name", caller)
        self.saved = [self._within("rights", rights), self.own] if rights else [id]

    def _within(self, *scope: str) -> str:
        return f"{self._id[:64]}~{sha256(ascii((self._id, scope)).encode()).hexdigest()[:32]}"

    async def committed(self, transactions: Transactions) -> str | None:
        """Look up whether this caller's transaction has already committed. Return its saved id if so, or else None.

        A caller with limited rights commits under ids that are derived from the id it has chosen, not under the chosen
        id itself. So a transaction that has committed under the chosen id may belong to a caller with other rights.

        Raises:
            AuthenticationError: the caller's rights are limited, and a transaction has committed under the chosen id.
            OrbitError: the lookup has failed.
        """
        for id in (self.own, self.saved[0]) if self.own else ():
            if await transactions.recall(id):
                return id
        if self._id not in self.saved and await transactions.recall(self._id):
            # That may have been this caller, before an upgrade or before the rules limited it.
            problem = f"transaction {quote(self._id)} has committed, for a caller whose rights may differ"
            raise AuthenticationError(problem, code=Status.PERMISSION_DENIED)
        return None
