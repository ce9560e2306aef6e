"""The errors and abstract classes of `grpc.aio`."""

from __future__ import annotations

import enum
from collections import namedtuple
from typing import Any

from orbit_lite.grpcio import _interfaces as _sync
from orbit_lite.grpcio._interfaces import _OPTIONAL, _REQUIRED, _Abstract, _abstract

_End = enum.Flag("_End", {"EOF": 0})
#: What `read` returns at the end of a stream. It is false.
EOF: Any = _End.EOF


class AioRpcError(_sync.RpcError):
    """How a call has failed."""

    def __init__(
        self,
        code: Any,
        initial_metadata: Any = None,
        trailing_metadata: Any = None,
        details: str | None = None,
        debug_error_string: str | None = None,
    ) -> None:
        super().__init__(code, initial_metadata, trailing_metadata, details, debug_error_string)
        self._code, self._initial_metadata, self._trailing_metadata, self._details, self._debug = self.args

    def code(self) -> Any:
        return self._code

    def initial_metadata(self) -> Any:
        return self._initial_metadata

    def trailing_metadata(self) -> Any:
        return self._trailing_metadata

    def details(self) -> Any:
        return self._details

    def debug_error_string(self) -> Any:
        return self._debug

    def __repr__(self) -> str:
        return f'<{type(self).__name__}: status = {self._code}, details = "{self._details}">'

    __str__ = __repr__


class BaseError(Exception):
    """An error that is not the status of a call."""


class UsageError(BaseError):
    """The API was used in a way that it does not allow."""


class AbortError(BaseError):
    """Ends a handler that has called `abort`."""


class InternalError(BaseError):
    """An operation on a call has failed."""


class ClientCallDetails(
    namedtuple("Fields", "method timeout metadata credentials wait_for_ready"), _sync.ClientCallDetails
):
    """A call that is about to begin."""


class RpcContext(_Abstract):
    """The state of a call."""

    cancelled = done = time_remaining = cancel = add_done_callback = _REQUIRED


class Call(RpcContext):
    """A call as its client sees it."""

    initial_metadata = trailing_metadata = code = details = wait_for_connection = _REQUIRED


class ServicerContext(_Abstract):
    """A call as its handler sees it."""

    read = write = send_initial_metadata = abort = set_trailing_metadata = set_code = set_details = _REQUIRED
    invocation_metadata = peer = peer_identities = peer_identity_key = auth_context = _REQUIRED
    set_compression = disable_next_message_compression = _REQUIRED
    abort_with_status = time_remaining = trailing_metadata = code = details = _OPTIONAL
    add_done_callback = cancelled = done = _OPTIONAL


class Channel(_Abstract):
    """Makes calls to a target."""

    __aenter__ = __aexit__ = close = get_state = wait_for_state_change = channel_ready = _REQUIRED
    unary_unary = unary_stream = stream_unary = stream_stream = _REQUIRED


class Server(_Abstract):
    """Serves calls."""

    add_generic_rpc_handlers = add_insecure_port = add_secure_port = start = stop = wait_for_termination = _REQUIRED
    add_registered_method_handlers = _OPTIONAL


ServerInterceptor = _abstract("ServerInterceptor", "intercept_service")
ClientInterceptor = _Base = _abstract("ClientInterceptor")
UnaryUnaryCall = _abstract("UnaryUnaryCall", "__await__", Call)
UnaryStreamCall = _abstract("UnaryStreamCall", "__aiter__ read", Call)
StreamUnaryCall = _abstract("StreamUnaryCall", "__await__ write done_writing", Call)
StreamStreamCall = _abstract("StreamStreamCall", "__aiter__ read write done_writing", Call)
UnaryUnaryMultiCallable = _abstract("UnaryUnaryMultiCallable", "__call__")
UnaryStreamMultiCallable = _abstract("UnaryStreamMultiCallable", "__call__")
StreamUnaryMultiCallable = _abstract("StreamUnaryMultiCallable", "__call__")
StreamStreamMultiCallable = _abstract("StreamStreamMultiCallable", "__call__")
UnaryUnaryClientInterceptor = _abstract("UnaryUnaryClientInterceptor", "intercept_unary_unary", _Base)
UnaryStreamClientInterceptor = _abstract("UnaryStreamClientInterceptor", "intercept_unary_stream", _Base)
StreamUnaryClientInterceptor = _abstract("StreamUnaryClientInterceptor", "intercept_stream_unary", _Base)
StreamStreamClientInterceptor = _abstract("StreamStreamClientInterceptor", "intercept_stream_stream", _Base)
