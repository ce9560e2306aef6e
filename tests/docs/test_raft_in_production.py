"""The member of "Raft in production" does what the page says when it is deployed."""

import asyncio
import json
import re
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from orbit_lite import Channel, OrbitError, ServingStatus
from orbit_lite.cli.main import main
from orbit_lite.rpc import BalancedChannel
from orbit_lite.security import ClusterCredentials, CredentialFiles
from orbit_lite.services import HealthClient
from tests import needs

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), needs.signals, needs.shell]

DOCS = Path(__file__).parents[2] / "docs"
NAMES = ["visits-0", "visits-1", "visits-2"]
ADA = b"\x0a\x03Ada"


@pytest.fixture
def folder(tmp_path):
    pytest.importorskip("grpc_tools")
    for page in ("grpc/first-service.md", "network/raft-in-production.md"):
        for name, code in re.findall(r"(?ms)^```\w+ (\S+)\n(.*?)^```", (DOCS / page).read_text("utf-8")):
            (tmp_path / name).write_text(code, "utf-8")
    assert main(["generate", "-I", str(tmp_path), "-o", f"{tmp_path}/hello_proto", f"{tmp_path}/hello.proto"]) == 0
    subprocess.run(["sh", "certify.sh"], cwd=tmp_path, check=True, capture_output=True)
    return tmp_path


async def test_a_rolling_restart_fails_no_write_and_health_follows_the_majority(folder, reserve_port):
    ports = {name: reserve_port() for name in NAMES}
    probes = {name: f"127.0.0.1:{reserve_port()}" for name in NAMES}
    addresses = {name: f"localhost:{port}" for name, port in ports.items()}
    (folder / "members.json").write_text(json.dumps(addresses), "utf-8")
    files = CredentialFiles(certificate=folder / "web.crt", key=folder / "web.key", roots=folder / "ca.crt")
    processes, visits, is_done = {}, [], asyncio.Event()

    def start(name):
        command = [sys.executable, "member.py", name, "--listen", f"127.0.0.1:{ports[name]}", "--health", probes[name]]
        processes[name] = stack.enter_context(subprocess.Popen(command, cwd=folder))
        stack.callback(processes[name].kill)

    async def stop(name):
        processes[name].terminate()
        assert await asyncio.to_thread(processes[name].wait) == 0

    async def until_status(name, status):
        while True:
            assert processes[name].poll() is None
            with suppress(OrbitError):
                async with Channel(probes[name]) as channel:
                    if await HealthClient(channel).check("") is status:
                        return
            await asyncio.sleep(0.1)

    async def write(channel):
        while not is_done.is_set():
            reply = await channel.unary_unary("/hello.Greeter/Greet", ADA, bytes, timeout=60)
            visits.append(int(re.search(rb"visit (\d+)", reply)[1]))
            await asyncio.sleep(0.01)

    with ExitStack() as stack:
        for name in NAMES:
            start(name)
        for name in NAMES:
            await until_status(name, ServingStatus.SERVING)
        channel = BalancedChannel(list(addresses.values()), ssl=ClusterCredentials(files, "visits"))
        async with channel, asyncio.TaskGroup() as writers:
            await channel.unary_unary("/hello.Greeter/Greet", b"", bytes, timeout=60)  # it needs all founders
            for _ in range(3):
                writers.create_task(write(channel))
            for name in NAMES:
                await stop(name)
                start(name)
                await until_status(name, ServingStatus.SERVING)
            is_done.set()
        assert len(visits) > 3
        assert sorted(visits) == list(range(1, len(visits) + 1))

        await stop(NAMES[0])
        await stop(NAMES[1])
        await until_status(NAMES[2], ServingStatus.NOT_SERVING)
        await stop(NAMES[2])
