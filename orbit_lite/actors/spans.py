"""The spans of an actor's call and of a transaction, for nodes and clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_lite.model import AddressableReference
from orbit_lite.telemetry.tracing import span

_Result = TypeVar("_Result")


async def in_transaction_span(function: Callable[..., object], work: Awaitable[_Result]) -> _Result:
    """Await a transaction inside a tracing span that is named after its function."""
    with span(f"transaction {getattr(function, '__name__', '')}".rstrip()):
        return await work


async def in_span(reference: AddressableReference, method: str, work: Awaitable[_Result]) -> _Result:
    """Await an actor's call inside a tracing span that is named after its type and method."""
    kind = reference.addressable_type
    attributes = {"orbit.actor.type": kind, "orbit.actor.key": str(reference.key), "orbit.actor.method": method}
    with span(f"{kind}.{method}", attributes):
        return await work
