"""Interceptors of synchronous channels. The channel inside may be any that has grpcio's interface."""

from __future__ import annotations

from collections import namedtuple
from typing import Any, Self

from orbit_lite.grpcio import _interfaces as api
from orbit_lite.grpcio._channel import BaseChannel, Promise
from orbit_lite.grpcio._rpc import Stub
from orbit_lite.rpc.method import Cardinality

_KINDS = {shape: api._of_shape(api, shape, "ClientInterceptor") for shape in Cardinality}


class _Details(
    namedtuple("Fields", "method timeout metadata credentials wait_for_ready compression"), api.ClientCallDetails
):
    pass


class _Ended(Promise, api.Call):
    """A call that is over, with the reply that interceptors have left."""

    def __init__(self, reply: object, call: Any) -> None:
        super().__init__()
        self._call = call
        self.inner.set_result(reply)

    initial_metadata = property(lambda self: self._call.initial_metadata)
    trailing_metadata = property(lambda self: self._call.trailing_metadata)
    code = property(lambda self: self._call.code)
    details = property(lambda self: self._call.details)
    time_remaining = property(lambda self: self._call.time_remaining)
    is_active = add_callback = lambda *_: False


class _Failed(Promise, api.RpcError, api.Call):
    """A call that an exception has prevented."""

    def __init__(self, error: Exception) -> None:
        super().__init__()
        self.inner.set_exception(error)

    initial_metadata = trailing_metadata = time_remaining = lambda _: None
    is_active = add_callback = lambda *_: False
    __next__ = Promise.result

    def __iter__(self) -> Self:
        return self

    def code(self) -> Any:
        return api.StatusCode.INTERNAL

    def details(self) -> str:
        return f"an interceptor has raised {self.exception()!r}"


class _Intercepted(BaseChannel):
    def __init__(self, channel: api.Channel, interceptor: object) -> None:
        self._channel, self._interceptor = channel, interceptor

    subscribe = property(lambda self: self._channel.subscribe)
    unsubscribe = property(lambda self: self._channel.unsubscribe)
    close = property(lambda self: self._channel.close)

    def _call(self, stub: Stub, request: Any, options: tuple[Any, ...], blocks: bool) -> Any:
        name, original = stub.shape.name.lower(), _Details(stub._definition.path, *options)

        def proceed(details: Any, request: Any) -> Any:
            given = {field: getattr(details, field, value) for field, value in original._asdict().items()}
            make = getattr(self._channel, name)
            method = make(given.pop("method"), stub._request_serializer, stub._response_deserializer)
            if not blocks:
                return (method if stub.shape.server_streaming else method.future)(request, **given)
            try:
                return _Ended(*method.with_call(request, **given))
            except Exception as error:  # noqa: BLE001  # the interceptor gets a call in any case
                return error if isinstance(error, api.Future) else _Failed(error)

        if not isinstance(self._interceptor, _KINDS[stub.shape]):
            return proceed(original, request)
        try:
            return getattr(self._interceptor, f"intercept_{name}")(proceed, original, request)
        except Exception as error:  # noqa: BLE001  # raised when the program asks for a reply
            return _Failed(error)


def intercept_channel(channel: api.Channel, *interceptors: object) -> api.Channel:
    for interceptor in reversed(interceptors):
        if not isinstance(interceptor, tuple(_KINDS.values())):
            raise TypeError(f"{interceptor!r} must derive from UnaryUnaryClientInterceptor or one of its siblings")
        channel = _Intercepted(channel, interceptor)
    return channel
