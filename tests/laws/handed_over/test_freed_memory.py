"""Law 19: an ended call, and a closed connection, keep neither messages nor buffers alive.

The garbage collector is off, so a reference cycle counts as a leak.
"""

import asyncio
import gc
import logging
import ssl
import sys
import weakref
from contextlib import suppress

import pytest
from betterproto.lib.google.protobuf import BytesValue

import orbit_lite.grpcio as grpc
from orbit_lite import OrbitError, rpc
from tests.helpers.tls import server_context, trusting
from tests.laws.handed_over.scene import cells, connect
from tests.laws.neighbours.scene import HOST, KINDS, PATHS

pytestmark = pytest.mark.skipif(sys.implementation.name != "cpython", reason="only CPython counts references")

SIZE = 200_000


@pytest.fixture(autouse=True)
def _no_collector():
    gc.disable()
    logging.disable()  # pytest keeps each record, and with it the error of a retry
    yield
    logging.disable(logging.NOTSET)
    gc.enable()


@pytest.fixture
def large_blocks():
    """Return a function that counts the blocks of about SIZE bytes which the test has allocated, and not freed."""
    import tracemalloc

    tracemalloc.start()
    yield lambda: sum(SIZE <= trace.size < 1.2 * SIZE for trace in tracemalloc.take_snapshot().traces)
    tracemalloc.stop()


async def settled(count):
    """Return `count()` as soon as it is 0, or else after some seconds. Other threads and the server need a moment."""
    for pause in [0.001 * 2**number for number in range(11)]:
        if not count():
            return 0
        await asyncio.sleep(pause)
    return count()


@pytest.mark.parametrize("outcome", ["ok", "refused"])
@pytest.mark.parametrize(("client", "stub", "kind"), cells(KINDS, ["ours", "request", "grpcio"]))
async def test_an_ended_call_keeps_no_message(service, request, *, client, stub, kind, outcome):
    if (client, outcome) == ("grpcio", "refused"):
        pytest.skip("as in grpcio, a failed future raises itself, so its traceback forms a cycle")
    call = await connect(service, client, stub)
    service.refusals = 100 if outcome == "refused" else 0
    large_blocks = request.getfixturevalue("large_blocks")

    async def make_call():
        message = BytesValue(bytes(SIZE))
        with suppress(OrbitError, grpc.RpcError):
            await call(kind, iter([message]) if KINDS[kind].client_streaming else message, None, lambda: None)

    await make_call()
    assert service.seen
    service.seen.clear()
    assert await settled(large_blocks) == 0


async def test_a_task_that_outlives_a_call_does_not_keep_it(service):
    await service.start()
    kind = "stream_stream"
    calls = asyncio.Queue()

    async def write():
        while True:
            await (await calls.get()).send_message(BytesValue(b"word"), end=True)

    writer = asyncio.create_task(write())
    async with rpc.Channel(service.address) as channel:
        async with channel.request(PATHS[kind], KINDS[kind], BytesValue, BytesValue) as call:
            calls.put_nowait(call)
            assert [reply.value async for reply in call] == [b"word"]
        kept = weakref.ref(call)
        del call
        assert await settled(lambda: kept() is not None) == 0
    writer.cancel()


def watched_contexts(made):
    """Return the contexts of a server and of its client. They add each of their TLS objects to the set `made`."""

    class Watched(ssl.SSLObject):
        def do_handshake(self):
            made.add(self)
            super().do_handshake()

    serving = server_context()
    calling = trusting()
    serving.sslobject_class = calling.sslobject_class = Watched
    return serving, calling


@pytest.mark.parametrize("closer", ["client", "server"])
async def test_a_closed_connection_keeps_no_tls_objects(service, closer):
    made = weakref.WeakSet()
    serving, calling = watched_contexts(made)
    async with rpc.Server([service]) as server:
        await server.start(HOST, 0, ssl=serving)
        async with rpc.Channel(HOST, server.port, ssl=calling, server_hostname="localhost") as channel:
            await channel.unary_unary(PATHS["unary_unary"], BytesValue(b"word"), BytesValue)
            assert len(made) == 2
            (channel if closer == "client" else server).close()
            # The client keeps the object of its last full handshake, whose session it resumes.
            assert await settled(lambda: sum(tls.server_side for tls in made)) == 0
