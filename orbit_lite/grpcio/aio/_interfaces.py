"""The errors and abstract classes of `grpc.aio`."""

from __future__ import annotations

import enum
from abc import ABCMeta, abstractmethod
from collections import namedtuple
from collections.abc import AsyncIterator, Callable, Generator
from typing import Any, Generic, NoReturn, Self, TypeVar

from orbit_lite.grpcio import _interfaces as _sync
from orbit_lite.grpcio._failures import describe as _describe
from orbit_lite.grpcio._interfaces import _Abstract, _Subscriptable

RequestType = TypeVar("RequestType")
ResponseType = TypeVar("ResponseType")


class _End(enum.Flag):
    EOF = 0

    def __repr__(self) -> str:
        return "<grpc.aio.EOF>"

    __str__ = __repr__


#: What `read` returns at the end of a stream. It is false.
EOF: Any = _End.EOF


class AioRpcError(_sync.RpcError):
    """The error that a failed asyncio call raises. It has the call's status code, details and metadata."""

    def __init__(
        self,
        code: Any,
        initial_metadata: Any = None,
        trailing_metadata: Any = None,
        details: str | None = None,
        debug_error_string: str | None = None,
    ) -> None:
        super().__init__()
        self._code = code
        self._initial_metadata = initial_metadata
        self._trailing_metadata = trailing_metadata
        self._details = details
        self._debug_error_string = debug_error_string

    def __reduce__(self) -> tuple[Any, ...]:
        metadata = self._initial_metadata, self._trailing_metadata
        return type(self), (self._code, *metadata, self._details, self._debug_error_string)

    def code(self) -> Any:
        return self._code

    def initial_metadata(self) -> Any:
        return self._initial_metadata

    def trailing_metadata(self) -> Any:
        return self._trailing_metadata

    def details(self) -> Any:
        return self._details

    def debug_error_string(self) -> Any:
        return self._debug_error_string

    def __repr__(self) -> str:
        return _describe(self, self._code, self._details, self._debug_error_string)

    __str__ = __repr__


class BaseError(Exception):
    """The base class of `UsageError`, `AbortError` and `InternalError`. A failed call raises `AioRpcError` instead."""


class UsageError(BaseError):
    """The API was used in a way that it does not allow."""


class AbortError(BaseError):
    """The exception that `context.abort()` raises in a server's handler, to end the handler."""


class InternalError(BaseError):
    """An operation on a call has failed."""


class ClientCallDetails(
    namedtuple("Fields", "method timeout metadata credentials wait_for_ready"), _sync.ClientCallDetails
):
    """Describes a call that is about to begin to a client's interceptor: its method, timeout, metadata and options."""


class RpcContext(_Subscriptable, metaclass=ABCMeta):
    """The methods for checking whether a call has ended, for cancelling it, and for reading its remaining time."""

    @abstractmethod
    def cancelled(self) -> bool: ...

    @abstractmethod
    def done(self) -> bool: ...

    @abstractmethod
    def time_remaining(self) -> float | None: ...

    @abstractmethod
    def cancel(self) -> bool: ...

    @abstractmethod
    def add_done_callback(self, callback: Callable[[Any], object]) -> None: ...


class Call(RpcContext):
    """The interface of the object through which an asyncio client gets a call's metadata and status."""

    @abstractmethod
    async def initial_metadata(self) -> Any: ...

    @abstractmethod
    async def trailing_metadata(self) -> Any: ...

    @abstractmethod
    async def code(self) -> Any: ...

    @abstractmethod
    async def details(self) -> Any: ...

    @abstractmethod
    async def wait_for_connection(self) -> None: ...


class UnaryUnaryCall(Generic[RequestType, ResponseType], Call):
    """A call with one request and one reply."""

    @abstractmethod
    def __await__(self) -> Generator[Any, None, ResponseType]: ...


class UnaryStreamCall(Generic[RequestType, ResponseType], Call):
    """A call with one request and a stream of replies."""

    @abstractmethod
    def __aiter__(self) -> AsyncIterator[ResponseType]: ...

    @abstractmethod
    async def read(self) -> Any: ...


class StreamUnaryCall(Generic[RequestType, ResponseType], Call):
    """A call with a stream of requests and one reply."""

    @abstractmethod
    async def write(self, request: RequestType) -> None: ...

    @abstractmethod
    async def done_writing(self) -> None: ...

    @abstractmethod
    def __await__(self) -> Generator[Any, None, ResponseType]: ...


class StreamStreamCall(Generic[RequestType, ResponseType], Call):
    """A call with a stream in each direction."""

    @abstractmethod
    async def write(self, request: RequestType) -> None: ...

    @abstractmethod
    async def done_writing(self) -> None: ...

    @abstractmethod
    def __aiter__(self) -> AsyncIterator[ResponseType]: ...

    @abstractmethod
    async def read(self) -> Any: ...


class ServicerContext(Generic[RequestType, ResponseType], _Abstract):
    """The interface of the `context` argument, through which an asyncio handler inspects and controls its call."""

    @abstractmethod
    async def read(self) -> Any: ...

    @abstractmethod
    async def write(self, message: ResponseType) -> None: ...

    @abstractmethod
    async def send_initial_metadata(self, initial_metadata: Any) -> None: ...

    @abstractmethod
    async def abort(self, code: Any, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        raise NotImplementedError

    @abstractmethod
    async def abort_with_status(self, status: Any) -> NoReturn:
        raise NotImplementedError

    @abstractmethod
    def invocation_metadata(self) -> Any: ...

    @abstractmethod
    def peer(self) -> str: ...

    @abstractmethod
    def peer_identities(self) -> Any: ...

    @abstractmethod
    def peer_identity_key(self) -> str | None: ...

    @abstractmethod
    def auth_context(self) -> Any: ...

    @abstractmethod
    def set_trailing_metadata(self, trailing_metadata: Any) -> None: ...

    @abstractmethod
    def set_code(self, code: Any) -> None: ...

    @abstractmethod
    def set_details(self, details: Any) -> None: ...

    @abstractmethod
    def set_compression(self, compression: Any) -> None: ...

    @abstractmethod
    def disable_next_message_compression(self) -> None: ...

    def time_remaining(self) -> float | None:
        raise NotImplementedError

    def trailing_metadata(self) -> Any:
        raise NotImplementedError

    def code(self) -> Any:
        raise NotImplementedError

    def details(self) -> Any:
        raise NotImplementedError

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        return None

    def cancelled(self) -> bool:
        raise NotImplementedError

    def done(self) -> bool:
        raise NotImplementedError


class Channel(_Abstract):
    """The interface of an asyncio gRPC channel, through which a client calls a server."""

    @abstractmethod
    async def __aenter__(self) -> Self: ...

    @abstractmethod
    async def __aexit__(self, exc_type: object, exc_val: object, exc_tb: object) -> None: ...

    @abstractmethod
    async def close(self, grace: float | None = None) -> None: ...

    @abstractmethod
    def get_state(self, try_to_connect: bool = False) -> Any: ...

    @abstractmethod
    async def wait_for_state_change(self, last_observed_state: Any) -> None: ...

    @abstractmethod
    async def channel_ready(self) -> None: ...

    @abstractmethod
    def unary_unary(
        self,
        method: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
        _registered_method: bool = False,
    ) -> Any: ...

    unary_stream = stream_unary = stream_stream = unary_unary


class Server(_Abstract):
    """The interface of an asyncio gRPC server."""

    @abstractmethod
    def add_generic_rpc_handlers(self, generic_rpc_handlers: Any) -> None: ...

    @abstractmethod
    def add_insecure_port(self, address: str) -> int: ...

    @abstractmethod
    def add_secure_port(self, address: str, server_credentials: Any) -> int: ...

    def add_registered_method_handlers(self, service_name: str, method_handlers: Any) -> None:
        return None

    @abstractmethod
    async def start(self) -> None: ...

    @abstractmethod
    async def stop(self, grace: float | None) -> None: ...

    @abstractmethod
    async def wait_for_termination(self, timeout: float | None = None) -> bool: ...


class ServerInterceptor(_Subscriptable, metaclass=ABCMeta):
    """Chooses or wraps the handler of each call."""

    @abstractmethod
    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any: ...


class UnaryUnaryMultiCallable(Generic[RequestType, ResponseType], _Abstract):
    """A method with one request and one reply."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        *,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any: ...


class UnaryStreamMultiCallable(Generic[RequestType, ResponseType], _Abstract):
    """A method with one request and a stream of replies."""

    @abstractmethod
    def __call__(
        self,
        request: Any,
        *,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any: ...


class StreamUnaryMultiCallable(Generic[RequestType, ResponseType], _Abstract):
    """A method with a stream of requests and one reply."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any: ...


class StreamStreamMultiCallable(Generic[RequestType, ResponseType], _Abstract):
    """A method with a stream in each direction."""

    @abstractmethod
    def __call__(
        self,
        request_iterator: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: Any = None,
        wait_for_ready: bool | None = None,
        compression: Any = None,
    ) -> Any: ...


class ClientInterceptor(_Subscriptable, metaclass=ABCMeta):
    """Wraps the calls of a channel."""


class UnaryUnaryClientInterceptor(ClientInterceptor):
    """Wraps calls with one request and one reply."""

    @abstractmethod
    async def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any: ...


class UnaryStreamClientInterceptor(ClientInterceptor):
    """Wraps calls with one request and a stream of replies."""

    @abstractmethod
    async def intercept_unary_stream(self, continuation: Any, client_call_details: Any, request: Any) -> Any: ...


class StreamUnaryClientInterceptor(ClientInterceptor):
    """Wraps calls with a stream of requests and one reply."""

    @abstractmethod
    async def intercept_stream_unary(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any: ...


class StreamStreamClientInterceptor(ClientInterceptor):
    """Wraps calls with a stream in each direction."""

    @abstractmethod
    async def intercept_stream_stream(
        self, continuation: Any, client_call_details: Any, request_iterator: Any
    ) -> Any: ...
