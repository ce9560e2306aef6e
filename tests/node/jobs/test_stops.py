"""A graceful stop fails no job and no launch, and ends in time."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import AddressableNotFound, InvocationFailed, Jobs, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.node.services.actors import restarts
from tests import needs
from tests.helpers.nodes import database_settings, numbered_nodes, until_acquainted
from tests.helpers.programs import running_python

pytestmark = pytest.mark.real_loop


@actor("Printer")
class Printer:
    @workflow
    async def run(self) -> str:
        return "printed"

    async def paper(self) -> int:
        return 500


class Shop:
    """A job that goes on with `then` once `may_go_on` is set."""

    def __init__(self, then, **options):
        self.jobs = Jobs("shop")
        self.has_begun = asyncio.Event()
        self.may_go_on = asyncio.Event()
        self.beginnings = 0

        async def send() -> str:
            return "sent"

        async def newsletter():
            self.beginnings += 1
            self.has_begun.set()
            await self.may_go_on.wait()
            return await then(self)

        self.send = self.jobs.job(send)
        self.newsletter = self.jobs.job(**options)(newsletter)

    async def drain(self, *nodes, after=0.1, timeout=60):
        """Drain the nodes while the job runs. after: seconds until the job goes on."""
        await self.newsletter.using(id="monday").launch()
        await self.has_begun.wait()
        asyncio.get_running_loop().call_later(after, self.may_go_on.set)
        await asyncio.gather(*(node.drain(timeout) for node in nodes))

    def result(self):
        return self.newsletter.get_run("monday").result(100)


async def launch_mail(shop):
    await shop.send.using(id="ann").launch()


@pytest.fixture(params=["raft", *(pytest.param(name, marks=pytest.mark.slow) for name in ("postgres", "etcd"))])
def make_node(request, tmp_path, reserve_port):
    return numbered_nodes(tmp_path, [reserve_port(), reserve_port()], database_settings(request, request.param))


@pytest.mark.slow
async def test_a_node_alone_saves_launches_while_it_drains(make_node):
    shop = Shop(launch_mail)
    async with make_node(0, shop.jobs) as node:
        await shop.drain(node, after=1.5)  # it renews its lease meanwhile
    async with make_node(0, shop.jobs):
        await shop.result()
        assert await shop.send.get_run("ann").result(100) == "sent"
    assert shop.beginnings == 1


@pytest.mark.slow
async def test_a_job_misses_no_launch_when_all_nodes_stop_even_if_it_ignores_errors(make_node):
    async def launch_carelessly(shop):
        with suppress(Exception):
            await launch_mail(shop)

    shop = Shop(launch_carelessly)
    async with make_node(0, shop.jobs) as first, make_node(1, shop.jobs) as second:
        await until_acquainted(first, second)
        await shop.drain(first, second, after=0.5, timeout=2)
    async with make_node(0, shop.jobs), make_node(1, shop.jobs):
        await shop.result()
        assert await shop.send.get_run("ann").result(100) == "sent"


@pytest.mark.slow
async def test_launches_and_steps_wait_while_the_only_host_restarts(make_node):
    shop = Shop(lambda _: web.actor(Printer, "c").paper())
    shop.may_go_on.set()
    async with make_node(0, shop.jobs) as web, OrbitClient(web.url) as client:
        async with make_node(1, Printer) as host:
            await until_acquainted(web, host)
            await host.drain()
        waiting = asyncio.gather(web.actor(Printer, "a").run(), client.actor(Printer, "b").run(), shop.newsletter.run())
        await shop.has_begun.wait()
        with pytest.raises(AddressableNotFound):
            await client.actor(Printer, "d").paper()
        async with make_node(1, Printer):
            assert await waiting == ["printed", "printed", 500]
    assert shop.beginnings == 1


@pytest.mark.slow
@pytest.mark.parametrize("make_node", ["raft"], indirect=True)
async def test_a_launch_fails_once_its_host_has_stayed_away(make_node, monkeypatch):
    monkeypatch.setattr(restarts, "_RESTART", 0.5)
    async with make_node(0) as web:
        async with make_node(1, Printer) as host:
            await until_acquainted(web, host)
            await host.drain()
        with pytest.raises(AddressableNotFound):
            await web.actor(Printer, "a").run()


async def await_mail(shop):
    """A draining node begins no mail, so the wait runs out."""
    run = await shop.send.launch()
    try:
        return await run.result(0.1 if shop.beginnings == 1 else 100)
    except TimeoutError as error:
        raise RuntimeError("no mail") from error


async def test_an_error_that_the_drain_causes_is_no_attempt(tmp_path):
    shop = Shop(await_mail)
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[shop.jobs]) as node:
        await shop.drain(node)
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[shop.jobs]):
        assert await shop.result() == "sent"


async def test_a_job_that_fails_by_itself_in_a_drain_does_not_run_again(tmp_path):
    async def decline(_):
        raise ValueError("declined")

    shop = Shop(decline)
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[shop.jobs]) as node:
        await shop.drain(node)
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[shop.jobs]):
        with pytest.raises(InvocationFailed, match="ValueError"):
            await shop.result()
    assert shop.beginnings == 1


async def test_a_drain_ends_background_work():
    async with OrbitNode(port=0) as node:
        walk = node.actors._shared.spawn(asyncio.sleep(60), "a long walk")
        await node.drain(0.1)
        assert walk.cancelled()


@pytest.mark.slow
async def test_a_drain_does_not_outwait_a_silent_database(postgres, database_url):
    shop = Shop(lambda _: asyncio.sleep(0))
    patient = ActorConfig(deactivation_timeout=100)
    async with OrbitNode(port=0, state=database_url, actors=[shop.jobs], actor_system=patient) as node:
        await shop.newsletter.launch()
        await shop.has_begun.wait()
        postgres.pause()
        try:
            shop.may_go_on.set()
            report = await node.drain(0.5)
        finally:
            postgres.resume()
    assert sum(step.seconds for step in report.steps) < 20


STUBBORN = """
import asyncio, time
from concurrent.futures import ThreadPoolExecutor
from orbit_lite import Jobs

jobs = Jobs("shop")

def hang():
    print("begun", flush=True)
    time.sleep(1000)

@jobs.job(every="1s")
"""


@pytest.mark.slow
@needs.signals
@pytest.mark.parametrize(
    "job",
    ["async def work(): await asyncio.to_thread(hang)", "def work(): ThreadPoolExecutor().submit(hang).result()"],
    ids=["to_thread", "executor"],
)
def test_the_threads_that_a_job_has_started_do_not_keep_the_process(job, tmp_path, monkeypatch):
    (tmp_path / "tasks.py").write_text(STUBBORN + job, encoding="utf-8")
    monkeypatch.setenv("ORBIT_DRAIN_TIMEOUT", "1s")
    command = [
        "-m",
        "orbit_lite",
        "serve",
        "--no-config",
        "-p0",
        "--http-port=off",
        "--actors=tasks",
        "--data-dir=data",
    ]
    with running_python(*command, cwd=tmp_path, text=True) as node:
        assert "begun\n" in node.stdout
        node.terminate()
        assert node.wait(60) == 0
