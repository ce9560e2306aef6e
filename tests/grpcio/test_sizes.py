"""Messages around the sizes at which the transport changes its steps, and what channels share to be cheap."""

import asyncio
import random

import pytest

import orbit_lite.grpcio
from orbit_lite.grpcio._link import settings_of

pytestmark = pytest.mark.quick

#: Five bytes below each size are the edges: a frame, the first window, a slice, and what one side may be ahead.
EDGES = [16 << 10, 64 << 10, 128 << 10, 256 << 10, 512 << 10]
MESSAGES = [random.Random(edge).randbytes(edge + offset) for edge in EDGES for offset in (-6, -5, -4, 1)]


def test_messages_at_the_edges_arrive_whole(sides):
    assert list(map(sides.method(lambda request, _: request), MESSAGES)) == MESSAGES
    assert list(sides.method(lambda requests, _: requests, "stream_stream")(iter(MESSAGES))) == MESSAGES


@pytest.mark.slow
def test_all_allowed_calls_may_have_an_incomplete_request_at_once(sides):
    requests = [bytes(40 << 20), *[bytes(140_000)] * 399]  # the others wait for the first, with full windows
    options = [("grpc.max_concurrent_streams", len(requests)), ("grpc.max_receive_message_length", -1)]
    method = sides.method(lambda request, _: b"", options=options)
    method(b"")  # now the client knows the server's limits
    futures = [method.future(request) for request in requests]
    assert {future.code().name for future in futures} == {"OK"}


async def test_a_request_waits_as_long_as_its_handler_does_not_read(aio, monkeypatch):
    async def count(requests, context):
        if dict(context.invocation_metadata()).get("late"):
            has_begun.set()
            await may_read.wait()
        return b"%d" % sum([len(request) async for request in requests])

    has_begun = asyncio.Event()
    may_read = asyncio.Event()
    method = await aio.method(count, "stream_unary")
    call = method([bytes(1_000_000)], metadata=[("late", "yes")])
    await has_begun.wait()
    await method([b""])  # by now the first call has filled its window
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "time", lambda time=loop.time: time() + 60)
    await method([b""])  # by now the timers of that minute have run
    may_read.set()
    assert await call == b"1000000"


def test_a_handler_that_waits_for_a_reader_ends_with_its_call(sides):
    def flood(request, context):
        while True:
            yield MESSAGES[-1]

    call = sides.method(flood, "unary_stream")(b"")
    assert next(call) == MESSAGES[-1]
    call.cancel()
    sides.pool.shutdown()  # returns once the handler's thread is free
    assert call.cancelled()


def test_channels_share_their_parsed_authorities_but_no_sessions(tmp_path, monkeypatch):
    def tls():
        return settings_of("host:443", orbit_lite.grpcio.ssl_channel_credentials(), None, None).shown.tls

    first = tls()
    second = tls()
    assert first.for_client() is second.for_client()
    assert first.sessions is not second.sessions
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(tmp_path / "missing.pem"))
    with pytest.raises(ValueError, match="PEM"):
        tls()
