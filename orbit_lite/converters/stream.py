"""A fast path that encodes and decodes the usual messages of an actor stream (MessageProto) directly as bytes.

Most bytes of a MessageProto repeat from call to call: its *route* (source and target) and its *names* (actor and
method). The converters handle each route and each pair of names once, and the results are cached. Only the id and the
JSON text are handled here. A message of any other shape goes through the converters as a whole.

actors.py does the same for `orbit.lite.Actors`. tests/converters/test_stream.py compares this path with the converters.
"""

from __future__ import annotations

from typing import Final

from orbit_lite import codec
from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import FAST
from orbit_lite.codec.wire import Fault, read_int64, read_length, varint
from orbit_lite.converters.messages import InvocationRequestConverter, MessageConverter
from orbit_lite.errors import SerializationError
from orbit_lite.model import (
    AddressableReference,
    Content,
    InfoRequest,
    InvocationReason,
    InvocationRequest,
    InvocationResponse,
    Message,
    NodeId,
    Target,
)
from orbit_lite.model.identifiers import REMEMBERED_ACTORS, actor_caches
from orbit_proto.orbit.shared import InvocationRequestProto, MessageProto

#: The most bytes of a message that Orbit-RS reads on a stream: tonic's default.
ORBIT_RS_LIMIT: Final = 4 << 20
#: The most bytes that `with_id` adds.
ID_SIZE: Final = 11

# Tags: field number and wire type.
_ID, _SOURCE, _TARGET, _CONTENT = 0x08, 0x12, 0x1A, 0x22  # of MessageProto
_REQUEST, _RESPONSE = 0x22, 0x2A  # of MessageContentProto
_REFERENCE, _METHOD, _ARGUMENTS = 0x0A, 0x12, 0x1A  # of InvocationRequestProto
_VALUE = 0x0A  # of InvocationResponseProto
#: The field `content` with an InfoRequest, which completes a route to a message.
_INFO_REQUEST = b"\x22\x02\x12\x00"
_REMEMBERED_ROUTES = 256
_INVOCATION = InvocationReason.INVOCATION
_UNUSUAL = (IndexError, ValueError, Fault, SerializationError)


# ---------------------------------------------------------------- writing


def write_route(source: NodeId | None, target: Target | None) -> bytes:
    """Return the encoded fields `source` and `target` of a MessageProto."""
    return _convert(Message(0, InfoRequest(), source, target)).removesuffix(_INFO_REQUEST)


def write_content(content: Content, attempts: int = 0) -> bytes:
    """Return the encoded fields `content` and `attempts` of a MessageProto. Raises SerializationError, ParseError."""
    if FAST and not attempts:
        try:
            if type(content) is InvocationResponse and content.value:
                return _field(_CONTENT, _field(_RESPONSE, _field(_VALUE, _utf8(content.value))))
            if type(content) is InvocationRequest and content.arguments and content.reason is _INVOCATION:
                names = _write_names(content.reference, content.method)
                return _field(_CONTENT, _field(_REQUEST, names + _field(_ARGUMENTS, _utf8(content.arguments))))
        except (UnicodeError, SerializationError):
            pass  # the converters name the field
    return _convert(Message(0, content, attempts=attempts))


def with_id(message_id: int, fields: bytes) -> bytes:
    """Return a whole encoded MessageProto: its id, followed by its other fields.

    Args:
        fields: the results of `write_route` and `write_content`, joined in this order.
    """
    return b"\x08" + varint(message_id % (1 << 64)) + fields if message_id else fields


def _convert(message: Message) -> bytes:
    return codec.encode(MessageConverter.to_proto(message))


@lru_cache(REMEMBERED_ACTORS)
def _write_names(reference: AddressableReference, method: str) -> bytes:
    return codec.encode(InvocationRequestConverter.to_proto(InvocationRequest(reference, method, "")))


def _utf8(text: str | bytes) -> bytes:
    return (text if isinstance(text, str) else text.decode()).encode()


def _field(tag: int, value: bytes) -> bytes:
    size = len(value)
    return b"%c%c%b" % (tag, size, value) if size < 128 else b"%c%b%b" % (tag, varint(size), value)


# ---------------------------------------------------------------- reading


def read_request(data: bytes) -> tuple[int, InvocationRequest, NodeId | None, Target | None] | None:
    """Decode a MessageProto that holds an actor call which no node has forwarded.

    This is a fast path for the usual byte layout.

    Returns:
        The message's id, the request, the source and the target. None for any other bytes, which the caller must decode
            with `MessageConverter`.
    """
    if not FAST:
        return None
    try:
        message_id, route, start = _open(data, _REQUEST)
        end = _skip_short(data, start, _REFERENCE, _METHOD)
        reference, method = _read_names(data[start:end])
        arguments = data[_enter_last(data, end, _ARGUMENTS) :].decode()
    except _UNUSUAL:
        return None
    return message_id, InvocationRequest(reference, method, arguments), route.source, route.target


def read_response(data: bytes) -> tuple[int, str] | None:
    """Decode a MessageProto that holds the result of a call. This is a fast path for the usual byte layout.

    Returns:
        The message's id and the result's JSON text. None for any other bytes, which the caller must decode with
            `MessageConverter`.
    """
    if not FAST:
        return None
    try:
        message_id, _, start = _open(data, _RESPONSE)
        return message_id, data[_enter_last(data, start, _VALUE) :].decode()
    except _UNUSUAL:
        return None


def _open(data: bytes, kind: int) -> tuple[int, Message, int]:
    """Decode a MessageProto up to the start of the request or response in it.

    Raises ValueError unless the fields are in the usual order: the id, an optional source and target, and the content.

    Args:
        kind: the protobuf tag that the content must have: the tag for a request, or the tag for a response.

    Returns:
        The id, a Message with the source and the target, and the position of the first field of the request or
            response.
    """
    if data[0] != _ID:
        raise ValueError("the id is not the first field")
    message_id = data[1]
    start = 2
    if message_id > 127:
        message_id, start = read_int64(data, start, message_id)
    end = _skip_short(data, start, _SOURCE, _TARGET)
    content = _enter_last(data, end, _CONTENT)
    return message_id, _read_route(data[start:end]), _enter_last(data, content, kind)


def _skip_short(data: bytes, position: int, *tags: int) -> int:
    """Skip the length-delimited protobuf fields with these tags at `position`, and return the position after them.

    The fields must be in the order of `tags`, and any of them may be absent. A field of 128 bytes or more is not
    skipped. Callers use the skipped bytes as cache keys, so this limits the size of those keys.
    """
    for tag in tags:
        if data[position] == tag and data[position + 1] < 128:
            position += 2 + data[position + 1]
    return position


def _enter_last(data: bytes, position: int, tag: int) -> int:
    """Return the position at which the content of the length-delimited field at `position` begins.

    Raises ValueError unless the field has the tag `tag`, and extends exactly to the end of `data`.
    """
    size = data[position + 1]
    start = position + 2
    if size > 127:
        size, start = read_length(data, start, size)
    if data[position] != tag or start + size != len(data):
        raise ValueError("not the expected last field")
    return start


@lru_cache(_REMEMBERED_ROUTES)
def _read_route(route: bytes) -> Message:
    return MessageConverter.from_proto(MessageProto.FromString(route + _INFO_REQUEST))


@lru_cache(REMEMBERED_ACTORS)
def _read_names(names: bytes) -> tuple[AddressableReference, str]:
    request = InvocationRequestConverter.from_proto(InvocationRequestProto.FromString(names))
    return request.reference, request.method


actor_caches.clears += _read_names.cache_clear, _write_names.cache_clear
