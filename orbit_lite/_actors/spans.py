"""The spans of an actor's call and of a transaction, for nodes and clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_lite.model import AddressableReference
from orbit_lite.telemetry.tracing import span

_Result = TypeVar("_Result")


async def in_transaction_span(function: Callable[..., object], work: Awaitable[_Result]) -> _Result:
    """Run a transaction in a span."""
    with span(f"transaction {getattr(function, '__name__', '')}".rstrip()):
        return await work


async def in_span(reference: AddressableReference, method: str, work: Awaitable[_Result]) -> _Result:
    """Do the work of an actor's call in a span."""
    kind = reference.addressable_type
    attributes = {"orbit.actor.type": kind, "orbit.actor.key": str(reference.key), "orbit.actor.method": method}
    with span(f"{kind}.{method}", attributes):
        return await work
