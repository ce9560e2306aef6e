"""Blocking clients work in the cells of a real Jupyter kernel, which runs each cell in its event loop."""

import asyncio

import pytest

from orbit_lite import OrbitNode
from orbit_lite.rpc import Server
from orbit_lite.services import GrpcHealthService
from tests.helpers.loopback import listening

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def run_cell(tmp_path_factory):
    """Return a function that runs a cell, and returns what the cell prints, or its error."""
    pytest.importorskip("ipykernel")
    with pytest.MonkeyPatch.context() as patch:
        for name in ("IPYTHONDIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR"):
            patch.setenv(name, str(tmp_path_factory.mktemp("jupyter")))
        from jupyter_client.manager import start_new_kernel

        manager, client = start_new_kernel(startup_timeout=120, cwd=tmp_path_factory.mktemp("notebook"))

    def run_cell(cell):
        shown = []
        reply = client.execute_interactive(cell, timeout=120, output_hook=shown.append)["content"]
        if reply["status"] != "ok":
            return f"{reply['ename']}: {reply['evalue']}"
        return "".join(message["content"]["text"] for message in shown if message["content"].get("name") == "stdout")

    yield run_cell
    client.stop_channels()
    manager.shutdown_kernel(now=True)


@pytest.fixture
async def port():
    async with listening(Server([GrpcHealthService()])) as server:
        yield server.port


CHANNEL = """
from orbit_lite.rpc import BlockingChannel
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
"""


async def test_a_blocking_channel_makes_calls_and_reads_streams(run_cell, port):
    cell = f"""{CHANNEL}
with BlockingChannel("127.0.0.1", {port}) as channel:
    health = channel.stub(HealthStub)
    print(health.check(HealthCheckRequest()).status.name, next(health.watch(HealthCheckRequest())).status.name)
"""
    assert await asyncio.to_thread(run_cell, cell) == "SERVING SERVING\n"


async def test_a_blocking_call_on_the_channels_own_loop_stays_refused(run_cell, port):
    cell = f"""{CHANNEL}
from contextlib import nullcontext

def call_again(call):
    channel.stub(HealthStub).check(HealthCheckRequest())
    return nullcontext()

with BlockingChannel("127.0.0.1", {port}, interceptors=[call_again]) as channel:
    channel.stub(HealthStub).check(HealthCheckRequest())
"""
    assert "would stop its event loop" in await asyncio.to_thread(run_cell, cell)


JOB = """
import os
from orbit_lite import BlockingClient, Jobs, OrbitNode
from orbit_lite.testing import MemoryNode

jobs = Jobs("shop")

@jobs.job()
def double(number: int) -> int:
    return 2 * number
"""


@pytest.mark.parametrize("node", ["OrbitNode(port=0, actors=[jobs])", "MemoryNode(actors=[jobs])"])
def test_launch_sync_stays_refused_for_a_node_on_the_kernels_loop(run_cell, node):
    cell = f"""{JOB}
async with {node}:
    assert await double.run(1) == 2
    double.launch_sync(1)
"""
    assert "would stop its event loop" in run_cell(cell)


async def test_launch_sync_and_a_blocking_client_reach_a_node_in_another_process(run_cell):
    names = {"__name__": "__main__"}
    exec(JOB, names)  # noqa: S102  # our own text
    async with OrbitNode(port=0, actors=[names["jobs"]]) as node:
        cell = f"""{JOB}
os.environ["ORBIT_ENDPOINT"] = "{node.url}"
print(double.launch_sync(21).result())
with BlockingClient() as client:
    print(client.run(lambda _: asyncio.sleep(0, "ran")))
"""
        assert await asyncio.to_thread(run_cell, "import asyncio" + cell) == "42\nran\n"
