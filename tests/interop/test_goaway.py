"""A foreign server that closes its connections while they are in use loses none of our calls."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import Channel

pytestmark = pytest.mark.server

PATH = "/test.Echo/Unary"


@pytest.mark.parametrize("size", [1, 300_000])
async def test_no_call_is_lost_when_grpcios_connections_come_of_age(size: int) -> None:
    """The server has threads of its own, so it closes a connection while large replies still wait in its buffer."""
    grpc = pytest.importorskip("grpc", reason="grpcio has no wheel for this Python")

    def echo(request: bytes, context: object) -> bytes:
        return request

    threads = ThreadPoolExecutor(4)
    server = grpc.server(threads, options=[("grpc.max_connection_age_ms", 100), ("grpc.max_concurrent_streams", 16)])
    handlers = {"Unary": grpc.unary_unary_rpc_method_handler(echo)}  # without serializers: bytes as they are
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Echo", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    message = StringValue("x" * size)
    try:
        async with Channel("127.0.0.1", port) as channel:

            async def work() -> None:
                while channel.connections_made < 8:
                    assert await channel.unary_unary(PATH, message, StringValue) == message

            await asyncio.gather(*[work() for _ in range(32)])
    finally:
        server.stop(None).wait()
        threads.shutdown()
