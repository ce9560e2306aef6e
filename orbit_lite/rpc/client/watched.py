"""The channel and the stub on which one blocking call runs. Each call has its own, since threads share a stub."""

from __future__ import annotations

import asyncio
import functools
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

import betterproto

from orbit_lite.codec import ServiceStub
from orbit_lite.codec.stub import options_of_call
from orbit_lite.rpc.client.call import ClientCall, is_wrapped
from orbit_lite.rpc.client.handover import FromThread
from orbit_lite.rpc.client.inner_channel import AsyncChannel
from orbit_lite.rpc.method import Cardinality
from orbit_lite.rpc.wire.serialization import encoder

R = TypeVar("R")

#: How asyncio's errors begin if a thread has no event loop.
_NO_LOOP = ("no running event loop", "There is no current event loop")

#: The methods by which stubs pass their requests to a call without looking at them.
_PLAIN_SENDERS = (ServiceStub._send_messages, betterproto.ServiceStub._send_messages)
#: The private method by which betterproto's stubs choose a call's options. It drops the stub's metadata silently.
_RESOLVE = "_ServiceStub__resolve_request_kwargs"
_UNCHECKED_RESOLVE = getattr(betterproto.ServiceStub, _RESOLVE)
#: The attributes of a stub that `twin_of` sets by the constructor.
_OF_EACH_CALL = frozenset({"channel", "timeout", "deadline", "metadata", "_whole", "_first_channel"})


class Watched:
    """Wraps a channel for one call of a stub, to get hold of the `ClientCall`, which the stub does not expose."""

    def __init__(self, channel: AsyncChannel) -> None:
        self.channel = channel
        self.unary_unary: Callable[..., Any] = channel.unary_unary
        self.call: ClientCall[Any, Any] | None = None

    def request(self, *args: Any, **options: Any) -> ClientCall[Any, Any]:
        self.call = self.channel.request(*args, **options)
        return self.call


class WatchedFromThread(Watched):
    """The channel for a stub's plain method, which runs in the caller's thread. The loop runs what it returns."""

    def __init__(self, channel: AsyncChannel) -> None:
        super().__init__(channel)
        self.unary_unary = self._unary_unary_later  # the channel's own method may send at once

    async def _unary_unary_later(self, *args: Any, **options: Any) -> Any:
        return await self.channel.unary_unary(*args, **options)


def call_plain(
    function: Callable[..., Any], shape: Cardinality, loop: asyncio.AbstractEventLoop, /, *args: Any, **options: Any
) -> Any:
    """Call a stub's plain method, and return its result. Raises TypeError if the channel's `loop` cannot run that."""
    try:
        work = function(*args, **options)
    except RuntimeError as error:
        if not str(error).startswith(_NO_LOOP):
            raise
        name = getattr(function, "__qualname__", "a stub's plain method")
        raise TypeError(f"{name} runs in the caller's thread, which has no event loop; write `async def`") from error
    expected, attribute = ("an async generator", "aclose") if shape.server_streaming else ("a coroutine", "__await__")
    if asyncio.isfuture(work) and work.get_loop() is not loop:
        work.cancel()  # or the caller's own loop would make the calls later
    elif hasattr(work, attribute):
        return work
    elif asyncio.iscoroutine(work):
        work.close()
    raise TypeError(
        f"the result of a stub's plain method: must be {expected}, not {type(work).__name__}; write `async def`"
    )


def twin_of(stub: Any, watched: Watched, metadata: object) -> object:
    """Return a stub for one call, whose channel is `watched`, and which has the other attributes of `stub`."""
    twin = type(stub)(watched, timeout=stub.timeout, deadline=stub.deadline, metadata=metadata)
    if getattr(type(twin), _RESOLVE, None) is _UNCHECKED_RESOLVE:
        vars(twin)[_RESOLVE] = functools.partial(options_of_call, weakref.proxy(twin))  # a cycle would keep the call
    attributes = dict(vars(stub))  # another thread may add one
    vars(twin).update({name: value for name, value in attributes.items() if name not in _OF_EACH_CALL})
    return twin


def prepare_upload(twin: object) -> None:
    """Let a stub that was made for one call pass its requests to `_send_encoded`, if it has a plain sender.

    A subclass could do that, too. But the program would notice it, by `__init_subclass__` or `type(self)`.
    """
    send = getattr(twin, "_send_messages", None)
    if send in _PLAIN_SENDERS:
        vars(twin)["_send_messages"] = functools.partial(_send_encoded, send)  # the class may be frozen


def _send_encoded(send: Callable[..., R], call: ClientCall[Any, Any], messages: object) -> R:
    """Call `send`, a stub's `_send_messages`. Let the caller's thread encode the requests, unless code looks at them.

    A user's stub may have wrapped the iterator, and an interceptor may have replaced a method of the call.
    """
    if isinstance(messages, FromThread) and not is_wrapped(call):
        messages._encode_with(encoder(call.method.request_type))
    return send(call, messages)
