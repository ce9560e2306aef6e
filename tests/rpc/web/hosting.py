"""Run an ASGI application under uvicorn, in the test's own event loop."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from tests.helpers.waiting import settle

#: Runs a test that uses the fixture `serve` over HTTP/2, and over gRPC-Web under uvicorn.
both_carriers = pytest.mark.parametrize("carrier", ["http2", "web"])


@asynccontextmanager
async def hosted(app, *, port=0, ssl=None, **options):
    """Yield the `port`, the `url` and the open `connections`. uvicorn's own loop would take 0.2 s to stop."""
    from uvicorn import Config
    from uvicorn.server import ServerState

    config = Config(app, http="h11", ws="none", interface="asgi3", log_config=None, access_log=False, **options)
    config.load()
    state = ServerState()
    listener = await asyncio.get_running_loop().create_server(
        lambda: config.http_protocol_class(config, state, {}), "127.0.0.1", port, ssl=ssl, backlog=256
    )
    port = listener.sockets[0].getsockname()[1]
    url = f"grpc-web+https://localhost:{port}" if ssl else f"grpc-web+http://127.0.0.1:{port}"
    try:
        yield SimpleNamespace(port=port, url=url, connections=state.connections)
    finally:
        await settle(5)  # asyncio leaks a socket that it is accepting when its listener closes
        listener.close()
        while state.connections or state.tasks:
            for connection in list(state.connections):
                connection.transport.abort()
            await asyncio.sleep(0.001)
