"""The member of "Your first Raft cluster" does what the page says when it is deployed."""

import asyncio
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from orbit_lite import Channel, OrbitError, RaftApp, Server, ServingStatus
from orbit_lite.cli.main import main
from orbit_lite.rpc import BalancedChannel
from orbit_lite.security import ClusterCredentials, CredentialFiles
from orbit_lite.services import HealthClient
from orbit_lite.storage import read_backup
from tests import needs
from tests.helpers.machines import EchoingLedger

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), needs.signals, needs.shell]

DOCS = Path(__file__).parents[2] / "docs"
NAMES = ["visits-0", "visits-1", "visits-2"]
LATER = ["visits-3", "visits-4"]
TOKEN = {"authorization": "Bearer sesame"}
ADA = b"\x0a\x03Ada"


@pytest.fixture
def folder(tmp_path):
    pytest.importorskip("grpc_tools")
    for page in ("grpc/first-service.md", "raft/first-member.md", "raft/backups.md"):
        for name, code in re.findall(r"(?ms)^```\w+ (\S+)\n(.*?)^```", (DOCS / page).read_text("utf-8")):
            (tmp_path / name).write_text(code, "utf-8")
    assert main(["generate", "-I", str(tmp_path), "-o", f"{tmp_path}/hello_proto", f"{tmp_path}/hello.proto"]) == 0
    subprocess.run(["sh", "certify.sh"], cwd=tmp_path, check=True, capture_output=True)
    return tmp_path


class Members:
    """The processes of the page's members, and their operator."""

    def __init__(self, folder, reserve_port, stack):
        self.folder = folder
        self.ports = {name: reserve_port() for name in NAMES + LATER}
        self.addresses = {name: f"localhost:{port}" for name, port in self.ports.items()}
        self.processes = {}
        self._stack = stack
        (folder / "members.json").write_text(json.dumps({name: self.addresses[name] for name in NAMES}), "utf-8")

    def start(self, name, *, join=False):
        command = [sys.executable, "member.py", f"127.0.0.1:{self.ports[name]}"]
        variables = {**os.environ, "NAME": name, "TOKEN": "sesame"} | ({"JOIN": "1"} if join else {})
        self.processes[name] = self._stack.enter_context(subprocess.Popen(command, cwd=self.folder, env=variables))
        self._stack.callback(self.processes[name].kill)

    async def found(self):
        for name in NAMES:
            self.start(name)
        for name in NAMES:
            await self.until_status(name, ServingStatus.SERVING)

    async def stop(self, name):
        self.processes[name].terminate()
        assert await asyncio.to_thread(self.processes[name].wait) == 0

    async def until_status(self, name, status):
        while True:
            assert self.processes[name].poll() is None
            with suppress(OrbitError):
                async with Channel("127.0.0.1", self.ports[name]) as channel:
                    if await HealthClient(channel).check("") is status:
                        return
            await asyncio.sleep(0.1)

    async def raft(self, *words, via=NAMES[1], file="admin.pem"):
        """Run `orbit-lite raft`, and return its exit status."""
        options = ["-e", self.addresses[via], "--cluster-file", str(self.folder / file), "--timeout", "60s"]
        return await asyncio.to_thread(main, ["raft", *words, *options])

    async def add(self, name):
        self.start(name, join=True)
        assert await self.raft("add", name, self.addresses[name]) == 0

    @asynccontextmanager
    async def load(self, names):
        """Write through these members during the block. No write may fail, be lost or count twice."""

        async def greet():
            reply = await channel.unary_unary("/hello.Greeter/Greet", ADA, bytes, timeout=60, metadata=TOKEN)
            return int(re.search(rb"visit (\d+)", reply)[1])

        async def write():
            while not is_done.is_set():
                visits.append(await greet())
                await asyncio.sleep(0.01)

        folder, visits, is_done = self.folder, [], asyncio.Event()
        files = CredentialFiles(certificate=folder / "web.crt", key=folder / "web.key", roots=folder / "ca.crt")
        channel = BalancedChannel([self.addresses[name] for name in names], ssl=ClusterCredentials(files, "visits"))
        async with channel, asyncio.TaskGroup() as writers:
            before = await greet()  # the first write needs all founders
            for _ in range(3):
                writers.create_task(write())
            yield
            is_done.set()
        assert len(visits) > 3
        assert sorted(visits) == list(range(before + 1, before + len(visits) + 1))


@pytest.fixture
def members(folder, reserve_port):
    with ExitStack() as stack:
        yield Members(folder, reserve_port, stack)


async def test_a_rolling_restart_fails_no_write_and_health_follows_the_majority(members, capfd):
    await members.found()
    async with members.load(NAMES):
        for name in NAMES:
            await members.stop(name)
            members.start(name, join=True)
            await members.until_status(name, ServingStatus.SERVING)
    assert not re.findall("(?m)^(?:WARNING|ERROR).*", capfd.readouterr().out)

    await members.stop(NAMES[0])
    await members.stop(NAMES[1])
    await members.until_status(NAMES[2], ServingStatus.NOT_SERVING)
    await members.stop(NAMES[2])


async def test_growing_shrinking_and_replacing_fail_no_write(members):
    await members.found()
    async with members.load(NAMES):
        for name in LATER:
            await members.add(name)
    async with members.load(NAMES + LATER):
        for name in NAMES[0], LATER[1]:
            assert await members.raft("transfer", name) == 0
            await members.stop(name)
            assert await members.raft("remove", name) == 0
        await members.stop(NAMES[2])
        shutil.rmtree(members.folder / f"{NAMES[2]}.raft")
        assert await members.raft("remove", NAMES[2]) == 0
        await members.add(NAMES[2])
        await members.until_status(NAMES[2], ServingStatus.SERVING)


async def test_an_operator_changes_the_cluster_and_a_client_cannot(members, folder):
    subprocess.run(["sh", "-c", "umask 077; cat web.key web.crt ca.crt > web.pem"], cwd=folder, check=True)  # noqa: ASYNC221
    await members.found()

    async with members.load(NAMES):
        assert await members.raft("remove", NAMES[2], file="web.pem") != 0
        assert await members.raft("transfer") == 0
        await asyncio.sleep(0.2)


@pytest.mark.parametrize(
    ("correct", "faulty", "failing"),
    [
        ('data.decode(errors="replace")', 'data.decode("ascii")', "test_no_request"),
        (".dumps(self.counts).encode()", '.dumps(self.counts, ensure_ascii=False).encode("ascii")', "test_no_request"),
        ("self.counts = json.loads(data)", "pass", "restart"),
    ],
)
def test_the_pages_tests_find_a_fault_in_the_state_machine(folder, correct, faulty, failing):
    visits = folder / "visits.py"
    visits.write_text(visits.read_text("utf-8").replace(correct, faulty), "utf-8")

    command = [sys.executable, "-m", "pytest", f"--basetemp={folder / 'tmp'}", "test_visits.py", "-k", failing]
    outcome = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True)

    assert "1 failed" in outcome.stdout


async def test_the_backup_of_a_running_member_has_each_acknowledged_write(folder, reserve_port):
    back_up = runpy.run_path(str(folder / "backup.py"))["back_up"]
    addresses = {name: f"127.0.0.1:{reserve_port()}" for name in NAMES}
    nodes = []
    async with AsyncExitStack() as stack:
        for name, address in addresses.items():
            member = RaftApp(
                name,
                addresses,
                folder=folder / name,
                machines={"echo": EchoingLedger()},
                services=lambda consensus: nodes.append(consensus) or [],
                credentials=None,
            )
            server = await stack.enter_async_context(Server(await stack.enter_async_context(member)))
            await server.start(address)
        await nodes[0].propose("echo", b"Ada")
        written = nodes[0].applied_index
        for node in nodes:
            await back_up(node, str(folder / "visits.backup"))
            assert read_backup(folder / "visits.backup").through >= written


@pytest.mark.skipif(shutil.which("grpcurl") is None, reason="needs the program grpcurl")
async def test_grpcurl_accepts_the_certificates_and_calls_by_reflection(members, folder):
    await members.found()
    command = ["grpcurl", "-cacert", "ca.crt", "-cert", "web.crt", "-key", "web.key"]
    command += ["-H", "authorization: Bearer sesame", "-d", '{"name": "Ada"}']
    command += [members.addresses[NAMES[0]], "hello.Greeter/Greet"]

    reply = await asyncio.to_thread(subprocess.check_output, command, cwd=folder)

    assert json.loads(reply) == {"text": "Hello, Ada! This is visit 1."}
