"""Encode and decode actor calls directly as the bytes of `orbit.lite.Actors`' messages, for speed.

Messages stay bytes here, so a node that forwards a call can simply append fields: protobuf takes the last value of a
field that occurs twice. The names of actor and method come first and repeat in each call, so they are encoded once.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

import betterproto

from orbit_lite import codec
from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import FAST
from orbit_lite.actors.model.unknown_fields import join_notes, split_notes
from orbit_lite.codec.plan import raw_state
from orbit_lite.codec.wire import ONE_BYTE, varint
from orbit_lite.converters.presence import domain, enum_number
from orbit_lite.errors import SerializationError
from orbit_lite.model import (
    AddressableReference,
    Attempt,
    Int32Key,
    Int64Key,
    InvocationRequest,
    JsonText,
    Key,
    NodeId,
    NoKey,
    StringKey,
)
from orbit_lite.model.identifiers import REMEMBERED_ACTORS, actor_caches
from orbit_lite.model.messages import PREPARE, WORKFLOW

_ARGUMENTS, _FORWARDS, _CALL_ID, _ATTEMPT, _VALUE = b"\x32", b"\x38", b"\x42", b"\x48", b"\x0a"  # field and wire type
_TYPE, _KEY, _NUMBER, _SHORT_NUMBER, _METHOD = b"\x0a", b"\x12", b"\x18", b"\x20", b"\x2a"
_UNKNOWN_FIELDS = b"\x1a"
_FORWARDS_TAG, _CALL_ID_TAG = _FORWARDS[0], _CALL_ID[0]
#: Finds short arguments: their tag, their length and their bracket.
_ARRAY = re.compile(rb"\x32[\x01-\x7f]\[").search
#: The first byte of a scheduled call's id.
_RECORDED = ord("@")
#: The byte after the key in the id of a step's call. The method must receive that key, so the fast path refuses it.
_OF_STEP = ord("/")
#: For speed: tag and length of a short field, by length. Both are ASCII, so a field of ASCII text is text as a whole.
_SHORT_ARGUMENTS, _SHORT_CALL_ID, _SHORT_VALUE = (
    tuple(tag.decode() + chr(size) for size in range(128)) for tag in (_ARGUMENTS, _CALL_ID, _VALUE)
)
#: The first two bytes of a response that has only a short value, by the length of the whole response.
_SHORT_RESPONSE = (None, None, *(head.encode() for head in _SHORT_VALUE))
_KEYS: dict[str, type[StringKey | Int64Key | Int32Key]] = {
    "key": StringKey,
    "number": Int64Key,
    "short_number": Int32Key,
}
_ATTEMPTS = {attempt.value: attempt for attempt in Attempt}
#: How many pairs of actor and method are cached. Pairs from peers are cached only from messages up to _SHORT bytes.
_REMEMBERED = REMEMBERED_ACTORS
_SHORT = 200
#: The cache of actors and methods, by the bytes that name them at the start of a message.
_KNOWN: dict[bytes, tuple[AddressableReference, str]] = {}


@dataclass(eq=False, repr=False)
class _Call(codec.Message):
    """A variant of InvokeRequest whose `arguments` are kept as UTF-8 bytes, instead of being decoded to a str.

    That saves memory: one character such as an emoji makes Python store a whole str with four bytes per character.
    """

    type: str = betterproto.string_field(1)
    key: str = betterproto.string_field(2, group="id")
    number: int = betterproto.int64_field(3, group="id")
    short_number: int = betterproto.int32_field(4, group="id")
    method: str = betterproto.string_field(5)
    arguments: bytes = betterproto.bytes_field(6)
    forwards: int = betterproto.uint32_field(7)
    call_id: str = betterproto.string_field(8)
    attempt: int = betterproto.uint32_field(9)


# Copies of two messages of orbit.lite. Importing that whole module would take a client longer than its first call.
@dataclass(eq=False, repr=False)
class ActorHome(codec.Message):
    node_id: str = betterproto.string_field(1)
    url: str = betterproto.string_field(2)


@dataclass(eq=False, repr=False)
class InvokeResponse(codec.Message):
    value: str = betterproto.string_field(1)
    home: ActorHome = betterproto.message_field(2)  # noqa: RUF009
    unknown_fields_of_value: str = betterproto.string_field(3)


_Message = TypeVar("_Message")
_decoder_of = lru_cache(codec.decoder_of)


def write_call(reference: AddressableReference, method: str, arguments: JsonText, call_id: str = "") -> bytes:
    """Return the encoded InvokeRequest for a call. Raises SerializationError for text without a UTF-8 form."""
    if FAST and type(arguments) is str and len(arguments) < 128 and len(call_id) < 128:
        fields = f"{_SHORT_ARGUMENTS[len(arguments)]}{arguments}{call_id and _SHORT_CALL_ID[len(call_id)]}{call_id}"
        if fields.isascii():
            return _named(reference, method) + fields.encode()
    call = _named(reference, method) + _field(_ARGUMENTS, arguments)
    return call + _field(_CALL_ID, call_id) if call_id else call


def with_attempt(call: bytes, attempt: Attempt) -> bytes:
    """Return an encoded InvokeRequest with its field `attempt` set.

    In a call that is sent again, that field tells the receiver whether an earlier attempt may have run.
    """
    return call + _ATTEMPT + varint(attempt)


def with_forwards(call: bytes, forwards: int) -> bytes:
    """Return an encoded InvokeRequest with its field `forwards` set: how often nodes have forwarded the call."""
    return call + _FORWARDS + varint(forwards)


def read_call(data: bytes) -> tuple[InvocationRequest, int]:
    """Decode an InvokeRequest. Return the call, and how often nodes have forwarded it. Raises SerializationError."""
    short = read_short(data)
    if short is None:
        return _read_any(data)
    reference, method, arguments, call_id, forwards = short
    return InvocationRequest(reference, method, arguments, call_id=call_id), forwards


def read_short(data: bytes) -> tuple[AddressableReference, str, bytes, str, int] | None:
    """Decode a short InvokeRequest whose actor and method are in the cache. This is the fast path of `read_call`.

    The request begins with the names of the actor and the method. Instead of parsing them, this searches for the first
    bytes that look like the field `arguments`, and looks up all bytes before them in the cache. If the search stops at
    a wrong place, the lookup finds nothing, and the result is None.

    Returns:
        The actor, the method, the arguments, the call's id, and how often nodes have forwarded the call. None if the
            fast path does not apply, which includes the calls that only nodes may make.
    """
    if (found := _ARRAY(data, 0, _SHORT)) is None or (names := _KNOWN.get(data[: (at := found.start())])) is None:
        return None
    try:
        end = at + 2 + data[at + 1]
        arguments, forwards, call_id, left = data[at + 2 : end], 0, "", len(data) - end
        if left and data[end] == _CALL_ID_TAG:
            size = data[end + 1] + 2
            if size > 129 or data[end + 2] == _RECORDED or (size > 34 and data[end + 34] == _OF_STEP):
                return None
            call_id = data[end + 2 : end + size].decode()
            left -= size
        if left:
            forwards = data[-1]
            if left != 2 or data[-2] != _FORWARDS_TAG or forwards > 127:
                return None
    except (IndexError, UnicodeDecodeError):
        return None
    reference, method = names
    return reference, method, arguments, call_id, forwards


def read_request(read: Callable[[bytes], _Message], data: bytes) -> _Message:
    """Decode a request that its handler has got as bytes. Unlike other DecodeErrors, this one blames the caller."""
    try:
        return read(data)
    except codec.DecodeError as error:
        error._is_bug = False
        raise


def _read_any(data: bytes) -> tuple[InvocationRequest, int]:
    state = raw_state(read_request(_decoder_of(_Call), data))  # holds only fields that are set, with the right types
    addressable_type, method = state.get("type", ""), state.get("method", "")
    reference = domain(
        "type", AddressableReference.of, addressable_type, state.get("key") or state.get("number") or _key(state)
    )
    if FAST and len(data) <= _SHORT and method not in (PREPARE, WORKFLOW):
        if len(_KNOWN) >= _REMEMBERED:
            _KNOWN.clear()
        _KNOWN[_named.__wrapped__(reference, method)] = reference, method
    attempt = enum_number(state, "attempt", _ATTEMPTS) if "attempt" in state else Attempt.FIRST
    call = InvocationRequest(
        reference, method, state.get("arguments") or b"[]", call_id=state.get("call_id", ""), attempt=attempt
    )
    return call, state.get("forwards", 0)


def write_result(value: JsonText) -> bytes:
    """Return the encoded InvokeResponse for a result's JSON text."""
    if FAST and type(value) is str and len(value) < 128 and value.isascii():
        return (_SHORT_VALUE[len(value)] + value).encode()
    if isinstance(value, str) and "\t" in value:
        value, notes = split_notes(value)
        if notes:
            return _field(_VALUE, value) + _field(_UNKNOWN_FIELDS, notes)
    return _field(_VALUE, value)


@lru_cache(_REMEMBERED)
def home_field(node_id: NodeId, url: str) -> bytes:
    """Return the encoded field `home` of an InvokeResponse, which names the node that hosts the actor.

    If you append the field to a response, it replaces any earlier `home`.
    """
    return codec.encode(InvokeResponse(home=ActorHome(str(node_id), url)))


def read_result(data: bytes) -> tuple[str, tuple[str, str] | None]:
    """Decode an InvokeResponse. Raises SerializationError.

    Returns:
        The result's JSON text, and the id and URL of the node that hosts the actor, or None if the response has none.
    """
    if FAST and len(data) < 130 and data[:2] == _SHORT_RESPONSE[len(data)] and data.isascii():
        return data[2:].decode(), None  # a short value, and nothing else
    state = raw_state(_decoder_of(InvokeResponse)(data))
    home = state.get("home")
    value = state.get("value", "")
    if notes := state.get("unknown_fields_of_value"):
        value = join_notes(value, notes)
    return value, None if home is None else (home.node_id, home.url)


@lru_cache(_REMEMBERED)
def _named(reference: AddressableReference, method: str) -> bytes:
    key = reference.key
    named = _field(_TYPE, reference.addressable_type)
    if isinstance(key, StringKey):
        named += _field(_KEY, key.key)
    elif isinstance(key, (Int64Key, Int32Key)):
        named += (_NUMBER if isinstance(key, Int64Key) else _SHORT_NUMBER) + varint(key.key % (1 << 64))
    return named + _field(_METHOD, method) if method else named


def _field(tag: bytes, value: JsonText) -> bytes:
    if isinstance(value, str):
        try:
            value = value.encode()
        except UnicodeEncodeError as error:
            raise SerializationError("text with a lone surrogate") from error
    size = len(value)
    return tag + (ONE_BYTE[size] if size < 128 else varint(size)) + value


def _key(state: Mapping[str, Any]) -> Key:
    for name, make in _KEYS.items():
        if name in state:
            return domain(name, make, state[name])
    return NoKey()


actor_caches.clears += _KNOWN.clear, _named.cache_clear
