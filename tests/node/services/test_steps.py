"""Real nodes ask each other for the steps that have outlived their actors' stay, and copies of a cluster cannot."""

import asyncio
import os
import signal
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from orbit_lite import ActorContext, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors.workflows.activation.runners import Question, Report
from orbit_lite.cli.demo.cluster import Cluster, NodeProcess
from orbit_lite.errors import OrbitError
from tests.helpers.programs import importing_from
from tests.helpers.waiting import until
from tests.node.services.long_steps import LongStep, Nothing

pytestmark = pytest.mark.real_loop

PATIENCE = 120.0


class Outside:
    def __init__(self):
        self.events = []
        self.may_end = asyncio.Event()

    async def work(self) -> str:
        self.events.append("begins")
        try:
            await self.may_end.wait()
        except asyncio.CancelledError:
            self.events.append("is cancelled")
            raise
        return "done"


@actor("Task")
class Task:
    context: ActorContext
    state: Nothing

    def __init__(self, outside):
        self.outside = outside

    @workflow
    async def run(self) -> str:
        return await self.context.step("work", self.outside.work)


def engine_of(node):
    return node.actors._workflows.engine


@pytest.fixture
async def start(tmp_path):
    async with AsyncExitStack() as stack:

        async def start(name, **options):
            place = {"data_dir": tmp_path / name, "secure": False, "new_cluster": "join" not in options}
            node = OrbitNode(port=0, bind="127.0.0.1", node_id=name, **({} if "state" in options else place), **options)
            return await stack.enter_async_context(node)

        yield start


async def leave_step(node):
    """Begin a step, and let its actor leave. No recovery comes. Return what the step sees."""
    outside = Outside()
    node.register(Task, outside=outside)
    await node._wiring._deliveries.close()
    await node.launch(node.actor(Task, "a").run, id="run")
    await until(lambda: outside.events)
    await node.actors.leave(PATIENCE)
    await until(lambda: not node.actors._ownership.given_up)
    return outside


def question_for(node):
    """Return a node's address, and the question about its only stray."""
    engine = engine_of(node)
    [run] = engine.effects.stray_runs()
    [key] = engine.effects.of_run(*run)
    return engine.runners.others.own_address(), Question(*run, key, engine.runners.incarnation)


@pytest.mark.slow
async def test_a_member_gets_the_outcome_and_knows_when_the_runner_is_gone(start):
    runner = await start("runner")
    member = await start("member", join=[runner.url])
    await member.wait_for_members(2, PATIENCE)
    others = engine_of(member).runners.others
    outside = await leave_step(runner)
    address, question = question_for(runner)
    assert (await others.ask_runner(address, question)).is_running
    assert await others.ask_runner(address, question._replace(incarnation="an earlier one")) == Report()
    outside.may_end.set()
    assert (await others.ask_runner(address, question._replace(hold=PATIENCE))).result == '"done"'
    await others.reach_peer(PATIENCE)
    await runner.drain(0)
    assert await others.ask_runner(address, question) == Report()
    assert not others._channels


async def test_a_group_with_another_founding_dials_nobody(start):
    """A restore draws the founding anew."""
    original = await start("original")
    copy = await start("copy")
    outside = await leave_step(original)
    address, question = question_for(original)
    assert await engine_of(copy).runners.others.ask_runner(address, question._replace(is_cancelled=True)) == Report()
    assert not any("AwaitStep" in str(sample) for sample in original._hosting._count_calls())
    assert outside.events == ["begins"]


@pytest.mark.slow
async def test_a_node_on_another_database_neither_takes_nor_cancels_a_step(start, database_url):
    original = await start("original", state=database_url, directory=database_url)
    copy = await start("copy", state=database_url + "c", directory=database_url + "c")
    outside = await leave_step(original)
    address, question = question_for(original)
    with pytest.raises(OrbitError, match="uses a copy"):
        await engine_of(copy).runners.others.ask_runner(address, question._replace(is_cancelled=True))
    assert outside.events == ["begins"]


async def test_a_node_alone_is_never_cut_off(start):
    await engine_of(await start("alone")).runners.others.reach_peer(0.0)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(sys.platform == "win32", reason="no signal pauses a process")
@pytest.mark.parametrize("store", ["raft with TLS", "etcd"])
async def test_a_pause_of_a_node_with_shards_repeats_no_step(store, tmp_path, database_url, etcd_url):
    settings = importing_from(Path(__file__).parent) | {"ORBIT_SHARDS": "2"}
    settings |= {"ORBIT_LEASE_DURATION": "60s", "ORBIT_FAILOVER_TIMEOUT": "3s"}
    names = [f"{number:02}" for number in range(24)]
    begun = tmp_path / "begun"
    begun.touch()
    async with AsyncExitStack() as stack:
        if store == "etcd":
            flags = "--actors", "long_steps", "--state", database_url, "--directory", etcd_url
            nodes = [NodeProcess(name, tmp_path, *flags, settings=settings) for name in "ab"]
            for node in nodes:
                stack.push_async_callback(node.stop)
                await node.start()
            cluster_file = None
        else:
            cluster = await stack.enter_async_context(Cluster(3, "long_steps", tmp_path, settings=settings))
            nodes = cluster.nodes
            cluster_file = cluster.cluster_file
        client = OrbitClient(nodes[0].url, cluster_file=cluster_file, request_timeout=PATIENCE)
        await stack.enter_async_context(client)
        runs = [await client.launch(client.actor(LongStep, name).run, str(tmp_path), name) for name in names]
        await until(lambda: len(begun.read_text(encoding="utf-8").split()) >= len(names))

        os.killpg(nodes[-1].pid, signal.SIGSTOP)
        try:
            async with asyncio.timeout(PATIENCE):
                while not any(["another node" in (await run.status()).problem for run in runs]):  # noqa: ASYNC110
                    await asyncio.sleep(1)
        finally:
            os.killpg(nodes[-1].pid, signal.SIGCONT)
        (tmp_path / "end").touch()
        assert [await run.result(PATIENCE) for run in runs] == names
    assert sorted(begun.read_text(encoding="utf-8").split()) == names
