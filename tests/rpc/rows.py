"""A service that streams rows, on a network in virtual time."""

import asyncio
from contextlib import asynccontextmanager

from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import Channel, ConnectionPool, Server, ServerConfig, TransportConfig
from tests.rpc.virtual import route_to

KIB, MIB = 1 << 10, 1 << 20
URL = "http://127.0.0.1:1"
DAY = 86_400
SHAPES = {"Down": Cardinality.UNARY_STREAM, "Up": Cardinality.STREAM_UNARY, "Get": Cardinality.UNARY_UNARY}


class Rows:
    """Each call's first request has its parameters."""

    async def down(self, call):
        count, size, pause = map(int, (await call.recv_message()).split())
        for number in range(count):
            await call.send_message(bytes([number % 256]) * size)
            await asyncio.sleep(pause)

    async def up(self, call):
        pause = int(await call.recv_message())
        total = 0
        await asyncio.sleep(pause)
        async for row in call:
            total += len(row)
            await asyncio.sleep(pause)
        await call.send_message(b"%d" % total)

    async def get(self, call):
        await call.send_message(bytes(int(await call.recv_message())))

    def __mapping__(self):
        return {
            f"/test.Rows/{name}": Handler(getattr(self, name.lower()), shape, bytes, bytes)
            for name, shape in SHAPES.items()
        }


@asynccontextmanager
async def serving(service=None, delay=0.001, **config):
    async with Server([service or Rows()], config=ServerConfig(max_queue_time=None, **config)) as server:
        server.clients = route_to(server._maker(), delay)
        yield server
    assert (server._gate.load.size, server._gate.load.backlogs) == (0, {})


@asynccontextmanager
async def connected(kind="channel", **config):
    """Yield a channel with one connection."""
    config = TransportConfig(max_connections_per_endpoint=1, **config)
    async with ConnectionPool(config) as pool, Channel.from_url(URL, config=config) as channel:
        yield pool.channel(URL) if kind == "pool" else channel
    assert pool._load.size == channel._orbit_connector.dialer.load.size == 0


def request(channel, name):
    return channel.request(f"/test.Rows/{name}", SHAPES[name], bytes, bytes, timeout=10 * DAY)


async def get(channel, size=1):
    async with request(channel, "Get") as call:
        await call.send_message(b"%d" % size, end=True)
        return len(await call.recv_message())
