"""The events that a connection reports to its user, in the order of the wire."""

from __future__ import annotations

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

# Plain classes with slots, since each call creates two or three: frozen dataclasses would take three times as long.


class HeadersReceived:
    """A header block, except those of interim responses. ends: the peer sends nothing after it."""

    __slots__ = ("block", "ends", "stream")

    def __init__(self, stream: Stream, block: HeaderBlock, ends: bool) -> None:
        self.stream = stream
        self.block = block
        self.ends = ends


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


class RequestsReceived:
    """A run of small, complete requests with the same header block: the stream id and the DATA of each.

    The streams are bare, see `Connection.streams`. The windows have that DATA back already.
    """

    __slots__ = ("head", "run")

    def __init__(self, head: HeaderBlock, run: Run) -> None:
        self.head = head
        self.run = run


class ResponsesReceived:
    """The same for responses, which also have the same trailers. Their streams are closed."""

    __slots__ = ("head", "run", "tail")

    def __init__(self, head: HeaderBlock, run: Run, tail: HeaderBlock) -> None:
        self.head = head
        self.run = run
        self.tail = tail


class DataReceived:
    """DATA. size: the bytes that it takes from the windows, including padding; return them by `Connection.consumed`.

    Windows limit the waiting bytes, not the number of pieces. So join small pieces if you keep them.
    """

    __slots__ = ("data", "ends", "size", "stream")

    def __init__(self, stream: Stream, data: bytes, size: int, ends: bool) -> None:
        self.stream = stream
        self.data = data
        self.size = size
        self.ends = ends


class StreamReset:
    """The stream was reset. fault: the rule that the peer broke, if this side has reset it; None if the peer has."""

    __slots__ = ("code", "fault", "stream")

    def __init__(self, stream: Stream, code: int, fault: str | None = None) -> None:
        self.stream = stream
        self.code = code
        self.fault = fault

    @property
    def by_peer(self) -> bool:
        """Whether the peer has reset it."""
        return self.fault is None


class WindowOpened:
    """A stream whose user waits (`is_blocked`) may send again. None: this may apply to any stream."""

    __slots__ = ("stream",)

    def __init__(self, stream: Stream | None) -> None:
        self.stream = stream


class SettingsReceived:
    """The peer's SETTINGS arrived, the first ones or changes."""

    __slots__ = ()


class PingAcknowledged:
    """One of our PINGs was answered."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data


class GoAwayReceived:
    """The peer accepts no streams above `last_stream_id`. Lower ones continue."""

    __slots__ = ("code", "debug", "last_stream_id")

    def __init__(self, last_stream_id: int, code: int, debug: bytes) -> None:
        self.last_stream_id = last_stream_id
        self.code = code
        self.debug = debug


class ConnectionFailed:
    """The peer broke a rule or was too slow. GOAWAY is in the output; no event follows."""

    __slots__ = ("code", "reason")

    def __init__(self, code: ErrorCode, reason: str) -> None:
        self.code = code
        self.reason = reason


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
