"""Programs that run their event loop again, with nest_asyncio. test_nesting.py runs each in a new process.

The argument says when the program calls `nest_asyncio.apply()`:

- first: before it imports orbit_lite.
- late: just before its first nested run, with channels open and right after a reply.
"""

import asyncio
import faulthandler
import ssl
import sys
from dataclasses import dataclass
from pathlib import Path

import nest_asyncio

WHEN = sys.argv[1]
if WHEN == "first":
    nest_asyncio.apply()

from orbit_lite import ActorContext, BlockingClient, OrbitClient, OrbitNode, actor, workflow  # noqa: E402
from orbit_lite.actors.call import current_call  # noqa: E402
from orbit_lite.grpcio import aio  # noqa: E402
from orbit_lite.rpc import Channel, ConnectionPool, Server  # noqa: E402
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub  # noqa: E402

PEM = str(Path(__file__).parents[2] / "rpc" / "localhost.pem")
PLAIN = HealthCheckRequest()
NESTING = HealthCheckRequest(service="nesting")
#: Calls after which a connection takes all fast paths.
WARM_UP = 4


def run_nested(work):
    """Do what the synchronous wrapper of a library does."""

    async def wait():
        return await work

    nest_asyncio.apply()
    result = asyncio.run(wait())
    # A turn of the loop that began before `apply` has counted its callbacks, and fails if a nested run took some.
    for _ in range(20):
        asyncio.get_running_loop().call_soon(lambda: None)
    return result


class Health(HealthBase):
    """Answers NESTING by a nested call on the connection of its caller."""

    stub = None

    async def check(self, request):
        if request.service:
            return run_nested(self.stub.check(PLAIN))
        return HealthCheckResponse(status=1)

    async def watch(self, request):
        for _ in range(3):
            yield await self.check(request)


async def check_stub(health, stub):
    health.stub = stub
    for _ in range(WARM_UP):
        await stub.check(PLAIN)
    assert run_nested(stub.check(PLAIN)).status == 1
    assert (await stub.check(NESTING)).status == 1
    statuses = [run_nested(stub.check(PLAIN)).status async for _ in stub.watch(NESTING)]
    assert statuses == [1, 1, 1]
    await check_neighbours(lambda: stub.check(PLAIN))


async def check_neighbours(call):
    """Wait in a nested run for a call whose reply has probably come together with ours."""

    async def call_and_wait():
        await call()
        run_nested(neighbour)

    async def call_only():
        await call()

    first = asyncio.create_task(call_and_wait())
    neighbour = asyncio.create_task(call_only())
    await first


async def channels():
    health = Health()
    async with Server([health]) as server, ConnectionPool() as pool:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            await check_stub(health, HealthStub(channel))
        await check_stub(health, HealthStub(pool.channel(f"http://127.0.0.1:{server.port}")))


async def tls():
    health = Health()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(PEM)
    async with Server([health]) as server:
        await server.start("127.0.0.1", 0, ssl=context)
        async with Channel("localhost", server.port, ssl=ssl.create_default_context(cafile=PEM)) as channel:
            await check_stub(health, HealthStub(channel))


async def grpcio():
    async with Server([Health()]) as server:
        await server.start("127.0.0.1", 0)
        async with aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            check = channel.unary_unary("/grpc.health.v1.Health/Check")
            for _ in range(WARM_UP):
                reply = await check(b"")
            assert run_nested(check(b"")) == reply
            await check_neighbours(lambda: check(b""))

            from_callback = asyncio.get_running_loop().create_future()
            call = check(b"")
            call.add_done_callback(lambda _: from_callback.set_result(run_nested(check(b""))))
            assert await from_callback == reply


@dataclass
class Total:
    count: int = 0


@actor("Counter")
class Counter:
    state: Total
    context: ActorContext

    async def add(self) -> int:
        self.state.count += 1
        return self.state.count

    @workflow
    async def add_twice(self) -> int:
        await self.context.step("first", self.add)
        return await self.context.step("second", self.add)


@actor("Relay")
class Relay:
    """Has no state and no `await`, so its calls can run in one step."""

    client = None

    async def ask(self, others: int) -> int:
        if not others:
            return 0
        return 1 + run_nested(Relay.client.actor(Relay, str(others)).ask(others - 1))

    async def is_tracked(self) -> bool:
        """Return whether the node knows of this call, as it must if other work can happen meanwhile."""
        return not current_call.get().is_over


async def actors():
    async with OrbitNode(port=0, actors=[Counter, Relay]) as node, OrbitClient(node.url) as client:
        for caller in (client, node):
            counter = caller.actor(Counter, type(caller).__name__)
            for _ in range(WARM_UP):
                await counter.add()
            assert run_nested(counter.add()) == WARM_UP + 1
            await check_neighbours(counter.add)

            Relay.client = caller
            for _ in range(WARM_UP):
                assert await caller.actor(Relay, "first").ask(2) == 2

        for _ in range(WARM_UP):
            assert await client.actor(Relay, "first").is_tracked()

        counter = client.actor(Counter, "other")
        assert run_nested(client.transact(counter.add)) == 1
        run = await client.launch(counter.add_twice)
        assert run_nested(run.result()) == 3
        assert await asyncio.to_thread(add_blocking, node.url) == 4


def add_blocking(url):
    with BlockingClient(url) as client:
        return client.actor(Counter, "other").add()


async def main():
    asyncio.get_running_loop().set_exception_handler(fail)
    for name in sys.argv[2:]:
        await globals()[name]()
        print(name)


def fail(loop, context):
    """End the program at once, since a loop that cannot run a callback tries again and again."""
    raise SystemExit(f"{context['message']}: {context.get('exception')!r}")


faulthandler.dump_traceback_later(50, exit=True)
asyncio.run(main())
