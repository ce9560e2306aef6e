"""Blocking clients work in the cells of a real Jupyter kernel, which runs each cell in its event loop."""

import asyncio

import pytest

from orbit_lite.rpc import Server
from orbit_lite.services import GrpcHealthService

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
    async with Server([GrpcHealthService()]) as server:
        await server.start("127.0.0.1", 0)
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
