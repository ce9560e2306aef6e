"""What subscribers ask for, and what they get."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from orbit_lite.model.identifiers import AddressableReference


@dataclass(frozen=True, slots=True)
class Topic:
    """What a subscriber asks for: the result of a read-only method, or without a method the events.

    after: a cursor, "now", or empty for the oldest event that is kept.
    """

    actor: AddressableReference
    method: str = ""
    arguments: str = "[]"
    after: str = ""
    with_drafts: bool = False


class Kind(Enum):
    """What an update carries. BEGIN carries nothing: a subscription to events stands."""

    BEGIN = ""
    VALUE = "value"
    EVENT = "event"
    DRAFT = "draft"


@dataclass(slots=True)
class Update:
    """One message, which all subscribers share. text: JSON. wire: its bytes, once one of them has needed those."""

    kind: Kind
    cursor: str = ""
    text: str = ""
    wire: bytes | None = None
