"""Post requests on a socket, by HTTP/1.1. h11 reads the responses."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import cast

import h11

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import quote
from orbit_lite.rpc.client.web.flow import ClientFlow, web_request
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.sockets import (
    close_without_loop,
    disconnect,
    has_unread,
    last_words,
    peer_of,
    read_buffer,
    tune,
)
from orbit_lite.rpc.wire.grpc_web import MAX_HEADERS
from orbit_lite.rpc.wire.metadata import Headers

#: Seconds for which an idle socket is used again. gunicorn closes it after 2, perhaps while a request is on its way.
#: Then nobody knows whether the call has run.
MAX_IDLE = 1.5
#: Seconds for which a new socket is given to a call even if it has failed. So a server that drops each socket fails
#: calls, and is not dialled without end.
_NEW = 1.0
#: The head of a SETTINGS or GOAWAY frame, with which a server of HTTP/2 begins.
_HTTP2 = re.compile(rb"\0..[\4\7]\0{5}", re.DOTALL)
_ADVICE = "remove grpc-web+ from the address"
#: OpenSSL's words for the alerts by which a server demands a certificate, or refuses the one it got.
_CERTIFICATE_ALERT = re.compile(r"alert[ _].*(certificate|unknown.ca)", re.IGNORECASE)
#: h11 reads a final response without knowing of a request, which is cheaper. An interim response needs a request.
_ANY_POST = h11.Request(method="POST", target="/", headers=[("host", "any")])


@lru_cache(64)
def _request_head(prefix: str, head: Headers) -> bytes:
    """Return a request up to the value of its content-length. Channels and `Metadata` have checked all texts."""
    authority, path, fields = web_request(head)
    lines = "".join([f"{name}: {value}\r\n" for name, value in fields])
    return f"POST {prefix}{path} HTTP/1.1\r\nhost: {authority}\r\n{lines}content-length: ".encode("latin-1")


class Http1Socket(asyncio.BufferedProtocol):
    """A `Poster` on a socket."""

    def __init__(self, endpoint: Endpoint, settings: ConnectionSettings) -> None:
        self.endpoint = endpoint
        self._prefix = endpoint.web_prefix or ""
        self._settings = settings
        self._loop = asyncio.get_running_loop()
        self._buffer = read_buffer(self._loop)
        self._idle_since = self._loop.time()
        self._flow: ClientFlow | None = None
        self._parser: h11.Connection
        self._is_first_read = True  # of the current response
        self._has_received = False
        self._is_writing = False
        #: Why the socket takes no more requests, if so.
        self.problem: str | None = None

    def is_usable(self) -> bool:
        idle = self._loop.time() - self._idle_since
        if not self._has_received and idle < _NEW:
            return True
        return idle < MAX_IDLE and self.problem is None and not has_unread(self._transport)

    def post(self, head: Headers, body: bytes, flow: ClientFlow) -> None:
        if self.problem is not None:
            flow.on_failure(self.problem, processed=False)
            return
        self._flow = flow
        self._transport.write(b"%b%d\r\n\r\n%b" % (_request_head(self._prefix, head), len(body), body))
        self._parser = h11.Connection(h11.CLIENT, MAX_HEADERS)
        self._is_first_read = True

    def set_reading(self, is_reading: bool) -> None:
        if self.problem is not None:
            return
        if is_reading:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    def close(self) -> None:
        self._flow = None
        self._fail("the socket was closed")

    def drop(self) -> None:
        self._flow = None
        self.problem = "its event loop was closed"
        close_without_loop(self._transport)

    def disown(self) -> None:
        self._flow = None
        self.problem = "the socket belongs to the parent process"
        disconnect(self._transport.get_extra_info("socket"))

    # ---------------------------------------------------------------- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(0)
        self.peer = peer_of(transport)
        tune(transport.get_extra_info("socket"), self._settings)

    def pause_writing(self) -> None:
        self._is_writing = True

    def resume_writing(self) -> None:
        self._is_writing = False

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        data = bytes(self._buffer[:nbytes])
        if not self._has_received and _HTTP2.match(data):
            self._fail(f"the peer speaks HTTP/2, not HTTP/1.1; {_ADVICE}", processed=False)
        elif self._flow is None:
            self._fail("the peer has sent data without a request")
        else:
            self._has_received = True
            try:
                self._parse(data)
            except h11.RemoteProtocolError as error:
                self._fail(f"the peer broke the HTTP/1.1 protocol: {quote(str(error))}")

    def eof_received(self) -> None:
        self.connection_lost(None)

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is not None and self._flow is not None:  # a server may refuse a request without reading all of it
            for data in last_words(self._transport, self._buffer):
                self.buffer_updated(len(data))
        elif self._flow is not None:
            with suppress(h11.RemoteProtocolError):
                self._parse(b"")  # this ends a response without a length
        reason = "the peer closed the connection" if exc is None else f"the connection was lost: {exc}"
        tls = self._transport.get_extra_info("ssl_object")
        if self._has_received or tls is None:
            self._fail(reason)
        elif _CERTIFICATE_ALERT.search(reason):  # in TLS 1.3, it comes after the client has finished its handshake
            self._fail(f"cannot connect: {reason}", processed=False)
        else:
            if tls.version() != "TLSv1.2":  # servers on asyncio, such as uvicorn, send no alert
                reason += "; if it demands a client certificate, check the one in `ssl`"
            if tls.selected_alpn_protocol() is None:
                reason += f"; if it speaks only HTTP/2, {_ADVICE}"
            self._fail(reason)

    def _parse(self, data: bytes) -> None:
        if self._is_first_read and not data.startswith(b"HTTP/1.1 200"):
            self._parser.send(_ANY_POST)
        self._is_first_read = False
        self._parser.receive_data(data)
        while (flow := self._flow) is not None:
            event = self._parser.next_event()
            if type(event) is h11.Data:
                flow.on_body(bytes(event.data))
            elif type(event) is h11.Response:
                headers = event.headers.raw_items()
                fields = [(name.decode().lower(), value.decode("latin-1")) for name, value in headers]
                flow.on_head(event.status_code, tuple(fields))
            elif type(event) is h11.EndOfMessage:
                self._flow = None
                self._idle_since = self._loop.time()
                if self._is_writing or self._parser.their_state is not h11.DONE or any(self._parser.trailing_data):
                    self.close()
                self.set_reading(True)
                flow.on_end()
            elif type(event) is not h11.InformationalResponse:
                return

    def _fail(self, reason: str, *, processed: bool = True) -> None:
        if self.problem is None:
            self.problem = reason
            self._transport.abort()
        flow = self._flow
        self._flow = None
        if flow is not None:
            flow.on_failure(reason, processed=processed)
