"""The private and experimental names of grpcio that libraries rely on, each with a library that needs it.

`install` provides `_MODULES`, and importing the package sets `_ATTRIBUTES`. Besides, these
attributes of our classes have grpcio's names on purpose:

    _channel, _interceptor of an intercepted channel        ddtrace, sentry-sdk
    _method of a channel's method, _next of a call          newrelic
    _response of an interceptor's outcome                   ddtrace
    _method_handlers of a service's handler                 pytest-grpc
    _debug_error_string of AioRpcError                      pyzeebe
    _unary_unary_interceptors and its siblings, in aio      Google Cloud's clients, pymilvus
"""

from __future__ import annotations

import sys
import threading
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from types import ModuleType, SimpleNamespace
from typing import Any, NoReturn, TypeVar

from orbit_lite._base.runtime.blocking import HOST
from orbit_lite.grpcio import _channel, _failures, _handlers, _intercept, _server, aio
from orbit_lite.grpcio._context import ThreadContext
from orbit_lite.grpcio._credentials import ChannelCredentials
from orbit_lite.grpcio._install import missing
from orbit_lite.grpcio._interfaces import StatusCode
from orbit_lite.grpcio._metadata import Metadatum
from orbit_lite.grpcio._rpc import END
from orbit_lite.grpcio._threads import complete
from orbit_lite.grpcio.aio import _intercept as aio_intercept
from orbit_lite.grpcio.aio._channel import Channel as AioChannel
from orbit_lite.grpcio.aio._interfaces import RequestType, ResponseType
from orbit_lite.rpc.client.handover import post

_Message = TypeVar("_Message")
#: The only operation that a program may begin on the core of a call.
_RECEIVE = "receive_message"
#: The shapes of methods, as grpcio names its functions.
_SHAPES = "unary_unary", "unary_stream", "stream_unary", "stream_stream"


class _HandlerState:
    """Stands in for grpcio's private state of a served call. It reads the current values from the handler's context."""

    def __init__(self, context: ThreadContext) -> None:
        self._context = context

    @property
    def client(self) -> str:
        return "open" if self._context.is_active() else "cancelled"

    @property
    def code(self) -> Any:
        return self._context.code()

    @property
    def details(self) -> bytes | None:
        return self._context.details()

    @property
    def trailing_metadata(self) -> Any:
        return self._context.trailing_metadata()


class _CallEvent:
    """Stands in for the private object by which grpcio announces an incoming call to a server.

    It has the call's method, host and metadata.
    """

    def __init__(self, context: ThreadContext) -> None:
        self.context = context

    @property
    def invocation_metadata(self) -> Any:
        return self.context.invocation_metadata()

    @property
    def call_details(self) -> SimpleNamespace:
        call: Any = self.context._call
        host = dict(call.stream.head.fields).get(":authority", "")
        return SimpleNamespace(method=call.method.path.encode(), host=host.encode())


class _ObservedContext(ThreadContext):
    """A handler's context that runs the handler through the private functions of `grpc._server`, as grpcio does.

    A library that monkey-patches those functions then sees each call.
    """

    def _run(self, behavior: Any, data: bytes | None) -> None:
        server = sys.modules["grpc._server"]
        is_stream = self._handler.response_streaming
        respond = server._stream_response_in_pool if is_stream else server._unary_response_in_pool
        respond(_CallEvent(self), _HandlerState(self), behavior, data)

    def _failed(self, error: BaseException, text: str) -> None:
        super()._failed(error, text)
        if not self._call.is_over:
            sys.modules["grpc._server"]._abort(_HandlerState(self))


def _respond(rpc_event: _CallEvent, state: _HandlerState, behavior: Any, data: bytes | None) -> None:
    ThreadContext._run(rpc_event.context, behavior, data)
    sys.modules["grpc._server"]._completion_code(state)


def _code_number(state: _HandlerState) -> int:
    code = state.code or StatusCode.OK
    return int((code if isinstance(code, StatusCode) else StatusCode.UNKNOWN).value[0])


class _ChannelCore:
    """Stands in for the C core of a grpcio channel. It only reports the connectivity state, as a number."""

    def __init__(self, channel: _channel.Channel | AioChannel) -> None:
        self._channel = channel

    def check_connectivity_state(self, try_to_connect: bool) -> int:
        link = self._channel._link()
        state = link.state
        if try_to_connect:
            post(link.loop, link.connect)
        return int(state.value[0])


class _CompositeChannelCredentials:
    """Stands in for grpcio's C object of composite credentials. It only exposes the metadata plugins."""

    def __init__(self, credentials: ChannelCredentials) -> None:
        wrappers = [SimpleNamespace(_metadata_plugin=plugin) for plugin in credentials.plugins]
        self._call_credentialses = [SimpleNamespace(_metadata_plugin=wrapper) for wrapper in wrappers]


def _core_of_credentials(credentials: ChannelCredentials) -> object:
    return _CompositeChannelCredentials(credentials) if credentials.plugins else credentials


class _CallCore:
    """Stands in for two private objects of a grpcio call: its state, and the call object of grpcio's C library.

    The client of the database YDB uses both to read replies without blocking.
    """

    fork_epoch = 0
    response: Any = None

    def __init__(self, call: _channel._MultiThreadedRendezvous) -> None:
        self._rpc = call._rpc
        self.condition = threading.Condition()
        self.due: set[str] = set()

    @property
    def code(self) -> Any:
        return self._rpc.ends[0].code if self._rpc.ends else None

    @property
    def details(self) -> str | None:
        return self._rpc.ends[0].details if self._rpc.ends else None

    def operate(self, operations: object, handle_event: Callable[[Any], object]) -> bool:
        HOST.start(lambda: handle_event(complete(self._rpc.read())), "orbit-lite reply")
        return True


def _core_of_call(call: _channel._MultiThreadedRendezvous) -> object:
    return vars(call).setdefault("_core", _CallCore(call))


def _handle_event(reply: object, state: _CallCore, response_deserializer: object) -> tuple[()]:
    """Store the reply that `_CallCore.operate` has read. This stands in for grpcio's private function.

    grpcio's version returns callbacks for the caller to run. This one returns none, because our calls run their
    callbacks themselves.
    """
    state.due.discard(_RECEIVE)
    state.response = None if reply is END else reply
    return ()


def _is_older(ours: str, generator: str) -> bool:
    """Return whether the grpcio version that we imitate is too old for a file that grpcio-tools has generated.

    Only the major versions are compared. A newer minor version does no harm, because generated files have used the same
    few names of grpcio since version 1.63.

    Args:
        generator: the version of grpcio-tools.
    """
    return int(ours.partition(".")[0]) < int(generator.partition(".")[0])


def _not_in_core(name: str) -> NoReturn:
    raise AttributeError(f"orbit_lite.grpcio has no cygrpc.{name}. For channelz, CSDS and the like, use grpcio")


def _public(names: str, pattern: str | None = None) -> dict[str, Any]:
    """Return members of `aio` by name, to fill a stand-in for one of grpcio's private modules.

    Programs import from those modules, because editors write such imports automatically.

    Args:
        names: the names, separated by spaces.
        pattern: a pattern such as "{}Call", which adds `UnaryUnaryCall` and the three other call shapes.
    """
    chosen = names.split()
    if pattern is not None:
        chosen += [pattern.format(shape.title().replace("_", "")) for shape in _SHAPES]
    return {name: getattr(aio, name) for name in chosen}


#: The members of each module. A parent stands before its children.
_MODULES: dict[str, dict[str, Any]] = {
    "grpc._channel": {
        "_InactiveRpcError": _failures._InactiveRpcError,  # programs catch these three
        "_MultiThreadedRendezvous": _channel._MultiThreadedRendezvous,
        "_Rendezvous": _channel._MultiThreadedRendezvous,  # google-cloud-core; etcd3 imports the module
        "_RPCState": _failures._RPCState,  # the argument of _InactiveRpcError
        "_handle_event": _handle_event,  # ydb
        "_EMPTY_FLAGS": 0,  # ydb
        "_UnaryUnaryMultiCallable": _channel._UnaryUnaryMultiCallable,  # newrelic patches these four
        "_UnaryStreamMultiCallable": _channel._UnaryStreamMultiCallable,
        "_StreamUnaryMultiCallable": _channel._StreamUnaryMultiCallable,
        "_StreamStreamMultiCallable": _channel._StreamStreamMultiCallable,
        "Channel": _channel.Channel,  # annotations of programs
    },
    "grpc._cython": {},
    "grpc._cython.cygrpc": {
        "ChannelArgKey": SimpleNamespace(  # pymilvus
            max_send_message_length=b"grpc.max_send_message_length",
            max_receive_message_length=b"grpc.max_receive_message_length",
        ),
        "CompositeChannelCredentials": _CompositeChannelCredentials,  # pytest-grpc
        "_Metadatum": Metadatum,  # pytest-grpc
        "OperationType": SimpleNamespace(receive_message=_RECEIVE),  # ydb
        "ReceiveMessageOperation": lambda flags: _RECEIVE,  # ydb
        "get_fork_epoch": lambda: 0,  # ydb
        **_public("EOF AbortError BaseError InternalError UsageError"),
        "__getattr__": _not_in_core,
    },
    "grpc._interceptor": {
        "_ClientCallDetails": _intercept._ClientCallDetails,  # sentry-sdk
        "_UnaryOutcome": _intercept._UnaryOutcome,  # sentry-sdk
    },
    "grpc._server": {
        "_validate_generic_rpc_handlers": _handlers._check_handlers,  # pytest-grpc
        "_Context": ThreadContext,  # annotations of programs
        "_Server": _server._Server,  # the same
        "_unary_response_in_pool": _respond,  # newrelic patches these five
        "_stream_response_in_pool": _respond,
        "_completion_code": _code_number,
        "_abortion_code": _code_number,
        "_abort": lambda state: None,
    },
    "grpc._typing": {  # momento takes MetadataType
        "ChannelArgumentType": tuple[str, Any],
        "DeserializingFunction": Callable[[bytes], Any],
        "DoneCallbackType": Callable[[Any], None],
        "MetadataType": Sequence[tuple[str, str | bytes]],
        "RequestIterableType": Iterable[Any],
        "RequestType": RequestType,
        "ResponseIterableType": Iterable[Any],
        "ResponseType": ResponseType,
        "SerializingFunction": Callable[[Any], bytes],
    },
    "grpc._utilities": {
        "first_version_is_lower": _is_older,  # each generated _pb2_grpc.py
    },
    "grpc.aio._base_call": _public("Call RpcContext", "{}Call"),
    "grpc.aio._base_channel": _public("Channel", "{}MultiCallable"),
    "grpc.aio._base_server": _public("Server ServicerContext"),
    "grpc.aio._call": {
        **_public("AioRpcError"),
        **{call.__name__: call for call in aio._call.CALLS.values()},  # pymilvus
    },
    "grpc.aio._interceptor": {
        **_public("ClientCallDetails ClientInterceptor ServerInterceptor", "{}ClientInterceptor"),
        **{call.__name__: call for call in aio_intercept.INTERCEPTED.values()},
        **{call.__name__: call for call in aio._call.CALLS.values()},  # sentry-sdk
    },
    "grpc.aio._typing": {  # ddtrace, pymilvus and weaviate-client take some of these aliases
        "ChannelArgumentType": aio.ChannelArgumentType,
        "DeserializingFunction": Callable[[bytes], _Message],
        "DoneCallbackType": Callable[[Any], None],
        "EOFType": type(aio.EOF),
        "Metadata": aio.Metadata,
        "MetadataKey": str,
        "MetadataType": aio.Metadata | Sequence[tuple[str, str | bytes]],
        "MetadataValue": str | bytes,
        "MetadatumType": tuple[str, str | bytes],
        "RequestIterableType": Iterable[RequestType] | AsyncIterable[RequestType],  # type: ignore[valid-type]
        "RequestType": RequestType,
        "ResponseIterableType": AsyncIterable[ResponseType],  # type: ignore[valid-type]
        "ResponseType": ResponseType,
        "SerializingFunction": Callable[[_Message], bytes],
    },
    "grpc.experimental": {
        "aio": aio,  # grpcio-status, Google Cloud's clients
        **dict.fromkeys(_SHAPES, missing("calls without a channel")),  # each generated _pb2_grpc.py
    },
    "grpc.experimental.gevent": {
        "init_gevent": lambda: None,  # locust
    },
}


#: The attributes of our classes, as functions of an instance.
_ATTRIBUTES: list[tuple[type, str, Callable[[Any], object]]] = [
    (ThreadContext, "_state", _HandlerState),  # ddtrace, py-grpc-prometheus
    (_channel.Channel, "target", lambda channel: channel._links.settings.target.encode),  # newrelic
    (_channel.Channel, "_channel", _ChannelCore),  # pymilvus
    (AioChannel, "_channel", _ChannelCore),  # pymilvus
    (ChannelCredentials, "_credentials", _core_of_credentials),  # pytest-grpc
    (_channel._MultiThreadedRendezvous, "_state", _core_of_call),  # ydb
    (_channel._MultiThreadedRendezvous, "_call", _core_of_call),  # ydb
    (_channel._MultiThreadedRendezvous, "_response_deserializer", lambda call: None),  # ydb
]
for _owner, _name, _getter in _ATTRIBUTES:
    setattr(_owner, _name, property(_getter))


def make_modules() -> dict[str, ModuleType]:
    """Create our stand-ins for grpcio's private modules, and return them in a dict by module name."""
    modules = {name: ModuleType(name) for name in _MODULES}
    for name, module in modules.items():
        vars(module).update(_MODULES[name])
    return modules


def observe_servers() -> None:
    """Make synchronous servers run handlers through the functions of the private module `grpc._server`.

    A library that monkey-patches those functions then sees each call. That module must already have been imported.
    """
    _server._Server._thread_context = _ObservedContext
