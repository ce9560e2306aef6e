"""A part that has started has loaded its code: calls, errors, retries, `status` and a stop import nothing."""

import asyncio
import os
import subprocess
import sys

import pytest

from orbit_lite import Channel, OrbitError, OrbitNode, Server
from orbit_proto.orbit import lite
from tests._base.runtime import started_parts

pytestmark = pytest.mark.pypy


def run(folder, *arguments, options=()):
    command = [sys.executable, *options, started_parts.__file__, *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert (done.returncode, done.stdout.strip()) == (0, "imported:"), done.stderr
    return done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("part", ["server", "raft", "raft_in_memory", "node", "workflows"])
def test_a_started_part_imports_nothing(part, tmp_path):
    run(tmp_path, part, "watch")


@pytest.mark.slow
@pytest.mark.parametrize("part", ["server", "raft"])
def test_the_network_layer_runs_with_the_smallest_install(part, tmp_path):
    left_out = ["click", "cronsim", "h11", "h2", "hyperframe", "multidict", "rich", "uvicorn"]
    block = f"import runpy, sys; sys.modules.update(dict.fromkeys({left_out})); del sys.argv[0]"
    run(tmp_path, part, "watch", options=["-c", f"{block}; runpy.run_path(sys.argv[0], run_name='__main__')"])


@pytest.mark.slow
async def test_a_started_client_imports_nothing(tmp_path):
    async with OrbitNode(port=0, actors=[started_parts.bell_class(has_workflow=True)]) as node:
        await asyncio.to_thread(run, tmp_path, "client", "watch", node.url)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "chroot") or os.geteuid() != 0, reason="only root may call chroot")
@pytest.mark.parametrize("part", ["server", "raft", "node"])
def test_a_part_serves_and_stops_after_chroot(part, tmp_path):
    if part == "node" and sys.implementation.name == "pypy":
        pytest.skip("PyPy draws the ids of actors' calls from /dev/urandom")
    log = run(tmp_path, part, "chroot")
    assert "No such file" not in log
    assert "unable to open" not in log


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments", ["'localhost', 1", "'127.0.0.1', 1, ssl=True", "'127.0.0.1', 1, proxy='localhost:2'"]
)
def test_a_new_channel_has_what_python_needs_for_host_names(arguments):
    program = f"import sys; from orbit_lite.rpc import Channel; Channel({arguments}); print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"concurrent.futures.thread", "encodings.idna"} <= set(loaded)


async def test_an_error_while_accepting_a_connection_is_logged(monkeypatch, caplog):
    def fail(*_, **__):
        raise MemoryError("no room for a connection")

    monkeypatch.setattr("orbit_lite.rpc.server.connections.ServerConnection", fail)
    async with Server([]) as server:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            with pytest.raises(OrbitError):
                await channel.unary_unary("/any.Service/Method", b"", bytes)
    assert "no room for a connection" in caplog.text


async def test_a_rare_command_whose_code_is_gone_asks_for_a_restart(monkeypatch):
    monkeypatch.setitem(sys.modules, "orbit_lite.actors.admin.exporting", None)
    async with OrbitNode(port=0) as node:
        with pytest.raises(OrbitError, match="so restart it"):
            await anext(lite.DataStub(node.pool.channel(node.url)).export(lite.ExportRequest()))
