"""The forms in which values travel in fields of another type, such as a node id as text."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any, Final, NamedTuple

from orbit_lite.converters.presence import domain, enum_number
from orbit_lite.converters.timestamps import TimestampConverter
from orbit_lite.errors import QUOTE_LIMIT, ConversionError, ParseError, quote
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model._actor_text import actor_from_text, actor_to_text

#: Longer durations (in seconds) are capped at this value.
_LONGEST = 1e15


class Form(NamedTuple):
    """Converts a value for a field of a message, and back."""

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


def to_ms(seconds: float) -> int:
    """Return whole milliseconds, within the range of the message's field."""
    return round(min(max(0.0, seconds), _LONGEST) * 1000)


def node_id_from_text(value: str, field: str = "") -> NodeId:
    """Read any form that peers send, see `NodeId.parse`; errors name `field`."""
    if not value:
        raise ConversionError(field, "missing")
    try:
        return NodeId.parse(value)
    except ParseError as error:
        raise ConversionError(field, error.message) from error


def quoted(limit: int = QUOTE_LIMIT) -> Form:
    """Return the form of a text that is cut, and made safe for a terminal, when it is read."""
    return Form(str, partial(quote, limit=limit))


def enum_form(kind: Any, carrier: Any) -> Form:
    """Return the form of an enum whose values are the numbers of `carrier`. An unknown number is an error."""
    members = {member.value: member for member in kind}
    return Form(lambda member: carrier(member.value), lambda number: enum_number({"": number}, "", members))


#: Seconds here, milliseconds on the wire.
MILLISECONDS: Final = Form(to_ms, lambda milliseconds: milliseconds / 1000)
#: A node id as text. Unlike the default form, these raise ParseError. In the second, the empty text stands for None.
NODE: Final = Form(str, NodeId.parse)
NODE_OR_NONE: Final = Form(str, lambda text: NodeId.parse(text) if text else None)

#: The types of a value and of a message's field → their default form. Each `Converter` adds its own.
FORMS: Final[dict[tuple[Any, Any], Form]] = {
    (AddressableReference, str): Form(actor_to_text, partial(domain, "", actor_from_text)),
    (NodeId, str): Form(str, node_id_from_text),
    (datetime, datetime): Form(TimestampConverter.to_proto, TimestampConverter.from_proto),
    (datetime, int): Form(TimestampConverter.to_unix_ms, TimestampConverter.from_unix_ms),
}
