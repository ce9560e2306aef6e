"""Runs that hold a slot while they wait for other runs of their queue."""

import asyncio

import pytest

from orbit_lite import Queue, actor, workflow
from orbit_lite.actors.queues.scheduler import Scheduler
from orbit_lite.errors import InvocationFailed, WorkflowCancelled
from orbit_lite.testing import MemoryCluster, MemoryNode
from tests.actors.queues.watched_jobs import Seen, finish, jobs, launch, left_in

pytestmark = pytest.mark.quick


def family(queue, seen, name="first"):
    @actor("Family")
    class Family:
        @workflow(queue=queue)
        async def work(self, key: str) -> None:
            await self.context.step("work", seen.work, key, 1)

        @workflow(queue=queue)
        async def chain(self, keys: str, width: int = 1) -> None:
            await self.context.sleep(0.1)
            child = (self.chain, keys[1:]) if keys[1:] else (self.work, keys)
            await asyncio.gather(*(self.context.step("child", *child, queue_key=keys[0]) for _ in range(width)))

        @workflow
        async def middle(self, key: str) -> None:
            await self.context.step("child", self.work, key)

        @workflow(queue=queue)
        async def awaits(self, how: str) -> None:
            await self.context.sleep(1)
            keyed = self.context.actor(Family, "other", idempotency_key="k")
            steps = {"function": seen.outside, "thread": seen.on_thread, "keyed": keyed.work, "tidy": self.tidy}
            await self.context.step("step", steps.get(how, self.method), how)

        async def method(self, how: str) -> None:
            await getattr(self.context.actor(Family, "other"), how)(how)

        @workflow(queue=queue)
        async def tidy(self, key: str) -> None:
            await self.context.step(name, seen.work, "", 0)
            try:
                await self.context.sleep(10)
            finally:
                await self.context.step("child", self.work, key)

    seen.outside = seen.on_thread = None
    return Family


@pytest.mark.parametrize("how", ["work", "middle", "function", "thread", "keyed"])
async def test_a_run_lends_its_slot_to_one_that_it_awaits(how):
    cls = family(Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:

        async def outside(_):
            await earlier.result()

        seen.outside, seen.on_thread = outside, lambda key: node.blocking().actor(cls, "other").work(key)
        runs = [await node.launch(node.actor(cls, 1).awaits, how), await node.launch(node.actor(cls, 2).work, "!")]
        if how in ("function", "keyed"):
            earlier = await node.launch(node.actor(cls, "other", idempotency_key="k").work, how)
        await finish(runs, 20)
        await asyncio.sleep(0.1)
        assert (seen.order, seen.most, await left_in(node.system)) == (how + "!", 1, 0)


@actor("Relay")
class Relay:
    @workflow(queue=Queue("q", concurrency=1))
    async def work(self, hops: int) -> int:
        return 1 + await self.context.step("relay", self.relay, hops) if hops else 0

    async def relay(self, hops: int) -> int:
        key = self.context.key.value + "+"
        if hops == 2:
            return await self.context.actor(Relay, key).work(0)
        if hops > 2:
            return await self.context.actor(Relay, key, timeout=10).relay(hops - 1)
        return await self.context.actor("Relay", key).invoke("work", 0)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_slot_is_lent_by_name_and_through_other_nodes(nodes):
    cluster = MemoryCluster(nodes, actors=[Relay])

    async def play():
        for key, hops in zip("abc", (1, 1, 4), strict=True):
            assert await (await cluster.launch(cluster.actor(Relay, key).work, hops)).result(10) == 1

    cluster.play(play())


@pytest.mark.parametrize("chains", [("ab", "ba"), ("b", "b"), ("b", "c", "a"), ("bab", "aba"), ("c", "c", "ab")])
async def test_children_under_other_keys_neither_deadlock_nor_overlap(chains):
    cls = family(Queue("q", concurrency_per_key=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        pairs = zip("abc", chains, strict=False)
        await finish([await node.launch(node.actor(cls, key).chain, its, queue_key=key) for key, its in pairs])
    assert seen.most_of_key == 1


@pytest.mark.parametrize("limits", [{}, {"concurrency": 3}, {"concurrency_per_key": 1}])
async def test_the_children_of_one_run_do_not_take_the_whole_rate(limits):
    cls = family(Queue("q", rate="1/2s", **limits), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        runs = [await node.launch(node.actor(cls, "a").chain, "a", 8, queue_key="a")]
        await asyncio.sleep(1)
        runs += [
            await node.launch(node.actor(cls, key).work, key, queue_key=key, priority=int(key == "!"))
            for key in "!!bbbbbbbb"
        ]
        await finish(runs)
    assert seen.order[:2] == "!!"
    assert 3 <= seen.order[2:10].count("b") <= 5


async def test_a_paused_child_that_is_cancelled_can_clean_up_with_a_child():
    cls = family(queue := Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        run = await node.launch(node.actor(cls, 1).awaits, "tidy")
        await asyncio.sleep(2)
        await node.restart(actors=[family(queue, seen, "renamed")])
        await asyncio.sleep(20)
        await node.restart(actors=[cls])
        [child] = [one async for one in node.runs(cls.tidy, status="paused")]
        await child.cancel()
        with pytest.raises(InvocationFailed):
            await run.result(20)
    assert seen.order == "tidy"


async def test_the_cancellation_of_a_retried_run_does_not_queue():
    cls = jobs(Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        run = await node.launch(node.actor(cls, "a").work, "a", 0, True)
        await launch(node, cls, "b", 100)
        await asyncio.sleep(1)
        await run.retry()
        await run.cancel()
        with pytest.raises(WorkflowCancelled):
            await run.result(1)
        await asyncio.sleep(0.1)
        assert (seen.order, await left_in(node.system)) == ("ab", 1)


@pytest.mark.parametrize("limits", [{"concurrency_per_key": 1}, {"rate_per_key": "1/1s"}])
async def test_a_grant_does_not_look_at_each_parent_that_waits_for_a_key(monkeypatch, limits):
    first, reads = Scheduler._first, []
    monkeypatch.setattr(Scheduler, "_first", lambda self, group: reads.append(group) or first(self, group))
    cls = family(Queue("q", **limits), Seen())
    async with MemoryNode(actors=[cls]) as node:
        await finish([await node.launch(node.actor(cls, key).chain, "a", queue_key=key) for key in range(15)])
    assert len(reads) <= 5 * 15


async def test_queues_that_are_full_of_each_others_parents_say_so():
    @actor("Cross")
    class Cross:
        @workflow(queue=Queue("left", concurrency=1))
        async def left(self, has_child: bool) -> None:
            await self._nest(has_child and self.right)

        @workflow(queue=Queue("right", concurrency=1))
        async def right(self, has_child: bool) -> None:
            await self._nest(has_child and self.left)

        async def _nest(self, child):
            await self.context.sleep(1)
            if child:
                await self.context.step("child", child, False)

    async with MemoryNode(actors=[Cross]) as node:
        cross = node.actor(Cross, 1)
        left, right = [await node.launch(method, True) for method in (cross.left, cross.right)]
        await asyncio.sleep(10)
        assert not (await left.status()).problem
        await asyncio.sleep(60)
        assert "queue 'right' while an ancestor holds a slot of 'left'" in (await left.status()).problem
        await right.cancel()
        await left.result(10)
