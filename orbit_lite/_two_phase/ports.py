"""What two-phase commit needs from outside, and what a resource must do to take part."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from orbit_lite.model import TransactionOperation

__all__ = ["Resource", "TransactionLog"]


class Resource(Protocol):
    """Something that can take part in a two-phase commit: a database, or the actors of a type.

    The argument `transaction` is a unique name of at most 38 letters, digits and '-', and is the same in all three
    methods. Each call may be repeated, even on another node after a crash. A repeated call must have no further effect.
    """

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> None:
        """Carry out the operations so that nobody sees them yet. Return when `commit` cannot fail even after a crash.

        Raise an exception to refuse; `abort` follows.
        """
        ...

    async def commit(self, transaction: str) -> None:
        """Make the changes visible. If the transaction is unknown, it was committed before."""
        ...

    async def abort(self, transaction: str) -> None:
        """Undo what `prepare` has done, if anything."""
        ...


class TransactionLog(Protocol):
    """The replicated log, such as `RaftConsensus`."""

    async def propose(self, machine: str, data: bytes) -> bytes: ...

    async def read(self) -> None: ...

    def is_leader(self) -> bool: ...
