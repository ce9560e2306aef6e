"""grpcio's enums, errors and abstract classes. Libraries derive from them, and tell the shape of a method by them.

Mocks are made from these classes, so each method has grpcio's parameters. tests/grpcio/test_shapes.py compares both.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Callable
from types import GenericAlias
from typing import Any, NoReturn, Protocol, Self, runtime_checkable

from orbit_lite import errors as _errors


class _Subscriptable:
    """Lets a class be subscripted in annotations. grpcio's type stubs make more classes generic than grpcio does."""

    __class_getitem__: Any = classmethod(GenericAlias)


class _Abstract(_Subscriptable, ABC):
    pass


def _of_shape(module: object, shape: enum.Enum, kind: str) -> Any:
    """Return a module's class for a call shape: `UnaryStreamCall` for the shape UNARY_STREAM and the kind "Call"."""
    return getattr(module, shape.name.title().replace("_", "") + kind)


def _numbered(kind: str, names: list[str]) -> Any:
    values = {name: (number, name.lower().replace("_", " ")) for number, name in enumerate(names)}
    return enum.Enum(kind, values, module=__name__)


StatusCode = _numbered("StatusCode", [status.name for status in sorted(_errors.Status)])
ChannelConnectivity = _numbered("ChannelConnectivity", ["IDLE", "CONNECTING", "READY", "TRANSIENT_FAILURE", "SHUTDOWN"])
Compression = enum.IntEnum("Compression", {"NoCompression": 0, "Deflate": 1, "Gzip": 2}, module=__name__)
LocalConnectionType = enum.Enum("LocalConnectionType", {"UDS": 0, "LOCAL_TCP": 1})


class RpcError(Exception):
    """A call has ended with another status than OK."""


class FutureTimeoutError(Exception):
    """A future did not finish within the caller's timeout."""


class FutureCancelledError(Exception):
    """The future was cancelled."""


class Future(_Abstract):
    """The interface of the eventual result of an operation that runs in the background, such as a call."""

    @abstractmethod
    def cancel(self) -> bool:
        raise NotImplementedError

    @abstractmethod
    def cancelled(self) -> bool:
        raise NotImplementedError

    @abstractmethod
    def running(self) -> bool:
        raise NotImplementedError

    @abstractmethod
    def done(self) -> bool:
        raise NotImplementedError

    @abstractmethod
    def result(self, timeout: float | None = None) -> Any:
        raise NotImplementedError

    @abstractmethod
    def exception(self, timeout: float | None = None) -> Any:
        raise NotImplementedError

    @abstractmethod
    def traceback(self, timeout: float | None = None) -> Any:
        raise NotImplementedError

    @abstractmethod
    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        raise NotImplementedError


class RpcContext(_Abstract):
    """The methods that a client's call object and a server handler's context have in common."""

    @abstractmethod
    def is_active(self) -> bool:
        raise NotImplementedError

    @abstractmethod
    def time_remaining(self) -> float | None:
        raise NotImplementedError

    @abstractmethod
    def cancel(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def add_callback(self, callback: Callable[[], object]) -> bool:
        raise NotImplementedError


class Call(RpcContext):
    """A call as its client sees it."""

    @abstractmethod
    def initial_metadata(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def trailing_metadata(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def code(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def details(self) -> Any:
        raise NotImplementedError


class ServicerContext(RpcContext):
    """The interface of the `context` argument, through which a server's handler inspects and controls its call."""

    @abstractmethod
    def invocation_metadata(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def peer(self) -> str:
        raise NotImplementedError

    @abstractmethod
    def peer_identities(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def peer_identity_key(self) -> str | None:
        raise NotImplementedError

    @abstractmethod
    def auth_context(self) -> Any:
        raise NotImplementedError

    @abstractmethod
    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        raise NotImplementedError

    @abstractmethod
    def set_code(self, code: Any) -> None:
        raise NotImplementedError

    @abstractmethod
    def set_details(self, details: Any) -> None:
        raise NotImplementedError

    @abstractmethod
    def send_initial_metadata(self, initial_metadata: Any) -> None:
        raise NotImplementedError

    @abstractmethod
    def abort(self, code: Any, details: Any) -> NoReturn:
        raise NotImplementedError

    @abstractmethod
    def abort_with_status(self, status: Any) -> NoReturn:
        raise NotImplementedError

    def set_compression(self, compression: Any) -> None:
        raise NotImplementedError

    def disable_next_message_compression(self) -> None:
        raise NotImplementedError

    def trailing_metadata(self) -> Any:
        raise NotImplementedError

    def code(self) -> Any:
        raise NotImplementedError

    def details(self) -> Any:
        raise NotImplementedError


class Status(_Abstract):
    """The status with which a handler aborts a call. It has `code`, `details` and `trailing_metadata`."""


class ClientCallDetails(_Abstract):
    """Describes a call to a client's interceptor.

    It has `method`, `timeout`, `metadata`, `credentials`, `wait_for_ready` and `compression`.
    """


@runtime_checkable
class HandlerCallDetails(Protocol):
    """The method name and metadata of an incoming call, from which a server chooses the call's handler."""

    method: str
    invocation_metadata: Any

    def __init__(self, *_: object, **__: object) -> None:
        """Do nothing. Without its own `__init__`, a Protocol cannot be instantiated, and programs do create these."""
        return


class RpcMethodHandler(_Abstract):
    """The implementation of one method: which sides are streams, its function, and its (de)serializers."""


class GenericRpcHandler(_Abstract):
    """Finds the handler for a call."""

    @abstractmethod
    def service(self, handler_call_details: Any) -> Any:
        raise NotImplementedError


class ServiceRpcHandler(GenericRpcHandler):
    """Finds the handlers of one service."""

    @abstractmethod
    def service_name(self) -> str:
        raise NotImplementedError


class AuthMetadataContext(_Abstract):
    """Describes a call to a credentials plugin. It has `service_url` and `method_name`."""


class AuthMetadataPlugin(_Abstract):
    """Provides the metadata of a call's credentials."""

    def __call__(self, context: Any, callback: Any) -> None:
        raise NotImplementedError


class AuthMetadataPluginCallback(_Abstract):
    """The callback to which a credentials plugin passes its metadata, or its error."""

    def __call__(self, metadata: Any, error: Any) -> None:
        raise NotImplementedError


class Channel(_Abstract):
    """The interface of a synchronous gRPC channel, through which a client calls a server."""

    @abstractmethod
    def subscribe(self, callback: Callable[[Any], object], try_to_connect: bool | None = False) -> None:
        raise NotImplementedError

    @abstractmethod
    def unsubscribe(self, callback: Callable[[Any], object]) -> None:
        raise NotImplementedError

    @abstractmethod
    def unary_unary(
        self,
        method: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
        _registered_method: bool = False,
    ) -> Any:
        raise NotImplementedError

    unary_stream = stream_unary = stream_stream = unary_unary

    @abstractmethod
    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        raise NotImplementedError

    def __exit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None:
        raise NotImplementedError


class Server(_Abstract):
    """The interface of a synchronous gRPC server."""

    @abstractmethod
    def add_generic_rpc_handlers(self, generic_rpc_handlers: Any) -> None:
        raise NotImplementedError

    @abstractmethod
    def add_insecure_port(self, address: str) -> int:
        raise NotImplementedError

    @abstractmethod
    def add_secure_port(self, address: str, server_credentials: Any) -> int:
        raise NotImplementedError

    def add_registered_method_handlers(self, service_name: str, method_handlers: Any) -> None:
        return None

    @abstractmethod
    def start(self) -> None:
        raise NotImplementedError

    @abstractmethod
    def stop(self, grace: float | None) -> Any:
        raise NotImplementedError

    def wait_for_termination(self, timeout: float | None = None) -> bool:
        raise NotImplementedError


class ServerInterceptor(_Abstract):
    """Chooses or wraps the handler of each call."""

    @abstractmethod
    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        raise NotImplementedError


class UnaryUnaryMultiCallable(_Abstract):
    """A method with one request and one reply."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        raise NotImplementedError

    with_call = future = __call__


class UnaryStreamMultiCallable(_Abstract):
    """A method with one request and a stream of replies."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        raise NotImplementedError


class StreamUnaryMultiCallable(_Abstract):
    """A method with a stream of requests and one reply."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        raise NotImplementedError

    with_call = future = __call__


class StreamStreamMultiCallable(_Abstract):
    """A method with a stream in each direction."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Any,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any:
        raise NotImplementedError


class UnaryUnaryClientInterceptor(_Abstract):
    """Wraps calls with one request and one reply."""

    @abstractmethod
    def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        raise NotImplementedError


class UnaryStreamClientInterceptor(_Abstract):
    """Wraps calls with one request and a stream of replies."""

    @abstractmethod
    def intercept_unary_stream(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        raise NotImplementedError


class StreamUnaryClientInterceptor(_Abstract):
    """Wraps calls with a stream of requests and one reply."""

    @abstractmethod
    def intercept_stream_unary(self, continuation: Any, client_call_details: Any, request_iterator: Any) -> Any:
        raise NotImplementedError


class StreamStreamClientInterceptor(_Abstract):
    """Wraps calls with a stream in each direction."""

    @abstractmethod
    def intercept_stream_stream(self, continuation: Any, client_call_details: Any, request_iterator: Any) -> Any:
        raise NotImplementedError
