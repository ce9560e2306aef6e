"""A launch waits for the restart of a node that its process has reached, whichever group of jobs has reached it."""

import asyncio
import json
import logging
import subprocess
import sys
from contextlib import ExitStack

import pytest

from orbit_lite import Jobs, OrbitClient, OrbitNode, actor
from orbit_lite.errors import ConnectError
from orbit_lite.node.client import nodes
from tests import needs
from tests.helpers.programs import running_python
from tests.helpers.waiting import until

TASKS = """
from orbit_lite import Jobs, actor

@actor("Echo")
class Echo:
    async def echo(self): ...

mail, reports = Jobs("mail"), Jobs("reports")

@mail.job
def send() -> str:
    return "sent"

@reports.job
def export() -> str:
    return "exported"
"""

#: A web process. It waits for a line before it launches the first job of its second group.
WEB = """
import logging, os, sys
from orbit_lite import BlockingClient
from orbit_lite.node.client import surroundings
from tasks import export, send

surroundings.DEFAULT = sys.argv[2]

class Retried(logging.Handler):
    def emit(self, record):
        if "the call is retried" in record.getMessage():
            print("waits", flush=True)
            log.removeHandler(self)

if sys.argv[1] == "a client":
    BlockingClient().actor("Echo", "a").invoke("echo")
else:
    send.launch_sync().result()
print("reached", flush=True)
input()
log = logging.getLogger("orbit_lite.node.client")
log.setLevel("INFO")
log.addHandler(Retried())
if sys.argv[1] == "the parent" and os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
print(export.launch_sync().result(), flush=True)
"""


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Return a function that starts a node with both groups. The nodes end with the test."""
    (tmp_path / "tasks.py").write_text(TASKS, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    def serve(options):
        command = f"-m orbit_lite serve --no-config --json --actors tasks --data-dir data --http-port off {options}"
        node = started.enter_context(running_python(*command.split()))
        json.loads(node.stdout.readline())
        return node

    with ExitStack() as started:
        yield serve


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reached_by", "found_by"),
    [
        ("another group", "variable"),
        ("another group", "bookmark"),
        ("a client", "variable"),
        pytest.param("the parent", "variable", marks=needs.fork),
    ],
)
def test_the_first_launch_of_a_group_waits_for_a_restart(serve, reserve_port, monkeypatch, reached_by, found_by):
    port = reserve_port()
    options = f"-p {port}"
    if found_by == "variable":
        monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{port}")
    else:
        options += " --new-cluster"
    node = serve(options)
    command = [sys.executable, "-c", WEB, reached_by, f"http://127.0.0.1:{reserve_port()}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as web:
        assert web.stdout.readline() == "reached\n"
        node.kill()
        node.wait()
        print(file=web.stdin, flush=True)
        assert web.stdout.readline() == "waits\n"
        serve(options)
        assert web.stdout.readline() == "exported\n"
    assert web.returncode == 0


@actor("Echo")
class Echo:
    async def echo(self): ...


def new_job():
    """Return the only job of a new group, which no node of this process hosts."""

    def work(): ...

    return Jobs("late").job(work)


async def test_a_launch_waits_only_for_a_node_that_the_process_has_reached(reserve_port, monkeypatch, caplog):
    nodes.REACHED_BY_PROCESS.clear()  # an earlier test may have had the ports
    caplog.set_level(logging.INFO, "orbit_lite.node.client")
    unused = f"http://127.0.0.1:{reserve_port()}"
    async with OrbitNode(port=reserve_port(), actors=[Echo]) as node, OrbitClient(node.url) as client:
        await client.actor(Echo).echo()

    monkeypatch.setenv("ORBIT_ENDPOINT", unused)
    with pytest.raises(ConnectError):
        await new_job().launch()
    async with OrbitClient(node.url) as client:  # a new client of the program's own waits for nothing
        with pytest.raises(ConnectError):
            await client.actor(Echo).echo()
    assert "retried" not in caplog.text

    monkeypatch.setenv("ORBIT_ENDPOINT", node.url)
    launch = asyncio.ensure_future(new_job().launch())
    await until(lambda: "retried" in caplog.text or launch.done())
    assert launch.cancel()
    await asyncio.wait([launch])
