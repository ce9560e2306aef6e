"""A fast path that reads a small unary request or response in one step, if its two or three frames arrived together.

`FrameReader` looks at each frame separately. This path skips none of its checks: cached header blocks have passed them
before, and everything unusual is left to `FrameReader`. tests/http2/test_whole.py compares both ways.

A *run* is a series of such calls with equal header blocks, so one `unpack` reads a HEADERS frame and the head of its
DATA frame. A *pattern* holds the bytes that the calls of a run have in common. The next read usually begins with the
same bytes, so the reader keeps the last pattern.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct
from typing import Any, TypeAlias

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import FAST
from orbit_lite.http2.connection import LAST_STREAM_ID, Connection
from orbit_lite.http2.events import Event, RequestsReceived, ResponsesReceived, Run
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.http2.frames import DATA, END_HEADERS, END_STREAM, HEAD, HEADERS
from orbit_lite.http2.streams import CLOSED

Recall = Callable[[bytes], HeaderBlock | None]

#: Most bytes of DATA. Every frame and every stream's window may be as large.
_WHOLE = 16 * 1024 if FAST else 0
_LAST_HEADERS = END_HEADERS | END_STREAM
#: Type and flags of a frame, as one number.
_DATA, _LAST_DATA = DATA << 8, DATA << 8 | END_STREAM


class _Frame:
    """The bytes that the fast path expects in a HEADERS frame with a cached header block.

    Received bytes are unpacked by `read`, and compared with `start` and `block`. If a DATA frame is to follow, the same
    step also unpacks the 9-byte header of that frame.

    Attributes:
        start: the HEADERS frame's first five bytes: length, type and flags.
        block: the encoded header block. If DATA follows, a zero byte is appended. It matches the highest byte of the
            DATA frame's length, which must be 0.
        size: the number of bytes that `read` unpacks.
        read: takes a buffer and a position, and returns the received start, stream id and block. If DATA follows, it
            also returns that frame's length, its type and flags as one number, and its stream id.
    """

    __slots__ = ("block", "read", "size", "start")

    def __init__(self, block: bytes, flags: int) -> None:
        self.start = HEAD.pack(len(block) << 8 | HEADERS, flags, 0)[:5]
        is_last = flags == _LAST_HEADERS
        self.block = block if is_last else block + b"\0"
        layout = Struct(f">5sI{len(self.block)}s{'' if is_last else 'HHI'}")
        self.read: Callable[[bytes, int], tuple[Any, ...]] = layout.unpack_from
        self.size = layout.size


_frame = lru_cache(256)(_Frame)


@dataclass(slots=True, eq=False, repr=False)
class Requests:
    """A fast reader for consecutive small requests that all have the same header block.

    The block must be in the HPACK decoder's cache of decoded blocks.

    Attributes:
        recall: the decoder's function that looks up a header block in that cache. The decoder switches to a new
            function whenever the HPACK table changes. Once the decoder has switched, this reader must not be used.
        head: the decoded header block.
        first: the expected bytes of each request's HEADERS frame.
    """

    recall: Recall
    head: HeaderBlock
    first: _Frame

    def read(self, h2: Connection, events: list[Event], data: bytes, begin: int, most: int) -> int:
        """Read up to `most` consecutive requests, from the position `begin` in `data`. Return the position after them.

        If there are any, one `RequestsReceived` event for all of them is appended to `events`.
        """
        first, at, size, streams = self.first, begin, len(data), h2.streams
        if size - at > h2.receive_window or h2.goaway_sent is not None:
            return begin
        if most > (free := h2.config.max_concurrent_streams - h2.held):
            most = free
        expected, step, read = h2.highest_inbound + 1 | 1, first.size, first.read
        last = expected + 2 * most
        run: Run = []
        while (start := at + step) < size and expected < last <= LAST_STREAM_ID:
            opening, stream_id, block, length, kind, its_stream = read(data, at)
            stop = start + length
            if opening != first.start or block != first.block or kind != _LAST_DATA or stop > size:
                break
            if stream_id != expected or its_stream != expected or not length or length > _WHOLE:
                break
            streams[stream_id] = None
            run.append((stream_id, data[start:stop]))
            at, expected = stop, expected + 2
        if count := len(run):
            events.append(RequestsReceived(self.head, run))
            h2.highest_inbound = expected - 2
            h2.held += count
            _account_for_run(h2, at - begin - 18 * count, at - begin - step * count)
        return at


@dataclass(slots=True, eq=False, repr=False)
class Responses:
    """A fast reader for consecutive small responses that all have the same header block and trailers.

    Both blocks must be in the HPACK decoder's cache of decoded blocks.

    Attributes:
        recall: the decoder's function that looks up a header block in that cache. The decoder switches to a new
            function whenever the HPACK table changes. Once the decoder has switched, this reader must not be used.
        head: the decoded header block.
        first: the expected bytes of each response's first HEADERS frame.
        tail: the decoded trailers.
        last: the expected bytes of the HEADERS frame with the trailers.
    """

    recall: Recall
    head: HeaderBlock
    first: _Frame
    tail: HeaderBlock
    last: _Frame

    def read(self, h2: Connection, events: list[Event], data: bytes, begin: int, most: int) -> int:
        """Read responses from position `begin` on, and return where they end.

        The limit `most` is ignored: a peer cannot send more responses than we have sent requests.
        """
        first, last, at, streams = self.first, self.last, begin, h2.streams
        step, rest, read, read_last = first.size, last.size, first.read, last.read
        size = len(data) - rest
        if size - at > h2.receive_window:
            return begin
        run: Run = []
        while (start := at + step) < size:
            opening, stream_id, block, length, kind, its_stream = read(data, at)
            stop = start + length
            if opening != first.start or block != first.block or kind != _DATA or stop > size:
                break
            if its_stream != stream_id or not length or length > _WHOLE:
                break
            opening, its_stream, block = read_last(data, stop)
            if opening != last.start or its_stream != stream_id or block != last.block:
                break
            if (stream := streams.get(stream_id, CLOSED)) is not None:
                if stream.got_head or stream.can_send or not stream.can_receive:
                    break
                stream.can_receive = False
            del streams[stream_id]
            run.append((stream_id, data[start:stop]))
            at = stop + rest
        if count := len(run):
            events.append(ResponsesReceived(self.head, run, self.tail))
            h2.budgets.finished += count
            _account_for_run(h2, at - begin - 27 * count, at - begin - (step + rest) * count)
        return at


Pattern: TypeAlias = Requests | Responses


def may_be_whole(data: bytes | memoryview, end: int) -> bool:
    """Return whether the frame after a header block is short enough for the fast readers of small calls.

    `end` is the position in `data` at which the header block ends and that frame begins. The result is False if the
    frame's 9-byte header has not arrived yet.
    """
    return end + 9 <= len(data) and HEAD.unpack_from(data, end)[0] >> 8 <= _WHOLE


def pattern_at(recall: Recall, data: bytes, begin: int, end: int, is_client: bool) -> Pattern | None:
    """Return a fast reader for all requests or responses that begin with the header block `data[begin:end]`.

    Return None unless the block is in the cache and known to be valid. For a response, the same must hold for its
    trailers. The caller must have checked that END_HEADERS is the only flag of the block's frame.

    Args:
        recall: `HeaderDecoder.recall`, which returns the cached header block for its bytes, or None.
    """
    block = data[begin:end]
    head = recall(block)
    if head is None or head.plain != ("response" if is_client else "request"):
        return None
    if not is_client:
        return Requests(recall, head, _frame(block, END_HEADERS))
    if end + 9 > len(data) or (at := end + 9 + (HEAD.unpack_from(data, end)[0] >> 8)) + 9 > len(data):
        return None
    last_block = data[at + 9 : at + 9 + (HEAD.unpack_from(data, at)[0] >> 8)]  # a guess, which `read` checks
    tail = recall(last_block)
    if tail is None or tail.plain != "trailers":
        return None
    return Responses(recall, head, _frame(block, END_HEADERS), tail, _frame(last_block, _LAST_HEADERS))


def _account_for_run(h2: Connection, useful: int, size: int) -> None:
    """Do the connection's bookkeeping for a series of calls that the fast path has read.

    This counts the calls as useful traffic for the limits against abuse, and updates the connection's receive window.

    Args:
        useful: the number of bytes in the calls' frames, without the frame headers.
        size: the number of bytes of DATA. They count as read at once, so the peer may send as many again.
    """
    h2.budgets.useful += useful
    h2.budgets.empty_frames = 0
    h2.receive_window -= size
    h2.unreturned += size
    if h2.unreturned * 2 >= h2.connection_window:
        h2.give_back()
