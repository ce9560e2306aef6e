"""Keep programs working that use an earlier release's `Connection`, which also received, and had no `FrameReader`.

That connection had an object for each stream, and an event for each header block and each piece of DATA.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from orbit_lite.errors import ConfigurationError
from orbit_lite.http2 import Connection, Fields, FrameReader
from orbit_lite.http2.events import (
    DataReceived,
    Event,
    HeadersReceived,
    RequestReceived,
    RequestsReceived,
    ResponsesReceived,
)
from orbit_lite.http2.streams import Stream, closed


class OutOfRange(ConfigurationError, ValueError):
    """A setting of Http2Config is invalid. Programs may catch this as ConfigurationError or as ValueError."""


class _Head(HeadersReceived):
    """The event for a received header block, as earlier releases reported it.

    Attributes:
        opens: whether the block is a request, which opens its stream.
    """

    __slots__ = ("opens",)

    def __init__(self, stream: Stream, block: Any, ends: bool, *, opens: bool = False) -> None:
        super().__init__(stream, block, ends)
        self.opens = opens


class _Receiving(Connection):
    """The class that a connection gets once a program calls the deprecated method `receive` on it.

    As in earlier releases, its methods take and return Stream objects instead of stream ids.
    """

    __slots__ = ()

    def open_whole(self, fields: Fields, data: bytes) -> Any:
        number = super().open_whole(fields, data)
        return None if number is None else self.find(number)

    def reply(self, stream: Any, head: Fields, data: bytes, tail: Fields) -> bool:
        return super().reply(getattr(stream, "id", stream), head, data, tail)

    def release(self, stream: Any) -> bool:
        return super().release(getattr(stream, "id", stream))


def reader(self: Connection) -> FrameReader:
    if not isinstance(self, _Receiving):
        self.__class__ = _Receiving
        self._reader = FrameReader(self)  # type: ignore[attr-defined]
    return self._reader  # type: ignore[attr-defined, no-any-return]


def receive(self: Connection, data: bytes | memoryview, now: float) -> list[Event]:
    """Parse received bytes, and return the resulting events in the form that earlier releases used.

    In that form, each header block and each piece of DATA has its own event.
    """
    before = dict(self.streams)
    return [single for event in reader(self).receive(data, now) for single in _singly(self, event, before)]


def _singly(connection: Connection, event: Event, before: Mapping[int, Stream | None]) -> Iterator[Event]:
    """Split an event that combines several frames into one event for each header block and each piece of DATA.

    Args:
        before: the streams that were open before the event, by id.
    """
    if isinstance(event, RequestsReceived):
        for number, data in event.run:
            stream = connection.find(number) or closed(number)
            yield from (_Head(stream, event.head, False, opens=True), DataReceived(stream, data, 0, True))
    elif isinstance(event, ResponsesReceived):
        for number, data in event.run:
            stream = before.get(number) or closed(number)
            yield from (_Head(stream, event.head, False), DataReceived(stream, data, 0, False))
            yield _Head(stream, event.tail, True)
    elif isinstance(event, RequestReceived):
        yield _Head(event.stream, event.block, event.ends and not event.data, opens=True)
        if event.data:
            yield DataReceived(event.stream, event.data, event.size, event.ends)
    elif isinstance(event, HeadersReceived):
        yield _Head(event.stream, event.block, event.ends)
    else:
        yield event
