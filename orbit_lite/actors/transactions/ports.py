"""The interface through which transactions and searches for deadlocks reach other nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from orbit_lite.actors.transactions.coordinator import State
from orbit_lite.model import InvocationRequest, JsonText, NodeId, Outcome
from orbit_lite.model.participation import Trail, TransactionContext
from orbit_lite.model.records import Change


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
        """Call an actor on another node, within the transaction that `request` names. Raises OrbitError.

        Args:
            node_id: the actor's node.
            request: the call.
            attempts: how often the request was forwarded.
            timeout: the call's time limit in seconds.

        Returns:
            The call's JSON result, as a `Tentative`. That object also reports the transaction's lock on the actor, and
            the actor's uncommitted change.
        """
        ...

    async def join(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        """Send an actor call that belongs to a transaction to the transaction's coordinator, which makes the call.

        Return the call's result. Raises OrbitError.
        """
        ...

    async def nest(self, attempt: TransactionContext, transaction: str, result: str | None) -> Outcome:
        """Ask the coordinator of `attempt` to begin or end the nested transaction whose id is `transaction`.

        Pass None as `result` to begin it, and its JSON result to end it; see `Joined.nest`. Raises OrbitError.
        """
        ...

    async def ask(self, attempt: TransactionContext, *, wound: bool) -> State | None:
        """Ask the coordinator of a transaction's attempt for the attempt's state. Raises OrbitError.

        Return None if the coordinator does not know the attempt. With `wound`, the coordinator first aborts the
        attempt, unless it has already sent the attempt's commit to the log.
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
