"""Convert messages to protobuf's text format and back. People keep configuration and test data in it.

    order = from_text(Order, 'number: 7 address { city: "Oslo" }')
    print(to_text(order))

Source: https://protobuf.dev/reference/protobuf/textformat-spec/.
"""

from __future__ import annotations

from typing import TypeVar

import betterproto

from orbit_lite.codec._json.messages import Types, known_class
from orbit_lite.codec.text.reader import Reader
from orbit_lite.codec.text.writer import Writer

__all__ = ["from_text", "to_text"]

_M = TypeVar("_M", bound=betterproto.Message)


def to_text(message: betterproto.Message, *, types: Types = known_class, unknown_fields: bool = False) -> str:
    """Return the message in the text format, with one field on each line.

    Args:
        types: returns the class for the full name of a message in an Any.
        unknown_fields: whether to show unknown fields by their numbers. `from_text` refuses such a text.

    Raises:
        EncodeError: the message cannot be encoded, is nested too deeply, or has an invalid extension.
    """
    return Writer(types, unknown_fields=unknown_fields).write(message)


def from_text(cls: type[_M], text: str | bytes, *, types: Types = known_class, ignore_unknown: bool = False) -> _M:
    """Return the message of class `cls` that the text describes.

    The text may have a byte order mark, and lines may end in CRLF. Even with `ignore_unknown`, an Any of an unknown
    type and the Python name of an enum value are refused.

    Args:
        text: the text, or the bytes of a file in UTF-8.
        types: returns the class for the full name of a message in an Any.
        ignore_unknown: whether to skip fields, extensions and enum values that the class lacks.

    Raises:
        TypeError: `text` is something else, such as a path or an open file.
        ParseError: the text is malformed, or does not fit the class. The error gives line and column.
    """
    if not isinstance(text, str | bytes | bytearray):
        raise TypeError(
            f"from_text takes the text as str or bytes, not {type(text).__name__}. "
            "For a file, pass path.read_bytes() or file.read()"
        )
    message: _M = Reader(text, types, ignore_unknown=ignore_unknown).read(cls)
    return message
