"""A call whose reply arrives in one piece ends as any other, whatever else happens at that moment."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame

from orbit_lite.errors import BreakerOpen, OrbitError, Status
from orbit_lite.rpc import ConnectionPool, DeadlineExceeded, PooledChannel, TransportConfig
from orbit_lite.rpc.client.calls.unary_call import UnaryCall
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.wire.framing import PREFIX
from tests import needs
from tests.helpers.echo import PATH
from tests.helpers.frames import HEAD, OK
from tests.helpers.raw_peer import RawPeer

pytestmark = needs.fast_paths

REPLY = PREFIX.pack(0, 2) + b"hi"


class Ends:
    """A pool's channel, and a server that the test speaks for."""

    def __init__(self, pool: ConnectionPool, channel: PooledChannel, peers: asyncio.Queue[RawPeer]) -> None:
        self.pool = pool
        self.channel = channel
        self._peers = peers
        self._peer: RawPeer | None = None

    @property
    def connection(self) -> Connection:
        return self.channel._endpoint.assignment.slots[0].connection

    async def call(self) -> tuple[asyncio.Task[bytes], int]:
        """Begin a call. Return its task and its stream id."""
        task = asyncio.create_task(self.channel.unary_unary(PATH, b"", bytes))
        self._peer = self._peer or await self._peers.get()
        return task, (await self._peer.next(DataFrame)).stream_id

    def response(self, stream_id: int, data: bytes = REPLY, tail: Any = OK, head: Any = HEAD) -> list[Frame]:
        assert self._peer is not None
        return [
            HeadersFrame(stream_id, self._peer.encoder.encode(head), flags=["END_HEADERS"]),
            DataFrame(stream_id, data),
            HeadersFrame(stream_id, self._peer.encoder.encode(tail), flags=["END_HEADERS", "END_STREAM"]),
        ]

    def send(self, frames: list[Frame]) -> None:
        assert self._peer is not None
        self._peer.send(*frames)

    async def ask(self, *response: Any) -> bytes | Status:
        task, stream_id = await self.call()
        self.send(self.response(stream_id, *response))
        try:
            return await task
        except OrbitError as error:
            return error.code


@asynccontextmanager
async def connected(raw_server: Callable[..., Any]) -> AsyncIterator[Ends]:
    """Yield both ends after enough calls that the client remembers the usual header blocks."""
    peers: asyncio.Queue[RawPeer] = asyncio.Queue()

    async def script(peer: RawPeer) -> None:
        peers.put_nowait(peer)
        await asyncio.Event().wait()

    url = (await raw_server(script)).endpoint.url
    async with ConnectionPool(TransportConfig(max_message_size=100)) as pool:
        ends = Ends(pool, pool.channel(url, retry=False), peers)
        for _ in range(3):
            assert await ends.ask() == b"hi"
        yield ends


async def test_a_usual_reply_needs_no_stream(raw_server: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async with connected(raw_server) as ends:
        monkeypatch.delattr(UnaryCall, "run")
        assert await ends.ask() == b"hi"
        assert (ends.connection.streams, ends.channel.open_streams, ends.pool.stats.total_requests) == ({}, 0, 4)


@pytest.mark.parametrize(
    ("response", "status"),
    [
        ((PREFIX.pack(0, 101) + bytes(101),), Status.RESOURCE_EXHAUSTED),
        ((REPLY[:-1],), Status.INTERNAL),
        ((REPLY[:3],), Status.INTERNAL),
        ((REPLY * 2,), Status.INTERNAL),
        ((b"\1" + REPLY[1:],), Status.INTERNAL),
        ((REPLY, [("grpc-status", "5")]), Status.NOT_FOUND),
        ((REPLY, OK, [(":status", "503")]), Status.UNAVAILABLE),
    ],
    ids=["too large", "cut", "cut in the prefix", "two", "compressed", "an error", "not gRPC"],
)
async def test_an_unusual_response_fails_however_often_it_comes(
    raw_server: Any, response: tuple[Any, ...], status: Status
) -> None:
    async with connected(raw_server) as ends:
        assert [await ends.ask(*response) for _ in range(4)] == [status] * 4
        assert (ends.connection.streams, ends.channel.open_streams) == ({}, 0)


async def test_a_call_that_is_cancelled_as_its_reply_arrives_leaves_nothing_open(raw_server: Any) -> None:
    async with connected(raw_server) as ends:
        task, stream_id = await ends.call()
        task.cancel()
        ends.connection.inbox.receive(b"".join(frame.serialize() for frame in ends.response(stream_id)), 0.0)
        await asyncio.wait([task])
        assert task.cancelled()
        assert (ends.connection.streams, ends.connection.h2.has_output, ends.channel.open_streams) == ({}, False, 0)


async def test_the_last_reply_after_goaway_arrives_and_closes_the_connection(raw_server: Any) -> None:
    async with connected(raw_server) as ends:
        connection = ends.connection
        task, stream_id = await ends.call()
        ends.send([GoAwayFrame(0, last_stream_id=stream_id), *ends.response(stream_id)])
        assert await task == b"hi"
        assert connection.ended is not None
        assert "after the peer's GOAWAY" in connection.ended.reason


async def test_a_balancer_hears_of_a_usual_reply(raw_server: Any) -> None:
    heard: list[tuple[Status | None, object]] = []

    class Balancer:
        def call_ended(self, status: Status | None, stream: Stream | Exchange, *_: object) -> None:
            heard.append((status, stream.tail and list(stream.tail.fields)))

        def connection_left(self) -> None:
            pass

    async with connected(raw_server) as ends:
        ends.channel._endpoint.observers.append(Balancer())
        await ends.ask()
    assert heard == [(Status.OK, OK)]


async def test_the_breaker_hears_of_a_call_that_began_before_its_first_failure(raw_server: Any) -> None:
    async with connected(raw_server) as ends:
        admission = ends.channel._endpoint.admission
        for trailers in ([("grpc-status", "14")], OK, OK, OK):  # so that the client remembers both
            await ends.ask(REPLY, trailers)
        task, stream_id = await ends.call()
        assert await ends.ask(REPLY, [("grpc-status", "14")]) is Status.UNAVAILABLE
        assert admission.breaker.failures == 1
        ends.send(ends.response(stream_id))
        await task
        assert (admission.breaker.failures, admission.is_active) == (0, False)


async def test_a_breaker_refuses_a_call_that_was_prepared_before_it_opened(raw_server: Any) -> None:
    async with connected(raw_server) as ends:
        prepared = ends.channel.unary_unary(PATH, b"", bytes, timeout=1.0)
        while not ends.channel._endpoint.admission.breaker.is_open:
            await ends.ask(REPLY, [("grpc-status", "14")])
        with pytest.raises(BreakerOpen):
            await prepared


async def test_each_call_expires_whether_its_deadline_is_the_earliest_or_not(raw_server: Any) -> None:
    async with connected(raw_server) as ends, asyncio.timeout(10):
        calls = [ends.channel.unary_unary(PATH, b"", bytes, timeout=timeout) for timeout in (0.02, 0.06, 0.01)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error) for error in errors] == [DeadlineExceeded] * 3
