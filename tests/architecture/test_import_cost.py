"""A program loads only the parts that it uses. `scripts/bench first-reply` measures what that saves."""

import pytest

from benchmarks.network.first_reply import PROGRAMS, run_programs
from orbit_lite import codec
from orbit_lite.converters import actors
from orbit_lite.services.actors import _probes
from orbit_proto.orbit import lite

pytestmark = pytest.mark.newest

NEVER = ".node ._admin .storage .security.credentials ._actors.system sqlite3 h2 h11 click rich uvicorn multiprocessing"
NO_CLIENT = f"{NEVER} .raft .rpc.server orbit_proto.orbit"


@pytest.mark.parametrize(
    ("name", "most", "forbidden"),
    [
        ("Channel", 105, f"{NO_CLIENT} .model ._actors .rpc.client.pool"),
        ("OrbitClient", 215, f"{NO_CLIENT} ._actors.runs.rows"),
        ("GrpcRaftTransport", 205, f"{NEVER} ._actors ._store .directory"),
    ],
    ids=["Channel", "OrbitClient", "GrpcRaftTransport"],
)
async def test_a_part_loads_few_of_our_modules_and_no_other_part(name, most, forbidden):
    (words,) = await run_programs(
        [PROGRAMS.get(name, f"import sys; from orbit_lite import {name}; print(*sys.modules)")]
    )
    loaded = {word.removeprefix("orbit_lite") for word in words}
    assert loaded & set(forbidden.split()) == set()
    assert sum(module.startswith(".") for module in loaded) <= most


async def test_a_run_imports_nothing_in_its_own_code_where_an_error_would_fail_it():
    program = """
import asyncio, sys
from orbit_lite import actor, workflow
from orbit_lite.testing import MemoryNode
@actor("Order")
class Order:
    @workflow
    async def ship(self) -> list[str]:
        await self.context.step("label", str, [self.context.uuid(), self.context.now(), self.context.patched("new")])
        await self.context.wait("paid", timeout=0)
        return sorted(name for name in sys.modules.keys() - loaded if name.startswith("orbit_lite._actors"))
async def main():
    async with MemoryNode(actors=[Order]) as node:
        loaded.update(sys.modules)
        print("imported:", *await node.actor(Order, "1").ship())
loaded = set()
asyncio.run(main())
"""
    assert await run_programs([program]) == [["imported:"]]


async def test_a_call_with_messages_of_another_library_loads_no_betterproto():
    program = """
import asyncio, sys, orbit_lite
async def main():
    async with orbit_lite.Channel(port=int(sys.argv[1])) as channel:
        reply = await channel.unary_unary("/grpc.health.v1.Health/Check", b"", bytes)
        print(reply.hex(), "betterproto" in sys.modules)
asyncio.run(main())
"""
    assert await run_programs([program]) == [["0801", "False"]]


@pytest.mark.parametrize(
    ("copy", "message"),
    [
        (actors.ActorHome, lite.ActorHome("a", "b")),
        (actors.InvokeResponse, lite.InvokeResponse("a", lite.ActorHome("b", "c"))),
        (_probes._DescribeShardRequest, lite.DescribeShardRequest("a")),
        (_probes.ShardDescription, lite.ShardDescription("a", {"b": "c"}, True, is_gone=True)),
        (_probes.ShardDescription, lite.ShardDescription("a", {"b": "c"}, True, is_cut_off=True)),
    ],
)
def test_the_messages_that_a_client_declares_itself_agree_with_the_schema(copy, message):
    assert repr(codec.decode(copy, bytes(message))).lstrip("_") == repr(message)
