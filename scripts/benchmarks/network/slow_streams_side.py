"""The server, or the clients, of the scenario `slow-streams`."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import time
from pathlib import Path
from typing import Any

from betterproto.lib.google.protobuf import BytesValue
from grpclib.const import Cardinality, Handler

from benchmarks import side
from benchmarks.contender import HOST
from orbit_lite.errors import OrbitError
from orbit_lite.http2 import Http2Config, frames
from orbit_lite.http2.connection import Connection
from orbit_lite.rpc import ConnectionPool, Metadata, Server, ServerCall, ServerConfig
from orbit_lite.rpc.wire.headers import RequestHeads

ROW = 10_000
DEFAULTS = ServerConfig()


class Rows:
    """A request has the bytes of each reply, in decimal."""

    async def get(self, call: ServerCall[Any, Any]) -> None:
        await call.send_message(BytesValue(b"x" * int(await anext(call))))

    async def export(self, call: ServerCall[Any, Any]) -> None:
        size = int(await anext(call))
        while True:
            await call.send_message(BytesValue(b"x" * size))

    def __mapping__(self) -> dict[str, Handler]:
        return {
            "/bench.Rows/Get": Handler(self.get, Cardinality.UNARY_UNARY, bytes, BytesValue),
            "/bench.Rows/Export": Handler(self.export, Cardinality.UNARY_STREAM, bytes, BytesValue),
        }


def peak() -> int:
    """Return the most resident bytes that this process has had."""
    status = Path("/proc/self/status")
    if not status.exists():
        return side.resident()
    return int(status.read_text(encoding="utf-8").partition("VmHWM:")[2].split()[0]) * 1024


class Side:
    def __init__(self) -> None:
        self.server = Server([Rows()])
        self.sockets: list[socket.socket] = []
        self.before = side.resident()

    async def start(self) -> int | None:
        await self.server.start(HOST, 0)
        return self.server.port

    async def growth(self) -> dict[str, float]:
        """Wait until the server has nothing more to do, and return its growth at the peak."""
        used = 0.0
        while time.process_time() - used > 0.01:
            used = time.process_time()
            await asyncio.sleep(1)
        return {"growth": (peak() - self.before) / DEFAULTS.max_waiting, "open": self.server.in_flight}

    async def never_read(self, port: int, connections: int, method: str, size: int) -> None:
        path = f"/bench.Rows/{method}"
        head = RequestHeads("http", HOST, "bench").request(path, None, Metadata())
        request = b"%d" % size
        client = Connection(Http2Config(), client=True, now=0.0)
        client.answer(frames.settings_frame((), ack=True))
        for _ in range(DEFAULTS.max_concurrent_streams):
            client.open_whole(head, len(request).to_bytes(5) + request)
        self.sockets = [socket.create_connection((HOST, port)) for _ in range(connections)]
        for sock in self.sockets:
            sock.sendall(client.out)

    async def read_slowly(self, port: int, streams: int, connections: int, seconds: int) -> dict[str, float]:
        async def fails(channel: Any) -> bool:
            try:
                async with channel.request("/bench.Rows/Export", Cardinality.UNARY_STREAM, bytes, BytesValue) as call:
                    await call.send_message(b"%d" % ROW, end=True)
                    for _ in range(seconds):
                        await anext(call)
                        await asyncio.sleep(1)
            except (OrbitError, StopAsyncIteration):
                return True
            return False

        async with ConnectionPool() as pool:
            channels = [pool.reserve(f"http://{HOST}:{port}") for _ in range(connections)]
            failures = await asyncio.gather(*[fails(channels[number % connections]) for number in range(streams)])
        return {"failed": sum(failures), "client_growth": (peak() - self.before) / pool.config.max_waiting}


async def main() -> None:
    logging.getLogger("orbit_lite.rpc").setLevel(logging.ERROR)  # the server warns of the calls that it ends
    this = Side()
    await side.serve({name: getattr(this, name) for name in ("start", "growth", "never_read", "read_slowly")})
    os._exit(0)  # thousands of calls to abandon


if __name__ == "__main__":
    asyncio.run(main())
