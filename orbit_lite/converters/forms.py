"""Conversions for values that a message holds in a field of another type, such as a node id as text."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any, Final, NamedTuple

from orbit_lite.converters.presence import domain, enum_number
from orbit_lite.converters.timestamps import TimestampConverter
from orbit_lite.errors import QUOTE_LIMIT, ConversionError, ParseError, quote
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.actor_text import actor_from_text, actor_to_text

#: Longer durations (in seconds) are capped at this value.
_LONGEST = 1e15


class Form(NamedTuple):
    """A pair of functions that convert one value.

    Attributes:
        write: converts a domain value to the value of a message's field.
        read: converts the field's value back.
    """

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


def to_ms(seconds: float) -> int:
    """Convert seconds to whole milliseconds. A negative duration becomes 0, and a huge duration is capped."""
    return round(min(max(0.0, seconds), _LONGEST) * 1000)


def node_id_from_text(value: str, field: str = "") -> NodeId:
    """Parse a node id in any text form that `NodeId.parse` accepts. Raises ConversionError for the field `field`."""
    if not value:
        raise ConversionError(field, "missing")
    try:
        return NodeId.parse(value)
    except ParseError as error:
        raise ConversionError(field, error.message) from error


def quoted(limit: int = QUOTE_LIMIT) -> Form:
    """Return a conversion that cuts a received text to `limit` characters, and makes it safe for a terminal."""
    return Form(str, partial(quote, limit=limit))


def enum_form(kind: Any, carrier: Any) -> Form:
    """Return the conversion between a Python enum and a protobuf enum with the same numbers.

    Reading an unknown number raises ConversionError.

    Args:
        kind: the Python enum.
        carrier: the protobuf enum.
    """
    members = {member.value: member for member in kind}
    return Form(lambda member: carrier(member.value), lambda number: enum_number({"": number}, "", members))


#: Seconds here, milliseconds on the wire.
MILLISECONDS: Final = Form(to_ms, lambda milliseconds: milliseconds / 1000)
#: A node id as text. Unlike the default form, both raise ParseError. NODE_OR_NONE reads the empty text as None.
NODE: Final = Form(str, NodeId.parse)
NODE_OR_NONE: Final = Form(str, lambda text: NodeId.parse(text) if text else None)

#: The default conversions, by the domain type and the type of the message's field. Each `Converter` adds itself.
FORMS: Final[dict[tuple[Any, Any], Form]] = {
    (AddressableReference, str): Form(actor_to_text, partial(domain, "", actor_from_text)),
    (NodeId, str): Form(str, node_id_from_text),
    (datetime, datetime): Form(TimestampConverter.to_proto, TimestampConverter.from_proto),
    (datetime, int): Form(TimestampConverter.to_unix_ms, TimestampConverter.from_unix_ms),
}
