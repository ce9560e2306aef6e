"""What one connection has in the ready queue of an overloaded server, and how far the server reads it. Without I/O.

A connection joins the queue when it has read a part of an ordinary call. Its events are held until its visit, so its
calls keep their order. Critical calls do not make a connection join.

While only one call waits, the server reads on. So it sees whether that caller has left, and it knows the call's whole
wait. From the second call on, further requests stay with their sender.
The client's time limits, such as `receive_timeout` and keepalive, restart when the connection leaves the queue.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any

from orbit_lite.http2.connection import Connection as Http2
from orbit_lite.http2.events import DataReceived, Event, RequestReceived, RequestsReceived
from orbit_lite.http2.reading import FrameReader
from orbit_lite.rpc.wire.overload import is_critical

#: The bytes after which a connection in the ready queue is no longer read.
_MOST_HELD = 64 * 1024


def first_ordinary_method(events: Iterable[Event], calls: Mapping[int, Any]) -> str | None:
    """Return the path of the first call that is not critical, among those whose requests or messages have arrived.

    Args:
        calls: the connection's open calls, by stream id. Each has the headers of its request as `head`.
    """
    for event in events:
        head = None
        if isinstance(event, RequestReceived):
            head = event.block
        elif isinstance(event, RequestsReceived):
            head = event.head
        elif isinstance(event, DataReceived) and event.stream.id in calls:
            head = calls[event.stream.id].head
        if head is not None and not is_critical(head.fields):
            return dict(head.fields).get(":path", "")
    return None


def _opened_ids(events: Iterable[Event]) -> Iterator[int]:
    """Yield the ids of the streams that the events open."""
    for event in events:
        if isinstance(event, RequestReceived):
            yield event.stream.id
        elif isinstance(event, RequestsReceived):
            yield from (stream_id for stream_id, _ in event.run)


@dataclass(slots=True, eq=False, repr=False)
class Ticket:
    """The state of one connection in the queue. Times are those of the event loop.

    Attributes:
        held: the events that wait for the connection's visit. None unless it is in the queue.
        size: the bytes that it has read since it joined the queue.
        arrivals: when the request of each waiting call was read, by stream id. A cancelled call has no entry.
        has_lone_call: whether it is in the queue, and no second call waits on it.
        is_visited: whether its visit is under way.
        path: the method for which it has last joined the queue.
        is_busy: whether its last visit was long. None before its first visit.
        left_at: when it has last left the queue.
    """

    held: list[Event] | None = None
    size: int = 0
    arrivals: dict[int, float] = field(default_factory=dict)
    has_lone_call: bool = False
    is_visited: bool = False
    path: str = ""
    is_busy: bool | None = None
    left_at: float = -inf

    @property
    def last_served_id(self) -> int | None:
        """The stream id before the first request that is held, for a GOAWAY. None if no request is held."""
        first = next(_opened_ids(self.held or ()), None)
        return None if first is None else max(0, first - 2)

    def hold(self, events: list[Event], size: int, read_at: float, reader: FrameReader) -> None:
        """Keep the events that `reader` has just parsed. The connection is then in the queue.

        Args:
            size: the new bytes. It is 0 for frames that the parser had postponed.
            read_at: when the events' bytes were read from the socket.
        """
        if self.held is None:
            self.held = []
        self.held += events
        self.size += size
        self.arrivals.update(dict.fromkeys(_opened_ids(events), read_at))
        open_streams = reader.connection.streams
        self.arrivals = {stream_id: at for stream_id, at in self.arrivals.items() if stream_id in open_streams}
        self.has_lone_call = len(self.arrivals) <= 1 and not reader.has_more

    def may_read_on(self, h2: Http2) -> bool:
        """Return whether the server reads more of the connection before its visit."""
        # A cancelled call counts against this limit until the visit, so a further request would be refused.
        has_free_stream = h2.held < h2.config.max_concurrent_streams
        return self.has_lone_call and self.size <= _MOST_HELD and has_free_stream

    def take_held(self) -> list[Event]:
        """Return the held events, and hold none. The connection stays in the queue."""
        events = self.held or []
        self.held = []
        return events

    def leave(self, now: float) -> None:
        """Leave the queue, and drop the events that are still held."""
        self.held = None
        self.size = 0
        self.arrivals.clear()
        self.has_lone_call = False
        self.left_at = now


#: Shared by the connections that have never met the queue. Nothing may change it.
NEVER_QUEUED = Ticket()
