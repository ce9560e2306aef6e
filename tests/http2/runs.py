"""Lets tests ignore whether the reader has reported calls in a run or one by one."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.http2.events import (
    DataReceived,
    Event,
    HeadersReceived,
    RequestReceived,
    RequestsReceived,
    ResponsesReceived,
)


def one_by_one(events: Iterable[Event]) -> list[Event]:
    """Return the events, with each run replaced by the events of its calls."""
    single: list[Event] = []
    for event in events:
        if isinstance(event, RequestsReceived):
            single += [RequestReceived(stream, event.head, data, True) for stream, data in event.run]
        elif isinstance(event, ResponsesReceived):
            for stream, data in event.run:
                single.append(HeadersReceived(stream, event.head, False))
                single.append(DataReceived(stream, data, 0, False))
                single.append(HeadersReceived(stream, event.tail, True))
        else:
            single.append(event)
    return single
