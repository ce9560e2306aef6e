"""A drain saves the steps that it waits for, waits for no others, and takes launches meanwhile."""

import asyncio
import threading

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.errors import DrainingError
from tests.helpers.counter import Count
from tests.helpers.nodes import store_settings
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

PATIENCE = 50


class Work:
    def __init__(self):
        self.begun = []
        self.may_end = threading.Event()

    def do(self, name: str) -> None:
        self.begun.append(name)
        if name == "long":
            self.may_end.wait()

    async def launch_long(self, node):
        await node.launch(node.actor(Jobs, "busy").work, "long", id="long")
        await until(lambda: self.begun)  # a thread appends


@actor("Jobs")
class Jobs:
    state: Count
    shared: Work

    @workflow
    async def work(self, name: str) -> None:
        await self.context.step("work", self.shared.do, name)

    async def count(self) -> int:
        self.state.value += 1
        return self.state.value


@pytest.fixture
def work():
    Jobs.shared = Work()
    yield Jobs.shared
    Jobs.shared.may_end.set()


@pytest.fixture(params=["raft", "postgres", "shards"])
def settings(request, tmp_path):
    if request.param == "postgres":
        url = request.getfixturevalue("database_url")
        return {"port": 0, "actors": [Jobs], "state": url, "directory": url}
    return {"port": 0, "actors": [Jobs], **store_settings(request, request.param, tmp_path)}


async def begin_drain(node):
    draining = asyncio.create_task(node.drain(PATIENCE))
    await until(lambda: node.actors._workflows.engine.is_draining)
    return draining


@pytest.mark.slow
async def test_the_only_node_saves_launches_while_it_waits_for_a_step(work, settings):
    async with OrbitNode(**settings) as node, OrbitClient(node.url) as client:
        await work.launch_long(node)
        draining = await begin_drain(node)
        for caller, key in (client, "busy"), (client, "new"), (node, "own"):
            await caller.launch(caller.actor(Jobs, key).work, key, id=key)
        work.may_end.set()
        assert (await draining).cancelled_calls == 0
    assert work.begun == ["long"]
    async with OrbitNode(**settings) as node:
        async for run in node.runs(Jobs.work):
            await run.result(PATIENCE)
    assert sorted(work.begun) == ["busy", "long", "new", "own"]


@pytest.mark.slow
async def test_runs_begin_elsewhere_while_a_node_waits_for_a_step(work, tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path / "1", new_cluster=True, secure=False, actors=[Jobs]) as old:
        await work.launch_long(old)
        await old.actor(Jobs, "active").count()
        async with OrbitNode(port=0, data_dir=tmp_path / "2", join=[old.url], actors=[Jobs]) as new:
            await old.wait_for_members(2, PATIENCE)
            draining = await begin_drain(old)
            for key in ("active", *"abcd"):
                await new.actor(Jobs, key, timeout=PATIENCE).work(key)
            assert not draining.done()
            work.may_end.set()
            await draining
    assert work.begun == ["long", "active", *"abcd"]


async def test_a_drain_does_not_wait_for_the_thread_of_a_step_that_it_has_cut_off(work):
    settings = {"actor_system": ActorConfig(deactivation_timeout=10 * PATIENCE)}
    async with asyncio.timeout(PATIENCE), OrbitNode(port=0, actors=[Jobs], **settings) as node:
        await work.launch_long(node)
        assert (await node.drain(1)).cancelled_calls == 1


@pytest.mark.parametrize("is_in_time", [True, False])
async def test_a_transaction_commits_within_the_drain_or_fails_at_once(settings, is_in_time):
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def count():
        await node.actor(Jobs, "a").count()
        begun.set()
        await go_on.wait()
        return await node.actor(Jobs, "a").count()

    async with OrbitNode(**settings) as node:
        transaction = asyncio.create_task(node.transact(count, timeout=10 * PATIENCE))
        await begun.wait()
        if is_in_time:
            draining = await begin_drain(node)
            asyncio.get_running_loop().call_later(0.2, go_on.set)
            await draining
    go_on.set()
    [outcome] = await asyncio.gather(asyncio.wait_for(transaction, PATIENCE), return_exceptions=True)
    assert outcome == 2 if is_in_time else isinstance(outcome, DrainingError)
