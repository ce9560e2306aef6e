"""grpcio's functions that create method handlers and group them into services. Generated code calls them."""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Iterable, Mapping
from typing import Any

from orbit_lite.grpcio._interfaces import RpcMethodHandler, ServiceRpcHandler

_Fields = namedtuple(
    "_Fields",
    "request_streaming response_streaming request_deserializer response_serializer "
    "unary_unary unary_stream stream_unary stream_stream",
    defaults=(None, None, None, None),
)


class _Handler(_Fields, RpcMethodHandler):
    pass


def _handler(shape: str, behavior: Any, request_deserializer: Any, response_serializer: Any) -> Any:
    sides = shape.startswith("stream"), shape.endswith("stream")
    return _Handler(*sides, request_deserializer, response_serializer, **{shape: behavior})


def unary_unary_rpc_method_handler(
    behavior: Any, request_deserializer: Any = None, response_serializer: Any = None
) -> Any:
    return _handler("unary_unary", behavior, request_deserializer, response_serializer)


def unary_stream_rpc_method_handler(
    behavior: Any, request_deserializer: Any = None, response_serializer: Any = None
) -> Any:
    return _handler("unary_stream", behavior, request_deserializer, response_serializer)


def stream_unary_rpc_method_handler(
    behavior: Any, request_deserializer: Any = None, response_serializer: Any = None
) -> Any:
    return _handler("stream_unary", behavior, request_deserializer, response_serializer)


def stream_stream_rpc_method_handler(
    behavior: Any, request_deserializer: Any = None, response_serializer: Any = None
) -> Any:
    return _handler("stream_stream", behavior, request_deserializer, response_serializer)


class _Service(ServiceRpcHandler):
    def __init__(self, service: str, method_handlers: Mapping[str, Any]) -> None:
        self._name = service
        self._method_handlers = {f"/{service}/{name}": handler for name, handler in method_handlers.items()}

    def service_name(self) -> str:
        return self._name

    def service(self, handler_call_details: Any) -> Any:
        return self._method_handlers.get(handler_call_details.method)


def method_handlers_generic_handler(service: str, method_handlers: Mapping[str, Any]) -> ServiceRpcHandler:
    return _Service(service, method_handlers)


def _check_handlers(generic_rpc_handlers: Iterable[Any]) -> None:
    """Raise AttributeError unless each handler has the method `service` of a `grpc.GenericRpcHandler`."""
    for handler in generic_rpc_handlers:
        if not hasattr(handler, "service"):
            raise AttributeError(f"{handler!r} has no method `service`, so it is no grpc.GenericRpcHandler")
