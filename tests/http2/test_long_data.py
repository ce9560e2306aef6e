"""Long DATA is joined and cut at the ends of reads. Its content and its flow control must not depend on those ends."""

from __future__ import annotations

import random
import sys
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.http2 import Http2Config
from orbit_lite.http2.connection import Connection
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.http2.events import DataReceived, StreamReset
from orbit_lite.http2.windows import BandwidthProbe
from tests.helpers.frames import DATA, END_STREAM, PADDED, frame
from tests.http2.wire import REQUEST, RESPONSE, TRAILERS, Wire, parse

SIZES = st.sampled_from([1, 255, 4095, 4096, 16_384, 65_000])


def uploading(*stream_ids: int, config: Http2Config | None = None) -> Wire:
    server = Wire(config=config)
    server.give(*map(server.headers, stream_ids))
    server.events.clear()
    return server


@given(
    frames=st.lists(st.tuples(st.sampled_from([1, 3]), SIZES, st.booleans()), min_size=1, max_size=8),
    cuts=st.lists(st.tuples(st.integers(0, 8), st.sampled_from([0, 1, 8, 9, 10, 3000, -1])), max_size=8),
)
def test_the_content_is_the_same_wherever_the_reads_end(frames, cuts):
    server = uploading(1, 3)
    contents = {1: b"", 3: b""}
    wire = b""
    starts = [0]
    for number, (stream_id, size, is_padded) in enumerate(frames):
        content = random.Random(number).randbytes(size)
        contents[stream_id] += content
        flags = END_STREAM if number == len(frames) - 1 else 0
        wire += frame(DATA, flags | PADDED * is_padded, stream_id, b"\2" + content + b"\0\0" if is_padded else content)
        starts.append(len(wire))
    ends = sorted({0, len(wire), *((starts[index % len(starts)] + offset) % len(wire) for index, offset in cuts)})
    events = []
    for start, stop in pairwise(ends):
        buffer = bytearray(wire[start:stop])
        events += server.reader.receive(memoryview(buffer), 0.0)
        buffer[:] = b"?" * len(buffer)  # as the next read does
        while server.reader.has_more:
            events += server.reader.receive(b"", 0.0)
    assert {stream_id: server.content(events, stream_id) for stream_id in contents} == contents
    assert {type(event.data) for event in events} == {bytes}
    assert [event.ends for event in events] == [False] * (len(events) - 1) + [True]
    assert sum(event.size for event in events) == len(wire) - 9 * len(frames)
    assert not server.reader.is_waiting


def test_the_frames_of_one_read_are_one_event():
    server = uploading(1)
    (event,) = server.give(server.data(1, bytes(16_384)) * 5, server.data(1, b"end", end=True))
    assert (len(event.data), event.ends) == (5 * 16_384 + 3, True)


def test_frames_before_one_beyond_the_window_arrive():
    server = uploading(1, config=Http2Config(stream_window=65_535))
    data, reset = server.give(server.data(1, bytes(30_000)) * 3)
    assert isinstance(data, DataReceived)
    assert len(data.data) == 60_000
    assert isinstance(reset, StreamReset)
    assert reset.code == ErrorCode.FLOW_CONTROL_ERROR


def test_a_frame_that_trickles_in_must_still_be_complete_in_time():
    server = uploading(1)
    long_frame = server.data(1, bytes(20_000))
    server.give(long_frame[:10_000])
    server.now = 29.0
    server.give(long_frame[10_000:19_000])
    assert server.reader.next_timer() == 30.0
    (failure,) = server.reader.handle_timer(30.0)
    assert failure.reason == "a frame was not completed in time"


def test_the_rest_of_a_frame_is_dropped_if_we_have_reset_its_stream():
    server = uploading(1, 3)
    connection = server.connection
    long_frame = server.data(1, bytes(20_000))
    (begun,) = server.give(long_frame[:10_009])
    connection.reset(begun.stream, ErrorCode.CANCEL)
    assert server.give(long_frame[10_009:15_000]) == []
    (other,) = server.give(long_frame[15_000:], server.data(3, b"other"))
    assert other.data == b"other"
    assert connection.unreturned == 10_000


@pytest.mark.parametrize("end", [False, True])
@pytest.mark.parametrize("cut", [9, 10_009])
def test_a_cut_frame_of_a_stream_that_we_have_reset_is_dropped_without_a_copy_of_the_next_read(cut, end):
    server = uploading(1, 3)
    connection = server.connection
    connection.reset(connection.streams[1], ErrorCode.CANCEL)
    long_frame = server.data(1, bytes(20_000), end=end)
    window = connection.receive_window - 20_005
    assert server.give(long_frame[:cut]) == []
    assert not server.reader._pending
    assert server.reader.next_timer() == 30.0
    (other,) = server.give(long_frame[cut:], server.data(3, b"other"))
    assert other.data == b"other"
    assert (connection.receive_window, connection.unreturned) == (window, 20_000)


@pytest.mark.parametrize("size", [0, 16_378, 16_379, 16_380, 40_000])
@pytest.mark.parametrize("prefix", [b"", b"12345"])
def test_a_prefix_is_sent_as_if_it_began_the_data(size, prefix):
    content = random.Random(size).randbytes(size)
    client = Wire(client=True)
    client.connection.send_data(client.open(end=False), content, end=True, prefix=prefix)
    frames = parse(bytes(client.connection.take_output()))
    assert b"".join(got.payload for got in frames) == prefix + content
    assert [len(got.payload) for got in frames[:-1]] == [16_384] * (len(frames) - 1)
    assert [got.flags for got in frames] == [0] * (len(frames) - 1) + [END_STREAM]
    assert client.connection.send_window == 65_535 - len(prefix) - size


def test_probes_rest_while_the_window_is_large_enough():
    probe = BandwidthProbe(1000, 10_000)
    for _ in range(2):
        assert probe.received(300, 5.0)
        assert probe.answered(5.0) is None
    assert not probe.received(900, 5.05)
    assert probe.received(900, 5.2)
    assert probe.answered(5.2) == 2000
    assert probe.received(900, 5.2)


@given(
    messages=st.lists(
        st.tuples(st.sampled_from([1, 300, 16_383, 16_384, 70_000]), st.booleans(), st.booleans()), max_size=6
    ),
    frame_size=st.sampled_from([16_384, 65_536]),
    as_bytearray=st.booleans(),
)
def test_the_output_has_short_and_long_data_in_order_and_as_it_was_sent(messages, frame_size, as_bytearray):
    client = Connection(Http2Config(), client=True, now=0.0)
    stream = client.open(((":method", "POST"),))
    client.take_output()
    client.peer.max_frame_size = frame_size
    client.send_window = stream.send_window = 1 << 20
    sent = b""
    for number, (size, is_mutable, reads_out) in enumerate(messages):
        content = random.Random(number).randbytes(size)
        buffer = bytearray(content)
        client.send_data(stream, memoryview(buffer).toreadonly() if is_mutable else content)
        buffer[:] = bytes(size)
        sent += content
        assert client.has_output
        if reads_out:
            assert client.output_size == len(client.out)
    size = client.output_size
    output = client.take_output() if as_bytearray else client._take_output()
    assert type(output) is bytearray or not as_bytearray
    assert len(output) == size
    assert b"".join(parsed.payload for parsed in parse(bytes(output))) == sent
    assert (client.has_output, client.output_size, client.out) == (False, 0, b"")


def send_request(client, content):
    client.connection.open_whole(REQUEST, content)


def send_request_in_steps(client, content):
    client.connection.send_data(client.connection.open(REQUEST), content, end=True)


def send_reply(server, content):
    stream_id = server.connection.highest_inbound + 1 | 1
    server.reader.receive(server.headers(stream_id, end=True), 0.0)
    assert server.connection.reply(stream_id, RESPONSE, content, TRAILERS)


def send_message_of_stream(client, content):
    client.connection.send_data(client.connection.open(REQUEST), content)


@pytest.mark.parametrize("send", [send_request, send_request_in_steps, send_reply, send_message_of_stream])
@pytest.mark.parametrize("size", [1023, 1024, 16_383, 16_384])
def test_only_short_data_goes_into_a_bytearray(send, size):
    wire = Wire(client=send is not send_reply)
    is_whole_on_pypy = sys.implementation.name == "pypy" and send is not send_message_of_stream
    send(wire, bytes(size))
    assert (type(wire.connection._take_output()) is bytearray) == (size < (1024 if is_whole_on_pypy else 16_384))


@given(
    calls=st.lists(
        st.tuples(
            st.sampled_from([send_request, send_request_in_steps, send_message_of_stream]),
            st.sampled_from([1, 1023, 1024, 8192]),
        ),
        max_size=6,
    ),
    is_client=st.booleans(),
)
def test_the_bytes_of_calls_do_not_depend_on_where_their_data_waits(calls, is_client):
    outputs = []
    for limit in (1024, 16_384):
        wire = Wire(client=is_client)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("orbit_lite.http2.connection._LONG_WHOLE", limit)
            for number, (send, size) in enumerate(calls):
                send_call = send if is_client else send_reply
                send_call(wire, random.Random(number).randbytes(size))
        outputs.append((wire.connection.output_size, wire.connection.take_output()))
    assert outputs[0] == outputs[1]


def test_a_step_copies_only_what_it_leaves_of_a_read(server):
    """On PyPy, copies of whole reads pile up as garbage while an overloaded server refuses large requests."""
    first = server.headers(1) + server.data(1, bytes(16_384)) * 3
    second = server.headers(3) + server.data(3, b"second", end=True)
    buffer = bytearray(first + second)
    server.reader.receive(memoryview(buffer), 0.0, 1)
    buffer[:] = b"?" * len(buffer)  # as the next read does
    assert server.reader.has_more
    assert len(server.reader._pending) == len(second)
    (request,) = server.give()
    assert (request.stream.id, request.data, request.ends) == (3, b"second", True)
