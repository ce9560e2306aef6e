"""`python -m host WAY MODULE:NAME ADDRESS` serves a ServerApp as a user's own program would, without `orbit-lite run`.

It prints its ports as `orbit-lite run --json` does, and drains at SIGTERM.
"""

import asyncio
import json
import logging
import os
import pkgutil
import signal
import sys

from probe import record

from orbit_lite import rpc

DRAIN_TIMEOUT = float(os.environ.get("DRAIN_TIMEOUT", "30"))


def arguments_of(app):
    return {"config": app.config, "guard": app.guard, "interceptors": app.interceptors, "tracing": app.tracing}


async def ready_until_sigterm(port):
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    signal.signal(signal.SIGTERM, lambda *_: loop.call_soon_threadsafe(stopping.set))
    print(json.dumps({"event": "ready", "port": port, "http_url": None}), flush=True)
    await stopping.wait()


async def on_server(app, address):
    async with rpc.Server(app.services, **arguments_of(app)) as server:
        await server.start(address, None if address.startswith("unix:") else 0)
        await ready_until_sigterm(server.port)
        await server.drain(DRAIN_TIMEOUT)


async def on_grpclib(app, address):
    from grpclib.server import Server

    async with Server(app.services) as server:
        if address.startswith("unix:"):
            await server.start(path=address.removeprefix("unix:"))
            await ready_until_sigterm(None)
        else:
            await server.start(address, 0)
            await ready_until_sigterm(server._server.sockets[0].getsockname()[1])


async def on_uvicorn(app, address):
    import uvicorn

    class Announcing(uvicorn.Server):
        async def startup(self, sockets=None):
            await super().startup(sockets)
            url = f"http://localhost:{self.servers[0].sockets[0].getsockname()[1]}"
            print(json.dumps({"event": "ready", "port": None, "http_url": url}), flush=True)

    signal.signal(signal.SIGTERM, lambda *_: None)  # uvicorn raises the signal again when it has stopped
    server = rpc.AsgiServer(app.services, **arguments_of(app))

    async def asgi(scope, receive, send):
        await server(scope, receive, send)
        if name := dict(scope.get("headers", ())).get(b"recorded-as"):
            record(f"{name.decode()} asgi")

    config = uvicorn.Config(
        asgi, address, 0, ws="none", log_config=None, access_log=False, timeout_graceful_shutdown=DRAIN_TIMEOUT
    )
    await Announcing(config).serve()


async def main(way, app, address):
    serve = {"server": on_server, "uvicorn": on_uvicorn, "grpclib": on_grpclib}[way]
    await serve(app() if callable(app) else app, address)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(sys.argv[1], pkgutil.resolve_name(sys.argv[2]), sys.argv[3]))
