"""Uses each part that test_host.py's tables list, and prints the errors. Arguments: a node's port, what to lack."""

import json
import os
import sys
import threading
from contextlib import closing

PORT, LACKING = int(sys.argv[1]), sys.argv[2]


def refuse(thread):
    raise RuntimeError("can't start new thread")


if LACKING == "threads":
    threading.Thread.start = refuse
elif LACKING == "a Python to start":
    sys.frozen = True
else:
    sys.modules[LACKING if LACKING == "zlib" else f"_{LACKING}"] = None

import asyncio  # noqa: E402

import orbit_lite as orbit  # noqa: E402
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub  # noqa: E402


class Health(HealthBase):
    async def check(self, request):
        return HealthCheckResponse(status=1)


async def check(channel):
    assert (await HealthStub(channel).check(HealthCheckRequest("x" * 1000))).status == 1


async def channels():
    async with orbit.Server([Health()]) as server, orbit.ConnectionPool() as pool:
        await server.start("localhost", 0)
        await check(pool.channel(f"localhost:{server.port}"))
        await check(orbit.BalancedChannel(f"dns:///localhost:{server.port}", pool=pool))
    async with orbit.Channel("localhost", 1) as channel:
        (error,) = await asyncio.gather(check(channel), return_exceptions=True)
        assert isinstance(error, orbit.ConnectError)


async def tls():
    async with orbit.Channel("localhost", int(os.environ["TLS_PORT"]), ssl=True) as channel:
        await channel.connect()


async def compression():
    async with orbit.Server([Health()]) as server:
        await server.start("127.0.0.1", 0)
        async with orbit.Channel("127.0.0.1", server.port, compression="gzip") as channel:
            await check(channel)


async def reflection():
    async with orbit.Server(orbit.services.reflection_services(["grpc.health.v1.Health"])) as server:
        await server.start("127.0.0.1", 0)
        async with orbit.Channel("127.0.0.1", server.port) as channel:
            assert (await orbit.services.ReflectionClient(channel).pool_for("grpc.health.v1.Health")).files


async def orbitclient():
    async with orbit.OrbitClient() as client:
        bell = client.actor("Bell", "a")
        assert await bell.invoke("ring") == await client.transact(bell.invoke, "ring") == "ring" * 100
        assert not await client.find("Bell", rings=-1)
        async with client.events(bell):
            pass


async def handlers():
    class InThread(HealthBase):
        @orbit.rpc.in_thread
        def check(self, request):
            return HealthCheckResponse(status=1)

    async with orbit.Server([InThread()]) as server:
        await server.start("127.0.0.1", 0)
        async with orbit.Channel("127.0.0.1", server.port) as channel:
            await check(channel)


def blocking():
    with orbit.BlockingClient() as client, orbit.BlockingChannel("localhost", PORT) as channel:
        assert client.actor("Bell", "a").invoke("ring")
        assert channel.stub(HealthStub).check(HealthCheckRequest()).status == 1


async def raft():
    me = orbit.NodeId.new("a", "default")
    consensus = orbit.RaftConsensus(me, [me], orbit.RaftConfig(), store=orbit.storage.MemoryLogStore())
    transport = orbit.GrpcRaftTransport(me, {})
    await consensus.start(transport)
    await consensus.stop()
    await transport.close()


async def orbitnode():
    async with orbit.OrbitNode(port=0, data_dir="data"):
        pass


async def admin():
    async with orbit.OrbitNode(port=0, http_port=0) as node:
        reader, writer = await asyncio.open_connection("127.0.0.1", orbit.rpc.Endpoint.parse(node.http_url).port)
        with closing(writer):
            writer.write(b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n")
            assert b"<script" in await reader.read()


async def shards():
    async with orbit.OrbitNode(port=0, shards=2):
        pass


os.environ["ORBIT_ENDPOINT"] = f"http://localhost:{PORT}"
errors = {}
for part in (channels, tls, compression, reflection, orbitclient, handlers, blocking, raft, orbitnode, admin, shards):
    try:
        errors[part.__name__] = part() if part is blocking else asyncio.run(part())
    except ModuleNotFoundError if LACKING == "sqlite3" else orbit.ConfigurationError as error:  # noqa: B030
        errors[part.__name__] = str(error)
print(json.dumps(errors))
