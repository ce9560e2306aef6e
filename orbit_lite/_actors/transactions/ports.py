"""The interface through which transactions and searches for deadlocks reach other nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from orbit_lite._actors.transactions.coordinator import State
from orbit_lite.model import Change, InvocationRequest, JsonText, NodeId, Outcome, Trail, TransactionContext

__all__ = ["OtherCoordinators"]


class OtherCoordinators(Protocol):
    """Reaches the coordinators, participants and deadlock detectors of other nodes."""

    async def follow(self, node_id: NodeId, call_id: str, trail: Trail) -> Trail | None:
        """Continue a search for deadlocks at a call sent to a node. Return the cycle, if any. Raises OrbitError."""
        ...

    async def follow_transaction(self, transaction: TransactionContext, trail: Trail) -> Trail | None:
        """Continue a deadlock search at a transaction's coordinator. Return the cycle, if any. Raises OrbitError."""
        ...

    async def take_part(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int, timeout: float
    ) -> JsonText:
        """Call an actor of another node within the request's transaction. Raises OrbitError.

        Args:
            node_id: the actor's node.
            request: the call.
            attempts: how often the request was forwarded.
            timeout: the call's time limit in seconds.

        Returns:
            A `Tentative`: the result, with the actor's lock and uncommitted change.
        """
        ...

    async def join(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        """Make a call within the request's attempt, through its coordinator. Return the result. Raises OrbitError."""
        ...

    async def nest(self, attempt: TransactionContext, transaction: str, result: str | None) -> Outcome:
        """Begin or end a nested transaction at the attempt's coordinator; see `Joined.nest`. Raises OrbitError."""
        ...

    async def ask(self, attempt: TransactionContext, *, wound: bool) -> State | None:
        """Ask a transaction's coordinator for an attempt's state; None if it does not know it. Raises OrbitError.

        With `wound`, the coordinator first aborts the attempt, unless its commit is proposed.
        """
        ...

    async def roll_back(self, home: NodeId, attempt: TransactionContext) -> bool:
        """Release the locks of a transaction's attempt on a node. Return False if the node had already lost them.

        Raises OrbitError.
        """
        ...

    async def finish(self, home: NodeId, attempt: TransactionContext, changes: Sequence[Change]) -> None:
        """Tell a node that an attempt has committed, and which changes it has made to that node's actors.

        This is needed only if the store does not itself notify all nodes of commits; see `Records.reports_commits`.
        """
        ...
