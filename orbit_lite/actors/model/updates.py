"""The values of a subscription to an actor: the topic that a subscriber asks for, and the updates that it gets."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from orbit_lite.model.identifiers import AddressableReference


@dataclass(frozen=True, slots=True)
class Topic:
    """The subject of a subscription: either the result of an actor's read-only method, or the actor's events.

    Attributes:
        method: the read-only method whose result the subscriber follows. Empty for a subscription to events.
        after: where a subscription to events starts. A cursor (a position in the actor's events) starts after that
            position, and "now" starts with the next event. An empty string starts with the oldest stored event.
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
        text: the content as JSON. Depending on `kind`, it is the result of a read-only method, an event, or a draft (a
            value that the actor sends to its subscribers without saving it).
        wire: the encoded message, cached when the first subscriber needs it.
    """

    kind: Kind
    cursor: str = ""
    text: str = ""
    wire: bytes | None = None
