"""Fast path: read a run of unary requests or responses, each in one step, if its two or three frames arrived together.

`FrameReader` looks at each frame. This path skips none of its checks: remembered header blocks have passed them before,
and everything unusual is left to `FrameReader`. The calls of a run have equal header blocks, so one `unpack` reads a
HEADERS frame and the head of its DATA. tests/http2/test_whole.py compares both ways.

Both functions take `HeaderDecoder.recall`, the bytes, and the start and end of a HEADERS frame whose only flag is
END_HEADERS. They begin no call at or after `until`, and return where they stopped.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Any

from orbit_lite.fast import FAST
from orbit_lite.http2.connection import LAST_STREAM_ID, Connection
from orbit_lite.http2.events import Event, RequestsReceived, ResponsesReceived, Run
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.http2.frames import DATA, END_HEADERS, END_STREAM, HEAD, HEADERS
from orbit_lite.http2.streams import Stream

__all__ = ["read_requests", "read_responses"]

Recall = Callable[[bytes], HeaderBlock | None]

#: Most bytes of DATA.
_WHOLE = 16 * 1024 if FAST else 0
_LAST_HEADERS = END_HEADERS | END_STREAM
#: Type and flags of a frame, as one number.
_DATA, _LAST_DATA = DATA << 8, DATA << 8 | END_STREAM
_read_head = HEAD.unpack_from


@lru_cache(256)
def _opening_reader(block_size: int) -> Callable[[bytes, int], tuple[Any, ...]]:
    """Return a function that reads a HEADERS frame and the head of the next frame.

    Its values: length, type and flags as bytes; stream id; block. Of the next frame: the length's first byte, and its
    other two; type and flags; stream id.
    """
    return Struct(f">5sI{block_size}sBHHI").unpack_from


@lru_cache(256)
def _closing_reader(block_size: int) -> Callable[[bytes, int], tuple[Any, ...]]:
    """Return a function that reads only a HEADERS frame."""
    return Struct(f">5sI{block_size}s").unpack_from


def read_requests(
    h2: Connection, recall: Recall, events: list[Event], data: bytes, *, begin: int, end: int, until: int, most: int
) -> int:
    """Read at most `most` plain, complete requests."""
    first_block = data[begin + 9 : end]
    head = recall(first_block)
    if head is None or head.plain != "request" or h2.goaway_sent is not None:
        return begin
    read, first, step = _opening_reader(len(first_block)), data[begin : begin + 5], end - begin + 9
    at, size, window, streams = begin, len(data), h2.receive_window, h2.streams
    its_window, our_window = h2.peer.initial_window_size, h2.stream_window
    largest, first_id = min(_WHOLE, our_window), h2.highest_inbound + 1 | 1
    most = min(most, h2.config.max_concurrent_streams - h2.held)
    run: Run = []
    for expected in range(first_id, min(first_id + 2 * most, LAST_STREAM_ID + 1), 2):
        if (start := at + step) >= size or at >= until:
            break
        opening, stream_id, block, high, length, kind, its_stream = read(data, at)
        stop = start + length
        if opening != first or block != first_block or kind != _LAST_DATA or high or stop > size:
            break
        if stream_id != expected or its_stream != expected or not length or length > largest or length > window:
            break
        stream = streams[stream_id] = Stream(stream_id, its_window, our_window)
        stream.got_head = True
        stream.can_receive = False
        run.append((stream, data[start:stop]))
        at = stop
        window -= length
    if count := len(run):
        events.append(RequestsReceived(head, run))
        h2.highest_inbound = first_id + 2 * (count - 1)
        h2.held += count
        _settle(h2, at - begin - 9 * count, window)
    return at


def read_responses(
    h2: Connection, recall: Recall, events: list[Event], data: bytes, *, begin: int, end: int, until: int
) -> int:
    """Read plain, complete responses."""
    first_block = data[begin + 9 : end]
    head, size = recall(first_block), len(data)
    if head is None or head.plain != "response" or end + 9 > size:
        return begin
    closing = end + 9 + (_read_head(data, end)[0] >> 8)
    if closing + 9 > size:
        return begin
    word, flags, _ = _read_head(data, closing)
    if word & 0xFF != HEADERS or flags != _LAST_HEADERS or (rest := 9 + (word >> 8)) > size - closing:
        return begin
    last_block = data[closing + 9 : closing + rest]
    tail = recall(last_block)
    if tail is None or tail.plain != "trailers":
        return begin
    read, first, step = _opening_reader(len(first_block)), data[begin : begin + 5], end - begin + 9
    read_last, last = _closing_reader(len(last_block)), data[closing : closing + 5]
    at, window, streams, size = begin, h2.receive_window, h2.streams, size - rest
    largest = min(_WHOLE, h2.stream_window)
    run: Run = []
    while (start := at + step) < size and at < until:
        opening, stream_id, block, high, length, kind, its_stream = read(data, at)
        stop = start + length
        if opening != first or block != first_block or kind != _DATA or high or stop > size:
            break
        stream = streams.get(stream_id)
        if stream is None or its_stream != stream_id or stream.got_head or stream.can_send:
            break
        if not length or length > largest or length > window:
            break
        opening, its_stream, block = read_last(data, stop)
        if opening != last or its_stream != stream_id or block != last_block:
            break
        stream.can_receive = False
        del streams[stream_id]
        run.append((stream, data[start:stop]))
        at = stop + rest
        window -= length
    if count := len(run):
        events.append(ResponsesReceived(head, run, tail))
        h2.budgets.finished += count
        _settle(h2, at - begin - 9 * count, window)
    return at


def _settle(h2: Connection, useful: int, window: int) -> None:
    """Count the bytes of a run. window: what is left of the connection's receive window."""
    h2.budgets.useful += useful
    h2.unreturned += h2.receive_window - window
    h2.receive_window = window
    if h2.unreturned * 2 >= h2.connection_window:
        h2.give_back()
