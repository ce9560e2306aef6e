"""A peer that speaks raw frames of HTTP/2, for everything that a well-behaved one would never send."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from hpack import Decoder, Encoder
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame, RstStreamFrame, SettingsFrame

from orbit_lite.rpc import Channel
from tests.helpers.frames import HEAD, MESSAGE, OK


class RawPeer:
    """One end of a connection that sends and reads frames, valid or not."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.encoder = Encoder()
        self.decoder = Decoder()

    def send(self, *frames: Frame) -> None:
        self.writer.write(b"".join(frame.serialize() for frame in frames))

    def settings(self, **options: Any) -> None:
        self.send(SettingsFrame(0, **options))

    def headers(self, stream_id: int, headers: list[tuple[str, str]], *, end: bool = False) -> None:
        frame = HeadersFrame(stream_id, self.encoder.encode(headers))
        frame.flags.add("END_HEADERS")
        if end:
            frame.flags.add("END_STREAM")
        self.send(frame)

    def data(self, stream_id: int, data: bytes, *, end: bool = False) -> None:
        frame = DataFrame(stream_id, data)
        if end:
            frame.flags.add("END_STREAM")
        self.send(frame)

    def reply(self, stream_id: int) -> None:
        """Answer a call well, with the text "x"."""
        self.headers(stream_id, HEAD)
        self.data(stream_id, MESSAGE)
        self.headers(stream_id, OK, end=True)

    def reset(self, stream_id: int, code: int) -> None:
        self.send(RstStreamFrame(stream_id, error_code=code))

    def goaway(self, last_stream_id: int, code: int = 0, debug: bytes = b"") -> None:
        self.send(GoAwayFrame(0, last_stream_id=last_stream_id, error_code=code, additional_data=debug))

    async def frame(self) -> Frame:
        """The next frame; of HEADERS `fields` are the decoded headers. EOFError at the end."""
        try:
            head = await self.reader.readexactly(9)
            frame, length = Frame.parse_frame_header(memoryview(head))
            frame.parse_body(memoryview(await self.reader.readexactly(length)))
        except (asyncio.IncompleteReadError, ConnectionError) as error:
            raise EOFError from error
        if isinstance(frame, HeadersFrame):
            frame.fields = self.decoder.decode(frame.data)  # type: ignore[attr-defined]  # our own addition
        return frame

    async def next(self, kind: type[Frame], stream_id: int | None = None) -> Any:
        """The next frame of a kind, on a stream; others are dropped, SETTINGS acknowledged."""
        while True:
            frame = await self.frame()
            if isinstance(frame, SettingsFrame) and "ACK" not in frame.flags:
                self.send(SettingsFrame(0, flags=["ACK"]))
            if isinstance(frame, kind) and stream_id in (None, frame.stream_id):
                return frame

    async def closed(self) -> list[Frame]:
        """Return all frames until the other end closes."""
        frames = []
        try:
            while True:
                frames.append(await self.frame())
        except EOFError:
            return frames


#: The fixtures `raw_client` and `raw_server` of tests/rpc.
RawClient = Callable[..., Awaitable[RawPeer]]
RawServer = Callable[..., Awaitable[Channel]]
