"""Lets messages whose classes come from a schema, such as protobuf's, be arguments, results and states of actors.

The actor system knows no schema language. `orbit_lite._client` registers the codec for protobuf's messages here.
"""

from __future__ import annotations

from typing import Any, Protocol

from orbit_lite.model import Json

__all__ = ["MessageCodec", "codec_of", "message_codecs"]


class MessageCodec(Protocol):
    """Writes and reads the messages of one schema language. All methods but `knows` may raise OrbitError."""

    def knows(self, cls: Any) -> bool:
        """Return whether this codec handles the class."""
        ...

    def to_json(self, message: Any) -> Json:
        """Return the message as JSON."""
        ...

    def from_json(self, cls: Any, value: Json) -> Any:
        """Parse JSON as a message of this class."""
        ...

    def encode(self, message: Any) -> bytes:
        """Return the message's bytes, the same for equal messages."""
        ...

    def decode(self, cls: Any, data: bytes) -> Any:
        """Decode bytes as a message of this class."""
        ...


#: All known codecs.
message_codecs: list[MessageCodec] = []


def codec_of(cls: Any) -> MessageCodec | None:
    """Return the codec for this class, or None if it is not a message class."""
    return next((codec for codec in message_codecs if codec.knows(cls)), None)
