"""The interfaces through which actors, references and transactions make their calls."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from orbit_lite._actors.queries.query import Finder
from orbit_lite._actors.transactions.coordinator import State
from orbit_lite.model import (
    AddressableReference,
    Change,
    InvocationRequest,
    Invoker,
    Json,
    JsonText,
    NodeId,
    Outcome,
    Trail,
    TransactionContext,
)
from orbit_lite.model._updates import Topic, Update

__all__ = ["ActorCaller", "OtherCoordinators", "OtherNodes"]

_Result = TypeVar("_Result")


class OtherNodes(Invoker, Protocol):
    """Calls the actors of other nodes."""

    def stream(self, node_id: NodeId, request: InvocationRequest, *, timeout: float) -> AsyncGenerator[JsonText, None]:
        """Yield the values of a method that is an async generator. Close the generator to stop before its end."""
        ...

    def _subscribe(self, node_id: NodeId, topic: Topic, *, forwards: int) -> AsyncGenerator[Update, None]:
        """Yield the updates of one attempt of a subscription. Close the generator to end it."""
        ...


class ActorCaller(Finder, Protocol):
    """Calls actors wherever they are: an ActorSystem from inside a node, an OrbitClient from outside."""

    async def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None = None,
        keyed_id: str = "",
    ) -> Json:
        """Return the method's result. timeout: seconds; None = the caller's default. Raises OrbitError.

        keyed_id: the call's id if it has an idempotency key; see `_actors.idempotency`.
        """
        ...

    def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """Yield the values of a method that is an async generator. timeout: seconds for all of them."""
        ...

    def _subscribe(self, topic: Topic) -> AsyncGenerator[Sequence[Update], None]:
        """Make one attempt of a subscription, and try for the caller's time limit to begin it; see `follow`."""
        ...

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        """Run `function(*args)` as a transaction; see `ActorAccess.transact`."""
        ...

    async def outcome(self, id: str) -> Outcome:
        """Return how a transaction ended; see `ActorAccess.outcome`."""
        ...


class OtherCoordinators(Protocol):
    """Reaches the coordinators, participants and deadlock detectors of other nodes."""

    async def follow(self, node_id: NodeId, call_id: str, trail: Trail) -> Trail | None:
        """Follow a call that was sent to a node. Return the cycle, if there is one. Raises OrbitError."""
        ...

    async def follow_transaction(self, transaction: TransactionContext, trail: Trail) -> Trail | None:
        """Follow what a transaction waits for, at its coordinator. Raises OrbitError."""
        ...

    async def take_part(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int, timeout: float
    ) -> JsonText:
        """Call an actor of another node within the request's transaction. Return a Tentative. Raises OrbitError.

        attempts: how often the request was forwarded.
        """
        ...

    async def join(self, request: InvocationRequest, *, timeout: float | None) -> JsonText:
        """Make a call within the request's attempt, through its coordinator. Return the result. Raises OrbitError."""
        ...

    async def nest(self, attempt: TransactionContext, transaction: str, result: str | None) -> Outcome:
        """Begin or end a nested transaction at the attempt's coordinator; see `Joined.nest`. Raises OrbitError."""
        ...

    async def ask(self, attempt: TransactionContext, *, wound: bool) -> State | None:
        """Return the attempt's state from its coordinator; None: it is not known there (any more).

        wound: end the attempt first if its commit is not proposed. Raises OrbitError.
        """
        ...

    async def roll_back(self, home: NodeId, attempt: TransactionContext) -> bool:
        """Release the attempt's locks on a node. Return whether it held them throughout. Raises OrbitError."""
        ...

    async def finish(self, home: NodeId, attempt: TransactionContext, changes: Sequence[Change]) -> None:
        """Tell a node what the attempt has committed for its actors; see `Records.reports_commits`."""
        ...
