"""Real nodes host groups, launches find them, and operators see each job by its name."""

import asyncio
import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from orbit_lite import Jobs, OrbitClient, OrbitNode, actor
from orbit_lite.cli.main import main
from tests import needs
from tests.helpers.programs import run_python, running_python

TASKS = """
import os, time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from orbit_lite import Jobs, Queue

jobs = Jobs("shop")
gpu = Jobs("gpu")

@jobs.job(queue=Queue("mail", concurrency=2))
def send(to: str, *, lang: str = "en") -> str:
    return f"{to}/{lang}"

@jobs.job
def node_pid():
    return os.getpid()

@jobs.job(subprocess=True)
def convert(amount: Decimal) -> tuple[Decimal, bool]:
    return 2 * amount, node_pid.launch_sync().result() != os.getpid()

@jobs.job(subprocess=True, timeout=1)
async def hang():
    time.sleep(1_000)

@jobs.job(subprocess=True)
def fan_out():
    with ThreadPoolExecutor(1) as threads:
        return [node_pid.launch_sync().id, threads.submit(node_pid.launch_sync).result().id]

@gpu.job
def train(): ...
"""


@actor("Echo")
class Echo:
    async def echo(self, text):
        return text


@pytest.fixture(autouse=True)
def port(tmp_path, monkeypatch, reserve_port):
    port = reserve_port()
    (tmp_path / "tasks.py").write_text(TASKS, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{port}")
    return port


@contextmanager
def serving(port, options):
    with running_python(*f"-m orbit_lite serve --no-config --json --data-dir data -p {port} {options}".split()) as node:
        yield json.loads(node.stdout.readline())


def python(program):
    return run_python("-c", f"from tasks import *\n{program}").stdout.strip()


async def test_a_launch_goes_to_the_embedded_node_that_hosts_its_job():
    first, second = Jobs("first"), Jobs("second")
    one = first.job(name="number")(lambda: 1)
    two = second.job(name="number")(lambda: 2)
    async with OrbitNode(port=0, actors=[first]), OrbitNode(port=0) as other:
        other.register(second)
        assert [await one.run(), await two.run()] == [1, 2]


@pytest.mark.slow
def test_operators_see_a_job_by_its_name(port, reserve_port, capsys):
    def orbit_lite(command):
        assert main(command.split()) == 0
        return capsys.readouterr().out

    with serving(port, f"--actors tasks:jobs --http-port {reserve_port()}") as node:
        python("send.launch_sync('ann').result(); send.using(id='later', after='1d').launch_sync('bob', lang='de')")
        assert "gpu.train" not in orbit_lite("nodes --json")
        assert "shop.send:later" in orbit_lite("workflows list --type shop.send --status queued")
        assert "queued until" in orbit_lite("workflows show shop.send later later")
        with build_opener(ProxyHandler({})).open(f"{node['http_url']}/metrics") as metrics:
            assert b'orbit_workflow_runs_started_total{workflow="shop.send.run"} 1' in metrics.read()

        check = [sys.executable, "-m", "orbit_lite", "actors", "check", "--actors"]
        assert subprocess.run([*check, "tasks"]).returncode == 0
        Path("changed.py").write_text(TASKS.replace("to: str", "to: int"), encoding="utf-8")
        assert (
            "shop.send:later, run 'later'" in subprocess.run([*check, "changed"], capture_output=True, text=True).stdout
        )


async def test_the_variable_may_name_several_nodes(port, monkeypatch):
    async with OrbitNode(port=0, actors=[Echo]) as node:
        monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{port}, {node.url}")  # nothing listens at the first
        async with OrbitClient() as client:
            assert await client.actor(Echo).echo("tea") == "tea"
        assert await asyncio.to_thread(main, ["health"]) == 0


FORKING = """
import asyncio
for name in ("before the first use", "after it"):
    if not os.fork():
        print(send.launch_sync(name).result(), asyncio.run(send.run("async")), flush=True)
        os._exit(0)
    os.wait()
    for number in range(12):  # they reach both shards
        node_pid.using(id=number).launch_sync().result()
train.launch_sync().result()
"""


@pytest.mark.slow
@needs.fork
def test_forked_processes_launch_on_a_node_with_shards(port):
    with serving(port, "--actors tasks --shards 2 --http-port off"):
        assert python(FORKING).splitlines() == ["before the first use/en async/en", "after it/en async/en"]


@pytest.mark.slow
@needs.fork
def test_the_workers_of_all_shards_launch_jobs(port):
    program = "print({convert.using(id=number).launch_sync(Decimal(1)).result() for number in range(12)})"
    with serving(port, "--actors tasks --shards 2 --http-port off"):
        assert python(program) == "{(Decimal('2'), True)}"


BESIDE_A_BACKLOG = """
import asyncio
from orbit_lite import OrbitNode, OverloadedError
from orbit_lite.actors.workflows.activation.intake import Intake

async def refuse(intake, call):
    raise OverloadedError("a long backlog")

async def main():
    async with OrbitNode(port=0, actors=[jobs], {}) as node:
        Intake._launch_rounds = lambda intake, actor_type: actor_type == node_pid.name
        Intake.admit_launch = refuse
        [refusal] = await asyncio.gather(node_pid.launch(), return_exceptions=True)
        print(type(refusal).__name__, len(set(await fan_out.run())))

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "new_cluster=True, secure=True, data_dir='data'"], ids=["plain", "tls"])
def test_the_launches_of_a_job_in_a_subprocess_are_accepted_work(options):
    assert python(BESIDE_A_BACKLOG.format(options)) == "OverloadedError 2"


IN_WORKERS = """
import asyncio
from orbit_lite import InvocationFailed, OrbitNode

async def main():
    async with OrbitNode(port=0, actors=[jobs], {}):
        print(await asyncio.to_thread(lambda: convert.launch_sync(Decimal("1.5")).result()))
        try:
            await hang.run()
        except InvocationFailed as error:
            print(error)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "new_cluster=True, secure=True, data_dir='data'"], ids=["plain", "tls"])
def test_a_job_in_a_subprocess_launches_on_its_own_node_and_has_a_hard_limit(options):
    result, error = python(IN_WORKERS.format(options)).splitlines()
    assert result == "(Decimal('3.0'), True)"
    assert "TimeoutError" in error
