"""Turn one call of a client into a POST request, and the response into the events of the call's stream."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol
from urllib.parse import quote

from orbit_lite._base.caches import lru_cache
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.link.carrier import WINDOW, Carrier, Flow, deliver
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.endings import ConnectionEnded, Ending, StreamReset
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.wire.compression import ZSTD
from orbit_lite.rpc.wire.grpc_web import GRPC_WEB, UNBUFFERED, ResponseReader
from orbit_lite.rpc.wire.headers import CONTENT_TYPE, is_error_page, read_outcome
from orbit_lite.rpc.wire.metadata import Headers, encode_message

#: Seconds that a response may take to end after its call has ended. Only then can its socket be used again.
LINGER = 1.0
#: The HTTP statuses with which a website answers a POST to a path that serves no calls. 200 is a page for any path.
_WRONG_PATH = "200", "404", "405"


class Poster(Protocol):
    """Sends one POST request at a time: a socket with HTTP/1.1, or JavaScript's `fetch`."""

    peer: Peer
    endpoint: Endpoint

    def is_usable(self) -> bool:
        """Return whether the poster can take a request now."""

    def post(self, head: Headers, body: bytes, flow: ClientFlow) -> None:
        """Send a request with the given gRPC headers, and report the response to `flow`."""

    def set_reading(self, is_reading: bool) -> None:
        """Stop or continue reading the response."""

    def close(self) -> None:
        """Cancel the request, if there is one, and report nothing more."""

    def drop(self) -> None:
        """Like `close`, but without the help of the event loop, which is about to close."""

    def disown(self) -> None:
        """In a forked child, leave the poster to the parent."""


def base_url(endpoint: Endpoint) -> str:
    """Return what stands before a method's path in the URL of a request."""
    return f"{'https' if endpoint.tls else 'http'}://{endpoint.authority}{endpoint.web_prefix}"


def web_request(head: Headers) -> tuple[str, str, Headers]:
    """Return the authority, the method's path and the headers of gRPC-Web for the headers of a gRPC request."""
    native = dict(head)
    codec = native["content-type"].partition("+")[2] or "proto"
    fields = [field for field in head if field[0][0] != ":" and field[0] not in ("te", "content-type")]
    fields += ("content-type", f"{GRPC_WEB}+{codec}"), ("x-grpc-web", "1")
    return native[":authority"], "/" + quote(native[":path"].removeprefix("/")), tuple(fields)


@lru_cache(32)  # a block keeps what was read from it
def _block(fields: Headers) -> HeaderBlock:
    """Return a response's headers or trailers as gRPC has them: without those for browsers and proxies."""
    kept = [field for field in fields if field not in UNBUFFERED and not field[0].startswith("access-control-")]
    return HeaderBlock(tuple([(name, _native(value) if name == "content-type" else value) for name, value in kept]))


def _native(content_type: str) -> str:
    kind, plus, codec = content_type.partition(";")[0].strip().lower().partition("+")
    return CONTENT_TYPE + plus + codec if kind == GRPC_WEB else content_type


def _explained(head: HeaderBlock, endpoint: Endpoint, request: Headers) -> HeaderBlock:
    """Return the headers of an error page with its gRPC status, and with a message that names the request's URL."""
    outcome = read_outcome(head)
    text = f"{outcome.message}, for POST {base_url(endpoint)}{web_request(request)[1]}"
    if dict(head.fields)[":status"] in _WRONG_PATH:
        text += "; check that the server speaks gRPC-Web, and that the address ends with its prefix, such as /rpc"
    status = ("grpc-status", str(outcome.status.value)), ("grpc-message", encode_message(text))
    return HeaderBlock((*status, *head.fields))


class ClientFlow(Flow):
    """Sends the request of one call, and reads its response.

    Args:
        on_done: called once, when the poster is no longer needed. It gets the poster, and whether the response has
            come to its end.
    """

    def __init__(
        self, connection: Connection, head: Headers, poster: Poster, on_done: Callable[[Poster, bool], None]
    ) -> None:
        self.id = id(self)
        self._connection = connection
        self._request = head
        self._pieces: list[bytes | memoryview] = []
        self._poster: Poster | None = poster
        self._on_done = on_done
        self._reader = ResponseReader()
        self._head: HeaderBlock | None = None
        self._linger: asyncio.TimerHandle | None = None
        carrier = Carrier(self, connection.settings, connection.backlog, poster.peer, connection.unpacker)
        #: None once the stream has all of the response, or has failed.
        self.stream: Stream | None = carrier.open()

    # ---------------------------------------------------------------- for the stream

    def send_data(self, entry: object, data: bytes | memoryview, *, end: bool = False, prefix: bytes = b"") -> None:
        self._pieces += prefix, data
        if end and self._poster is not None:  # `fetch` can only send a request in one piece
            body = b"".join(self._pieces)
            self._pieces.clear()
            self._poster.post(self._request, body, self)

    def took(self, size: int) -> None:
        was_full = self.unread > WINDOW
        self.unread -= size
        if was_full and self.unread <= WINDOW and self._poster is not None:
            self._poster.set_reading(True)

    def reset(self, code: int) -> None:
        if self.stream is not None:
            self._finish()

    def release(self, stream: Stream) -> None:
        self.reset(ErrorCode.CANCEL)
        if self._poster is not None and self._linger is None:
            self._linger = stream.loop.call_later(LINGER, self._finish)
        self._connection.release(stream)

    # ---------------------------------------------------------------- for the poster

    def on_head(self, status: int, fields: Headers) -> None:
        """Take the response's status and headers."""
        self._head = _block(((":status", str(status)), *fields))
        if ("grpc-encoding", ZSTD) in self._head.fields:
            self._reader.encoding = ZSTD
        if self.stream is not None and "grpc-status" not in dict(fields):  # else they are trailers if no body follows
            self._pass_head(self.stream, ends=False)

    def on_body(self, data: bytes) -> None:
        """Take a piece of the response's body."""
        if self.stream is not None:
            self._pass_head(self.stream, ends=False)
        stream = self.stream
        if stream is None:
            return
        reader = self._reader
        deliver(self, stream, reader.feed(data))
        if reader.problem is not None:
            self._fail(StreamReset(ErrorCode.PROTOCOL_ERROR, by_peer=False, reason=reader.problem))
        elif reader.trailers is not None and self._head is not None:
            stream.on_headers(_block(reader.trailers) if reader.trailers else HeaderBlock(self._head.fields), ends=True)
            self._let_go()
        elif self.unread > WINDOW and self._poster is not None:
            self._poster.set_reading(False)

    def on_end(self) -> None:
        """Take the end of the response."""
        stream = self.stream
        if stream is not None:
            self._pass_head(stream, ends=True)
            stream.on_data(b"", 0, True)
        self._finish(is_complete=True)

    def on_failure(self, reason: str, *, processed: bool = True) -> None:
        """End the call, because its response cannot come or go on.

        Args:
            processed: False if the server has certainly not run the call.
        """
        self._fail(ConnectionEnded(reason, processed=processed))

    def _pass_head(self, stream: Stream, *, ends: bool) -> None:
        head = self._head
        if stream.head is None and head is not None:
            stream.on_headers(head, ends)
            if stream.receive_ended:  # so does an error page
                if self._poster is not None and "grpc-status" not in dict(head.fields) and is_error_page(head):
                    stream.head = _explained(head, self._poster.endpoint, self._request)
                self._let_go()

    def _fail(self, failure: Ending) -> None:
        if self.stream is not None:
            self.stream.fail(failure)
        self._finish()

    def _let_go(self) -> None:
        self.stream = None
        self.is_closed = True

    def _finish(self, *, is_complete: bool = False) -> None:
        self._let_go()
        if self._linger is not None:
            self._linger.cancel()
        poster = self._poster
        self._poster = None
        if poster is not None:
            self._on_done(poster, is_complete)
