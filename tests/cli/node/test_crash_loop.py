"""A job that is killed ten times in a row pauses, and all work beside it ends without an operator."""

import json
import time

import pytest

pytestmark = [pytest.mark.crash, pytest.mark.timeout(600)]

SHOP = """
import asyncio, os, time
from dataclasses import dataclass
from pathlib import Path
from orbit_lite import ActorContext, Jobs, Queue, actor, blocking, workflow

HERE = Path(__file__).parent
jobs = Jobs("shop")

def is_over():
    return (HERE / "over").exists()

def done(name):
    (HERE / f"done-{name}").touch()

@jobs.job()
def report() -> None:
    time.sleep(0.5)
    os._exit(137)

@jobs.job(queue=Queue("mail", rate="1/2s"))
def send(number: int) -> None:
    done(number)

@dataclass
class Nothing:
    pass

@actor("Work")
class Work:
    state: Nothing
    context: ActorContext

    async def begin(self) -> None:
        for number in range(6):
            await send.launch(number)
        await self.context.launch(self.context.actor(Sleeper, "a").nap)
        await self.context.launch(self.context.actor(Work, "step").fetch)
        await self.context.actor(Work, "slow").repeat("poll", 100)
        await self.context.actor(Work, "quick").repeat("beat", 0)
        await report.launch()

    async def repeat(self, name: str, seconds: int) -> None:
        self.context.later("poll", name, seconds, every="1s", name=name)

    async def poll(self, name: str, seconds: int) -> None:
        if is_over():
            done(name)
        elif seconds:
            await asyncio.sleep(seconds)

    @workflow
    async def fetch(self) -> None:
        await self.context.step("download", self.context.actor(Work, "source").download)
        await self.context.step("done", done, "step")

    @blocking
    def download(self) -> None:
        time.sleep(3)

@actor("Sleeper")
class Sleeper:
    context: ActorContext

    async def on_activate(self) -> None:
        await asyncio.sleep(1)

    @workflow
    async def nap(self) -> None:
        await self.context.sleep(3)
        await self.context.step("ask", self.ring)
        await self.context.wait("bell")
        await self.context.step("done", done, "nap")

    async def ring(self) -> None:
        self.context.signal("bell", True)
"""


@pytest.mark.parametrize("store", ["raft", "postgres"])
def test_a_job_that_is_killed_ten_times_stops_no_other_work(store, *, start, orbit, request, tmp_path, reserve_port):
    (tmp_path / "shop.py").write_text(SHOP, encoding="utf-8")
    place = ["--data-dir", tmp_path / "data"]
    if store == "postgres":
        url = request.getfixturevalue("database_url")
        place = ["--state", url, "--directory", url]
    port = reserve_port()
    endpoint = ("-e", f"http://127.0.0.1:{port}")

    def serve():
        node = start("serve", "--actors", "shop", "-p", port, "-H", "off", "--json", *place, modules=tmp_path)
        return node, node.stdout.readline()

    node, greeting = serve()
    assert greeting, node.stderr.read()
    assert orbit("invoke", "Work", "a", "begin", *endpoint).status == 0
    for crashes in range(1, 11):
        log = node.stderr.read()
        assert node.wait() == 137, log
        if crashes == 10:
            (tmp_path / "over").touch()
        node, _ = serve()

    def statuses():
        runs = json.loads(orbit("workflows", "list", "--json", *endpoint).out)["runs"]
        return {run["method"]: run["status"] for run in runs if run["status"] != "completed"}

    expected = {f"done-{name}" for name in [*range(6), "nap", "step", "poll", "beat"]}
    end = time.monotonic() + 300
    while missing := expected - {file.name for file in tmp_path.iterdir()}:
        assert node.poll() is None
        assert time.monotonic() < end, (missing, statuses())
        time.sleep(0.2)
    while list(statuses().values()) != ["paused"]:
        assert time.monotonic() < end, statuses()
        time.sleep(0.5)
    node.kill()
