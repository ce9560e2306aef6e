"""The time by which load delays a run does not count against a step or scheduled call that awaits it."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import InvocationFailed, Queue, actor, workflow
from orbit_lite.actors.backlog import admission
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.waiting import until

begun = Counter()


@actor("Clerk")
class Clerk:
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @workflow(queue=Queue("desk", concurrency=1))
    async def queued(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @workflow
    async def behind(self, seconds: float) -> None:
        await self.context.step("work", self.context.actor(Clerk, "hot").work, seconds, timeout=100)

    @workflow
    async def own(self, seconds: float) -> None:
        await self.context.step("work", self.work, seconds, timeout=100)

    @workflow
    async def parent(self, seconds: float, way: str = "behind") -> None:
        child = getattr(self.context.actor(Clerk, f"child of {self.context.reference}"), way)
        await self.context.step("child", child, seconds)

    @workflow
    async def grandparent(self, seconds: float) -> None:
        await self.context.step("child", self.parent, seconds, "queued")

    @workflow
    async def awaiting(self, seconds: float) -> None:
        async def wait() -> None:
            await self.context.actor(Clerk, "awaited").behind(seconds)

        await self.context.step("wait", wait)

    async def work_long(self) -> None:
        begun[self.context.node_id.key] += 1
        await asyncio.sleep(6)

    @workflow
    async def transacted(self) -> None:
        """The limit has room for one try and an election, but not for the four seconds before a kill, too."""
        await self.context.step("work", self.context.transact, self.context.actor(Clerk, "hot").work_long, timeout=9)

    async def work_here(self) -> None:
        begun[self.context.node_id.key] += 1
        await asyncio.sleep(1)

    async def pass_on(self) -> None:
        await self.context.actor(Clerk, "hot").work_here()

    @workflow
    async def nested(self) -> None:
        await self.context.step("work", self.pass_on)

    async def ask(self, way: str, key: int, seconds: float) -> None:
        begun[key] += 1
        if way == "by name":
            await self.context.actor("Clerk", f"for {key}").invoke("behind", seconds)
        else:
            await getattr(self.context.actor(Clerk, f"for {key}"), way)(seconds)
        begun["ended"] += 1

    async def plan(self, way: str, key: int) -> None:
        self.context.later("ask", way, key, 0)

    @workflow
    async def order(self, way: str, key: int, seconds: float = 0) -> None:
        await self.context.step("ask", self.ask, way, key, seconds, timeout=10)


@pytest.fixture(params=[MemoryNode, pytest.param(MemoryCluster, marks=pytest.mark.slow)])
def orbit(request):
    begun.clear()
    return request.param(actors=[Clerk])


@pytest.mark.parametrize("way", ["queued", "behind", "parent", "grandparent", "awaiting", "on disk", "by name"])
@virtual_time
async def test_a_delayed_run_is_awaited_and_started_once(orbit, way, monkeypatch):
    if is_on_disk := way == "on disk":
        way = "behind"
        monkeypatch.setattr(admission, "_MOST_WAITING", 0)
        monkeypatch.setattr(admission, "_LONG_QUEUE", 1)
    await orbit.launch(getattr(orbit.actor(Clerk, "first"), way.replace("by name", "behind")), 35)
    await asyncio.sleep(1)
    for key in range(3):
        await orbit.actor(Clerk, key).plan(way, key)
    await asyncio.gather(*(orbit.actor(Clerk, key).order(way, key) for key in range(3, 6)))
    await asyncio.sleep(30 if is_on_disk else 3)
    assert begun == dict.fromkeys(range(6), 1) | {"ended": 6}


@pytest.mark.parametrize(
    ("key", "way"),
    [
        (0, "queued"),
        (0, "behind"),
        (0, "own"),
        (0, "parent"),
        (0, "grandparent"),
        ("hot", "behind"),
        ("hot", "by name"),
    ],
)
@virtual_time
async def test_a_run_that_is_slow_or_needs_its_waiter_meets_the_limit(orbit, key, way):
    run = await orbit.launch(orbit.actor(Clerk, key).order, way, 0, 0 if key else 90)
    with pytest.raises(InvocationFailed, match="did not end in 10 s"):
        await run.result(timeout=20)


@pytest.mark.slow
@pytest.mark.parametrize("orbit", [MemoryCluster], indirect=True)
@virtual_time
async def test_calls_that_wait_for_a_busy_actor_outlast_kills(orbit):
    runs = [await orbit.launch(orbit.actor(Clerk, key).nested) for key in range(24)]
    for _ in range(5):
        begun.clear()
        await until(lambda: begun.total() >= 3, every=0.5)  # in virtual time
        orbit.restart([*begun][-1])
    await asyncio.gather(*(run.result(timeout=100) for run in runs))


@pytest.mark.slow
@pytest.mark.parametrize("orbit", [MemoryCluster], indirect=True)
@pytest.mark.parametrize("key", range(2))
@virtual_time
async def test_a_transaction_that_a_kill_has_undone_gets_its_time_again(orbit, key):
    run = await orbit.launch(orbit.actor(Clerk, key).transacted)
    await asyncio.sleep(4)
    orbit.restart(*begun)
    await run.result(timeout=60)
