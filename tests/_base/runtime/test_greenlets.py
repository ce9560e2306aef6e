"""The blocking clients under gevent, with TLS and host names. green_app.py has the checks."""

import asyncio
import os
import socket
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite import OrbitNode, Server, actor
from orbit_lite.node.security.enrolment import join
from orbit_lite.security import JoinToken
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckResponse
from tests.helpers.tls import PEM, server_context

pytestmark = [pytest.mark.slow, pytest.mark.skipif(find_spec("gevent") is None, reason="gevent is not installed")]

EXPECTED = {"together": 20, "stream": 50, "transaction": 3, "timeout": 1, "switch": (5, True), "coroutine": 1}


@pytest.fixture
async def environment(tmp_path):
    everybody = asyncio.Barrier(20)

    @actor("Room")
    class Room:
        count = 0

        async def add(self) -> int:
            self.count += 1
            return self.count

        async def meet(self) -> int:
            await everybody.wait()
            return 1

    class Health(HealthBase):
        async def check(self, request):
            await everybody.wait()
            return HealthCheckResponse(status=1)

        async def watch(self, request):
            for _ in range(50):
                yield HealthCheckResponse()

    node, file = (
        OrbitNode(port=0, actors=[Room], new_cluster=True, secure=True, data_dir=tmp_path / "n"),
        tmp_path / "f",
    )
    async with node, Server([Health()]) as server:
        token = JoinToken.parse((await node.invite("client")).partition("@")[0])
        (await join(token, [node.url], "web")).write(file)
        await server.start("127.0.0.1", 0, ssl=server_context())
        places = {"FILE": file, "TLS_PORT": server.port, "PEM": PEM, "PYTHONPATH": Path(__file__).parent}
        yield {**os.environ, "HOME": str(tmp_path), **{name: str(value) for name, value in places.items()}}


async def test_a_patched_program_calls_forks_is_interrupted_and_closes(environment):
    expected = {**EXPECTED, "fork": (11, 2), "interrupt": 1, "close": None}
    program = "from gevent import monkey; monkey.patch_all(); import green_app\n"
    program += f"print({{name: getattr(green_app, name)() for name in {list(expected)}}})"
    command = [sys.executable, "-c", program]
    done = await asyncio.to_thread(subprocess.run, command, env=environment, capture_output=True, text=True, timeout=50)
    assert (done.stderr, done.stdout) == ("", f"{expected}\n")


@pytest.mark.parametrize("options", ["", "--preload"])
async def test_gunicorn_serves_with_gevent_workers(environment, options):
    httpx = pytest.importorskip("httpx2")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, number = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        command = f"-m gunicorn -k gevent --bind fd://{number} --graceful-timeout 1 {options} green_app:app".split()
        gunicorn = await asyncio.create_subprocess_exec(sys.executable, *command, env=environment, pass_fds=[number])
    try:
        async with httpx.AsyncClient(base_url=url, timeout=50, trust_env=False) as web:
            for name, expected in EXPECTED.items():
                assert (await web.get(f"/{name}")).text == repr(expected)
    finally:
        gunicorn.terminate()
        await gunicorn.wait()
