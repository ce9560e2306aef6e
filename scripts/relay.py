"""A relay on loopback that behaves like a distant, thin or stalled link, for our own tests and benchmarks.

    async with Relay(server.port, round_trip=0.2, rate=250_000) as relay:
        channel = Channel("127.0.0.1", relay.port)

The relay ends TCP on both sides, as a proxy does. So it loses no packets, and it answers TCP's probes during a stall.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Self

from orbit_lite._base.background import Tasks
from orbit_lite._base.system.listening import create_server
from orbit_lite.testing.ports import HOST

__all__ = ["Direction", "Relay"]

_PACKET = 1400  # bytes
_MAX_CHUNK = 1 << 16
#: Seconds for which one connection has a thin link to itself.
_TURN = 0.01
#: Seconds that a thin link makes up for when the event loop was late.
_SLACK = 0.03

#: Chunks on their way, each with the time of its arrival. An empty chunk is the end.
_Chunks = asyncio.Queue[tuple[float, bytes]]


@dataclass
class Direction:
    """One direction of the link, which all connections share."""

    #: The bytes that it has taken from senders.
    carried: int = 0
    #: Gets each chunk before the receiver does. If it stalls the relay, that chunk waits.
    watch: Callable[[bytes], object] | None = None
    #: When the link has sent all that it has taken.
    free_at: float = 0.0


class Relay:
    """Forwards the connections of `port` to the port `target`.

    round_trip: in seconds; a new connection spends one on its handshake. rate: bytes a second in each direction.
    """

    def __init__(self, target: int, *, round_trip: float = 0.0, rate: float | None = None, port: int = 0) -> None:
        self.target = target
        self.round_trip = round_trip
        self.rate = rate
        self.port = port
        self.to_server = Direction()
        self.to_client = Direction()
        #: How many connections it has accepted.
        self.accepted = 0
        self._stalled_up_to = 0.0  # the number of the last connection that is stalled
        self._mended = asyncio.Event()
        self._is_cut = False
        self._tasks = Tasks()

    @property
    def address(self) -> str:
        return f"{HOST}:{self.port}"

    async def __aenter__(self) -> Self:
        def make_protocol() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(self._chunk_size()), self._accept)

        listener = self._narrowed(socket.create_server((HOST, self.port)))
        self.port = listener.getsockname()[1]
        self._server = await create_server(make_protocol, sock=listener, backlog=128)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_cut = True
        self._server.close()
        await self._tasks.cancel()

    def stall(self, *, only_open: bool = False) -> None:
        """Keep the connections, and deliver nothing. only_open: connections that open later work."""
        self._stalled_up_to = self.accepted if only_open else float("inf")
        self._mended.clear()

    def cut(self) -> None:
        """Break all connections, and close new connections at once."""
        self._is_cut = True
        for task in self._tasks.running:
            task.cancel()

    def mend(self) -> None:
        """End a stall or a cut."""
        self._is_cut = False
        self._stalled_up_to = 0
        self._mended.set()

    def _chunk_size(self) -> int:
        return _MAX_CHUNK if self.rate is None else min(max(int(self.rate * _TURN), _PACKET), _MAX_CHUNK)

    def _narrowed(self, end: socket.socket) -> socket.socket:
        """Give a socket of a thin link small packets and buffers. Loopback would take megabytes at once."""
        if self.rate is not None:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, max(2 * self._chunk_size(), 1 << 14))
            with suppress(OSError, AttributeError):  # not every system permits it
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _PACKET)
        return end

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_cut:
            writer.close()
            return
        self.accepted += 1
        task = self._tasks.spawn(self._serve(self.accepted, reader, writer), "relay")
        task.add_done_callback(lambda _: writer.transport.abort())

    async def _serve(self, number: int, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        await asyncio.sleep(self.round_trip)
        with suppress(OSError), closing(self._narrowed(socket.socket())) as end:
            end.setblocking(False)
            await asyncio.get_running_loop().sock_connect(end, (HOST, self.target))
            from_server, to_server = await asyncio.open_connection(sock=end.dup(), limit=self._chunk_size())
            end.close()
            try:
                async with asyncio.TaskGroup() as group:
                    for direction, reader, writer in (
                        (self.to_server, from_client, to_server),
                        (self.to_client, from_server, to_client),
                    ):
                        chunks: _Chunks = asyncio.Queue()
                        group.create_task(self._take(number, direction, reader, writer, chunks))
                        group.create_task(self._deliver(number, direction, writer, chunks))
            finally:
                to_server.transport.abort()

    async def _take(
        self,
        number: int,
        direction: Direction,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        chunks: _Chunks,
    ) -> None:
        """Read from the sender as fast as the link and the receiver permit."""
        now = asyncio.get_running_loop().time
        with suppress(OSError):
            while data := await reader.read(self._chunk_size()):
                await self._pass_stall(number)
                direction.carried += len(data)
                if self.rate is not None:
                    direction.free_at = max(direction.free_at, now() - _SLACK) + len(data) / self.rate
                    await asyncio.sleep(direction.free_at - now())
                chunks.put_nowait((now() + self.round_trip / 2, data))
                await writer.drain()
        chunks.put_nowait((now() + self.round_trip / 2, b""))

    async def _deliver(self, number: int, direction: Direction, writer: asyncio.StreamWriter, chunks: _Chunks) -> None:
        now = asyncio.get_running_loop().time
        with suppress(OSError):
            writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            arrival, data = await chunks.get()
            if arrival > now():
                await asyncio.sleep(arrival - now())
            if data and direction.watch is not None:
                direction.watch(data)
            await self._pass_stall(number)
            if not data or writer.is_closing():
                break
            writer.write(data)
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()

    async def _pass_stall(self, number: int) -> None:
        while number <= self._stalled_up_to:
            await self._mended.wait()
