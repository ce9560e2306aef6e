"""All that a durable turn knows of the actor system above it."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Any, Protocol

from orbit_lite.model import AddressableReference, Attempt, TransactionContext

__all__ = ["Call", "Host", "current_call"]


class Call(Protocol):
    """The call of a method or hook; see `ActorCall`."""

    id: str
    method: str
    attempt: Attempt
    transaction: TransactionContext | None
    has_counted: bool
    is_reading: bool
    refused: BaseException | None

    @property
    def jobs(self) -> tuple[object, ...]: ...


#: The call whose method or hook runs now, also in the tasks that it started. `_actors.calls.call` gives it its type.
current_call: ContextVar[Any] = ContextVar("orbit_lite.actor_call", default=None)


class Host(Protocol):
    """The actor's `Cell`. instance: None while the actor is not active."""

    reference: AddressableReference
    loop: asyncio.AbstractEventLoop
    instance: Any

    @property
    def is_idle(self) -> bool: ...

    @property
    def is_deactivating(self) -> bool: ...

    def has_threads(self) -> bool:
        """Return whether a blocking method of a call may change the state at any moment."""
        ...

    def admits_tasks(self) -> bool:
        """Return whether the node may run the actor, and no transaction has locked it."""
        ...

    def lose_activation(self, reason: str) -> None:
        """Fail the running calls and deactivate the actor, because a commit is lost or a read has failed."""
        ...
