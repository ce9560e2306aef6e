"""The server, the relay or the client of the scenario `links`. The argument names the library."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from importlib import import_module
from typing import Any

from grpclib.const import Cardinality, Handler

from benchmarks import side
from benchmarks.contender import HOST
from benchmarks.run import OURS
from orbit_lite.rpc import Channel, Server, ServerCall
from relay import Relay

SERVICE = "bench.Files"
#: Sends requests to a method, and returns its replies.
Call = Callable[[str, list[bytes]], Awaitable[list[bytes]]]


async def upload(requests: AsyncIterator[bytes], _: object = None) -> AsyncIterator[bytes]:
    yield b"%d" % sum([len(request) async for request in requests])


async def download(requests: AsyncIterator[bytes], _: object = None) -> AsyncIterator[bytes]:
    async for request in requests:
        count, size = map(int, request.split())
        for reply in [bytes(size)] * count:
            yield reply


STREAMS = {"Upload": upload, "Download": download}


class Ours:
    def __mapping__(self) -> dict[str, Handler]:
        async def stream(method: str, call: ServerCall[Any, Any]) -> None:
            async for reply in STREAMS[method](call):
                await call.send_message(reply)

        async def echo(call: ServerCall[Any, Any]) -> None:
            await call.send_message(await call.recv_message())

        handlers = {name: Handler(partial(stream, name), Cardinality.STREAM_STREAM, bytes, bytes) for name in STREAMS}
        handlers["Echo"] = Handler(echo, Cardinality.UNARY_UNARY, bytes, bytes)
        return {f"/{SERVICE}/{name}": handler for name, handler in handlers.items()}

    async def serve(self) -> int | None:
        self.server = Server([self])
        await self.server.start(HOST, 0)
        return self.server.port

    @asynccontextmanager
    async def channel(self, port: int) -> AsyncIterator[Call]:
        async def call(method: str, requests: list[bytes]) -> list[bytes]:
            if method not in STREAMS:
                return [await channel.unary_unary(f"/{SERVICE}/{method}", requests[0], bytes)]
            async with channel.request(f"/{SERVICE}/{method}", Cardinality.STREAM_STREAM, bytes, bytes) as stream:
                await stream.send_all(requests)
                return [reply async for reply in stream]

        async with Channel(HOST, port, proxy=False) as channel:
            yield call


class Grpcio:
    def __init__(self) -> None:
        self.grpc = import_module("grpc")  # PyPy lacks it

    async def serve(self) -> int:
        async def echo(request: bytes, _: object) -> bytes:
            return request

        handlers = {name: self.grpc.stream_stream_rpc_method_handler(method) for name, method in STREAMS.items()}
        handlers["Echo"] = self.grpc.unary_unary_rpc_method_handler(echo)
        self.server = self.grpc.aio.server(handlers=[self.grpc.method_handlers_generic_handler(SERVICE, handlers)])
        port: int = self.server.add_insecure_port(f"{HOST}:0")
        await self.server.start()
        return port

    @asynccontextmanager
    async def channel(self, port: int) -> AsyncIterator[Call]:
        async def call(method: str, requests: list[bytes]) -> list[bytes]:
            if method not in STREAMS:
                return [await channel.unary_unary(f"/{SERVICE}/{method}")(requests[0])]
            return [reply async for reply in channel.stream_stream(f"/{SERVICE}/{method}")(iter(requests))]

        own_connection = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        async with self.grpc.aio.insecure_channel(f"{HOST}:{port}", own_connection) as channel:
            yield call


async def timed(library: Ours | Grpcio, port: int, method: str, count: int, size: int) -> float:
    """Return the seconds of a transfer. Only those of the unary call include connecting."""
    messages = [bytes(size)] * count
    requests = [b"%d %d" % (count, size)] if method == "Download" else messages
    async with library.channel(port) as call:
        if method in STREAMS:
            await call("Echo", [b"connect"])
        began = time.perf_counter()
        replies = await call(method, requests)
        seconds = time.perf_counter() - began
    if replies != ([b"%d" % (count * size)] if method == "Upload" else messages):
        raise RuntimeError(f"{method} has lost data")
    return seconds


async def main() -> None:
    async def relay(target: int, round_trip: float) -> int:
        return (await relays.enter_async_context(Relay(target, round_trip=round_trip))).port

    library = Ours() if sys.argv[1] == OURS else Grpcio()
    async with AsyncExitStack() as relays:
        await side.serve({"serve": library.serve, "relay": relay, "time": partial(timed, library)})
    os._exit(0)  # with the server still running


if __name__ == "__main__":
    asyncio.run(main())
