"""Slow readers and writers share a connection with grpcio, on either side, and with the drop-in."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest
from grpclib.const import Cardinality

import orbit_lite.grpcio
from orbit_lite.rpc import Channel, Server, ServerConfig, TransportConfig
from tests.helpers.echo import Service, echo_each
from tests.helpers.loopback import listening
from tests.helpers.waiting import until

pytestmark = pytest.mark.server
grpc = pytest.importorskip("grpc", reason="grpcio has no wheel for this Python")

PATH = "/test.Rows/Echo"
MIB = 1 << 20
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.http2.bdp_probe", 0)]
LIBRARIES = {"grpcio": grpc, "drop-in": orbit_lite.grpcio}


async def serve(stack, kind, **config):
    async def echo(rows, context):
        async for row in rows:
            yield row

    if kind == "ours":
        echo = Service(echo_each, Cardinality.STREAM_STREAM, message=bytes, path=PATH)
        server = await stack.enter_async_context(listening(Server([echo], config=ServerConfig(**config))))
        return server.port
    library = LIBRARIES[kind]
    methods = {"Echo": library.stream_stream_rpc_method_handler(echo)}
    options = [(f"orbit_lite.{name}", value) for name, value in config.items()]
    server = library.aio.server(None, [library.method_handlers_generic_handler("test.Rows", methods)], options=options)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    stack.push_async_callback(server.stop, None)
    return port


async def connect(stack, kind, port):
    """Return a function from requests to replies."""
    if kind != "ours":
        channel = await stack.enter_async_context(LIBRARIES[kind].aio.insecure_channel(f"127.0.0.1:{port}", OPTIONS))
        return channel.stream_stream(PATH)
    config = TransportConfig(max_waiting=16 * MIB)  # so that the windows shrink
    channel = await stack.enter_async_context(Channel("127.0.0.1", port, config=config))

    async def echo(rows):
        async with channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes) as call:
            await call.send_request()
            sending = asyncio.create_task(call.send_all(rows))
            async for row in call:
                yield row
            await sending

    return echo


async def written(count, size, pause=0.0):
    for number in range(count):
        yield bytes([number]) * size
        await asyncio.sleep(pause)


@pytest.mark.parametrize(("count", "size"), [(30, 100_000), (3, 2 * MIB)])
@pytest.mark.parametrize(
    ("client", "server"), [("grpcio", "ours"), ("ours", "grpcio"), ("grpcio", "drop-in"), ("drop-in", "grpcio")]
)
async def test_unread_streams_block_only_themselves_and_lose_nothing(client, server, count, size):
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        echo = await connect(stack, client, await serve(stack, server))
        unread = [aiter(echo(written(count, size))) for _ in range(8)]
        for replies in unread:
            assert await anext(replies) == bytes(size)
        assert [row[0] async for row in echo(written(10, 1, pause=0.02))] == list(range(10))
        for replies in reversed(unread):
            assert [(row[-1], len(row)) async for row in replies] == [(number, size) for number in range(1, count)]


@pytest.mark.parametrize("server", ["ours", "drop-in"])
@pytest.mark.slow
async def test_grpcio_learns_which_setting_has_ended_its_stream(server, caplog):
    async def read(call):
        return [row async for row in call]

    async with AsyncExitStack() as stack, asyncio.timeout(30):
        port = await serve(stack, server, max_waiting=3 * MIB)
        channel = await stack.enter_async_context(grpc.aio.insecure_channel(f"127.0.0.1:{port}", OPTIONS))
        calls = [channel.unary_stream(PATH)(bytes(MIB)) for _ in range(2)]
        await until(lambda: "max_waiting" in caplog.text)  # the server tells only its log
        ends = await asyncio.gather(*map(read, calls), return_exceptions=True)
        (error,) = [end for end in ends if isinstance(end, grpc.RpcError)]
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "max_waiting" in error.details()
