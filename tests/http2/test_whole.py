"""The fast path for whole requests and responses gives the same result as reading frame by frame."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.http2 import Http2Config, reading, whole
from orbit_lite.http2.connection import LAST_STREAM_ID, Connection
from orbit_lite.http2.events import (
    DataReceived,
    Event,
    HeadersReceived,
    RequestReceived,
    RequestsReceived,
    ResponsesReceived,
    StreamReset,
)
from orbit_lite.http2.fields import HeaderEncoder, HeaderMemory
from orbit_lite.http2.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PRIORITY,
    reset_frame,
    settings_frame,
    window_update_frame,
)
from orbit_lite.http2.hpack import Fields
from orbit_lite.http2.reading import FrameReader
from orbit_lite.http2.settings import INITIAL_WINDOW_SIZE
from tests import needs
from tests.helpers.frames import frame
from tests.http2.runs import one_by_one, open_streams
from tests.http2.wire import RESPONSE, TRAILERS

REQUEST: Fields = ((":method", "POST"), (":scheme", "http"), (":path", "/s/M"), (":authority", "host"))
COUNTED = (("content-length", "3"),)  # what few peers send, and the fast path leaves to the plain one
WRONG = (("Capital", "x"),)

#: What is added to the opening block, the DATA, whether it ends where it should, and whether something comes between.
MESSAGES = st.lists(
    st.tuples(
        st.sampled_from([(), (), (), COUNTED, WRONG]),
        st.binary(max_size=4) | st.just(bytes(17_000)),
        st.sampled_from([True, True, True, False]),
        st.sampled_from([False, False, False, True]),
    ),
    min_size=1,
    max_size=12,
)


def said(messages: Iterable[tuple[Fields, bytes, bool, bool]], *, to_client: bool) -> list[bytes]:
    """The frames of a peer."""
    encoder = HeaderEncoder(HeaderMemory(1 << 14, 128))
    frames = []
    for number, (more, data, ends, is_interrupted) in enumerate(messages):
        stream_id = 2 * number + 1
        head = encoder.encode((RESPONSE if to_client else REQUEST) + more)
        frames.append(frame(HEADERS, END_HEADERS, stream_id, head))
        if is_interrupted:
            frames.append(settings_frame(()))
        frames += [
            frame(DATA, 0 if to_client or not ends else END_STREAM, stream_id, data[at : at + 16_384])
            for at in range(0, len(data) or 1, 16_384)
        ]
        if to_client:
            flags = END_HEADERS | (END_STREAM if ends else 0)
            frames.append(frame(HEADERS, flags, stream_id, encoder.encode(TRAILERS)))
    return frames


class Peer:
    """One end, and the events that it has reported."""

    def __init__(self, *, client: bool, streams: int, bare: bool = False, **settings: Any) -> None:
        self.connection = Connection(Http2Config(adaptive_window=False, **settings), client=client, now=0.0)
        self.reader = FrameReader(self.connection)
        self.reader.receive((b"" if client else b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n") + settings_frame(()), 0.0)
        if client:
            for _ in range(streams):
                if bare:
                    self.connection.open_whole(REQUEST, b"")
                else:
                    self.connection.open(REQUEST, end=True)
        self.whole = 0
        self.story: dict[int, list[object]] = {}

    def hear(self, data: bytes) -> None:
        events = self.reader.receive(data, 0.0)
        while events or self.reader.has_more:
            self.whole += sum(len(one.run) for one in events if isinstance(one, RequestsReceived | ResponsesReceived))
            for event in one_by_one(events, self.connection):
                self.take(event)
            events = self.reader.receive(b"", 0.0)

    def take(self, event: Event) -> None:
        told: list[object]
        match event:
            case RequestReceived(stream=stream, block=head, data=data, size=size, ends=ends):
                self.connection.consumed(stream, size)
                told = [head.fields, data, *["end"] * ends]
            case HeadersReceived(stream=stream, block=block, ends=ends):
                told = [block.fields, *["end"] * ends]
            case DataReceived(stream=stream, data=data, size=size, ends=ends):
                self.connection.consumed(stream, size)
                told = [data, *["end"] * ends]
            case StreamReset(stream=stream, code=code):
                told = [code]
            case _:
                return
        story = self.story.setdefault(stream.id, [])
        for part in told:
            if isinstance(part, bytes) and story and isinstance(story[-1], bytes):
                story[-1] += part
            elif part != b"":
                story.append(part)

    @property
    def state(self) -> tuple[object, ...]:
        h2 = self.connection
        left = h2.receive_window + h2.unreturned
        streams = [
            (one.id, one.can_send, one.can_receive, one.got_head, one.can_send and one.send_window)
            for one in open_streams(h2)
        ]
        budgets = h2.budgets
        spent = h2.unreturned, budgets.useful, budgets.finished, budgets.empty_frames
        return self.story, streams, h2.held, h2.highest_inbound, left, spent, h2.has_failed


@given(MESSAGES, st.booleans())
@example([((), b"abc", True, False)] * 4 + [((), b"", True, False)] * 2, True)  # empty DATA has a budget
def test_frames_that_arrive_together_mean_the_same_as_one_by_one(
    messages: list[tuple[Fields, bytes, bool, bool]], to_client: bool
) -> None:
    together, single = (Peer(client=to_client, streams=len(messages), bare=bare) for bare in (True, False))
    frames = said(messages, to_client=to_client)
    together.hear(b"".join(frames))
    for one in frames:
        single.hear(one)
    assert together.state == single.state
    assert single.whole == 0


@pytest.mark.parametrize("to_client", [True, False])
@needs.fast_paths
def test_plain_calls_take_the_fast_path_from_the_second_one_on(to_client: bool) -> None:
    peer = Peer(client=to_client, streams=10)
    peer.hear(b"".join(said([((), b"abc", True, False)] * 10, to_client=to_client)) + settings_frame(()))
    assert peer.whole >= 8


def both_ways(*pieces: bytes, to_client: bool, **settings: Any) -> list[tuple[object, ...]]:
    """Return the state after these bytes, with the fast path and without it."""
    states = []
    for largest in (whole._WHOLE, 0):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(whole, "_WHOLE", largest)
            peer = Peer(client=to_client, streams=6, bare=largest > 0, **settings)
            for piece in pieces:
                peer.hear(piece)
            states.append((peer.story, "failed") if peer.connection.has_failed else peer.state)
    return states


@pytest.mark.parametrize("to_client", [True, False])
def test_a_run_of_calls_with_any_bit_flipped_or_cut_anywhere_means_the_same_both_ways(to_client: bool) -> None:
    calls = [((), b"abc", True, False)] * 6
    begin, end = (len(b"".join(said(calls[:count], to_client=to_client))) for count in (4, 5))
    data = b"".join(said(calls, to_client=to_client))
    for at in range(begin, end):
        fast, plain = both_ways(data[:at], data[at:], to_client=to_client)
        assert fast == plain, f"cut at {at - begin}"
        for bit in range(8):
            flipped = data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]
            for pieces in ([flipped], [flipped[:begin], flipped[begin:]]):  # within a run, and at the start of a read
                fast, plain = both_ways(*pieces, to_client=to_client)
                assert fast == plain, f"bit {bit} of byte {at - begin}"


def calls_in_two_reads(*, to_client: bool) -> tuple[bytes, bytes]:
    """Return the frames of four plain calls, and those of two more."""
    calls = [((), b"abc", True, False)] * 6
    data, first = (b"".join(said(calls[:count], to_client=to_client)) for count in (6, 4))
    return first, data.removeprefix(first)


#: Frames for stream 7, the last of the first read on a server, and for stream 9, which a client still waits for.
BETWEEN = {
    f"{name} {stream_id}": between
    for stream_id in (7, 9)
    for name, between in {
        "reset": reset_frame(stream_id, 8),
        "window": window_update_frame(stream_id, 5),
        "no window": window_update_frame(stream_id, 0),
        "empty data": frame(HEADERS, END_HEADERS, stream_id + 2, b"\x88") + frame(DATA, 0, stream_id + 2, b""),
        "data": frame(DATA, 0, stream_id, b"x"),
        "headers": frame(HEADERS, END_HEADERS | END_STREAM, stream_id, b"\x88"),
        "unfinished block": frame(HEADERS, 0, stream_id, b""),
        "unfinished block of a new stream": frame(HEADERS, 0, stream_id + 2, b""),
        "larger table": frame(HEADERS, END_HEADERS | END_STREAM, stream_id + 4, b"\x88\x40\x01a\x01b"),
        "broken priority": frame(PRIORITY, 0, stream_id, b""),
        "settings": settings_frame([(INITIAL_WINDOW_SIZE, stream_id)]),
    }.items()
}


@pytest.mark.parametrize("to_client", [True, False])
@pytest.mark.parametrize("between", BETWEEN.values(), ids=BETWEEN)
def test_any_frame_between_two_runs_means_the_same_both_ways(between: bytes, to_client: bool) -> None:
    first, second = calls_in_two_reads(to_client=to_client)
    for pieces in ([first, between, second], [first + between, second], [first + between + second]):
        fast, plain = both_ways(*pieces, to_client=to_client)
        assert fast == plain


def test_a_new_entry_in_the_peers_table_changes_what_the_same_bytes_mean() -> None:
    first, second = calls_in_two_reads(to_client=False)
    encoder = HeaderEncoder(HeaderMemory(1 << 14, 128))
    encoder.encode(REQUEST)
    other = frame(HEADERS, END_HEADERS | END_STREAM, 9, encoder.encode((*REQUEST, ("a", "b"))))
    fast, plain = both_ways(first, other, second[len(second) // 2 :], to_client=False)
    assert fast == plain


@pytest.mark.parametrize("to_client", [True, False])
@needs.fast_paths
def test_a_read_that_begins_like_the_last_run_needs_no_new_pattern(
    to_client: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = calls_in_two_reads(to_client=to_client)
    peer = Peer(client=to_client, streams=6, bare=True)
    peer.hear(first)
    before = peer.whole
    monkeypatch.delattr(reading, "pattern_at")
    peer.hear(second)
    assert peer.whole == before + 2


@pytest.mark.parametrize("to_client", [True, False])
def test_a_run_beyond_the_connections_window_ends_the_connection(to_client: bool) -> None:
    first, second = calls_in_two_reads(to_client=to_client)
    peer = Peer(client=to_client, streams=6, bare=True)
    peer.hear(first)
    peer.connection.receive_window = 5
    peer.hear(second)
    assert peer.connection.has_failed


def test_no_request_of_a_run_is_taken_after_goaway() -> None:
    first, second = calls_in_two_reads(to_client=False)
    peer = Peer(client=False, streams=0)
    peer.hear(first)
    peer.connection.go_away(0)
    peer.hear(second)
    assert sorted(peer.story) == [1, 3, 5, 7]


def test_a_stream_id_after_the_last_one_opens_no_stream() -> None:
    first, second = calls_in_two_reads(to_client=False)
    peer = Peer(client=False, streams=0)
    peer.hear(first)
    peer.connection.highest_inbound = LAST_STREAM_ID
    peer.hear(second.replace((9).to_bytes(4), (LAST_STREAM_ID + 2).to_bytes(4)))  # the reserved bit, and 1
    assert LAST_STREAM_ID + 2 not in peer.story


@needs.fast_paths
def test_the_reply_on_a_bare_stream_keeps_to_the_peers_window() -> None:
    peer = Peer(client=False, streams=0)
    peer.reader.receive(calls_in_two_reads(to_client=False)[0] + settings_frame([(INITIAL_WINDOW_SIZE, 2)]), 0.0)
    h2 = peer.connection
    assert h2.streams[7] is None
    assert not h2.reply(7, RESPONSE, b"abc", TRAILERS)
    assert h2.reply(7, RESPONSE, b"ab", TRAILERS)
    assert h2.find(7) is None


def test_a_run_of_requests_ends_at_the_limit_of_concurrent_streams() -> None:
    data = b"".join(said([((), b"abc", True, False)] * 9, to_client=False))
    fast, plain = both_ways(data, to_client=False, max_concurrent_streams=5)
    assert fast == plain


def test_a_long_run_of_requests_lets_other_connections_run() -> None:
    peer = Peer(client=False, streams=0)
    for data in (b"".join(said([((), b"abc", True, False)] * 100, to_client=False)), b""):
        events = peer.reader.receive(data, 0.0)
        assert sum(isinstance(event, RequestReceived) for event in one_by_one(events, peer.connection)) == 32
        assert peer.reader.has_more


@pytest.mark.parametrize("has_ended", [True, False])
def test_a_whole_response_ends_only_the_peers_side_of_a_stream_that_is_not_bare(has_ended: bool) -> None:
    peer = Peer(client=True, streams=5)
    stream = peer.connection.open(REQUEST, end=has_ended)
    peer.hear(b"".join(calls_in_two_reads(to_client=True)))
    assert (stream.can_send, stream.can_receive) == (not has_ended, False)
    assert (stream.id in peer.connection.streams) != has_ended


def test_a_reply_before_the_end_of_the_request_leaves_the_stream_open() -> None:
    peer = Peer(client=False, streams=0)
    peer.hear(b"".join(said([((), b"abc", False, False)], to_client=False)))
    assert peer.connection.reply(1, RESPONSE, b"abc", TRAILERS)
    peer.hear(frame(DATA, END_STREAM, 1, b"d"))
    assert peer.state[:2] == ({1: [REQUEST, b"abcd", "end"]}, [])


def test_a_server_with_the_largest_window_may_return_the_bytes_of_a_whole_request() -> None:
    peer = Peer(client=True, streams=0)
    peer.hear(settings_frame([(INITIAL_WINDOW_SIZE, (1 << 31) - 1)]))
    assert peer.connection.open_whole(REQUEST, b"abc") == 1
    peer.hear(window_update_frame(1, 3))
    assert 1 in peer.connection.streams
