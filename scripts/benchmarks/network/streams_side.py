"""The servers and clients of the scenario `streams`. Both libraries run the same code, each with its own messages."""

# The generated modules exist only at run time, and grpcio has no types.
# mypy: disable-error-code="misc, name-defined"

from __future__ import annotations

import asyncio
import json
import os
import queue
import random
import ssl
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

from benchmarks import load
from benchmarks.contender import HOST, BenchClient, BenchServer
from benchmarks.network.ladder import FOLDER
from benchmarks.network.streams import CHANNEL
from benchmarks.works import check
from orbit_lite.rpc import BlockingChannel, Channel, RetryConfig, Server, ServerConfig, in_thread

FILES = Path(os.environ[FOLDER])
sys.path.insert(0, str(FILES))
OPTIONS = {"timeout": 600, "metadata": [("authorization", "Bearer " + random.Random(0).randbytes(597).hex()[1:])]}
THREADS = 110
CHUNK = random.Random(0).randbytes(64 * 1024)
CHUNKS_PER_MB = 16
WORD = b"the next word of a model's answer, with its score"
#: Mean seconds before each paced reply.
PAUSE = 0.02
PAGE = 100
#: What one call of each work moves: replies, rounds, records, pages, MB or itself.
UNITS = {"paced": 50, "rounds": 200, "records": 1000, "pages": 30, "upload": 16, "download": 16, "small": 1, "large": 1}
MEGABYTE = CHUNK * CHUNKS_PER_MB
RETRY_POLICY = {
    "maxAttempts": 4,
    "initialBackoff": "0.1s",
    "maxBackoff": "5s",
    "backoffMultiplier": 2,
    "retryableStatusCodes": ["UNAVAILABLE"],
}
RETRIES = {"methodConfig": [{"name": [{"service": "feed.Feed"}], "retryPolicy": RETRY_POLICY}]}
#: By `Row.channel`. Our client with retries takes a `RetryConfig` instead, and so a pool without a balancer.
SERVICE_CONFIGS = {"retried": RETRIES, "balanced": {**RETRIES, "loadBalancingConfig": [{"round_robin": {}}]}}


def new_customer(feed: Any, number: int) -> Any:
    return feed.Customer(
        number=number,
        name="Kari Nordmann",
        email="a.buyer@example.com",
        since=1_700_000_000_000,
        credit=250.5,
        is_active=True,
        groups=["north", "web", "returning"],
        address=feed.Address(street="Storgata 112", city="Tromsø", country="Norway"),
        remark="Leave the parcel with the neighbour. " * 10,
    )


def read_customer(customer: Any) -> int:
    address = customer.address
    fields = customer.name, customer.email, customer.since, customer.credit, customer.is_active, customer.remark
    check(all((*fields, *customer.groups, address.street, address.city, address.country)))
    return int(customer.number)


def chunks(feed: Any, megabytes: int) -> Iterator[Any]:
    for number in range(megabytes * CHUNKS_PER_MB):
        yield feed.Piece(number=number, data=CHUNK)


def pause(wish: Any) -> float:
    return float(wish.pause * random.uniform(0.5, 1.5))


class Handlers:
    """The service on an event loop. Only grpcio passes a context."""

    feed: Any

    async def ping(self, wish: Any, context: Any = None) -> Any:
        return wish

    async def words(self, wish: Any, context: Any = None) -> AsyncIterator[Any]:
        for number in range(wish.count):
            await asyncio.sleep(pause(wish))
            yield self.feed.Piece(number=number, data=WORD)

    async def echo(self, pieces: Any, context: Any = None) -> AsyncIterator[Any]:
        async for piece in pieces:
            yield self.feed.Piece(number=piece.number, data=piece.data)

    async def customers(self, wish: Any, context: Any = None) -> AsyncIterator[Any]:
        for number in range(wish.count):
            yield new_customer(self.feed, number)

    async def pages(self, wish: Any, context: Any = None) -> AsyncIterator[Any]:
        for _ in range(wish.count):
            yield self.feed.Page(customers=[new_customer(self.feed, number) for number in range(PAGE)])

    async def download(self, wish: Any, context: Any = None) -> AsyncIterator[Any]:
        for chunk in chunks(self.feed, wish.count):
            yield chunk

    async def upload(self, pieces: Any, context: Any = None) -> Any:
        return self.feed.Wish(count=sum([len(piece.data) async for piece in pieces]))


class BlockingHandlers:
    """The same service in threads."""

    feed: Any

    def mirror(self, piece: Any, context: Any = None) -> Any:
        return piece

    def words(self, wish: Any, context: Any = None) -> Iterator[Any]:
        for number in range(wish.count):
            time.sleep(pause(wish))
            yield self.feed.Piece(number=number, data=WORD)

    def echo(self, pieces: Any, context: Any = None) -> Iterator[Any]:
        for piece in pieces:
            yield self.feed.Piece(number=piece.number, data=piece.data)

    def customers(self, wish: Any, context: Any = None) -> Iterator[Any]:
        for number in range(wish.count):
            yield new_customer(self.feed, number)

    def download(self, wish: Any, context: Any = None) -> Iterator[Any]:
        yield from chunks(self.feed, wish.count)

    def upload(self, pieces: Any, context: Any = None) -> Any:
        return self.feed.Wish(count=sum(len(piece.data) for piece in pieces))


def per_unit(figures: dict[str, float], units: int) -> dict[str, float]:
    """Turn the figures of whole calls into those of the units that each call moves."""
    return {
        "calls": figures["calls"] * units,
        "calls_per_s": figures["calls_per_s"] * units,
        "client_us": figures["client_us"] / units,
    }


class StreamsClient(BenchClient):
    """The calls of both libraries on an event loop. A subclass sets `feed`, the module with the messages."""

    feed: Any
    stub: Any

    def __init__(self) -> None:
        self.closing = AsyncExitStack()

    async def open(self, port: int) -> Any:
        """Return a stub on a new connection."""
        raise NotImplementedError

    async def connect(self, port: int, connections: int, pool: int | None) -> None:
        for _ in range(connections):
            self.stub = await self.open(port)
            await self.use_connection()

    async def use_connection(self) -> None:
        await self.upload(1)
        await self.download(1)

    def methods(self) -> list[Any]:
        return []  # `connect` has used each connection

    async def close(self) -> None:
        await self.closing.aclose()

    async def run(self, work: str, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        if work == "beside":
            return await self.beside_pages(seconds)
        call = partial(getattr(self, work), UNITS[work])
        return per_unit(await load.closed_loop([call], in_flight, seconds), UNITS[work])

    async def beside_pages(self, seconds: float) -> dict[str, float]:
        async def export() -> None:
            while not calls.done():
                await self.pages(UNITS["pages"])

        ping = partial(self.stub.ping, self.feed.Wish(), **OPTIONS)
        calls = asyncio.create_task(load.closed_loop([ping], 1, seconds))
        await export()
        return await calls

    async def paced(self, count: int) -> None:
        replies = self.stub.words(self.feed.Wish(count=count, pause=PAUSE), **OPTIONS)
        check([reply.number async for reply in replies if reply.data == WORD] == list(range(count)))

    async def rounds(self, count: int) -> None:
        answered: asyncio.Queue[int] = asyncio.Queue()

        async def questions() -> AsyncIterator[Any]:
            for number in range(count):
                yield self.feed.Piece(number=number, data=WORD)
                check(await answered.get() == number)

        async for reply in self.stub.echo(questions(), **OPTIONS):
            answered.put_nowait(reply.number)

    async def records(self, count: int) -> None:
        replies = self.stub.customers(self.feed.Wish(count=count), **OPTIONS)
        check([read_customer(reply) async for reply in replies] == list(range(count)))

    async def pages(self, count: int) -> None:
        replies = self.stub.pages(self.feed.Wish(count=count), **OPTIONS)
        check([max(map(read_customer, page.customers)) async for page in replies] == [PAGE - 1] * count)

    async def upload(self, megabytes: int) -> None:
        async def file() -> AsyncIterator[Any]:
            for chunk in chunks(self.feed, megabytes):
                yield chunk

        check((await self.stub.upload(file(), **OPTIONS)).count == megabytes << 20)

    async def download(self, megabytes: int) -> None:
        replies = self.stub.download(self.feed.Wish(count=megabytes), **OPTIONS)
        check(sum([len(reply.data) async for reply in replies]) == megabytes << 20)


class BlockingCalls:
    """The calls of both libraries in threads."""

    def __init__(self, feed: Any, stub: Any) -> None:
        self.feed = feed
        self.stub = stub

    def small(self, _: int) -> None:
        check(self.stub.mirror(self.feed.Piece(data=WORD), **OPTIONS).data == WORD)

    def large(self, _: int) -> None:
        check(len(self.stub.mirror(self.feed.Piece(data=MEGABYTE), **OPTIONS).data) == len(MEGABYTE))

    def paced(self, count: int) -> None:
        replies = self.stub.words(self.feed.Wish(count=count, pause=PAUSE), **OPTIONS)
        check([reply.number for reply in replies if reply.data == WORD] == list(range(count)))

    def rounds(self, count: int) -> None:
        answered: queue.SimpleQueue[int] = queue.SimpleQueue()

        def questions() -> Iterator[Any]:
            for number in range(count):
                yield self.feed.Piece(number=number, data=WORD)
                check(answered.get() == number)

        for reply in self.stub.echo(questions(), **OPTIONS):
            answered.put(reply.number)

    def records(self, count: int) -> None:
        replies = self.stub.customers(self.feed.Wish(count=count), **OPTIONS)
        check([read_customer(reply) for reply in replies] == list(range(count)))

    def upload(self, megabytes: int) -> None:
        check(self.stub.upload(chunks(self.feed, megabytes), **OPTIONS).count == megabytes << 20)

    def download(self, megabytes: int) -> None:
        replies = self.stub.download(self.feed.Wish(count=megabytes), **OPTIONS)
        check(sum(len(reply.data) for reply in replies) == megabytes << 20)


class ThreadedClient(StreamsClient):
    """A client whose `open` returns a blocking stub."""

    async def use_connection(self) -> None:
        await asyncio.to_thread(BlockingCalls(self.feed, self.stub).download, 1)

    async def run(self, work: str, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        call = partial(getattr(BlockingCalls(self.feed, self.stub), work), UNITS[work])
        return per_unit(await asyncio.to_thread(load.threaded_loop, [call], in_flight, seconds), UNITS[work])


# ---------------------------------------------------------------- orbit-lite


class OrbitServer(BenchServer):
    def handlers(self) -> type:
        return Handlers

    async def start(self) -> int:
        feed = import_module("ours.feed")
        service = type("Feed", (self.handlers(), feed.FeedBase), {"feed": feed})
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(FILES / "server.pem", FILES / "server.key")
        self.server = Server([service()], config=ServerConfig(max_threads=THREADS))
        await self.server.start(HOST, 0, ssl=context)
        return self.server.port or 0


class ThreadedOrbitServer(OrbitServer):
    def handlers(self) -> type:
        methods = {name: method for name, method in vars(BlockingHandlers).items() if not name.startswith("_")}
        return type("InThreads", (), {name: in_thread(method) for name, method in methods.items()})


class OrbitClient(StreamsClient):
    def __init__(self) -> None:
        super().__init__()
        self.feed = import_module("ours.feed")
        self.context = ssl.create_default_context(cafile=FILES / "roots.pem")

    async def open(self, port: int) -> Any:
        return self.feed.FeedStub(await self.closing.enter_async_context(Channel(HOST, port, ssl=self.context)))


class ThreadedOrbitClient(ThreadedClient, OrbitClient):
    async def open(self, port: int) -> Any:
        choices: dict[str, dict[str, Any]] = {
            "retried": {"retry": RetryConfig(idempotent_methods={"/feed.Feed/*"})},
            "balanced": {"service_config": SERVICE_CONFIGS["balanced"]},
        }
        options = choices.get(os.environ[CHANNEL], {})
        channel = await self.closing.enter_async_context(BlockingChannel(HOST, port, ssl=self.context, **options))
        return self.feed.FeedBlockingStub(channel)


# ---------------------------------------------------------------- grpcio


def listen(server: Any, handlers: type) -> int:
    grpc, feed, services = map(import_module, ("grpc", "feed_pb2", "feed_pb2_grpc"))
    services.add_FeedServicer_to_server(type("Feed", (handlers, services.FeedServicer), {"feed": feed})(), server)
    pair = (FILES / "server.key").read_bytes(), (FILES / "server.pem").read_bytes()
    return int(server.add_secure_port(f"{HOST}:0", grpc.ssl_server_credentials([pair])))


def dial(secure_channel: Callable[..., Any], port: int) -> Any:
    roots = import_module("grpc").ssl_channel_credentials((FILES / "roots.pem").read_bytes())
    options: list[tuple[str, object]] = [("grpc.use_local_subchannel_pool", 1)]  # a connection of its own
    if kind := os.environ[CHANNEL]:
        options.append(("grpc.service_config", json.dumps(SERVICE_CONFIGS[kind])))
    return secure_channel(f"{HOST}:{port}", roots, options)


class AioServer(BenchServer):
    async def start(self) -> int:
        self.server = import_module("grpc").aio.server()
        port = listen(self.server, Handlers)
        await self.server.start()
        return port


class SyncServer(BenchServer):
    async def start(self) -> int:
        self.server = import_module("grpc").server(ThreadPoolExecutor(THREADS))
        port = listen(self.server, BlockingHandlers)
        self.server.start()
        return port


class AioClient(StreamsClient):
    def __init__(self) -> None:
        super().__init__()
        self.grpc, self.feed, self.services = map(import_module, ("grpc", "feed_pb2", "feed_pb2_grpc"))

    async def open(self, port: int) -> Any:
        return self.services.FeedStub(await self.closing.enter_async_context(dial(self.grpc.aio.secure_channel, port)))


class SyncClient(ThreadedClient, AioClient):
    async def open(self, port: int) -> Any:
        return self.services.FeedStub(self.closing.enter_context(dial(self.grpc.secure_channel, port)))
