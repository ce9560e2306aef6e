"""`open_call`: the `ClientCall` for a method of a generated stub."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar, overload

import betterproto

from orbit_lite._base.kinds import check_kind
from orbit_lite.codec.stub import _CHANNEL, options_of_call
from orbit_lite.config import Duration
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.method import CardinalityLike
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike

Q = TypeVar("Q", bound=betterproto.Message | None)  # the bound keeps the two overloads apart
R = TypeVar("R")


@overload
def open_call(
    method: Callable[[AsyncIterable[Q]], Awaitable[R] | AsyncIterator[R]],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> ClientCall[Q, R]: ...
@overload
def open_call(
    method: Callable[[Q], Awaitable[R] | AsyncIterator[R]],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> ClientCall[Q, R]: ...
def open_call(
    method: Callable[..., object],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> ClientCall[Any, Any]:
    """Return a call of a stub's method, as in `async with open_call(stub.chat) as call`.

    This is `request` of the stub's channel, with the method's path and types. The method itself does not run.

    Args:
        method: a method of a stub from `orbit-lite generate`.
        timeout: None takes the stub's timeout.
        deadline: None takes the stub's deadline.
        metadata: None takes the stub's metadata. Any other must have each of the stub's names.

    Raises:
        TypeError: the stub comes from another generator, or from a release before 0.11.
        MetadataError: the metadata lacks one of the stub's names, or cannot be sent.
    """
    stub = getattr(method, "__self__", None)
    if not isinstance(stub, betterproto.ServiceStub):
        raise TypeError("method: must be a method of a stub from `orbit-lite generate`, as in open_call(stub.chat)")
    channel: Any = stub.channel
    check_kind("channel", channel, _CHANNEL, "request")
    call: ClientCall[Any, Any] = channel.request(
        *_signature_of(stub, method.__name__), **options_of_call(stub, timeout, deadline, metadata)
    )
    return call


def _signature_of(stub: object, name: str) -> tuple[str, CardinalityLike, type, type]:
    """Return the path, the cardinality, the request type and the reply type of a stub's method."""
    for cls in type(stub).__mro__:  # a class may inherit from the stubs of several services
        if "__methods__" in vars(cls):
            signatures: dict[str, tuple[str, CardinalityLike, type, type]] = vars(cls)["__methods__"](stub)
            if name in signatures:
                return signatures[name]
    raise TypeError(
        f"method: {type(stub).__name__}.{name} does not come from `orbit-lite generate` of 0.11 or later: "
        "generate the stub again, or use channel.request"
    )
