"""The admin port on a real socket, and raw requests to it."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

from orbit_lite.node.admin.page.port import AdminPort

Application = Callable[[Any, Any, Any], Awaitable[None]]
REQUEST = "GET / HTTP/1.1\nHost: localhost\n\n"


@asynccontextmanager
async def serving(application: Application) -> AsyncIterator[tuple[AdminPort, int]]:
    port = AdminPort(application)
    listener = socket.create_server(("127.0.0.1", 0))
    await port.start(listener)
    try:
        yield port, listener.getsockname()[1]
    finally:
        await port.close()


@asynccontextmanager
async def asking(number: int, text: str) -> AsyncIterator[asyncio.StreamReader]:
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    writer.write(text.replace("\n", "\r\n").encode())
    yield reader
    writer.close()
    with suppress(ConnectionError):
        await writer.wait_closed()
