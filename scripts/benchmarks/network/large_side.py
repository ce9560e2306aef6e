"""The servers and clients of the scenario `large`. Both libraries run the same code, each with its own messages."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module
from typing import Any

from benchmarks import load
from benchmarks.contender import HOST, BenchClient, BenchServer
from benchmarks.network.large import MB, TLS
from benchmarks.network.streams_side import FILES, per_unit
from benchmarks.works import check
from orbit_lite.rpc import BlockingChannel, Channel, Server, ServerConfig, TransportConfig, in_thread

HAS_TLS = bool(os.environ[TLS])
LARGEST = 64 * MB
LIMITS = [("grpc.max_receive_message_length", LARGEST), ("grpc.max_send_message_length", LARGEST)]
TIMEOUT = 600
NAME = "reports/2027/january.parquet"
#: Longer than any payload, so that each slice is a copy.
CONTENT = bytes(range(256)) * (17 * MB // 256)
#: Bytes of one stream.
FILE_SIZE = 16 * MB


def chunks(files: Any, count: int, size: int) -> Iterator[Any]:
    for number in range(count):
        yield files.Chunk(number=number, data=CONTENT[:size], name=NAME)


async def async_chunks(files: Any, count: int, size: int) -> AsyncIterator[Any]:
    for chunk in chunks(files, count, size):
        yield chunk


def size_of(chunk: Any) -> int:
    data = chunk.data
    check(data[0] == 0 and data[-1] == 255 and chunk.name == NAME)
    return len(data)


def megabytes_of(work: str, size: int) -> int:
    """Return the MB that one call moves."""
    return (2 * size if work == "echo" else FILE_SIZE) // MB


class Handlers:
    """The service on an event loop. Only grpcio passes a context."""

    files: Any

    async def echo(self, chunk: Any, context: Any = None) -> Any:
        return self.files.Chunk(data=chunk.data, name=chunk.name)

    async def upload(self, pieces: Any, context: Any = None) -> Any:
        return self.files.Wish(size=sum([size_of(chunk) async for chunk in pieces]))

    async def download(self, wish: Any, context: Any = None) -> AsyncIterator[Any]:
        for chunk in chunks(self.files, wish.count, wish.size):
            yield chunk


class BlockingHandlers:
    """The same service in threads."""

    files: Any

    def echo(self, chunk: Any, context: Any = None) -> Any:
        return self.files.Chunk(data=chunk.data, name=chunk.name)

    def upload(self, pieces: Any, context: Any = None) -> Any:
        return self.files.Wish(size=sum(map(size_of, pieces)))

    def download(self, wish: Any, context: Any = None) -> Iterator[Any]:
        yield from chunks(self.files, wish.count, wish.size)


class Client(BenchClient):
    """What all four clients share. Their `connect` sets `files`, the module with the messages, and `stub`."""

    files: Any
    stub: Any

    def __init__(self) -> None:
        self.closing = AsyncExitStack()

    def methods(self) -> list[Any]:
        return []  # the warm-up makes the first call

    async def close(self) -> None:
        await self.closing.aclose()


class AsyncClient(Client):
    async def run(self, work: str, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        call = partial(getattr(self, work), size)
        return per_unit(await load.closed_loop([call], in_flight, seconds), megabytes_of(work, size))

    async def echo(self, size: int) -> None:
        check(size_of(await self.stub.echo(*chunks(self.files, 1, size), timeout=TIMEOUT)) == size)

    async def upload(self, size: int) -> None:
        reply = await self.stub.upload(async_chunks(self.files, FILE_SIZE // size, size), timeout=TIMEOUT)
        check(reply.size == FILE_SIZE)

    async def download(self, size: int) -> None:
        replies = self.stub.download(self.files.Wish(count=FILE_SIZE // size, size=size), timeout=TIMEOUT)
        check(sum([size_of(chunk) async for chunk in replies]) == FILE_SIZE)


class ThreadedClient(Client):
    async def run(self, work: str, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        call = partial(getattr(self, work), size)
        figures = await asyncio.to_thread(load.threaded_loop, [call], in_flight, seconds)
        return per_unit(figures, megabytes_of(work, size))

    def echo(self, size: int) -> None:
        check(size_of(self.stub.echo(*chunks(self.files, 1, size), timeout=TIMEOUT)) == size)

    def upload(self, size: int) -> None:
        check(self.stub.upload(chunks(self.files, FILE_SIZE // size, size), timeout=TIMEOUT).size == FILE_SIZE)

    def download(self, size: int) -> None:
        replies = self.stub.download(self.files.Wish(count=FILE_SIZE // size, size=size), timeout=TIMEOUT)
        check(sum(map(size_of, replies)) == FILE_SIZE)


# ---------------------------------------------------------------- orbit-lite


class OrbitServer(BenchServer):
    def handlers(self) -> type:
        return Handlers

    async def start(self) -> int:
        files = import_module("ours.files")
        service = type("Files", (self.handlers(), files.FilesBase), {"files": files})
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(FILES / "server.pem", FILES / "server.key")
        self.server = Server([service()], config=ServerConfig(max_message_size=LARGEST))
        await self.server.start(HOST, 0, ssl=context if HAS_TLS else None)
        return self.server.port or 0


class ThreadedOrbitServer(OrbitServer):
    def handlers(self) -> type:
        methods = {name: method for name, method in vars(BlockingHandlers).items() if not name.startswith("_")}
        return type("InThreads", (), {name: in_thread(method) for name, method in methods.items()})


def channel_options() -> dict[str, Any]:
    context = ssl.create_default_context(cafile=FILES / "roots.pem") if HAS_TLS else None
    return {"ssl": context, "config": TransportConfig(max_message_size=LARGEST)}


class OrbitClient(AsyncClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.files = import_module("ours.files")
        channel = await self.closing.enter_async_context(Channel(HOST, port, **channel_options()))
        self.stub = self.files.FilesStub(channel)


class ThreadedOrbitClient(ThreadedClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.files = import_module("ours.files")
        channel = await self.closing.enter_async_context(BlockingChannel(HOST, port, **channel_options()))
        self.stub = self.files.FilesBlockingStub(channel)


# ---------------------------------------------------------------- grpcio


def listen(server: Any, handlers: type) -> int:
    grpc, files, services = map(import_module, ("grpc", "files_pb2", "files_pb2_grpc"))
    services.add_FilesServicer_to_server(type("Files", (handlers,), {"files": files})(), server)
    if not HAS_TLS:
        return int(server.add_insecure_port(f"{HOST}:0"))
    pair = (FILES / "server.key").read_bytes(), (FILES / "server.pem").read_bytes()
    return int(server.add_secure_port(f"{HOST}:0", grpc.ssl_server_credentials([pair])))


def dial(api: str, port: int) -> Any:
    """Return a channel of the module `api`, which is grpc or grpc.aio."""
    if not HAS_TLS:
        return import_module(api).insecure_channel(f"{HOST}:{port}", LIMITS)
    roots = import_module("grpc").ssl_channel_credentials((FILES / "roots.pem").read_bytes())
    return import_module(api).secure_channel(f"{HOST}:{port}", roots, LIMITS)


class AioServer(BenchServer):
    async def start(self) -> int:
        self.server = import_module("grpc.aio").server(options=LIMITS)
        port = listen(self.server, Handlers)
        await self.server.start()
        return port


class SyncServer(BenchServer):
    async def start(self) -> int:
        self.server = import_module("grpc").server(ThreadPoolExecutor(8), options=LIMITS)
        port = listen(self.server, BlockingHandlers)
        self.server.start()
        return port


class AioClient(AsyncClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.files, services = map(import_module, ("files_pb2", "files_pb2_grpc"))
        self.stub = services.FilesStub(await self.closing.enter_async_context(dial("grpc.aio", port)))


class SyncClient(ThreadedClient):
    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        self.files, services = map(import_module, ("files_pb2", "files_pb2_grpc"))
        self.stub = services.FilesStub(self.closing.enter_context(dial("grpc", port)))
