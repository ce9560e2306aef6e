"""The values of a subscription to an actor: the topic that a subscriber asks for, and the updates that it gets."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from orbit_lite.model.identifiers import AddressableReference


@dataclass(frozen=True, slots=True)
class Topic:
    """What a subscriber follows: the result of an actor's read-only method, or the actor's events if `method` is empty.

    Attributes:
        after: where the events begin: a cursor, "now", or empty for the oldest event that is kept.
    """

    actor: AddressableReference
    method: str = ""
    arguments: str = "[]"
    after: str = ""
    with_drafts: bool = False


class Kind(Enum):
    """The kind of an update to a subscriber.

    BEGIN has no content: it confirms that a subscription to events is open.
    """

    BEGIN = ""
    VALUE = "value"
    EVENT = "event"
    DRAFT = "draft"


@dataclass(slots=True)
class Update:
    """One message to the subscribers of an actor. All subscribers share the same object.

    Attributes:
        text: the value, event or draft, as JSON.
        wire: the encoded message, cached when the first subscriber needs it.
    """

    kind: Kind
    cursor: str = ""
    text: str = ""
    wire: bytes | None = None
