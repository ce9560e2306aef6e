"""Frames of HTTP/2 as bytes, valid or not, made and read without any library."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
ACK = END_STREAM = 0x1
END_HEADERS, PADDED, WITH_PRIORITY = 0x4, 0x8, 0x20

#: The parts of a response to a call: its headers, StringValue("x") with its prefix, and its trailers.
HEAD = [(":status", "200"), ("content-type", "application/grpc")]
MESSAGE = b"\0\0\0\0\3\x0a\x01x"
OK = [("grpc-status", "0")]


class Got(NamedTuple):
    """A frame that arrived."""

    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def code(self) -> int:
        """Error code of RST_STREAM or GOAWAY."""
        at = 4 if self.kind == GOAWAY else 0
        return int.from_bytes(self.payload[at : at + 4], "big")

    @property
    def last_stream_id(self) -> int:
        """Of GOAWAY."""
        return int.from_bytes(self.payload[:4], "big")

    @property
    def debug(self) -> bytes:
        """Of GOAWAY."""
        return self.payload[8:]


def frame(kind: int, flags: int, stream_id: int, payload: bytes = b"") -> bytes:
    """Any frame, legal or not."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


class Frames:
    """The base of peers. Its methods only make frames, and send nothing."""

    frame = staticmethod(frame)

    @staticmethod
    def data(stream_id: int, data: bytes = b"", *, end: bool = False) -> bytes:
        """DATA."""
        return frame(DATA, END_STREAM if end else 0, stream_id, data)

    @staticmethod
    def settings(values: Iterable[tuple[int, int]] = (), *, ack: bool = False) -> bytes:
        """SETTINGS."""
        body = b"".join(name.to_bytes(2, "big") + value.to_bytes(4, "big") for name, value in values)
        return frame(SETTINGS, ACK if ack else 0, 0, body)

    @staticmethod
    def reset(stream_id: int, code: int = 8) -> bytes:
        """RST_STREAM."""
        return frame(RST_STREAM, 0, stream_id, code.to_bytes(4, "big"))

    @staticmethod
    def window(stream_id: int, increment: int) -> bytes:
        """WINDOW_UPDATE."""
        return frame(WINDOW_UPDATE, 0, stream_id, increment.to_bytes(4, "big"))

    @staticmethod
    def ping(data: bytes = b"12345678", *, ack: bool = False) -> bytes:
        """PING."""
        return frame(PING, ACK if ack else 0, 0, data)
