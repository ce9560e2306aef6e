"""The base classes by which type checkers accept our channels where a stub asks for grpclib's `Channel`.

At run time there are no such bases. mypy compares an override with every ancestor, so a call must pass for grpclib's
`Stream`, or no subclass could override `request`. mypy still refuses a subclass whose `close` returns an awaitable.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

__all__ = ["GrpclibBase", "GrpclibStream"]

IS_OWN_CHECK = False  # pyproject.toml tells mypy that this is True, so that the library's channels are checked in full

Q = TypeVar("Q")
R = TypeVar("R")

if TYPE_CHECKING and not IS_OWN_CHECK:
    import grpclib.client

    class GrpclibBase(grpclib.client.Channel):
        """Frees grpclib's private names for subclasses, since our channels do not have those members."""

        _authority: Any
        _calls_failed: Any
        _calls_started: Any
        _calls_succeeded: Any
        _codec: Any
        _config: Any
        _connect_lock: Any
        _connected: Any
        _create_connection: Any
        _get_authority: Any
        _get_default_ssl_context: Any
        _h2_config: Any
        _host: Any
        _last_call_started: Any
        _loop: Any
        _path: Any
        _port: Any
        _protocol: Any
        _protocol_factory: Any
        _scheme: Any
        _ssl: Any
        _state: Any
        _status_details_codec: Any

    class GrpclibStream(grpclib.client.Stream[Q, R]):
        """Frees those private names of grpclib's class that a subclass of our call may well choose."""

        _cardinality: Any
        _channel: Any
        _codec: Any
        _deadline: Any
        _messages_received: Any
        _messages_sent: Any
        _metadata: Any
        _method_name: Any

else:
    from typing import Generic as GrpclibStream

    GrpclibBase = object
