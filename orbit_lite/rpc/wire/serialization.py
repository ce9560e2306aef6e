"""Convert messages to bytes and back, so that the rest of rpc knows no message type.

betterproto classes go through the library's codec. Other classes convert themselves by `SerializeToString` and
`FromString`, like those of google.protobuf. The class `bytes` stands for messages of any type that stay encoded: nodes
use it to forward messages.

A request's class from betterproto's own plugin counts as another type if it has a field that the method's type lacks. A
stub of that plugin does not know the type of a single request, and cannot check it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import betterproto
import grpclib.const  # noqa: F401  # first, as in betterproto, or two importing threads can deadlock
from grpclib.exceptions import GRPCError

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.kinds import wrong_kind
from orbit_lite.codec import binary
from orbit_lite.codec.plan import names_apart
from orbit_lite.errors import SerializationError


class Coded(NamedTuple):
    """Takes the place of a message class when a user's functions convert the messages.

    Attributes:
        write: converts a message to bytes.
        read: converts bytes to a message.
        arguments: further arguments for both functions, after the message or its bytes.
    """

    write: Callable[..., bytes]
    read: Callable[..., object]
    arguments: tuple[object, ...] = ()

    def convert(self, function: Callable[..., Any], given: object) -> Any:
        try:
            return function(given, *self.arguments)
        except GRPCError:  # a codec that validates chooses the status
            raise
        except Exception as error:  # a user's function may raise anything
            raise SerializationError(f"the codec has failed: {type(error).__name__}: {error}") from error


class Encoded:
    """A request that was encoded when the program handed it over. A call takes it in place of the message.

    Attributes:
        data: the message's bytes.
        message: the program's object, for code that has asked to see it. None if no such code exists.
    """

    __slots__ = ("data", "message")

    def __init__(self, data: bytes, message: object = None) -> None:
        self.data = data
        self.message = message


def encode_now(message: object, message_type: type) -> object:
    """Return a message as `Encoded`. If that fails, return the message itself, so that its call raises the error."""
    if type(message) is Encoded:
        return message
    try:
        return Encoded(encoder(message_type)(message), message)
    except SerializationError:
        return message


def encode(message: object, message_type: type) -> bytes:
    """Return the message's bytes. Raises SerializationError."""
    return encoder(message_type)(message)


def _same_bytes(message: object) -> bytes:
    if not isinstance(message, bytes):
        raise SerializationError(f"message must be bytes, not {type(message).__name__}")
    return message


@lru_cache(maxsize=4096)
def encoder(message_type: type | Coded) -> Callable[[object], bytes]:
    """Return a function that encodes messages of one type. It raises SerializationError if it cannot."""
    if isinstance(message_type, Coded):
        return partial(message_type.convert, message_type.write)
    if issubclass(message_type, betterproto.Message):
        return binary.encoder_of(message_type)
    if message_type is bytes:
        return _same_bytes

    def serialize(message: object) -> bytes:
        if not isinstance(message, message_type):
            expected, found = names_apart(message_type, type(message))
            raise SerializationError(f"message must be {expected}, not {found}")
        try:
            data: bytes = message.SerializeToString()  # type: ignore[attr-defined]  # a missing method is caught below
        except Exception as error:  # a foreign class may raise anything
            if not hasattr(message_type, "SerializeToString"):
                raise SerializationError(str(wrong_kind("request or reply", message, "a protobuf message"))) from None
            raise SerializationError(f"{message_type.__name__} cannot be written: {error}") from error
        return data

    return serialize


@lru_cache(maxsize=4096)
def decoder(message_type: type | Coded) -> Callable[[bytes], object]:
    """Return a function that decodes messages of one type. It raises SerializationError for invalid bytes."""
    if isinstance(message_type, Coded):
        return partial(message_type.convert, message_type.read)
    if issubclass(message_type, betterproto.Message):
        return binary.decoder_of(message_type)
    if message_type is bytes:
        return bytes
    name, from_string = message_type.__name__, message_type.FromString  # type: ignore[attr-defined]

    def read(data: bytes) -> object:
        try:
            message: object = from_string(data)
        except Exception as error:  # each library has its own exceptions
            raise SerializationError(f"{name} cannot be read: {error}") from error
        return message

    return read
