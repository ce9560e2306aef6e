"""Servers on free ports of loopback and channels to them, as blocks and as fixtures that end with their test."""

import socket
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_lite.rpc import Channel, Server


@asynccontextmanager
async def listening(server, ssl=None):
    """Yield the server while it listens on a free port of 127.0.0.1."""
    async with server:
        await server.start("127.0.0.1", 0, ssl=ssl)
        yield server


@asynccontextmanager
async def connected_to(server, **options):
    """Start the server, and yield a channel to it that has these options."""
    async with listening(server), Channel("127.0.0.1", server.port, **options) as channel:
        yield channel


def closed_port():
    """Return a socket whose port refuses connections. Nobody else can take that port."""
    held = socket.socket()
    held.bind(("127.0.0.1", 0))
    return held


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack):
    """Start a server for these services, and return it."""
    return lambda *services, config=None: stack.enter_async_context(listening(Server(services, config=config)))


@pytest.fixture
def connect(stack):
    """Start a server for these services, and return a channel to it."""
    return lambda *services, config=None: stack.enter_async_context(connected_to(Server(services, config=config)))
