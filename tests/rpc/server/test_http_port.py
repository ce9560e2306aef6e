"""The connections of `--http-port`. tests/laws/serving/test_limits.py has the limits that all ports share."""

import asyncio
import gc
import socket
import ssl
import struct
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection, HTTPSConnection

import pytest

from orbit_lite.rpc.server.http1 import CONNECTION
from orbit_lite.rpc.server.http1.port import HttpPort
from tests.helpers.tls import server_context

PATIENCE = 20


@asynccontextmanager
async def serving(body, *, max_idle=300, **options):
    """Yield a port's number, and a list that gets a weak reference to the connection of each request."""
    connections = []

    async def application(scope, receive, send):
        connections.append(scope["state"][CONNECTION])
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": body})

    port = HttpPort(application, "test", max_connections=10, max_idle=max_idle, grace=0.1, **options)
    listener = socket.create_server(("127.0.0.1", 0))
    await port.start(listener)
    try:
        yield listener.getsockname()[1], connections
    finally:
        await port.close()


def get(client, **headers):
    client.request("GET", "/", headers=headers)
    return client.getresponse()


async def until_freed(connection):
    async with asyncio.timeout(PATIENCE):
        while connection() is not None:
            await asyncio.sleep(0.1)
            gc.collect()


async def test_a_connection_that_was_reset_is_freed():
    async with serving(b"") as (port, connections):
        with closing(HTTPConnection("127.0.0.1", port)) as client:
            await asyncio.to_thread(lambda: get(client).read())
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await until_freed(*connections)


@pytest.mark.parametrize("then", ["reads", pytest.param("stalls", marks=pytest.mark.slow), "is stopped"])
async def test_the_last_response_over_tls_waits_for_its_reader_until_max_idle(authority, monkeypatch, then):
    monkeypatch.setattr(asyncio.constants, "SSL_SHUTDOWN_TIMEOUT", 0.01)  # instead of 30 s
    own = authority.issue()
    context = server_context(own)
    size = 16_000_000
    async with serving(bytes(size), ssl=context, max_idle=2 if then == "stalls" else 300) as (port, connections):
        client = HTTPSConnection("localhost", port, context=ssl.create_default_context(cafile=authority.roots))
        response = await asyncio.to_thread(get, client, connection="close")
        if then == "reads":
            await asyncio.sleep(0.1)
            assert len(await asyncio.to_thread(response.read)) == size
        elif then == "stalls":
            await until_freed(*connections)
    with response:
        await until_freed(*connections)
