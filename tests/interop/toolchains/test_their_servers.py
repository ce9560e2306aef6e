"""Our clients run gRPC's official interop cases against the test servers of grpc-go and grpc-java."""

import asyncio
import subprocess
from subprocess import PIPE

import pytest
from grpclib import GRPCError, Status

from orbit_lite import ConnectionPool
from orbit_lite.rpc import Channel
from tests.interop.toolchains.service import (
    INITIAL,
    METHODS,
    TRAILING,
    Empty,
    Flag,
    Payload,
    StreamRequest,
    Total,
    UnaryRequest,
    WantedReply,
    WantedStatus,
    begin,
    chunk,
)

REQUEST_SIZES, REPLY_SIZES = (27182, 8, 1828, 45904), (31415, 9, 2653, 58979)
LARGE = Payload(bytes(271828))


@pytest.fixture(scope="module")
def port(peer):
    with subprocess.Popen([*peer.command, "serve"], stdin=PIPE, stdout=PIPE) as server:
        yield int(server.stdout.readline())


@pytest.fixture(params=["channel", "gzip", "pool"])
async def channel(request, port):
    if request.param == "pool":
        async with ConnectionPool() as pool:
            yield await pool.get_connection(f"http://127.0.0.1:{port}")
    else:
        async with Channel("127.0.0.1", port, compression="gzip" if request.param == "gzip" else None) as channel:
            yield channel


async def exchange(call, *requests):
    async with call:
        await call.send_request(end=not requests)
        for number, request in enumerate(requests, 1):
            await call.send_message(request, end=number == len(requests))
        return [reply async for reply in call]


async def test_empty_unary_and_empty_stream(channel):
    assert await exchange(begin(channel, "EmptyCall"), Empty()) == [Empty()]
    assert await exchange(begin(channel, "FullDuplexCall")) == []


@pytest.mark.parametrize("compressed", [False, True])
async def test_large_unary(channel, compressed):
    assert await exchange(begin(channel, "UnaryCall"), UnaryRequest(314159, LARGE, Flag(compressed))) == [chunk(314159)]


async def test_client_streaming(channel):
    assert await exchange(begin(channel, "StreamingInputCall"), *map(chunk, REQUEST_SIZES)) == [Total(74922)]


@pytest.mark.parametrize("compressed", [False, True])
async def test_server_streaming(channel, compressed):
    request = StreamRequest([WantedReply(size, compressed=Flag(compressed)) for size in REPLY_SIZES])
    assert await exchange(begin(channel, "StreamingOutputCall"), request) == [*map(chunk, REPLY_SIZES)]


async def test_ping_pong(channel):
    async with begin(channel, "FullDuplexCall") as call:
        for sent, wanted in zip(REQUEST_SIZES, REPLY_SIZES, strict=True):
            await call.send_message(StreamRequest([WantedReply(wanted)], Payload(bytes(sent))))
            assert await call.recv_message() == chunk(wanted)
        await call.end()
        assert await call.recv_message() is None


async def test_custom_metadata(channel):
    requests = {"UnaryCall": UnaryRequest(314159, LARGE), "FullDuplexCall": StreamRequest([WantedReply(314159)], LARGE)}
    for method, request in requests.items():
        call = begin(channel, method, metadata={INITIAL: "first", TRAILING: b"\xab\xab\xab"})
        assert await exchange(call, request) == [chunk(314159)]
        assert (call.initial_metadata[INITIAL], call.trailing_metadata[TRAILING]) == ("first", b"\xab\xab\xab")


@pytest.mark.parametrize("text", ["plain words", "\t\nblanks\r\nand ☺ and 😈\t\n"], ids=["plain", "special"])
async def test_status_code_and_message(channel, text):
    for method, request in {"UnaryCall": UnaryRequest, "FullDuplexCall": StreamRequest}.items():
        with pytest.raises(GRPCError) as caught:
            await exchange(begin(channel, method), request(status=WantedStatus(2, text)))
        assert (caught.value.status, caught.value.message) == (Status.UNKNOWN, text)


@pytest.mark.parametrize("service", ["TestService", "UnimplementedService"])
async def test_unimplemented(channel, service):
    with pytest.raises(GRPCError) as caught:
        await exchange(channel.request(f"/grpc.testing.{service}/UnimplementedCall", *METHODS["EmptyCall"]), Empty())
    assert caught.value.status is Status.UNIMPLEMENTED


async def test_timeout_on_sleeping_server(channel):
    request = StreamRequest([WantedReply(1, microseconds=600_000_000)])
    with pytest.raises(TimeoutError):
        await exchange(begin(channel, "FullDuplexCall", timeout=0.001), request)


@pytest.mark.parametrize("replies", [0, 1], ids=["after begin", "after first response"])
async def test_cancelled_calls_cost_no_other_call(channel, replies):
    request = StreamRequest([WantedReply(9)])

    async def cancel():
        async with begin(channel, "FullDuplexCall") as call:
            await call.send_request()
            for _ in range(replies):
                await call.send_message(request)
                assert await call.recv_message() == chunk(9)
            await call.cancel()

    async with begin(channel, "FullDuplexCall") as bystander:
        await bystander.send_message(request)
        assert await bystander.recv_message() == chunk(9)
        await asyncio.gather(*(cancel() for _ in range(250)))
        await bystander.send_message(request, end=True)
        assert [reply async for reply in bystander] == [chunk(9)]
