"""Let actors use protobuf messages as arguments, results and states."""

from __future__ import annotations

from typing import Any

import betterproto

from orbit_lite import codec
from orbit_lite.codec._json.messages import known_class
from orbit_lite.codec._json.reader import Reader
from orbit_lite.codec._json.writer import Writer
from orbit_lite.errors import SerializationError
from orbit_lite.model import Json


def new_writer() -> Writer:
    """Return a writer of the JSON that actors send and save."""
    # No extensions: a node without their module would refuse their names. They travel as unknown fields instead.
    # Release 0.14.0 refuses the mask `*` as well. Actors send and save such a mask in a form of its own.
    return Writer(False, known_class, plain_masks=True)


class ProtobufCodec:
    """Converts betterproto messages to and from canonical JSON and the binary form."""

    def knows(self, cls: Any) -> bool:
        """Return whether `cls` is a betterproto message class, which this codec can convert."""
        return isinstance(cls, type) and issubclass(cls, betterproto.Message)

    def to_json(self, message: Any) -> Json:
        """Return the message as JSON. Raises SerializationError."""
        if not isinstance(message, betterproto.Message):
            raise SerializationError(f"{type(message).__name__} is not a protobuf message")
        value: Json = new_writer().write(message)
        return value

    def from_json(self, cls: Any, value: Json) -> Any:
        """Return the message of this class that the JSON stands for. Raises SerializationError."""
        return Reader(complete=False).read(cls, value)  # earlier classes omitted a required field that was zero

    def encode(self, message: Any) -> bytes:
        """Return the message's bytes. Raises SerializationError."""
        return codec.encode(message)

    def decode(self, cls: Any, data: bytes) -> Any:
        """Return the message of this class that the bytes stand for. Raises SerializationError."""
        return codec.decode(cls, data)
