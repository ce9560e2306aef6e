"""Starts one part, takes its files away, uses it and stops it. Prints the modules that it tried to import meanwhile.

Arguments: the part; `chroot` or `watch`; for the client, a node's URL.
"""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Annotated

import orbit_lite as orbit

imported = []
#: An empty root has no /etc/hosts.
HOST = "localhost" if "watch" in sys.argv else "127.0.0.1"


class Watch:
    @staticmethod
    def find_spec(name, *_):
        imported.append(name)


def lose_files():
    sys.meta_path.insert(0, Watch)
    if sys.argv[2] == "chroot":
        os.chroot(".")


async def error_of(call):
    try:
        await call
    except orbit.OrbitError as error:
        return error
    raise AssertionError("the call has succeeded")


async def server(stack):
    from grpclib import GRPCError, Status

    from orbit_lite.services import reflection_services
    from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub
    from orbit_proto.grpc.reflection.v1 import ServerReflectionRequest, ServerReflectionStub

    class Health(HealthBase):
        async def check(self, request):
            if request.service == "refused":
                raise GRPCError(Status.NOT_FOUND, "no", [request])
            return HealthCheckResponse.from_dict({"status": int(request.to_dict()["service"])})

    served = await stack.enter_async_context(orbit.Server([Health(), *reflection_services([Health()])]))
    pool = await stack.enter_async_context(orbit.ConnectionPool(orbit.TransportConfig(retry_backoff_initial=0.001)))
    await served.start("127.0.0.1", 0)
    lose_files()
    channel = pool.channel(f"{HOST}:{served.port}")
    health = HealthStub(channel)
    assert (await health.check(HealthCheckRequest("1"))).status == 1
    assert (await error_of(health.check(HealthCheckRequest("refused")))).details[0].service == "refused"
    assert "ValueError" in str(await error_of(health.check(HealthCheckRequest("no number"))))
    await error_of(pool.get_connection("no\nhost"))  # its text has an escape
    requests = [ServerReflectionRequest(file_containing_symbol="grpc.health.v1.Health")]
    (reply,) = [reply async for reply in ServerReflectionStub(channel).server_reflection_info(requests)]
    assert reply.file_descriptor_response.file_descriptor_proto
    await served.drain(5)
    await error_of(health.check(HealthCheckRequest("1")))  # after all retries
    assert (await pool.get_stats()).total_errors


class Echo:
    def apply(self, index, data):
        return data

    def snapshot(self):
        return b""

    def restore(self, data):
        pass


async def raft(stack):
    from orbit_lite.storage import SqliteLogStore

    await use_raft(stack, lambda name: stack.enter_context(SqliteLogStore.open(name)))


async def raft_in_memory(stack):
    from orbit_lite.storage import MemoryLogStore

    await use_raft(stack, lambda _: MemoryLogStore())


async def use_raft(stack, open_store):
    ids, nodes, transports, addresses = [orbit.NodeId(name) for name in "abc"], [], [], {}
    for me in ids:
        transports.append(orbit.GrpcRaftTransport(me, {}))
        stack.push_async_callback(transports[-1].close)
        store = open_store(me.key)
        nodes.append(orbit.RaftConsensus(me, ids, orbit.RaftConfig(), store=store, machines={"echo": Echo()}))
        await nodes[-1].start(transports[-1])
        stack.push_async_callback(nodes[-1].stop)
        served = await orbit.start_raft_server(nodes[-1], "127.0.0.1:0")
        stack.push_async_callback(served.close)
        addresses[me] = served.address
    lose_files()
    for transport in transports:
        for member, address in addresses.items():
            await transport.update_node_address(member, address)
    for member in nodes:
        assert await member.propose("echo", b"hello") == b"hello"
        await member.take_snapshot()
    await error_of(nodes[0].propose("unknown", b""))
    await nodes[0].stop()
    assert await nodes[1].propose("echo", b"again") == b"again"


def bell_class(*, has_workflow):
    from orbit_proto.grpc.health.v1 import HealthCheckRequest

    @dataclass
    class Rings:
        count: Annotated[int, orbit.Indexed] = 0
        tones: list[str] = field(default_factory=list)

    @orbit.actor("Bell")
    class Bell:
        context: orbit.ActorContext
        state: Rings
        visitors: orbit.DurableList[str]

        async def ring(self, times: int = 1) -> int:
            self.state.count += 1 // times
            self.visitors.append(f"{self.context.uuid()} {self.context.now()}")
            self.context.publish("rung")
            return self.state.count

        async def check(self, request: HealthCheckRequest | None) -> HealthCheckRequest:
            return request or HealthCheckRequest("bell")

        if has_workflow:

            @orbit.workflow(queue=orbit.Queue("tower", concurrency=1))
            async def chime(self, text: str) -> int:
                return await self.context.step("parse", int, text, retries=1, backoff=0.001)

    return Bell


async def use_bell(caller, cls):
    bell = caller.actor(cls, "front")
    async with caller.events(bell) as events:
        assert await bell.ring() == 1
        await anext(aiter(events))
    assert await caller.transact(bell.ring) == 2
    assert len(await caller.find(cls, count=2)) == 1
    assert (await bell.check(await bell.check(None))).service == "bell"
    await error_of(bell.ring(0))
    await error_of(caller.actor("Bell", "front").invoke("rign"))
    await error_of(caller.actor("Gong", "front").invoke("ring"))
    if hasattr(cls, "chime"):
        assert await (await caller.launch(bell.chime, "7")).result() == 7
        await error_of(bell.chime("no number"))
        assert len([run async for run in caller.runs(cls.chime)]) == 2


async def node(stack, *, has_workflow=False):
    from orbit_proto.orbit import lite

    cls = bell_class(has_workflow=has_workflow)
    started = await stack.enter_async_context(orbit.OrbitNode(port=0, data_dir="data", actors=[cls]))
    lose_files()
    await use_bell(started, cls)
    await started.consensus.take_snapshot()
    channel = started.pool.channel(started.url)
    await lite.NodeAdminStub(channel).get_status(lite.GetStatusRequest())
    assert len((await lite.NodeAdminStub(channel).list_nodes(lite.ListNodesRequest())).nodes) == 1
    assert len((await lite.RunsStub(channel).list_runs(lite.ListRunsRequest())).runs) == 2 * has_workflow


async def workflows(stack):
    await node(stack, has_workflow=True)


async def client(stack):
    cls = bell_class(has_workflow=True)
    started = await stack.enter_async_context(orbit.OrbitClient(sys.argv[3]))
    lose_files()
    await use_bell(started, cls)


async def main():
    async with AsyncExitStack() as stack:
        await globals()[sys.argv[1]](stack)
    print("imported:", *imported)


if __name__ == "__main__":
    asyncio.run(main())
