"""Read what the peer of a connection sends: bytes in, events out (RFC 9113).

`receive` accepts any bytes. Invalid bytes cause a `ConnectionFailed` event, never an exception. The reader also watches
the peer's time limits: call `handle_timer` at the time that `next_timer` returns.

Long DATA is copied only once, straight from the caller's buffer. Consecutive DATA frames of one stream in one read
become one event. That event also includes the part of an incomplete frame that has arrived so far.
"""

from __future__ import annotations

from orbit_lite._base.fast import FAST
from orbit_lite.http2 import frames as wire
from orbit_lite.http2.connection import LAST_STREAM_ID, Connection
from orbit_lite.http2.control import CONTROL
from orbit_lite.http2.errors import ConnectionFault, ErrorCode, StreamFault
from orbit_lite.http2.events import (
    ConnectionFailed,
    DataReceived,
    Event,
    HeadersReceived,
    RequestReceived,
    StreamReset,
)
from orbit_lite.http2.fields import HeaderDecoder, Malformed
from orbit_lite.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEAD,
    HEADERS,
    PADDED,
    PRIORITY_FLAG,
    UINT32,
)
from orbit_lite.http2.streams import Stream
from orbit_lite.http2.whole import Pattern, may_be_whole, pattern_at
from orbit_lite.http2.windows import PROBE

#: Most bytes and requests that one call of `receive` handles, so that other tasks can run. DATA frames of at
#: least _CHEAP bytes do not count, since they need little work.
_RECEIVE_BYTES = 64 * 1024
_CHEAP = 4 * 1024
_RECEIVE_REQUESTS = 32
#: A read of at least this many bytes is parsed without a copy, since it probably has long DATA.
_IN_PLACE = 32 * 1024
#: Most gaps between stream ids that are remembered.
_GAPS = 16
#: DATA below _SMALL bytes is appended to the DATA directly before it, if that is below _MERGED.
_SMALL = 256 if FAST else 0
_MERGED = 4 * 1024
_NONE: list[Event] = []
_NO_REQUESTS: dict[int, RequestReceived] = {}


class FrameReader:
    """Parses the bytes that one connection receives into events, and updates the connection's state."""

    __slots__ = (
        "_began",
        "_block",
        "_block_flags",
        "_block_since",
        "_block_size",
        "_block_stream",
        "_cut",
        "_decoder",
        "_events",
        "_frame_since",
        "_gaps",
        "_pattern",
        "_pending",
        "_pending_at",
        "_requests",
        "_waits_for_preface",
        "connection",
        "has_more",
    )

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        #: Whether `receive` stopped early so that other tasks can run. Call it again with b"".
        self.has_more = False
        self._events = _NONE  # what the current call of `receive` or `handle_timer` returns
        self._requests = _NO_REQUESTS  # requests in `_events` that still take DATA from the same read
        self._decoder = HeaderDecoder(connection.memory)
        self._pattern: Pattern | None = None  # what the last calls on the fast path had in common (whole.py)
        self._gaps: tuple[range, ...] = ()  # ids that the peer skipped: closed, but never opened (RFC 9113 §5.1.1)
        # The beginning of an incomplete frame; with has_more, everything from _pending_at on.
        self._pending: bytes | bytearray = b""
        self._pending_at = 0
        # A DATA frame whose beginning was reported: the bytes that it lacks, its flags and its stream's id.
        self._cut: tuple[int, int, int] | None = None
        self._waits_for_preface = not connection.is_client
        self._block: list[bytes] | None = None  # an incomplete header block
        self._block_stream = self._block_flags = self._block_size = 0  # from the HEADERS frame of that block
        self._block_since = self._frame_since = self._began = connection.now

    # ---------------------------------------------------------------- time

    @property
    def is_waiting(self) -> bool:
        """Whether a time limit is running, because the peer owes a preface, an acknowledgement, or the rest of a frame.

        The rest of a header block counts too. While this is True, `next_timer` returns a time.
        """
        h2 = self.connection
        return (
            not h2.is_ready
            or h2.settings_sent is not None
            or self._block is not None
            or self._cut is not None
            or bool(self._pending and not self.has_more)
        )

    def next_timer(self) -> float | None:
        """Return when to call `handle_timer`, or None if no time limit is running."""
        h2 = self.connection
        config = h2.config
        times = []
        if not h2.is_ready:
            times.append(self._began + config.preface_timeout)
        elif h2.settings_sent is not None:
            times.append(h2.settings_sent + config.settings_timeout)
        if self._block is not None:
            times.append(self._block_since + config.header_timeout)
        if self._cut is not None or (self._pending and not self.has_more):
            times.append(self._frame_since + config.frame_timeout)
        return min(times, default=None)

    def handle_timer(self, now: float) -> list[Event]:
        """Fail the connection if one of the peer's time limits has passed. Return the events, which may be none."""
        h2 = self.connection
        self._events = []
        due = self.next_timer()
        if due is None or due > now or h2.has_failed:
            return []
        if not h2.is_ready:
            self._fail(ConnectionFault(ErrorCode.PROTOCOL_ERROR, "no HTTP/2 preface came in time"))
        elif self._block is not None and self._block_since + h2.config.header_timeout <= now:
            self._fail(
                ConnectionFault(
                    ErrorCode.ENHANCE_YOUR_CALM, "a header block was not completed in time", setting="header_timeout"
                )
            )
        elif h2.settings_sent is not None and h2.settings_sent + h2.config.settings_timeout <= now:
            self._fail(ConnectionFault(ErrorCode.SETTINGS_TIMEOUT, "our SETTINGS were not acknowledged in time"))
        else:
            self._fail(
                ConnectionFault(
                    ErrorCode.ENHANCE_YOUR_CALM, "a frame was not completed in time", setting="frame_timeout"
                )
            )
        return self._events

    # ---------------------------------------------------------------- receiving

    def receive(self, data: bytes | memoryview, now: float, _most_requests: int = _RECEIVE_REQUESTS) -> list[Event]:
        """Parse received bytes, and return the resulting events. The reader keeps no reference to `data`.

        It may stop early, so that other tasks can run. Then `has_more` is True, and the caller must call this
        method again with `b""`.
        """
        h2 = self.connection
        events = self._events = []
        self._requests = {}
        if h2.has_failed:
            return events
        h2.now = now
        budgets = h2.budgets
        budgets.received += len(data)
        start = 0
        whole: bytes | memoryview
        if self._cut is not None and len(data) < self._cut[0]:  # the frame's time limit keeps running
            self._read_rest_of_frame(data, self._cut)
            self._events = _NONE
            return events
        if not self._pending:
            whole = data if len(data) >= _IN_PLACE and h2.is_ready else bytes(data)
            self._frame_since = now
        elif self._extend_incomplete_frame(data):
            if budgets.received > budgets.harmless:
                try:
                    budgets.waste(now)
                except ConnectionFault as fault:
                    self._fail(fault)
            self._events = _NONE
            self._requests = _NO_REQUESTS
            return events
        elif data:
            whole = b"".join((memoryview(self._pending)[self._pending_at :], data))
        else:
            whole, start = bytes(self._pending), self._pending_at
        self.has_more = False
        try:
            if not h2.is_ready:
                whole = bytes(whole)
                if h2.is_client and whole.startswith(b"HTTP/"):
                    raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the peer speaks HTTP/1.1, not HTTP/2")
                if self._waits_for_preface:
                    whole = self._read_preface(whole)
            if self._cut is not None:
                start = self._read_rest_of_frame(whole, self._cut)
            at = start
            if not self._waits_for_preface:
                at = self._read_frames(whole, start, events, _most_requests)
                if at > start:
                    self._frame_since = now  # the rest began with these bytes
            if self.has_more and type(whole) is bytes:  # of the caller's buffer, only the rest is copied
                self._pending, self._pending_at = whole, at
            else:
                self._pending, self._pending_at = b"" if at == len(whole) else bytes(whole[at:]), 0
            if budgets.received > budgets.harmless:
                budgets.waste(now)
        except ConnectionFault as fault:
            self._fail(fault)
        self._events = _NONE  # so that an idle connection holds no list
        self._requests = _NO_REQUESTS
        return events

    def _extend_incomplete_frame(self, data: bytes | memoryview) -> bool:
        """Append `data` to the buffered frame and return True, if that frame is still incomplete with these bytes.

        Appending in place avoids copying all earlier bytes for each piece, which would take quadratic time.
        """
        if self.has_more or self._waits_for_preface or len(self._pending) < 9:
            return False
        frame_size = 9 + int.from_bytes(self._pending[:3], "big")
        if len(self._pending) + len(data) >= frame_size:
            return False
        if type(self._pending) is bytes:
            self._pending = bytearray(self._pending)
        self._pending += data
        return True

    def _read_preface(self, data: bytes) -> bytes:
        size = len(wire.PREFACE)
        if data[:size] != wire.PREFACE[: len(data)]:
            kind = "HTTP/1.1" if data[:8].split(b" ")[0].isalpha() else "something else"
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"the peer speaks {kind}, not HTTP/2")
        if len(data) < size:
            return data
        self._waits_for_preface = False
        return data[size:]

    def _fail(self, fault: ConnectionFault) -> None:
        h2 = self.connection
        h2.has_failed = True
        self.has_more = False
        self._pending = b""
        self._block = self._cut = None
        h2.go_away(fault.code, debug=fault.debug)
        self._events.append(ConnectionFailed(fault.code, fault.reason, fault._setting))

    def _read_frames(self, data: bytes | memoryview, at: int, events: list[Event], most_requests: int) -> int:
        """Read the complete frames from position `at` on, and return where the unread bytes begin.

        After a limited amount of work, this stops early and sets `has_more`.
        """
        h2, size, pattern = self.connection, len(data), self._pattern
        stop_at, requests = at + _RECEIVE_BYTES, 0
        if (
            pattern is not None
            and pattern.recall is self._decoder.recall
            and type(data) is bytes
            and data.startswith(pattern.first.start, at)
        ):
            held = h2.held
            if self._block is None and (at := pattern.read(h2, events, data, at, most_requests)) == size:
                return at
            requests = h2.held - held
        streams, largest = h2.streams, h2.config.max_frame_size
        unpack = HEAD.unpack_from
        while size - at >= 9:
            word, flags, stream_id = unpack(data, at)
            kind = word & 0xFF
            begin = at + 9
            end = begin + (word >> 8)
            if end - begin > largest:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"frame of {end - begin} bytes, at most {largest}")
            stream_id &= LAST_STREAM_ID
            if end - begin >= _CHEAP and kind == DATA and self._is_plain(stream_id, flags, end - begin):
                at = self._read_long_data(data, begin, end - begin, flags, stream_id)
                stop_at += at - begin
                continue
            if end > size:
                if kind == DATA and self._is_unwanted(stream_id, flags, end - begin):
                    return self._read_long_data(data, begin, end - begin, flags, stream_id)
                break
            at = end
            if self._block is not None and kind != CONTINUATION:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "header block interrupted by another frame")
            try:
                if kind == DATA and h2.is_ready:
                    if end - begin >= _CHEAP:
                        stop_at += end - begin
                    self._read_data(streams.get(stream_id) or h2.find(stream_id), stream_id, flags, data, begin, end)
                elif kind == HEADERS and h2.is_ready:
                    if requests >= most_requests:  # checked here, so that the earlier requests get their DATA
                        self.has_more = True
                        return begin - 9
                    whole, held = begin - 9, h2.held
                    payload = bytes(data[begin:end])  # one object for both look-ups, so that it is hashed once
                    if flags == END_HEADERS and self._decoder.recall(payload) and may_be_whole(data, end):
                        data = bytes(data)
                        if pattern := pattern_at(self._decoder.recall, data, begin, end, h2.is_client):
                            self._pattern = pattern
                            whole = pattern.read(h2, events, data, whole, most_requests - requests)
                    requests += h2.held - held or not h2.is_client
                    if whole > end:
                        at = whole
                    elif flags & (PADDED | PRIORITY_FLAG) or not flags & END_HEADERS:
                        self._read_headers(stream_id, flags, payload)
                    else:
                        h2.budgets.useful += end - begin
                        self._head(stream_id, flags, payload)
                else:
                    self._read_rare(kind, stream_id, flags, bytes(data[begin:end]))
            except StreamFault as fault:
                self._fault(stream_id, fault)
            except Malformed as error:
                self._fault(stream_id, StreamFault(ErrorCode.PROTOCOL_ERROR, str(error)))
            if at >= stop_at and size - at >= 9:
                self.has_more = True
                break
        return at

    def _read_rare(self, kind: int, stream_id: int, flags: int, payload: bytes) -> None:
        """Read a CONTINUATION frame, a control frame, or any frame that arrives before the peer's first SETTINGS."""
        h2 = self.connection
        if not h2.is_ready and (kind != wire.SETTINGS or flags & wire.ACK):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the first frame was not SETTINGS")
        if kind == CONTINUATION:
            self._read_continuation(stream_id, flags, payload)
        elif (read := CONTROL.get(kind)) is not None:
            read(h2, self._events, stream_id, flags, payload)

    # ---------------------------------------------------------------- DATA

    def _is_plain(self, stream_id: int, flags: int, size: int) -> bool:
        """Return whether a DATA frame of `size` bytes has no padding, and is valid without further checks.

        The reader may merge the content of such frames, or deliver it in parts.
        """
        h2 = self.connection
        stream = h2.streams.get(stream_id)
        return (
            stream is not None
            and stream.can_receive
            and stream.got_head
            and stream.content_left is None
            and size <= stream.receive_window
            and size <= h2.receive_window
            and not flags & PADDED
            and self._block is None
        )

    def _is_unwanted(self, stream_id: int, flags: int, size: int) -> bool:
        """Return whether a DATA frame of `size` bytes is long, has no padding, and is for a stream that we have reset.

        The reader drops such a frame in parts. To complete it first would take a copy of the whole next read.
        """
        h2 = self.connection
        return (
            _CHEAP <= size <= h2.receive_window
            and h2.reset_ids.get(stream_id) is False
            and stream_id not in h2.streams
            and not flags & PADDED
            and self._block is None
        )

    def _read_long_data(self, data: bytes | memoryview, begin: int, length: int, flags: int, stream_id: int) -> int:
        """Read a long DATA frame, and any DATA frames of the same stream that directly follow it.

        Their contents are joined and delivered as one piece. Return the position in `data` after these frames.

        The caller must have checked the first frame with `_is_plain` or `_is_unwanted`. The last frame may be
        incomplete.

        Args:
            begin: where the first frame's content begins.
            length: the number of bytes in that content.
        """
        h2 = self.connection
        view = memoryview(data)
        size = len(view)
        end = begin + length
        total = length
        pieces = [view[begin:end]]
        while not flags & END_STREAM and size - end >= 9 and (length >= _CHEAP or len(pieces) == 1):
            word, next_flags, next_stream = HEAD.unpack_from(view, end)
            length = word >> 8
            if word & 0xFF != DATA or next_stream != stream_id or not 0 < length <= h2.config.max_frame_size:
                break
            if not self._is_plain(stream_id, next_flags, total + length):
                break
            flags = next_flags
            total += length
            pieces.append(view[end + 9 : end + 9 + length])
            end += 9 + length
        self._cut = None
        if end > size:
            self._cut = end - size, flags, stream_id
            flags = 0
        if content := b"".join(pieces):
            self._read_data(h2.streams.get(stream_id), stream_id, flags, content, 0, len(content))
        return min(end, size)

    def _read_rest_of_frame(self, data: bytes | memoryview, cut: tuple[int, int, int]) -> int:
        """Read more of the DATA frame that was incomplete at the end of the last read. Return where the DATA ends."""
        length, flags, stream_id = cut
        if stream_id not in self.connection.streams:  # we have reset it meanwhile
            self.connection.remember(stream_id)
        return self._read_long_data(data, 0, length, flags, stream_id)

    def _read_data(  # noqa: PLR0917  # called for every frame; keywords would cost a tenth of its time
        self, stream: Stream | None, stream_id: int, flags: int, data: bytes | memoryview, begin: int, end: int
    ) -> None:
        h2 = self.connection
        size = end - begin
        if flags & PADDED:
            begin, end = _unpad(data, begin, end)
        if size > h2.receive_window:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "DATA beyond the connection's window")
        h2.receive_window -= size
        if stream is None or not stream.can_receive:
            h2.took(size)
            if stream is not None:
                raise StreamFault(ErrorCode.STREAM_CLOSED, "DATA after the end of the stream")
            self._check_not_open(stream_id, "DATA")
            self._answer_late_frame(stream_id)
            h2.budgets.late(end - begin)
            return
        if size > stream.receive_window:
            h2.took(size)
            raise StreamFault(ErrorCode.FLOW_CONTROL_ERROR, "DATA beyond the stream's window")
        if not stream.got_head:
            h2.took(size)
            raise StreamFault(ErrorCode.PROTOCOL_ERROR, "DATA before the header block")
        stream.receive_window -= size
        budgets = h2.budgets
        budgets.useful += end - begin
        ends = bool(flags & END_STREAM)
        if begin == end:
            if size:
                h2.consumed(stream, size)
                size = 0
            if not ends:
                budgets.empty()
                return
        elif budgets.empty_frames:
            budgets.empty_frames = 0
        if stream.content_left is not None:
            left = stream.content_left = stream.content_left - end + begin
            if left < 0 or (ends and left):
                h2.took(size)
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "DATA is not as long as content-length says")
        request = self._requests.get(stream_id)
        if request is not None and (not request.size or (size < _SMALL and request.size < _MERGED)):
            request.data += data[begin:end]
            request.size += size
            if ends:
                request.ends = True
                if request.size < _MERGED:
                    h2.took(request.size)
                    request.size = 0
        else:
            self._add_data(stream, bytes(data[begin:end]), size, ends)
        if ends:
            stream.can_receive = False
            if not stream.can_send:
                h2.finish(stream)
        probe = h2.probe
        if probe is not None and size:
            if probe.round_trip:
                probe.arrived(size, h2.now)
            if h2.config.request_budget is None and probe.received(size, h2.now):  # with a budget, `reopen` counts
                h2.ping(PROBE)

    def _add_data(self, stream: Stream, data: bytes, size: int, ends: bool) -> None:
        events = self._events
        last = events[-1] if events and size < _SMALL else None
        if last and isinstance(last, DataReceived) and last.stream is stream and len(last.data) < _MERGED:
            last.data += data
            last.size += size
            last.ends = ends
        else:
            events.append(DataReceived(stream, data, size, ends))
            if self._requests:
                self._requests.pop(stream.id, None)  # later DATA must come after this event

    def _check_not_open(self, stream_id: int, what: str) -> None:
        """Check a frame that has arrived for a stream that is not open.

        Such a frame is tolerated if the stream was reset recently. Otherwise this raises ConnectionFault.
        """
        h2 = self.connection
        if h2.is_idle(stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"{what} on idle stream {stream_id}")
        if any(stream_id in gap for gap in self._gaps):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"{what} on stream {stream_id}, which was passed over")
        if stream_id not in h2.reset_ids:
            raise ConnectionFault(ErrorCode.STREAM_CLOSED, f"{what} on closed stream {stream_id}")

    def _answer_late_frame(self, stream_id: int) -> None:
        """Handle a frame that arrives on a stream after the stream was reset.

        If the peer itself has reset the stream, answer the first such frame with RST_STREAM (RFC 7540 §5.1). Otherwise
        do nothing.
        """
        h2 = self.connection
        if h2.reset_ids[stream_id]:
            h2._out += wire.reset_frame(stream_id, ErrorCode.STREAM_CLOSED)
            h2.remember(stream_id)

    # ---------------------------------------------------------------- header blocks

    def _read_headers(self, stream_id: int, flags: int, data: bytes) -> None:
        """Read the content of a HEADERS frame that has padding or a priority, or that CONTINUATION frames follow."""
        h2 = self.connection
        begin = 0
        end = len(data)
        if flags & PADDED:
            begin, end = _unpad(data, begin, end)
        if flags & PRIORITY_FLAG:
            if end - begin < 5:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short for its priority")
            depends_on = UINT32.unpack_from(data, begin)[0] & LAST_STREAM_ID
            begin += 5
            if depends_on == stream_id:
                if flags & END_HEADERS:
                    self._decoder.decode(data[begin:end])  # keeps our table equal to the peer's
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "a stream that depends on itself")
        h2.budgets.useful += end - begin
        if flags & END_HEADERS:
            self._head(stream_id, flags, data[begin:end])
            return
        self._block = [data[begin:end]]
        self._block_stream, self._block_flags, self._block_size = stream_id, flags, end - begin
        self._block_since = h2.now

    def _read_continuation(self, stream_id: int, flags: int, payload: bytes) -> None:
        h2 = self.connection
        if self._block is None or stream_id != self._block_stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without a header block")
        self._block.append(payload)
        self._block_size += len(payload)
        if len(self._block) > h2.config.max_continuations + 1 or self._block_size > 2 * h2.config.max_header_list_size:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM,
                "header block too long",
                b"too_many_continuations",
                setting="max_continuations, max_header_list_size",
            )
        if flags & END_HEADERS:
            block, self._block = b"".join(self._block), None
            self._head(stream_id, self._block_flags, block)

    def _head(self, stream_id: int, flags: int, data: bytes) -> None:
        """Handle a complete header block: a request, a response or trailers."""
        h2 = self.connection
        if not h2.is_client and stream_id > h2.highest_inbound and stream_id & 1:
            self._request(stream_id, flags, data)
            return
        stream = h2.find(stream_id)
        if stream is None:
            if stream_id == 0 or (not h2.is_client and not stream_id & 1):
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}")
            self._check_not_open(stream_id, "HEADERS")
            late = self._decoder.decode(data)  # keeps our table equal to the peer's
            if any(name == ":method" for name, _ in late.fields):
                raise ConnectionFault(ErrorCode.STREAM_CLOSED, f"a new request on closed stream {stream_id}")
            self._answer_late_frame(stream_id)
            return
        block = self._decoder.decode(data)
        if not stream.can_receive:
            raise StreamFault(ErrorCode.STREAM_CLOSED, "HEADERS after the end of the stream")
        ends = bool(flags & END_STREAM)
        if stream.got_head:
            block.check("trailers")
            if not ends:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        else:
            block.check("response")
            if block.is_interim:
                if ends:
                    raise StreamFault(ErrorCode.PROTOCOL_ERROR, "interim response with END_STREAM")
                h2.budgets.empty()
                return
            stream.got_head = True
            stream.content_left = block.content_length
        if ends:
            if stream.content_left:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "DATA is not as long as content-length says")
            stream.can_receive = False
            if not stream.can_send:
                h2.finish(stream)
        self._events.append(HeadersReceived(stream, block, ends))

    def _request(self, stream_id: int, flags: int, data: bytes) -> None:
        h2 = self.connection
        block = self._decoder.decode(data)
        if stream_id > h2.highest_inbound + 2 and len(self._gaps) < _GAPS:
            self._gaps += (range((h2.highest_inbound + 1) | 1, stream_id, 2),)
        h2.highest_inbound = stream_id
        if h2.goaway_sent is not None and stream_id > h2.goaway_sent:
            h2.remember(stream_id)  # the GOAWAY tells the peer that it was ignored (RFC 9113 §6.8)
            return
        if h2.held >= h2.config.max_concurrent_streams:
            h2.budgets.refuse()
            h2._out += wire.reset_frame(stream_id, ErrorCode.REFUSED_STREAM)
            h2.remember(stream_id)
            return
        stream = Stream(stream_id, h2.peer.initial_window_size, h2.stream_window)
        stream.got_head = True
        h2.streams[stream_id] = stream
        block.check("request", h2.config._allows_bare_paths)
        ends = bool(flags & END_STREAM)
        stream.content_left = block.content_length
        if ends:
            if stream.content_left:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "DATA is not as long as content-length says")
            stream.can_receive = False
        h2.held += 1
        request = RequestReceived(stream, block, b"", ends)
        self._events.append(request)
        if not ends:
            self._requests[stream_id] = request

    def _fault(self, stream_id: int, fault: StreamFault) -> None:
        """Reset a stream because the peer broke a rule on it."""
        h2 = self.connection
        if h2.is_idle(stream_id):  # RST_STREAM is not allowed for it (RFC 9113 §6.4)
            raise ConnectionFault(fault.code, fault.reason) from fault
        stream = h2.remove(stream_id)
        h2._out += wire.reset_frame(stream_id, fault.code)
        h2.remember(stream_id)
        if stream is not None:
            stream.can_send = stream.can_receive = False
            self._events.append(StreamReset(stream, fault.code, fault.reason))
        if not h2.is_client:
            h2.budgets.fault(h2.now)


def _unpad(data: bytes | memoryview, begin: int, end: int) -> tuple[int, int]:
    """Return where the content of a padded frame begins and ends (RFC 9113 §6.1)."""
    if begin == end:
        raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "padded frame without a pad length")
    padding = data[begin]
    if begin + 1 + padding > end:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "padding is longer than the frame")
    return begin + 1, end - padding
