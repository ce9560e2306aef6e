"""grpcio's enums, errors and abstract classes. Libraries derive from them, and tell the shape of a method by them."""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from types import GenericAlias
from typing import Any, NoReturn

from orbit_lite import errors as _errors


def _unimplemented(*_: object, **__: object) -> NoReturn:
    raise NotImplementedError


#: The methods that a subclass may leave out, and those that it must have.
_OPTIONAL: Any = _unimplemented
_REQUIRED: Any = abstractmethod(lambda *_, **__: _unimplemented())


class _Abstract(ABC):  # noqa: B024
    __class_getitem__: Any = classmethod(GenericAlias)


def _abstract(name: str, methods: str = "", base: type = _Abstract) -> Any:
    return type(name, (base,), dict.fromkeys(methods.split(), _REQUIRED) | {"__module__": __name__})


def _of_shape(module: object, shape: enum.Enum, kind: str) -> Any:
    """Return a class such as `UnaryStreamCall`, for the kind "Call"."""
    return getattr(module, shape.name.title().replace("_", "") + kind)


def _numbered(kind: str, names: list[str]) -> Any:
    values = {name: (number, name.lower().replace("_", " ")) for number, name in enumerate(names)}
    return enum.Enum(kind, values, module=__name__)


StatusCode = _numbered("StatusCode", [status.name for status in sorted(_errors.Status)])
ChannelConnectivity = _numbered("ChannelConnectivity", ["IDLE", "CONNECTING", "READY", "TRANSIENT_FAILURE", "SHUTDOWN"])
Compression = enum.IntEnum("Compression", {"NoCompression": 0, "Deflate": 1, "Gzip": 2})
LocalConnectionType = enum.Enum("LocalConnectionType", {"UDS": 0, "LOCAL_TCP": 1})


class RpcError(Exception):
    """A call has ended with another status than OK."""


class FutureTimeoutError(Exception):
    """The time to wait for a future has passed."""


class FutureCancelledError(Exception):
    """The future was cancelled."""


class Future(_Abstract):
    """A result that may not be there yet."""

    cancel = cancelled = running = done = result = exception = traceback = add_done_callback = _REQUIRED


class RpcContext(_Abstract):
    """A call, on either side."""

    is_active = time_remaining = cancel = add_callback = _REQUIRED


class Call(RpcContext):
    """A call as its client sees it."""

    initial_metadata = trailing_metadata = code = details = _REQUIRED


class ServicerContext(RpcContext):
    """A call as its handler sees it."""

    invocation_metadata = peer = peer_identities = peer_identity_key = auth_context = _REQUIRED
    send_initial_metadata = set_trailing_metadata = abort = abort_with_status = set_code = set_details = _REQUIRED
    set_compression = disable_next_message_compression = trailing_metadata = code = details = _OPTIONAL


class ClientCallDetails:
    """Has `method`, `timeout`, `metadata`, `credentials`, `wait_for_ready` and `compression`."""


class HandlerCallDetails:
    """Has `method` and `invocation_metadata`."""


class RpcMethodHandler:
    """Has the shape of a method, its function, and those that convert its messages."""


class GenericRpcHandler(_Abstract):
    """Finds the handler for a call."""

    service = _REQUIRED


class ServiceRpcHandler(GenericRpcHandler):
    """Finds the handlers of one service."""

    service_name = _REQUIRED


class AuthMetadataContext:
    """Has `service_url` and `method_name`."""


class Channel(_Abstract):
    """Makes calls to a target."""

    subscribe = unsubscribe = unary_unary = unary_stream = stream_unary = stream_stream = close = _REQUIRED
    __enter__ = __exit__ = _OPTIONAL


class Server(_Abstract):
    """Serves calls."""

    add_generic_rpc_handlers = add_insecure_port = add_secure_port = start = stop = _REQUIRED
    add_registered_method_handlers = wait_for_termination = _OPTIONAL


Status = _abstract("Status")
AuthMetadataPlugin = _abstract("AuthMetadataPlugin")
AuthMetadataPluginCallback = _abstract("AuthMetadataPluginCallback")
ServerInterceptor = _abstract("ServerInterceptor", "intercept_service")
UnaryUnaryMultiCallable = _abstract("UnaryUnaryMultiCallable", "__call__ with_call future")
UnaryStreamMultiCallable = _abstract("UnaryStreamMultiCallable", "__call__")
StreamUnaryMultiCallable = _abstract("StreamUnaryMultiCallable", "__call__ with_call future")
StreamStreamMultiCallable = _abstract("StreamStreamMultiCallable", "__call__")
UnaryUnaryClientInterceptor = _abstract("UnaryUnaryClientInterceptor", "intercept_unary_unary")
UnaryStreamClientInterceptor = _abstract("UnaryStreamClientInterceptor", "intercept_unary_stream")
StreamUnaryClientInterceptor = _abstract("StreamUnaryClientInterceptor", "intercept_stream_unary")
StreamStreamClientInterceptor = _abstract("StreamStreamClientInterceptor", "intercept_stream_stream")
