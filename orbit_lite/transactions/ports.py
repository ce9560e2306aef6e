"""What two-phase commit needs from outside, and what a resource must do to take part."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from orbit_lite.model import TransactionOperation


class Resource(Protocol):
    """Something that can take part in a two-phase commit: a database, or the actors of a type.

    `prepare`, `commit` and `abort` get the same argument `transaction`. It is a unique name of at most 38 characters,
    which are letters, digits and '-'.

    The methods must be idempotent: each call may be repeated, even on another node after a crash.
    """

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> bool | None:
        """Carry out the operations, but keep their effects invisible until `commit`.

        Return only when a later `commit` is certain to succeed, even after a crash. To vote against the transaction,
        return False or raise an exception. `abort` is then called.
        """
        ...

    async def commit(self, transaction: str) -> None:
        """Make the effects that `prepare` has saved visible.

        If the resource does not know the transaction, an earlier call has already committed it. Do nothing then.
        """
        ...

    async def abort(self, transaction: str) -> None:
        """Undo what `prepare` has done, if anything.

        If this raises, it is called again. But after a final refusal by `prepare`, such as `TransactionAborted`, a
        coordinator on the same node calls it only once.
        """
        ...


class TransactionLog(Protocol):
    """The interface that two-phase commit needs from the cluster's replicated log. `RaftConsensus` implements it."""

    async def propose(self, machine: str, data: bytes) -> bytes: ...

    async def read(self) -> None: ...

    def is_leader(self) -> bool: ...
