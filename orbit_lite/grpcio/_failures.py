"""How failed calls look to the program: the words of their details, their text, and the error of a blocking call.

Libraries search these words, so they belong to the interface. The engine's own message follows them.
"""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Any, NoReturn

from orbit_lite.errors import ConnectError, ConnectionLost, OrbitError
from orbit_lite.grpcio import _interfaces as api
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.link.endings import StreamReset
from orbit_lite.rpc.wire.framing import OverLimit
from orbit_lite.rpc.wire.headers import read_outcome


def details_of(error: OrbitError) -> str:
    """Return the `details()` text, in grpcio's words, for an error that was detected on this side of a call."""
    match error.__cause__:
        case StreamReset(by_peer=True, code=code):  # BigQuery Storage, Bigtable, Spanner and Weaviate resume
            words = f"Stream removed (Received RST_STREAM with error code {int(code)})"
        case OverLimit(args=[verb, size, limit]):  # YDB keeps its connection, and does not retry
            words = f"{verb} message larger than max ({size} vs. {limit})"
        case _ if isinstance(error, ConnectionLost):  # Weaviate connects again
            words = "Stream removed (Socket closed)"
        case _ if isinstance(error, ConnectError):
            words = "failed to connect to all addresses; last error"
        case _:
            return error.message
    return f"{words}: {error.message}"


def details_of_call(error: OrbitError, head: HeaderBlock | None, tail: HeaderBlock | None) -> str:
    """Return the text that `details()` gives for a failed client call.

    Args:
        error: the error with which the underlying `orbit_lite.rpc` call has failed.
        head: the headers of the response, or None if they have not arrived.
        tail: the server's final headers, normally trailers. None if the server has not ended the call.
    """
    fields = {} if head is None else dict(head.fields)
    status = fields.get(":status", "200")
    if status != "200" and "grpc-status" not in fields:  # google-api-core explains a 404
        return f"Received http2 header with status: {status}"
    return details_of(error) if tail is None else read_outcome(tail).message


def describe(call: object, code: Any, details: Any, debug_error_string: Any) -> str:
    """Return a finished call or its error as text, in grpcio's format. ddtrace parses this text for the status."""
    lines = [f"<{type(call).__name__} of RPC that terminated with:", f"\tstatus = {code}", f'\tdetails = "{details}"']
    if code is not api.StatusCode.OK:
        lines.append(f'\tdebug_error_string = "{debug_error_string}"')
    return "\n".join([*lines, ">"])


class _RPCState:
    """The final status and metadata of a call.

    The constructor takes the same arguments as grpcio's private class of this name, because users' tests use that class
    to build errors.
    """

    debug_error_string: str | None = None

    def __init__(self, due: Any, initial_metadata: Any, trailing_metadata: Any, code: Any, details: Any) -> None:
        self.initial_metadata = initial_metadata
        self.trailing_metadata = trailing_metadata
        self.code = code
        self.details = details


class _InactiveRpcError(api.RpcError, api.Call, api.Future):
    """The exception that a blocking call raises when it fails.

    This class must not be iterable, or Google Cloud's clients would mistake the exception for a stream of replies.
    """

    def __init__(self, state: object) -> None:
        super().__init__(state)
        if not isinstance(state, _RPCState):
            state = _RPCState((), (), (), api.StatusCode.INTERNAL, str(state))
        self._state = state

    def initial_metadata(self) -> Any:
        return self._state.initial_metadata

    def trailing_metadata(self) -> Any:
        return self._state.trailing_metadata

    def code(self) -> Any:
        return self._state.code

    def details(self) -> Any:
        return self._state.details

    def debug_error_string(self) -> str | None:
        return self._state.debug_error_string

    def is_active(self) -> bool:
        return False

    cancel = cancelled = running = is_active

    def done(self) -> bool:
        return True

    def time_remaining(self) -> None:
        return None

    def result(self, timeout: float | None = None) -> NoReturn:
        raise self

    def exception(self, timeout: float | None = None) -> Exception:
        return self

    def traceback(self, timeout: float | None = None) -> TracebackType | None:
        try:
            raise self
        except api.RpcError:
            return self.__traceback__

    def add_callback(self, callback: Callable[[], object]) -> bool:
        return False

    def add_done_callback(self, fn: Callable[[Any], object], timeout: float | None = None) -> None:
        fn(self)

    def __repr__(self) -> str:
        return describe(self, self.code(), self.details(), self.debug_error_string())

    __str__ = __repr__
