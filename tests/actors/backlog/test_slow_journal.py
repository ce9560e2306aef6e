"""While its node has its lease, accepted work outwaits the placements, claims and commits that are ahead of it."""

import asyncio

import pytest

from orbit_lite import InvocationFailed, Jobs, OrbitNode, actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.calls import home_loop
from orbit_lite.actors.store import entry_limit
from orbit_lite.actors.store.journal import Journal
from orbit_lite.directory.replicated.directory import PlacementUnavailable, ReplicatedDirectory
from orbit_lite.node import NodeConfig
from orbit_lite.testing import MemoryCluster, virtual_time
from tests.helpers.counter import Count
from tests.helpers.waiting import until

READERS = 24
jobs = Jobs("shop")
sent = []
attempts = []


@jobs.job
async def send(reader: int) -> None:
    sent.append(reader)


async def send_all() -> None:
    attempts.append(None)
    await asyncio.gather(*(send.launch(reader) for reader in range(READERS)))


@jobs.job
async def newsletter() -> None:
    await send_all()


@jobs.job(timeout=20)
async def newsletter_with_timeout() -> None:
    await send_all()


@jobs.job
def send_from_thread() -> None:
    send.launch_sync(0)


@actor("Planner")
class Planner:
    state: Count

    async def plan(self) -> None:
        self.context.later("send_all", after=1)

    async def send_all(self) -> None:
        await send_all()

    async def count(self) -> None:
        self.state.value += 1

    @workflow
    async def count_for_ever(self) -> None:
        async def count() -> None:
            while True:
                await self.context.actor(Planner, "counter").count()

        await self.context.step("count", count, timeout=5)


@pytest.fixture(autouse=True)
def _forget():
    sent.clear()
    attempts.clear()


@pytest.fixture
def cluster():
    return MemoryCluster(2, actors=[jobs, Planner])


def slow_down(monkeypatch, seconds):
    """Let an entry have one commit and one question, and take so many seconds."""
    decide = Journal._decide

    async def decide_slowly(journal, data):
        journal._limit.items = 1
        await asyncio.sleep(seconds)
        return await decide(journal, data)

    monkeypatch.setattr(Journal, "_decide", decide_slowly)
    monkeypatch.setattr(entry_limit, "_FIRST_ITEMS", 1)


async def until_all_are_sent():
    await until(lambda: len(sent) >= READERS, every=1, within=1_000)


@pytest.mark.parametrize("job", [pytest.param(newsletter, marks=pytest.mark.slow), newsletter_with_timeout])
@virtual_time
async def test_a_job_outwaits_the_entries_of_its_own_launches(cluster, monkeypatch, job):
    await send.run(-1)
    sent.clear()
    slow_down(monkeypatch, 0.9 if job is newsletter_with_timeout else 3)
    await (await job.launch()).result()
    await until_all_are_sent()
    assert sorted(sent) == [*range(READERS)]
    assert len(attempts) == 1


@pytest.mark.slow
@virtual_time
async def test_a_scheduled_call_outwaits_them_too(cluster, monkeypatch):
    await cluster.actor(Planner, 0).plan()
    slow_down(monkeypatch, 3)
    await until_all_are_sent()
    assert len(attempts) == 1


@virtual_time
async def test_a_placement_waits_for_its_entry_until_the_lease_is_lost(cluster):
    await cluster.actor(Planner, 0).count()
    member = cluster._cluster.members[0]
    member.directory.carry = lambda *_: asyncio.get_running_loop().create_future()
    errors = []

    async def place():
        try:
            await member.directory.resolve_addressable(cluster.actor(Planner, 1)._reference)
        except PlacementUnavailable as error:
            errors.append(error)

    member.process.spawn(place(), "place")
    await asyncio.sleep(25)
    assert not errors
    cluster.isolate("n1")
    await asyncio.sleep(5)
    assert errors


@virtual_time
async def test_accepted_work_asks_again_when_the_directory_has_given_up(cluster, monkeypatch):
    resolve = ReplicatedDirectory.resolve_addressable
    refused = set()

    async def refuse_once(directory, reference):
        if reference.addressable_type == send.name and reference not in refused:
            refused.add(reference)
            raise PlacementUnavailable("no answer within 10 s")
        return await resolve(directory, reference)

    monkeypatch.setattr(ReplicatedDirectory, "resolve_addressable", refuse_once)
    await newsletter.run()
    assert len(refused) == READERS


@virtual_time
async def test_a_step_that_makes_quick_calls_for_ever_still_times_out(cluster, monkeypatch):
    await cluster.actor(Planner, "counter").count()
    slow_down(monkeypatch, 0.1)
    run = await cluster.launch(cluster.actor(Planner, 0).count_for_ever)
    with pytest.raises((InvocationFailed, TimeoutError), match="did not end in 5 s"):
        await run.result(timeout=8)


@pytest.mark.slow
@pytest.mark.real_loop
async def test_a_thread_of_a_job_waits_for_as_long_as_its_launch(monkeypatch):
    monkeypatch.setattr(home_loop, "_GRACE", 0.1)
    config = NodeConfig(actor_system=ActorConfig(invocation_timeout=2))
    async with OrbitNode(config, port=0, actors=[jobs]):
        await send.run(-1)
        commit_now = Journal.commit

        def commit_slowly(journal, changes):
            async def commit():
                await asyncio.sleep(3)
                await commit_now(journal, changes)

            is_launch = changes.changes[0].actor.addressable_type == send.name and 0 not in sent
            return asyncio.ensure_future(commit()) if is_launch else commit_now(journal, changes)

        monkeypatch.setattr(Journal, "commit", commit_slowly)
        await send_from_thread.run()
