"""`open_call`: the `ClientCall` for a method of a generated stub."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar, overload

import betterproto

from orbit_lite._base.kinds import check_kind
from orbit_lite.codec.stub import _CHANNEL, options_of_call
from orbit_lite.config import Duration
from orbit_lite.rpc._stubs import BlockingServiceStub
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.method import CardinalityLike
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata

if TYPE_CHECKING:
    from orbit_lite.rpc.client.blocking_call import BlockingCall

Q = TypeVar("Q", bound=betterproto.Message | None)  # the bound keeps the two overloads apart
R = TypeVar("R")
M = TypeVar("M", bound=betterproto.Message)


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
@overload
def open_call(
    method: Callable[[Iterable[Q]], Iterator[M] | M],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> BlockingCall[Q, M]: ...
@overload
def open_call(
    method: Callable[[Q], Iterator[M] | M],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> BlockingCall[Q, M]: ...
def open_call(
    method: Callable[..., object],
    *,
    timeout: Duration | None = None,
    deadline: object | None = None,
    metadata: MetadataLike | Metadata | None = None,
) -> object:
    """Return a call of a stub's method, as in `async with open_call(stub.chat) as call`. A blocking stub needs `with`.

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
    if not isinstance(stub, betterproto.ServiceStub | BlockingServiceStub):
        raise TypeError(
            "method: must be a method of a generated stub, not of channel.stub(…), as in open_call(stub.get)"
        )
    channel: Any = stub.channel
    check_kind("channel", channel, _CHANNEL, "request")
    signature = _signature_of(stub, method.__name__)
    options = options_of_call(stub, timeout, deadline, metadata)
    if isinstance(stub, BlockingServiceStub):
        from orbit_lite.rpc.client.blocking_call import BlockingCall  # noqa: PLC0415  # asyncio needs no threads

        return BlockingCall(channel, signature, options | {"metadata": as_metadata(options["metadata"])})
    return channel.request(*signature, **options)


def _signature_of(stub: object, name: str) -> tuple[str, CardinalityLike, type, type]:
    """Return the path, the cardinality, the request type and the reply type of a stub's method."""
    for cls in type(stub).__mro__:  # a class may inherit from the stubs of several services
        attributes = vars(vars(cls).get("_async_stub", cls))  # a blocking stub has the methods of its asyncio stub
        if "__methods__" in attributes:
            signatures: dict[str, tuple[str, CardinalityLike, type, type]] = attributes["__methods__"](stub)
            if name in signatures:
                return signatures[name]
    raise TypeError(
        f"method: {type(stub).__name__}.{name} does not come from `orbit-lite generate` of 0.11 or later: "
        "generate the stub again, or use channel.request"
    )
