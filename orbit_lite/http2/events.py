"""The events that a connection reports to its user, in the order of the wire."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.http2.streams import Stream

__all__ = [
    "ConnectionFailed",
    "DataReceived",
    "Event",
    "GoAwayReceived",
    "HeadersReceived",
    "PingAcknowledged",
    "RequestReceived",
    "RequestsReceived",
    "ResponsesReceived",
    "Run",
    "SettingsReceived",
    "StreamReset",
    "WindowOpened",
]

Run: TypeAlias = list[tuple[int, bytes]]

# They are not frozen, since each call creates two or three: frozen dataclasses would take three times as long.


@dataclass(slots=True, eq=False, repr=False)
class HeadersReceived:
    """A header block, except those of interim responses. ends: the peer sends nothing after it."""

    stream: Stream
    block: HeaderBlock
    ends: bool


class RequestReceived(HeadersReceived):
    """The header block of a request, which opens a stream, with the DATA that arrived in the same read.

    size: as in DataReceived; 0 for a small complete request, whose DATA is back in the windows already.
    """

    __slots__ = ("data", "size")

    def __init__(self, stream: Stream, block: HeaderBlock, data: bytes, ends: bool) -> None:
        self.stream = stream  # set here, since calling the parent's __init__ would double the time
        self.block = block
        self.ends = ends
        self.data = data
        self.size = 0


@dataclass(slots=True, eq=False, repr=False)
class RequestsReceived:
    """A run of small, complete requests with the same header block: the stream id and the DATA of each.

    The streams are bare, see `Connection.streams`. The windows have that DATA back already.
    """

    head: HeaderBlock
    run: Run


@dataclass(slots=True, eq=False, repr=False)
class ResponsesReceived:
    """The same for responses, which also have the same trailers. Their streams are closed."""

    head: HeaderBlock
    run: Run
    tail: HeaderBlock


@dataclass(slots=True, eq=False, repr=False)
class DataReceived:
    """DATA. size: the bytes that it takes from the windows, including padding; return them by `Connection.consumed`.

    Windows limit the waiting bytes, not the number of pieces. So join small pieces if you keep them.
    """

    stream: Stream
    data: bytes
    size: int
    ends: bool


@dataclass(slots=True, eq=False, repr=False)
class StreamReset:
    """The stream was reset. fault: the rule that the peer broke, if this side has reset it; None if the peer has."""

    stream: Stream
    code: int
    fault: str | None = None

    @property
    def by_peer(self) -> bool:
        """Whether the peer has reset it."""
        return self.fault is None


@dataclass(slots=True, eq=False, repr=False)
class WindowOpened:
    """A stream whose user waits (`is_blocked`) may send again. None: this may apply to any stream."""

    stream: Stream | None


class SettingsReceived:
    """The peer's SETTINGS arrived, the first ones or changes."""

    __slots__ = ()


@dataclass(slots=True, eq=False, repr=False)
class PingAcknowledged:
    """One of our PINGs was answered."""

    data: bytes


@dataclass(slots=True, eq=False, repr=False)
class GoAwayReceived:
    """The peer accepts no streams above `last_stream_id`. Lower ones continue."""

    last_stream_id: int
    code: int
    debug: bytes


@dataclass(slots=True, eq=False, repr=False)
class ConnectionFailed:
    """The peer broke a rule or was too slow. GOAWAY is in the output; no event follows."""

    code: ErrorCode
    reason: str


Event: TypeAlias = (
    HeadersReceived
    | DataReceived
    | RequestReceived
    | RequestsReceived
    | ResponsesReceived
    | StreamReset
    | WindowOpened
    | SettingsReceived
    | PingAcknowledged
    | GoAwayReceived
    | ConnectionFailed
)
