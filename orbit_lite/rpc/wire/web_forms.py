"""The forms in which a call reaches a server over plain HTTP, and their translation to gRPC and back. Without I/O.

One object translates one call. `head` and `tail` are the headers and trailers of the gRPC response. `head` is empty if
that response has only trailers.

Sources: grpc/doc/PROTOCOL-WEB.md, and https://connectrpc.com/docs/protocol.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from typing import cast

from orbit_lite.errors import Status
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.wire.compression import IDENTITY
from orbit_lite.rpc.wire.details import StatusDetail
from orbit_lite.rpc.wire.framing import PREFIX
from orbit_lite.rpc.wire.grpc_web import COMPRESSED, GRPC_WEB, Base64Reader, trailers_frame
from orbit_lite.rpc.wire.headers import DETAILS, OK_TRAILERS, RESPONSE_HEAD, HttpRefusal, read_outcome
from orbit_lite.rpc.wire.metadata import Headers
from orbit_lite.rpc.wire.timeouts import encode_timeout

#: Most bytes of trailers that are sent as headers. nginx refuses a response with 4 KiB of headers.
MAX_IN_HEAD = 2 * 1024
#: The flag of the frame that ends a stream of Connect.
_END_STREAM = 0x02
#: The HTTP status of a unary call of Connect, by the number of gRPC's status.
_HTTP_STATUS = 200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401
_OF_TRANSPORT = frozenset({":status", "content-type", "content-encoding", "grpc-accept-encoding", "grpc-encoding"})
_NO_METADATA = _OF_TRANSPORT | {"grpc-status", "grpc-message", DETAILS}
_OF_GRPC_WEB = frozenset({"content-type", "x-grpc-web"})
_OF_CONNECT = frozenset(
    {"content-type", "connect-protocol-version", "connect-timeout-ms"}
    | {"content-encoding", "connect-content-encoding", "grpc-encoding"}
    | {"accept-encoding", "connect-accept-encoding", "grpc-accept-encoding"}
)
_OK_FRAME = trailers_frame(OK_TRAILERS)


def _without(names: frozenset[str], fields: Headers) -> Headers:
    return tuple([field for field in fields if field[0] not in names])


class Form:
    """What the forms share. By default a body consists of gRPC's frames, and the trailers are its last frame.

    Args:
        content_type: that of the request, without parameters.
        headers: those of the request.
        max_size: the size limit of the request's messages, in bytes.
    """

    #: The headers that name the compression of the messages, and the compressions that their sender accepts.
    encoding_header = "grpc-encoding"
    accept_header = "grpc-accept-encoding"
    #: Bytes of the request that `feed` has not returned yet.
    buffered = 0

    def __init__(self, content_type: str, headers: dict[str, str], max_size: int) -> None:
        self._content_type = content_type
        self._headers = headers
        self._max_size = max_size

    @classmethod
    def request_fields(cls, fields: Headers, headers: dict[str, str]) -> Headers:
        """Return the request's headers as gRPC has them, except for the content type. Raises HttpRefusal.

        Args:
            headers: the same as `fields`, by name.
        """
        return _without(_OF_GRPC_WEB, fields)

    def feed(self, data: bytes, ends: bool) -> bytes:
        """Return a piece of the request's body as gRPC has it. Raises ValueError."""
        return data

    def response_fields(self, head: Headers) -> Headers:
        """Return the headers of the HTTP response."""
        if head is RESPONSE_HEAD:  # a client needs the accepted compressions only if its own is refused
            return (("content-type", self._content_type),)
        names = {"grpc-encoding": self.encoding_header, "grpc-accept-encoding": self.accept_header}
        compression = [(names[name], value) for name, value in head if name in names]
        return ("content-type", self._content_type), *compression, *_without(_OF_TRANSPORT, head)

    def body(self, data: bytes, tail: Headers) -> bytes:
        """Return a piece of the response's body. `tail` is empty, except for the last piece."""
        return data + self._last_frame(tail) if tail else data

    def whole(self, head: Headers, data: bytes, tail: Headers) -> tuple[int, Headers, bytes]:
        """Return the HTTP status, the headers and the body for a call that has ended before anything was sent."""
        head = head or tuple([field for field in tail if field[0] in _OF_TRANSPORT])
        return 200, self.response_fields(head), self.body(data, tail)

    def _last_frame(self, tail: Headers) -> bytes:
        return _OK_FRAME if tail is OK_TRAILERS else trailers_frame(_without(_OF_TRANSPORT, tail))


class GrpcWeb(Form):
    """Binary gRPC-Web. A call that fails at once has its trailers as headers: only then do retry policies apply."""

    def whole(self, head: Headers, data: bytes, tail: Headers) -> tuple[int, Headers, bytes]:
        if not head and len(self._last_frame(tail)) < MAX_IN_HEAD:
            return 200, self.response_fields(tail), b""
        return super().whole(head, data, tail)


class GrpcWebText(Form):
    """gRPC-Web in base64, the only form in which Google's client for browsers can stream."""

    _reader: Base64Reader | None = None

    def feed(self, data: bytes, ends: bool) -> bytes:
        self._reader = self._reader or Base64Reader()
        return self._reader.feed(data, ends)

    def body(self, data: bytes, tail: Headers) -> bytes:
        return b64encode(super().body(data, tail))


class Connect(Form):
    """What the two forms of Connect share: the headers of a request."""

    @classmethod
    def request_fields(cls, fields: Headers, headers: dict[str, str]) -> Headers:
        if headers.get("connect-protocol-version", "1") != "1":
            raise HttpRefusal(400, "connect-protocol-version must be 1")
        translated = []
        if cls.encoding_header in headers:
            translated.append(("grpc-encoding", headers[cls.encoding_header]))
        if cls.accept_header in headers:
            translated.append(("grpc-accept-encoding", headers[cls.accept_header]))
        timeout = headers.get("connect-timeout-ms")
        if timeout is not None:
            if not re.fullmatch("[0-9]{1,10}", timeout):
                raise HttpRefusal(400, "connect-timeout-ms must have one to ten digits")
            translated.append(("grpc-timeout", encode_timeout(int(timeout) / 1000) if int(timeout) else "0m"))
        return *translated, *_without(_OF_CONNECT, fields)


class ConnectStream(Connect):
    """Connect's form for streams: gRPC's frames, and a last frame with the status as JSON."""

    encoding_header = "connect-content-encoding"
    accept_header = "connect-accept-encoding"

    def _last_frame(self, tail: Headers) -> bytes:
        status, error = _connect_error(tail)
        end: dict[str, object] = {} if status is Status.OK else {"error": error}
        metadata: dict[str, list[str]] = {}
        for name, value in _without(_NO_METADATA, tail):
            metadata.setdefault(name, []).append(value)
        if metadata:
            end["metadata"] = metadata
        block = _dump(end)
        return PREFIX.pack(_END_STREAM, len(block)) + block


class ConnectUnary(Connect):
    """Connect's form for unary calls: a body is the bare message, and the response's headers tell how the call ended.

    So the response cannot begin before the call has ended.
    """

    encoding_header = "content-encoding"
    accept_header = "accept-encoding"
    _has_prefix = False
    _buffer: bytearray | None = None

    def feed(self, data: bytes, ends: bool) -> bytes:
        if self._has_prefix:
            return data
        if self._buffer is None:
            if ends:
                return self._prefix(len(data)) + data
            length = self._headers.get("content-length", "")
            if length.isdecimal() and "transfer-encoding" not in self._headers:
                return self._prefix(int(length)) + data
            self._buffer = bytearray()
        self._buffer += data  # the prefix has to wait for the length, or until the message is known to be too large
        self.buffered = len(self._buffer)
        if not ends and self.buffered <= self._max_size:
            return b""
        framed = self._prefix(self.buffered) + self._buffer
        self._buffer = None
        self.buffered = 0
        return framed

    def _prefix(self, size: int) -> bytes:
        self._has_prefix = True
        is_compressed = size > 0 and self._headers.get(self.encoding_header, IDENTITY) != IDENTITY
        return PREFIX.pack(is_compressed, min(size, 0xFFFFFFFF))

    def whole(self, head: Headers, data: bytes, tail: Headers) -> tuple[int, Headers, bytes]:
        fields = () if head is RESPONSE_HEAD else _without(_OF_TRANSPORT, head)
        if tail is not OK_TRAILERS or not data:
            fields += tuple([(f"trailer-{name}", value) for name, value in _without(_NO_METADATA, tail)])
            status, error = _connect_error(tail)
            if status is Status.OK and not data:  # an empty body would be read as an empty message
                status = Status.INTERNAL
                error = {"code": "internal", "message": "the call has ended with OK but without its reply"}
            if status is not Status.OK:
                return _HTTP_STATUS[status], (("content-type", "application/json"), *fields), _dump(error)
        if data[0] == COMPRESSED:
            fields += ((self.encoding_header, dict(head)["grpc-encoding"]),)
        return 200, (("content-type", self._content_type), *fields), data[PREFIX.size :]


def _dump(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _connect_error(tail: Headers) -> tuple[Status, dict[str, object]]:
    """Return a call's status, and Connect's JSON for it."""
    outcome = read_outcome(HeaderBlock(tail))
    code = "canceled" if outcome.status is Status.CANCELLED else outcome.status.name.lower()
    error: dict[str, object] = {"code": code}
    if outcome.message:
        error["message"] = outcome.message
    if outcome.details:
        error["details"] = [
            {"type": detail.type_name, "value": b64encode(detail.value).decode().rstrip("=")}
            for detail in cast(tuple[StatusDetail, ...], outcome.details)
        ]
    return outcome.status, error


def forms_of(codec: str) -> dict[str, type[Form]]:
    """Return the forms for a codec such as "proto", by content type.

    A browser sends none of these types to another origin without a preflight.
    """
    forms: dict[str, type[Form]] = {
        f"application/{codec}": ConnectUnary,
        f"application/connect+{codec}": ConnectStream,
        f"{GRPC_WEB}+{codec}": GrpcWeb,
        f"{GRPC_WEB}-text+{codec}": GrpcWebText,
    }
    if codec == "proto":
        forms[GRPC_WEB] = GrpcWeb
        forms[f"{GRPC_WEB}-text"] = GrpcWebText
    return forms
