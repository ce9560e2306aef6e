"""One side of a program written for grpcio, whose messages are plain bytes. It answers commands like `benchmarks.side`.

    python -m benchmarks.network.cost_side orbit-lite|grpcio synchronous|aio server|client

A synchronous client makes its calls in the main thread, without an event loop, as most programs do.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from benchmarks.contender import CERTIFICATES, HOST

if sys.argv[1] != "grpcio":
    importlib.import_module("orbit_lite.grpcio").install()
grpc = importlib.import_module("grpc")

#: Without it, grpcio's new channels would share the connection of an open one.
OPTIONS = [("grpc.use_local_subchannel_pool", 1)]


def pem(name: str) -> bytes:
    return Path(os.environ[CERTIFICATES], name).read_bytes()


def downloads(request: bytes) -> Iterator[bytes]:
    """Return the replies that a request asks for."""
    count, size = map(int, request.split())
    return repeat(b"m" * size, count)


def listen(server: Any, handlers: Any) -> list[int]:
    """Give a server its methods. Return its plain port, and that with TLS."""
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(handlers.echo),
        "Download": grpc.unary_stream_rpc_method_handler(handlers.download),
        "Upload": grpc.stream_unary_rpc_method_handler(handlers.upload),
        "Chat": grpc.stream_stream_rpc_method_handler(handlers.chat),
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Cost", methods)])
    credentials = grpc.ssl_server_credentials([(pem("server.key"), pem("server.pem"))])
    return [server.add_insecure_port(f"{HOST}:0"), server.add_secure_port(f"{HOST}:0", credentials)]


class SyncServer:
    def start(self) -> list[int]:
        self._server = grpc.server(ThreadPoolExecutor(4))
        ports = listen(self._server, self)
        self._server.start()
        return ports

    def echo(self, request: bytes, _: object) -> bytes:
        return request

    def download(self, request: bytes, _: object) -> Iterator[bytes]:
        yield from downloads(request)

    def upload(self, requests: Iterator[bytes], _: object) -> bytes:
        return b"%d" % sum(map(len, requests))

    def chat(self, requests: Iterator[bytes], _: object) -> Iterator[bytes]:
        yield from requests


class AioServer:
    async def start(self) -> list[int]:
        self._server = grpc.aio.server()
        ports = listen(self._server, self)
        await self._server.start()
        return ports

    async def echo(self, request: bytes, _: object) -> bytes:
        return request

    async def download(self, request: bytes, _: object) -> AsyncIterator[bytes]:
        for reply in downloads(request):
            yield reply

    async def upload(self, requests: AsyncIterator[bytes], _: object) -> bytes:
        return b"%d" % sum([len(request) async for request in requests])

    async def chat(self, requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request


class Client:
    """Each shape is a method of a subclass. It moves `count` messages of `size` bytes, and returns how many arrived."""

    api: Any

    def connect(self, ports: list[int]) -> None:
        self._ports = ports
        self._roots = pem("roots.pem")
        self._channel = self._open(has_tls=False)

    def _open(self, *, has_tls: bool) -> Any:
        target = f"{HOST}:{self._ports[has_tls]}"
        if has_tls:
            return self.api.secure_channel(target, grpc.ssl_channel_credentials(self._roots), OPTIONS)
        return self.api.insecure_channel(target, OPTIONS)


class SyncClient(Client):
    api = grpc

    def unary(self, count: int, size: int) -> int:
        echo = self._channel.unary_unary("/Cost/Echo")
        message = b"m" * size
        return sum(len(echo(message)) == size for _ in range(count))

    def down(self, count: int, size: int) -> int:
        replies = self._channel.unary_stream("/Cost/Download")(b"%d %d" % (count, size))
        return sum(len(reply) == size for reply in replies)

    def up(self, count: int, size: int) -> int:
        return int(self._channel.stream_unary("/Cost/Upload")(repeat(b"m" * size, count))) // size

    def rounds(self, count: int, size: int) -> int:
        requests: SimpleQueue[bytes | None] = SimpleQueue()
        replies = self._channel.stream_stream("/Cost/Chat")(iter(requests.get, None))
        arrived = 0
        for message in repeat(b"m" * size, count):
            requests.put(message)
            arrived += len(next(replies)) == size
        requests.put(None)
        return arrived + len(list(replies))

    def channels(self, count: int, size: int, *, has_tls: bool = False) -> int:
        arrived = 0
        for message in repeat(b"m" * size, count):
            with self._open(has_tls=has_tls) as channel:
                arrived += len(channel.unary_unary("/Cost/Echo")(message)) == size
        return arrived

    def secure_channels(self, count: int, size: int) -> int:
        return self.channels(count, size, has_tls=True)


class AioClient(Client):
    api = grpc.aio

    async def unary(self, count: int, size: int) -> int:
        echo = self._channel.unary_unary("/Cost/Echo")
        message = b"m" * size
        return sum([len(await echo(message)) == size for _ in range(count)])

    async def down(self, count: int, size: int) -> int:
        replies = self._channel.unary_stream("/Cost/Download")(b"%d %d" % (count, size))
        return sum([len(reply) == size async for reply in replies])

    async def up(self, count: int, size: int) -> int:
        return int(await self._channel.stream_unary("/Cost/Upload")(repeat(b"m" * size, count))) // size

    async def rounds(self, count: int, size: int) -> int:
        call = self._channel.stream_stream("/Cost/Chat")()
        arrived = 0
        for message in repeat(b"m" * size, count):
            await call.write(message)
            arrived += len(await call.read()) == size
        await call.done_writing()
        return arrived + (await call.read() is not grpc.aio.EOF)

    async def channels(self, count: int, size: int, *, has_tls: bool = False) -> int:
        arrived = 0
        for message in repeat(b"m" * size, count):
            async with self._open(has_tls=has_tls) as channel:
                arrived += len(await channel.unary_unary("/Cost/Echo")(message)) == size
        return arrived

    async def secure_channels(self, count: int, size: int) -> int:
        return await self.channels(count, size, has_tls=True)


def begin(line: str, side: object) -> Any:
    """Begin a command. Return its result, or the coroutine that gives it."""
    arguments = json.loads(line)
    name = arguments.pop("do")
    return time.process_time() if name == "cpu" else getattr(side, name)(**arguments)


async def serve_on_loop(side: object) -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        result = begin(line, side)
        print(json.dumps(await result if asyncio.iscoroutine(result) else result), flush=True)


def main() -> None:
    _, api, role = sys.argv[1:]
    if api == "aio":
        asyncio.run(serve_on_loop(AioServer() if role == "server" else AioClient()))
    else:
        side = SyncServer() if role == "server" else SyncClient()
        for line in sys.stdin:
            print(json.dumps(begin(line, side)), flush=True)
    os._exit(0)  # nothing to save


if __name__ == "__main__":
    main()
