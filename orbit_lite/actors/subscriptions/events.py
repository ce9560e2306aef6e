"""Stores an actor's published events as rows, and defines the cursors with which a subscriber resumes.

A cursor is "17-a1b2c3d4e5f6": the number of an event and a random tag. Numbers repeat after a deletion or a restore,
but tags do not. Each row also has the cursor of the event before it, so a reader notices every gap. If the event has a
*stamp*, which describes the class that wrote it, the tag ends with the stamp. So the stamp reaches subscribers through
the nodes of every release.

    key       the event's number, from 1
    row       `1 PREVIOUS CURSOR JSON`
    header    `1 DROPPED CURSOR`: how many events were dropped, and the cursor of the newest event

The leading 1 is the version of this format.
"""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Final, NamedTuple

from orbit_lite.actors.model.limits import LARGEST_EVENT
from orbit_lite.actors.values.changes.stamps import BLANK, cut
from orbit_lite.actors.values.record import hidden_stamp, with_stamp
from orbit_lite.errors import ClusterError, InvocationFailed, ParseError, quote
from orbit_lite.model import JsonText
from orbit_lite.model.rows import SpaceChange

#: The name of the space of rows that holds the events. No collection can have such a name.
EVENTS: Final = "published events"
#: The cursor before an actor's first event, and what subscribers say for the cursor of the newest one.
START: Final = "0"
NOW: Final = "now"

_LONGEST_TAG = 32
CURSOR = re.compile(rf"0|[1-9][0-9]{{0,17}}-[0-9a-zA-Z_-]{{1,{_LONGEST_TAG}}}")
#: Old events are dropped in batches: the number of kept events, divided by this.
_BATCHES = 16
#: Begins each stored event, and the header of their space.
_VERSION = 1


class Event(NamedTuple):
    """One saved event of an actor.

    Attributes:
        previous: the cursor of the event before this one.
        cursor: this event's cursor.
        text: the event's value, as JSON.
    """

    previous: str
    cursor: str
    text: str

    @classmethod
    def of(cls, row: bytes | None) -> Event:
        """Parse an event from its saved row. Raises ClusterError if a newer release has saved it."""
        return cls(*_fields(row or b"", 3))


class Head(NamedTuple):
    """The header of an actor's saved events, which says where they begin and end.

    Attributes:
        dropped: how many of the oldest events are no longer kept.
        cursor: the cursor of the newest event.
    """

    dropped: int = 0
    cursor: str = START

    @classmethod
    def of(cls, header: bytes | None) -> Head:
        """Parse the saved header of an actor's events. Raises ClusterError if a newer release has saved it."""
        if not header:
            return cls()
        dropped, cursor = _fields(header, 2)
        return cls(int(dropped), cursor)

    def append(self, text: str, tag: str, keep: int) -> SpaceChange:
        """Return the change of rows that adds an event, and drops old events in batches.

        Args:
            text: the event, as JSON.
            tag: the part of the event's cursor after its number.
            keep: how many of the newest events are kept at least.

        Raises:
            InvocationFailed: the event is too large.
        """
        if (size := len(data := text.encode())) > LARGEST_EVENT:
            raise InvocationFailed.because(f"{size:,} bytes in an event are past the limit of {LARGEST_EVENT:,}")
        number, batch = number_of(self.cursor) + 1, max(1, keep // _BATCHES)
        cursor, dropped = f"{number}-{tag}", max(self.dropped, (number - keep) // batch * batch)
        row = f"{_VERSION} {self.cursor} {cursor} ".encode() + data
        floor = key_after(dropped) if dropped > self.dropped or number == 1 else b""  # a floor turns off the row count
        return SpaceChange({key_after(number - 1): row}, floor=floor, header=f"{_VERSION} {dropped} {cursor}".encode())


def _fields(data: bytes, count: int) -> list[str]:
    version, *fields = data.decode().split(" ", count)
    if version != str(_VERSION):
        raise ClusterError("a newer release has saved the actor's events: update the node", retryable=True)
    return fields


def stamped(text: str, random: str, stamp: str) -> tuple[str, str]:
    """Attach a stamp to an event. A stamp is a text that says which version of the event's class wrote the event.

    An event's cursor consists of the event's number and a *tag*. The stamp is normally appended to that tag. If the
    stamp is too long for that, it is embedded in the event's JSON text instead.

    Args:
        text: the event, as JSON.
        random: 12 random hex digits, from which the tag is made.

    Returns:
        The event's JSON text, and the tag.
    """
    if stamp in ("", BLANK):
        return text, random
    tag = cut(f"{b64encode(bytes.fromhex(random), b'ab').decode()}-{stamp}", _LONGEST_TAG)
    return with_stamp(text.encode(), stamp).decode() if tag.endswith(BLANK) else text, tag


def stamp_in(cursor: str, text: JsonText) -> str:
    """Return an event's stamp, the text that says which version of the event's class wrote the event.

    The stamp is part of the event's cursor, or else is embedded in its JSON text; see `stamped`.
    """
    return (cursor.endswith(BLANK) and hidden_stamp(text)) or "".join(cursor.split("-", 2)[2:]) or BLANK


def key_after(number: int) -> bytes:
    """Return the row key of the event that follows the event with this number."""
    return (number + 1).to_bytes(8)


def number_of(cursor: str) -> int:
    """Return the number of the event that a valid cursor names, or 0 for the cursor before the first event."""
    return int(cursor.partition("-")[0])


def check_cursor(after: object) -> str:
    """Return a subscriber's `after` argument if it is a cursor, "now" or empty. Otherwise raise ParseError."""
    if not isinstance(after, str) or not (after in ("", NOW) or CURSOR.fullmatch(after)):
        raise ParseError(f'after={quote(repr(after))}: must be a cursor that the actor has sent, or "now"')
    return after
