"""A program loads only the parts that it uses. `scripts/bench first-reply` measures what that saves.

Each part loads whole: see tests/_base/runtime/test_started_parts.py.
"""

from pathlib import Path

import pytest

from benchmarks.network.first_reply import PROGRAMS, run_programs
from orbit_lite import codec
from orbit_lite.actors.wire import calls
from orbit_lite.cli.demo import bank as demo_bank
from orbit_lite.node.services.actors import probes
from orbit_lite.testing.ports import reserve
from orbit_proto.orbit import lite
from tests.helpers.programs import run_python

pytestmark = pytest.mark.repeated(by="oldest")

NEVER = (
    ".node.node .node.settings .node.cluster .node.admin .storage .security.credentials .actors.system"
    " sqlite3 h2 h11 click rich uvicorn multiprocessing"
)
NO_CLIENT = f"{NEVER} .raft .rpc.server.serving"
NO_CHANNEL = f"{NO_CLIENT} .rpc.server orbit_proto.orbit .model .actors .node"
#: What only a lookup of a host name needs.
NAMES = "encodings.idna concurrent.futures.thread"


@pytest.mark.parametrize(
    ("name", "forbidden"),
    [
        ("Channel", f"{NO_CHANNEL} {NAMES} .rpc.client.pool .rpc.client.retry .codec.descriptors .telemetry.metrics"),
        (
            "OrbitClient",
            f"{NO_CLIENT} .actors.workflows.primitives .actors.workflows.replay .actors.calls.cell",
        ),
        ("GrpcRaftTransport", f"{NEVER} .actors .node .directory"),
    ],
    ids=["Channel", "OrbitClient", "GrpcRaftTransport"],
)
async def test_a_part_loads_no_other_part(name, forbidden):
    (words,) = await run_programs(
        [PROGRAMS.get(name, f"import sys; from orbit_lite import {name}; print(*sys.modules)")]
    )
    loaded = {word.removeprefix("orbit_lite") for word in words}
    assert loaded & set(forbidden.split()) == set(), f"{name} must not load these modules: import them on first use"


#: Beginnings of the modules that a lone node without workflows, backups or an admin page has no use for.
UNUSED_BY_BANK = """
actors.workflows.execution actors.workflows.replay actors.workflows.primitives
actors.workflows.control.hosting actors.workflows.activation.host
node.backup.archive storage.backup node.backup.keys node.backup.online node.backup.restore
actors.store.postgres actors.store.sqlite.salvage actors.hosting.shards
actors.admin.exporting actors.admin.importing actors.admin.renaming node.admin.doctor
cli django etcd directory.etcd grpcio node.shards node.testing testing node.admin.page.application node.admin.page.port
"""


def test_the_bank_of_the_demo_loads_only_the_parts_that_it_uses(tmp_path):
    bank = Path(demo_bank.__file__).read_text(encoding="utf-8").replace("OrbitNode(", "OrbitNode(port=0, ")
    (tmp_path / "bank.py").write_text(f"{bank}import sys; print(*sys.modules)", encoding="utf-8")
    balance, *modules = run_python("bank.py", cwd=tmp_path).stdout.split()
    ours = [name.removeprefix("orbit_lite.") for name in modules if name.startswith("orbit_lite.")]
    assert balance == "500"
    unused = [name for name in ours if name.startswith(tuple(UNUSED_BY_BANK.split()))]
    assert unused == [], "a lone node must not load these modules: import them on first use"


async def test_a_node_that_has_loaded_little_serves_a_late_workflow_and_its_operators():
    program = """
import asyncio, orbit_lite
async def main():
    async with orbit_lite.OrbitNode(port=0) as node:
        @node.register
        @orbit_lite.actor("Order")
        class Order:
            @orbit_lite.workflow
            async def ship(self) -> str:
                return await self.context.step("label", str, "shipped")
        async with orbit_lite.OrbitClient(node.url) as client:
            print(await client.actor(Order, "1").ship())
        from orbit_proto.orbit import lite
        channel = node.pool.channel(node.url)
        (run,) = (await lite.RunsStub(channel).list_runs(lite.ListRunsRequest())).runs
        print(run.status, len((await lite.NodeAdminStub(channel).list_nodes(lite.ListNodesRequest())).nodes))
asyncio.run(main())
"""
    assert await run_programs([program]) == [["shipped", "completed", "1"]]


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
        return sorted(name for name in sys.modules.keys() - loaded if name.startswith("orbit_lite.actors"))
async def main():
    async with MemoryNode(actors=[Order]) as node:
        loaded.update(sys.modules)
        print("imported:", *await node.actor(Order, "1").ship())
loaded = set()
asyncio.run(main())
"""
    assert await run_programs([program]) == [["imported:"]]


@pytest.mark.parametrize(
    ("copy", "message"),
    [
        (calls.ActorHome, lite.ActorHome("a", "b")),
        (calls.InvokeResponse, lite.InvokeResponse("a", lite.ActorHome("b", "c"))),
        (probes._DescribeShardRequest, lite.DescribeShardRequest("a")),
        (probes.ShardDescription, lite.ShardDescription("a", {"b": "c"}, True, is_gone=True)),
        (probes.ShardDescription, lite.ShardDescription("a", {"b": "c"}, True, is_cut_off=True)),
    ],
)
def test_the_messages_that_a_client_declares_itself_agree_with_the_schema(copy, message):
    assert repr(codec.decode(copy, bytes(message))).lstrip("_") == repr(message), (
        f"give {copy.__name__} in {copy.__module__} the fields and numbers that its message has in schema/"
    )


def test_the_package_of_djangos_migrations_can_be_imported_without_django():
    program = "import sys, orbit_lite.django.migrations; print('django' in sys.modules)"
    assert run_python("-c", program).stdout.strip() == "False"


#: What only `--workers`, `--reload`, `--http-port`, TLS, or Orbit-RS's protocols need.
UNUSED_BY_RUN = """
multiprocessing .cli.runner.workers .rpc.server.workers ._base.runtime.reload
.cli.runner.metrics .telemetry.exposition .rpc.server.http1 .rpc.server.web uvicorn .security
orbit_proto.orbit importlib.resources rich
"""


@pytest.mark.slow
def test_run_loads_only_what_its_options_need_and_nothing_once_it_serves(tmp_path):
    (tmp_path / "app.py").write_text("""
import asyncio, gc, signal, sys
from orbit_lite.rpc import Channel
from orbit_lite.services import GrpcHealthService
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
from orbit_proto.grpc.reflection.v1 import ServerReflectionRequest, ServerReflectionStub
async def use(channel):
    await channel.unary_unary("/grpc.health.v1.Health/Check", b"", bytes)
    assert gc.isenabled()
    print("loaded:", *sys.modules)
    loaded.update(sys.modules)
    await HealthStub(channel).check(HealthCheckRequest())
    requests = [ServerReflectionRequest(file_containing_symbol="grpc.health.v1.Health")]
    (reply,) = [reply async for reply in ServerReflectionStub(channel).server_reflection_info(requests)]
    assert reply.file_descriptor_response.file_descriptor_proto
    signal.raise_signal(signal.SIGINT)
async def services():
    async with Channel("127.0.0.1", int(sys.argv[-1])) as channel, asyncio.TaskGroup() as tasks:
        tasks.create_task(use(channel))
        yield GrpcHealthService()
    print("late:", *sys.modules.keys() - loaded)
loaded = set()
""")
    with reserve() as reserved:
        arguments = ["-m", "orbit_lite", "run", "app:services", "--grpc-port", str(reserved.port)]
        lines = run_python(*arguments, cwd=tmp_path, timeout=60).stdout.splitlines()
    (modules,) = [line.split() for line in lines if line.startswith("loaded:")]
    loaded = {name.removeprefix("orbit_lite") for name in modules}
    assert loaded & set(UNUSED_BY_RUN.split()) == set(), "run must import these only for the option that needs them"
    assert lines[-1] == "late:"
