"""The server that `orbit_lite.grpcio` uses. That package finds handlers, binds ports and queues replies itself."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from orbit_lite._base.system.unix_sockets import SocketFile
from orbit_lite.rpc.method import Cardinality, method_of
from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.routes import Route
from orbit_lite.rpc.server.served_method import ServedMethod
from orbit_lite.rpc.server.serving import Server
from orbit_lite.rpc.tls import TlsLike
from orbit_lite.rpc.wire.framing import frame_message
from orbit_lite.rpc.wire.headers import RESPONSE_HEAD, RequestHead
from orbit_lite.rpc.wire.metadata import Headers


class DrivenServerCall(ServerCall[bytes, bytes]):
    """A call to a `DrivenServer`, whose single handler serves all methods. Its messages are raw bytes.

    The server has no table of methods, so it cannot tell from a request's path which method is called. The handler
    must look up the method itself, and store it in this call's attribute `method`.
    """

    __slots__ = ()

    # The handler also takes the steps that are otherwise the server's.
    take_request = ServerCall[bytes, bytes]._take_request
    hold = ServerCall[bytes, bytes]._hold
    flush_reply = ServerCall[bytes, bytes]._flush_reply
    finish = ServerCall[bytes, bytes]._finish
    finish_at_once = ServerCall[bytes, bytes]._finish_at_once

    @property
    def is_abandoned(self) -> bool:
        """Whether the peer has cancelled the call or lost its connection."""
        return self._is_abandoned

    @property
    def request_head(self) -> RequestHead:
        """The parsed headers of the request."""
        return self._head

    @property
    def has_sent_head(self) -> bool:
        """Whether the response's headers were sent."""
        return self._head_sent

    def announce_encoding(self, encoding: str) -> None:
        """Name `encoding` in the response's header grpc-encoding. Call this before the headers are sent."""
        self._opening = (*RESPONSE_HEAD, ("grpc-encoding", encoding))

    def add_trailers(self, headers: Headers) -> None:
        """Add encoded metadata to the trailers. Unlike `add_trailing_metadata`, this never raises."""
        self._closing += headers

    def compress_replies(self, encoding: str) -> None:
        """Compress the following replies with `encoding`, such as "gzip". Pass "" to send them uncompressed.

        The caller must have passed the same compression to `announce_encoding`.
        """
        self._frame = partial(self._served.frame, packed=encoding)  # type: ignore[call-arg]

    def send_now(self, message: bytes) -> bool:
        """Send a stream's reply if that needs no wait, and return whether it was sent. Raises like `send_message`."""
        return self._send_now(message)

    def send_if_room(self, message: bytes) -> bool:
        """Add a reply to the write buffer and return True, or return False if that is impossible without waiting.

        The reply is not written at once, so that it can share a write with the next reply. Use this only if the next
        reply is ready, since the buffered reply would otherwise be delayed.
        """
        return self._send_if_room(message)


class _AnyPath(dict[str, Route]):
    """A routing table that returns the same route, stored under "", for every path."""

    def __contains__(self, path: object) -> bool:
        return True

    def __missing__(self, path: str) -> Route:
        return self[""]


class DrivenServer(Server):
    """A gRPC server that passes all calls to the same handler, whichever method they name.

    Args:
        max_receive: the size limit of a request message, in bytes.
        max_send: the size limit of a reply message, in bytes.
    """

    def __init__(
        self,
        handler: Callable[[DrivenServerCall], Awaitable[None]],
        config: ServerConfig,
        *,
        max_receive: int,
        max_send: int,
    ) -> None:
        super().__init__([], config=config, count=False)
        served = ServedMethod(method_of("", Cardinality.STREAM_STREAM, bytes, bytes), max_receive)
        served.frame = partial(frame_message, max_size=max_send, apart=True)
        self._routes = _AnyPath({"": Route(served.method, cast(Any, handler), served=served)})
        self._calls.make_call = DrivenServerCall

    async def adopt(self, bound: socket.socket, file: SocketFile | None, tls: TlsLike | None) -> None:
        """Listen on a socket that the caller has bound, and take ownership of it.

        Args:
            file: the file of a Unix socket, which the server removes when it stops.
        """
        self._listeners.adopt(bound, file)
        await self.start(sock=bound, ssl=tls)
