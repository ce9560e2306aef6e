"""A server and a channel to it, each of this library or of grpclib."""

import socket
from contextlib import asynccontextmanager

from orbit_lite import rpc


@asynccontextmanager
async def connected(service, client=rpc, server=rpc, **options):
    sock = socket.create_server(("127.0.0.1", 0))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    async with server.Server([service], **options) as serving:
        await serving.start(sock=sock, backlog=10)
        async with client.Channel(*sock.getsockname(), **options) as channel:
            yield channel, serving
