"""Connections without sockets, and functions that make valid and invalid frames for them."""

from __future__ import annotations

from collections.abc import Iterable

from hpack import Decoder

from orbit_lite.http2 import Http2Config
from orbit_lite.http2.connection import Connection
from orbit_lite.http2.events import ConnectionFailed, DataReceived, Event, RequestReceived
from orbit_lite.http2.fields import HeaderEncoder, HeaderMemory
from orbit_lite.http2.hpack import Fields
from orbit_lite.http2.reading import FrameReader
from orbit_lite.http2.streams import Stream
from tests.helpers.frames import END_HEADERS, END_STREAM, GOAWAY, HEADERS, PREFACE, Frames, Got, frame
from tests.http2.runs import one_by_one

REQUEST: Fields = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/s.S/M"),
    (":authority", "host"),
    ("te", "trailers"),
    ("content-type", "application/grpc"),
)
RESPONSE: Fields = ((":status", "200"), ("content-type", "application/grpc"))
TRAILERS: Fields = (("grpc-status", "0"),)


def parse(output: bytes) -> list[Got]:
    """Split output into frames. A client's preface may come first."""
    output = output.removeprefix(PREFACE)
    frames = []
    while output:
        assert len(output) >= 9
        end = 9 + int.from_bytes(output[:3], "big")
        assert len(output) >= end
        frames.append(Got(output[3], output[4], int.from_bytes(output[5:9], "big"), output[9:end]))
        output = output[end:]
    return frames


class Wire(Frames):
    """One of our connections. The test plays its peer and sends it single frames."""

    DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
    ACK = END_STREAM = 0x1
    END_HEADERS, PADDED, WITH_PRIORITY = 0x4, 0x8, 0x20
    PREFACE, REQUEST, RESPONSE, TRAILERS = PREFACE, REQUEST, RESPONSE, TRAILERS
    parse = staticmethod(parse)

    def __init__(self, *, client: bool = False, ready: bool = True, config: Http2Config | None = None) -> None:
        self.connection = Connection(config or Http2Config(), client=client, now=0.0)
        self.reader = FrameReader(self.connection)
        self.now = 0.0
        self.encoder = HeaderEncoder(HeaderMemory(1 << 14, 128))
        self.decoder = Decoder()
        #: Everything that the connection told.
        self.events: list[Event] = []
        #: Everything that it wrote after the handshake.
        self.sent: list[Got] = []
        if ready:
            self.give((b"" if client else PREFACE) + self.settings() + self.settings(ack=True))
            self.events.clear()
            self.sent.clear()

    def give(self, *data: bytes) -> list[Event]:
        """Let the connection receive and handle all data. Return its events."""
        events = self.reader.receive(b"".join(data), self.now)
        while self.reader.has_more:
            events = events + self.reader.receive(b"", self.now)
        events = one_by_one(events, self.connection)
        self.events += events
        self.take()
        return events

    def take(self) -> list[Got]:
        """Frames that the connection has written."""
        frames = parse(bytes(self.connection.take_output()))
        self.sent += frames
        return frames

    def open(self, *, end: bool = True) -> Stream:
        """A stream of our client."""
        stream = self.connection.open(REQUEST, end=end)
        self.take()
        return stream

    def failure(self) -> ConnectionFailed:
        """Return why the connection ended, and check that GOAWAY has the same code."""
        assert self.connection.has_failed
        failed = self.events[-1]
        assert isinstance(failed, ConnectionFailed)
        goaway = self.sent[-1]
        assert (goaway.kind, goaway.code) == (GOAWAY, failed.code)
        return failed

    def written(self, kind: int) -> list[Got]:
        """Frames of one type that the connection wrote."""
        return [got for got in self.sent if got.kind == kind]

    def headers(self, stream_id: int, fields: Iterable[tuple[str, str]] = REQUEST, *, end: bool = False) -> bytes:
        """HEADERS in one frame."""
        block = self.encoder.encode(tuple(fields))
        return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, block)

    @staticmethod
    def content(events: Iterable[Event], stream_id: int = 1) -> bytes:
        """Return the DATA of a stream, joined from all pieces."""
        return b"".join(
            event.data
            for event in events
            if isinstance(event, DataReceived | RequestReceived) and event.stream.id == stream_id
        )
