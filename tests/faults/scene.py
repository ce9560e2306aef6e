"""A server under attack: a target that counts what its handlers do, peers that send any bytes at all, and a victim, a
well-behaved client on a connection of its own, that must not notice."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler
from hpack import Decoder, Encoder

from orbit_lite.rpc import Channel, Server
from tests.helpers.echo import echo_once, say
from tests.helpers.frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    Frames,
    Got,
    frame,
)
from tests.helpers.waiting import until

#: Seconds between two calls of the victim, and for each of them.
VICTIM_PAUSE = 0.005
VICTIM_DEADLINE = 5.0
#: Seconds after which an attacked server that has said nothing fails the test.
PATIENCE = 30.0
#: Seconds after which an attacked server that reads nothing more is left alone.
STALLED = 10.0
#: Error codes of HTTP/2.
PROTOCOL, FLOW_CONTROL, SETTINGS_TIMEOUT, STREAM_CLOSED, FRAME_SIZE = 0x1, 0x3, 0x4, 0x5, 0x6
REFUSED, CANCEL, COMPRESSION, CALM = 0x7, 0x8, 0x9, 0xB

#: The fixtures `serve` and `hostile`.
Serve = Callable[..., Awaitable["Attacked"]]
Hostile = Callable[..., Awaitable[Channel]]


class Peer(Frames):
    """One end of a connection on a bare socket. What it sends is up to the test; what comes is taken apart."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock = sock
        self.encoder = Encoder()
        self.decoder = Decoder()
        self.loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        #: Everything that `until_closed` and `next` have read.
        self.seen: list[Got] = []

    # ---------------------------------------------------------------- sending

    async def send(self, data: bytes) -> bool:
        """Whether the other end took all of it; False when it closed meanwhile."""
        try:
            await self.loop.sock_sendall(self.sock, data)
        except ConnectionError:
            return False
        return True

    async def flood(self, pieces: Iterable[bytes]) -> None:
        """Send, without reading, until all is gone or the other end has closed or takes nothing more."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STALLED):
                for piece in pieces:
                    if not await self.send(piece):
                        return

    def headers(self, stream_id: int, fields: Iterable[tuple[str, str]], *, end: bool = False) -> bytes:
        """HEADERS in one frame; nothing is entered into the table, so that blocks may be sent in any order."""
        block = self.encoder.encode([(name, value, True) for name, value in fields], huffman=False)
        return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, block)

    @staticmethod
    def message(data: bytes = b"", *, flag: int = 0) -> bytes:
        """A gRPC message with its prefix."""
        return bytes((flag,)) + len(data).to_bytes(4, "big") + data

    @staticmethod
    def request(path: str = "/test.Target/Echo", **changes: str) -> list[tuple[str, str]]:
        """Headers of a call."""
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "a", "te": "trailers"}
        fields["content-type"] = "application/grpc"
        fields.update({name.replace("_", "-"): value for name, value in changes.items()})
        return list(fields.items())

    # ---------------------------------------------------------------- receiving

    async def _read(self, size: int) -> bytes:
        while len(self._buffer) < size:
            try:
                data = await self.loop.sock_recv(self.sock, 1 << 16)
            except ConnectionError as error:
                raise EOFError from error
            if not data:
                raise EOFError
            self._buffer += data
        data, self._buffer = bytes(self._buffer[:size]), self._buffer[size:]
        return data

    async def read(self, size: int) -> bytes:
        """Bytes that are no frame, such as the preface. EOFError at the end."""
        async with asyncio.timeout(PATIENCE):
            return await self._read(size)

    async def get(self) -> Got:
        """The next frame. EOFError at the end, TimeoutError when nothing comes for long."""
        async with asyncio.timeout(PATIENCE):
            head = await self._read(9)
            payload = await self._read(int.from_bytes(head[:3], "big"))
        got = Got(head[3], head[4], int.from_bytes(head[5:], "big") & 0x7FFFFFFF, payload)
        self.seen.append(got)
        return got

    async def next(self, *kinds: int, stream_id: int | None = None, answer: bool = True) -> Got:
        """The next frame of these kinds (and not an acknowledgement). answer: acknowledge SETTINGS meanwhile."""
        while True:
            got = await self.get()
            if got.kind == SETTINGS and not got.flags & ACK and answer:
                await self.send(self.settings(ack=True))
            if got.kind in kinds and stream_id in (None, got.stream_id):
                return got

    async def until_closed(self) -> list[Got]:
        """All frames until the other end closes."""
        frames = []
        try:
            while True:
                frames.append(await self.get())
        except EOFError:
            return frames

    async def goaway(self) -> Got:
        """The GOAWAY after which the other end closes."""
        goaways = [got for got in await self.until_closed() if got.kind == GOAWAY]
        assert goaways, "closed without GOAWAY"
        return goaways[-1]

    async def end_of(self, stream_id: int) -> dict[str, str]:
        """How a call ended: all header fields until END_STREAM, or {"reset": code}."""
        fields: dict[str, str] = {}
        while True:
            got = await self.next(HEADERS, RST_STREAM, DATA, GOAWAY)
            if got.kind == HEADERS:  # of all streams, to keep the table right
                decoded = [(str(name), str(value)) for name, value in self.decoder.decode(got.payload)]
                if got.stream_id == stream_id:
                    fields.update(decoded)
            if got.kind == GOAWAY and got.code:
                return fields | {"goaway": str(got.code)}
            if got.stream_id == stream_id:
                if got.kind == RST_STREAM:
                    return fields | {"reset": str(got.code)}
                if got.kind != GOAWAY and got.flags & END_STREAM:
                    return fields

    def close(self) -> None:
        """Close the socket."""
        self.sock.close()


class Target:
    """Methods of every kind, and counts of what their handlers do."""

    def __init__(self) -> None:
        self.started = self.alive = self.most_alive = self.finished = 0
        self.messages = 0
        self.release = asyncio.Event()

    def _counted(self, func: Callable[[Any], Awaitable[None]]) -> Callable[[Any], Awaitable[None]]:
        async def run(call: Any) -> None:
            self.started += 1
            self.alive += 1
            self.most_alive = max(self.most_alive, self.alive)
            try:
                await func(call)
                self.finished += 1
            finally:
                self.alive -= 1

        return run

    async def hang(self, call: Any) -> None:
        """Never ends by itself, and does not read."""
        await self.release.wait()

    async def sink(self, call: Any) -> None:
        """Reads everything."""
        async for _ in call:
            self.messages += 1
        await call.send_message(StringValue(str(self.messages)))

    async def big(self, call: Any) -> None:
        """A mebibyte, each time an object of its own: one for all would hide what waiting answers cost."""
        await call.recv_message()
        await call.send_message(StringValue("x" * (1 << 20)))

    async def late(self, call: Any) -> None:
        """A mebibyte, when it is released."""
        await call.recv_message()
        await self.release.wait()
        await call.send_message(StringValue("x" * (1 << 20)))

    async def pour(self, call: Any) -> None:
        """Replies without end."""
        await call.recv_message()
        while True:
            await call.send_message(StringValue("x" * 1000))

    async def stubborn(self, call: Any) -> None:
        """Takes its time when cancelled."""
        try:
            await self.release.wait()
        except asyncio.CancelledError:
            await self.release.wait()
            raise

    def __mapping__(self) -> dict[str, Handler]:
        kinds = {
            "Echo": (echo_once, Cardinality.UNARY_UNARY),
            "Hang": (self._counted(self.hang), Cardinality.STREAM_STREAM),
            "Sink": (self._counted(self.sink), Cardinality.STREAM_UNARY),
            "Big": (self._counted(self.big), Cardinality.UNARY_UNARY),
            "Late": (self._counted(self.late), Cardinality.UNARY_UNARY),
            "Pour": (self._counted(self.pour), Cardinality.UNARY_STREAM),
            "Stubborn": (self._counted(self.stubborn), Cardinality.STREAM_STREAM),
            "Counted": (self._counted(echo_once), Cardinality.UNARY_UNARY),
        }
        return {
            f"/test.Target/{name}": Handler(func, cardinality, StringValue, StringValue)
            for name, (func, cardinality) in kinds.items()
        }


@dataclass
class Attacked:
    """A server with its target, the victim's record, and attackers."""

    server: Server
    target: Target
    channel: Channel
    peers: list[Peer] = field(default_factory=list)
    calls: int = 0
    errors: list[BaseException] = field(default_factory=list)

    async def connect(self, *, preface: bool = True, settings: Iterable[tuple[int, int]] = ()) -> Peer:
        """An attacker that is connected; preface: and has sent its preface and SETTINGS, and acknowledged ours."""
        peer = Peer(socket.socket())
        self.peers.append(peer)
        assert self.server.port is not None
        await peer.loop.sock_connect(peer.sock, ("127.0.0.1", self.server.port))
        if preface:
            await peer.send(PREFACE + peer.settings(settings) + peer.settings(ack=True))
        return peer

    async def call(self, text: str = "hello") -> None:
        """One call of the victim."""
        assert await say(self.channel, text, path="/test.Target/Echo", timeout=VICTIM_DEADLINE) == text
        self.calls += 1

    async def run_victim(self) -> None:
        """Call and call again."""
        while True:
            try:
                await self.call()
            except Exception as error:  # noqa: BLE001  # whatever it is, the attack was felt
                self.errors.append(error)
            await asyncio.sleep(VICTIM_PAUSE)

    async def settle(self) -> None:
        """Until no handler runs."""
        await until(lambda: not self.server.in_flight, every=0.001, within=PATIENCE)


@dataclass
class Alone:
    """A server whose memory can be seen."""

    process: subprocess.Popen[str]
    port: int

    def resident(self) -> int:
        """Bytes of memory in use."""
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text(encoding="ascii").split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    async def connect(self, *, settings: Iterable[tuple[int, int]] = ()) -> Peer:
        """An attacker."""
        peer = Peer(socket.socket())
        await peer.loop.sock_connect(peer.sock, ("127.0.0.1", self.port))
        await peer.send(PREFACE + peer.settings(settings) + peer.settings(ack=True))
        return peer
