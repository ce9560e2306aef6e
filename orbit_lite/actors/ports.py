"""The interfaces through which actors, references and transactions make their calls."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Protocol, TypeVar

from orbit_lite.actors.model.updates import Topic, Update
from orbit_lite.actors.queries.query import Finder
from orbit_lite.model import AddressableReference, InvocationRequest, Json, JsonText, NodeId, Outcome
from orbit_lite.model.ports import Invoker

_Result = TypeVar("_Result")


class OtherNodes(Invoker, Protocol):
    """Calls the actors of other nodes."""

    def stream(self, node_id: NodeId, request: InvocationRequest, *, timeout: float) -> AsyncGenerator[JsonText, None]:
        """Yield the values of a method that is an async generator. Close the generator to stop before its end."""
        ...

    def _subscribe(self, node_id: NodeId, topic: Topic, *, forwards: int) -> AsyncGenerator[Update, None]:
        """Connect once to a topic on another node, and yield its updates. Close the generator to unsubscribe."""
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
        """Call an actor's method, and return its result. Raises OrbitError.

        Args:
            reference: the actor.
            method: the method's name.
            args: its arguments, as JSON values.
            timeout: the time limit in seconds; None means the caller's default.
            keyed_id: the call's id if it has an idempotency key; see `actors.idempotency`.
        """
        ...

    def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """Yield the values of a method that is an async generator. `timeout` is the seconds for all values together."""
        ...

    def _subscribe(self, topic: Topic) -> AsyncGenerator[Sequence[Update], None]:
        """Connect once to a topic, and yield its updates in batches; see `follow`, which reconnects.

        It tries to connect for as long as the caller's time limit allows.
        """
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
