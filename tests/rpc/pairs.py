"""A client's and a server's connection, joined in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.server_connection import ServerConnection
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.wire.metadata import Headers
from tests.helpers.waiting import settle


def give(protocol: asyncio.BufferedProtocol, data: bytes) -> None:
    """Pass data to a protocol, as a transport does."""
    while data:
        buffer = memoryview(protocol.get_buffer(len(data)))
        piece, data = data[: len(buffer)], data[len(buffer) :]
        buffer[: len(piece)] = piece
        protocol.buffer_updated(len(piece))


class MemoryTransport(asyncio.Transport):
    """Hands written bytes to the other end at the loop's next turn. `capacity` full: pauses the writer."""

    def __init__(self) -> None:
        super().__init__()
        self.written = bytearray()
        self.protocol: asyncio.BufferedProtocol | None = None
        self.other: MemoryTransport | None = None
        self.is_held = False
        self.closed = False
        self._queue = bytearray()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data
        self._queue += data
        if not self.is_held:
            asyncio.get_running_loop().call_soon(self.deliver)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return len(self._queue)

    def deliver(self) -> None:
        """Let the other end receive the data in transit."""
        data, self._queue = bytes(self._queue), bytearray()
        if data and self.other is not None and self.other.protocol is not None and not self.other.closed:
            give(self.other.protocol, data)

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            asyncio.get_running_loop().call_soon(self._finish)

    abort = close

    def _finish(self) -> None:
        self.deliver()
        for end in (self, self.other):
            if end is not None and end.protocol is not None:
                end.closed = True
                protocol, end.protocol = end.protocol, None
                protocol.connection_lost(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return {"peername": ("192.0.2.1", 7)}.get(name, default)


@dataclass
class Pair:
    """A client's and a server's connection, joined; `accepted` are the streams that the server was told of."""

    client: Connection
    server: ServerConnection
    accepted: list[Stream]

    @property
    def to_server(self) -> MemoryTransport:
        transport = self.client._transport
        assert isinstance(transport, MemoryTransport)
        return transport

    @property
    def to_client(self) -> MemoryTransport:
        transport = self.server._transport
        assert isinstance(transport, MemoryTransport)
        return transport

    async def settle(self) -> None:
        """Wait until all data in transit has arrived."""
        await settle()


REQUEST: Headers = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/s/M"),
)
MakePair = Callable[..., Awaitable["Pair"]]


async def opened(pair: MakePair) -> tuple[Pair, Stream, Stream]:
    """Return a pair with one open stream, and both ends of that stream."""
    joined = await pair()
    ours = await joined.client.open_stream(lambda: REQUEST)
    await joined.settle()
    return joined, ours, joined.accepted[-1]
