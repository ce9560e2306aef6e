"""The multi-callables that channels give to stubs. They only collect arguments: the channel's `_call` does the work."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from orbit_lite.grpcio import _interfaces as api
from orbit_lite.grpcio._metadata import text_of
from orbit_lite.rpc.method import Cardinality, method_of


class Stub:
    """Base class of multi-callables: one gRPC method on one channel, with its (de)serializers."""

    shape: Cardinality

    def __init__(self, channel: Any, method: str, request_serializer: Any, response_deserializer: Any) -> None:
        self._channel = channel
        self._method = text_of(method).encode()
        self._request_serializer = request_serializer
        self._response_deserializer = response_deserializer
        self._definition = method_of(text_of(method), self.shape, bytes, bytes)


def maker(kind: type[Stub]) -> Callable[..., Any]:
    """Return a channel's method such as `unary_unary`, which creates multi-callables of the class `kind`."""

    def make(
        self: Any,
        method: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
        _registered_method: bool = False,
    ) -> Any:
        return kind(self, method, request_serializer, response_deserializer)

    return make


class OneRequest(Stub):
    """A multi-callable that begins a call with one request, and returns the call without waiting."""

    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        options = timeout, metadata, credentials, wait_for_ready, compression
        return self._channel._call(self, request, options, False)


class ManyRequests(Stub):
    """A multi-callable that begins a call with a stream of requests, and returns the call without waiting."""

    def __call__(
        self,
        request_iterator: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        options = timeout, metadata, credentials, wait_for_ready, compression
        return self._channel._call(self, request_iterator, options, False)


class UnaryUnaryMultiCallable(OneRequest, api.UnaryUnaryMultiCallable):
    shape = Cardinality.UNARY_UNARY
    future = OneRequest.__call__

    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        options = timeout, metadata, credentials, wait_for_ready, compression
        return self._channel._call(self, request, options, True).result()

    def with_call(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> tuple[Any, Any]:
        options = timeout, metadata, credentials, wait_for_ready, compression
        call = self._channel._call(self, request, options, True)
        return call.result(), call


class UnaryStreamMultiCallable(OneRequest, api.UnaryStreamMultiCallable):
    shape = Cardinality.UNARY_STREAM


class StreamUnaryMultiCallable(ManyRequests, api.StreamUnaryMultiCallable):
    shape = Cardinality.STREAM_UNARY
    future = ManyRequests.__call__

    def __call__(
        self,
        request_iterator: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        options = timeout, metadata, credentials, wait_for_ready, compression
        return self._channel._call(self, request_iterator, options, True).result()

    def with_call(
        self,
        request_iterator: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> tuple[Any, Any]:
        options = timeout, metadata, credentials, wait_for_ready, compression
        call = self._channel._call(self, request_iterator, options, True)
        return call.result(), call


class StreamStreamMultiCallable(ManyRequests, api.StreamStreamMultiCallable):
    shape = Cardinality.STREAM_STREAM
