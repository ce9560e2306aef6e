"""`await self.other_workflow()` keeps the limits of that workflow's queue, and is otherwise a plain call."""

import asyncio
from contextlib import suppress
from itertools import pairwise

import pytest

from orbit_lite import InvocationFailed, Queue, actor, workflow
from orbit_lite.model import AddressableReference
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.testing import MemoryCluster, MemoryNode
from tests.actors.queues.watched_jobs import Seen, finish, left_in
from tests.helpers.findings import findings_of

SINGLE = Queue("q", concurrency=1)


def jobs(queue=SINGLE, **scripts):
    """Return a class whose workflows run the scripts of these names."""

    @actor("Job")
    class Job:
        @workflow
        async def free(self, script: str, *args):
            return await scripts[script](self, *args)

        @workflow(queue=queue)
        async def limited(self, script: str, *args, **named):
            return await scripts[script](self, *args, **named)

        async def go(self, value: int = 0, run: str | None = None) -> None:
            self.context.signal("go", value, run=run)

    async def fan_out(me, script, keys):
        await asyncio.gather(*(me.limited(script, key) for key in keys))

    async def loop(me, script, keys):
        return [await me.limited(script, key) for key in keys]

    def work(me, key):
        return me.context.step("work", Job.seen.work, key, 2)

    async def waits(me, key):
        await work(me, key)
        await me.context.wait("go")
        await work(me, key.upper())

    scripts.update(fan_out=fan_out, loop=loop, work=work, waits=waits)
    Job.scripts = scripts
    Job.seen = Seen()
    return Job


def start(node, cls, *args, key=1):
    return node.launch(node.actor(cls, key).free, *args)


async def test_calls_and_runs_share_the_limits_and_leave_nothing_behind():
    cls = jobs(Queue("q", concurrency=2, rate="1/0.5s"))
    async with MemoryNode(actors=[cls]) as node:
        runs = [await start(node, cls, "fan_out", "work", "abcde", key=key) for key in (1, 1, 2)]
        runs.append(await node.launch(node.actor(cls, 3).limited, "work", "f"))
        await asyncio.sleep(3)
        assert await findings_of(node, [cls]) == []
        await finish(runs)
        await asyncio.sleep(0.1)
        assert await left_in(node.system) == 0
    assert sorted(cls.seen.order) == sorted("abcde" * 3 + "f")
    assert cls.seen.most == 2
    assert min(later[0] - earlier[0] for earlier, later in pairwise(cls.seen.starts)) >= 0.5


async def test_any_object_passes_as_an_argument_a_result_or_an_exception():
    async def echo(me, *, value):
        await me.context.sleep(60)
        if isinstance(value, Exception):
            raise value
        return value

    async def flow(me):
        error = KeyError()
        with pytest.raises(KeyError) as caught:
            await me.limited("echo", value=error)
        return caught.value is error and await me.limited("echo", value=me) is me

    cls = jobs(echo=echo, flow=flow)
    async with MemoryNode(actors=[cls]) as node:
        assert await node.actor(cls, 1).free("flow")


async def test_calls_take_the_signals_of_their_run_in_order():
    cls = jobs(take=lambda me, _: me.context.wait("go"))
    async with MemoryNode(actors=[cls]) as node:
        run = await start(node, cls, "loop", "take", "abc")
        for value in range(3):
            await node.actor(cls, 1).go(value, run.id)
        assert await run.result(60) == [0, 1, 2]


async def test_a_time_limit_in_a_call_begins_with_its_slot():
    cls = jobs(hurry=lambda me, key: asyncio.wait_for(me.free("work", key), 3))
    async with MemoryNode(actors=[cls]) as node:
        await finish([await start(node, cls, "fan_out", "hurry", "abcd")])
    assert (cls.seen.order, cls.seen.most) == ("abcd", 1)


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("top", ["free", "limited"])
@pytest.mark.parametrize("how", ["recursion", "child", "call in a child", "awaited run", "call in an awaited run"])
async def test_what_a_call_waits_for_shares_its_slot(how, top, concurrency):
    async def outer(me, key):
        other = me.context.actor(cls, "other")
        method, *args = (other.free, "loop", "work", key) if "call" in how else (other.limited, "work", key)

        async def await_run():
            await method(*args)

        if how == "recursion":
            await me.limited("loop", "work", key)
        elif "child" in how:
            await me.context.step("child", method, *args)
        else:
            await me.context.step("await", await_run)

    cls = jobs(Queue("q", concurrency=concurrency), outer=outer)
    async with MemoryNode(actors=[cls]) as node:
        await finish([await node.launch(getattr(node.actor(cls, 1), top), "fan_out", "outer", "abcde")], 20)
    assert sorted(cls.seen.order) == list("abcde")
    assert cls.seen.most == concurrency


async def test_super_is_a_part_of_the_workflow_that_overrides_it():
    queue = Queue("q", rate="1/1h")

    @actor("Job")
    class Derived(jobs(queue)):
        @workflow(queue=queue)
        async def limited(self, script: str, key: str):
            await super().limited(script, key)

    async with MemoryNode(actors=[Derived]) as node:
        await start(node, Derived, "loop", "work", "ab")
        await asyncio.sleep(60)
    assert Derived.seen.order == "a"


@pytest.mark.parametrize("how", ["cancel", "terminate", "timeout", "start_over"])
async def test_calls_that_are_cut_short_leave_the_queue(how):
    async def flow(me, is_first):
        if is_first:
            with suppress(TimeoutError):
                await asyncio.wait_for(me.free("fan_out", "waits", "abc"), 30)
            if how == "start_over":
                me.context.start_over("flow", False)
        await me.context.sleep("1d")

    cls = jobs(flow=flow)
    async with MemoryNode(actors=[cls]) as node:
        run = await start(node, cls, "flow", True)
        await asyncio.sleep(20)
        assert await left_in(node.system) == 3
        await (getattr(run, how)() if hasattr(run, how) else asyncio.sleep(10))
        await asyncio.sleep(0.5)
        assert await left_in(node.system) == 0
    assert cls.seen.order == "a"


async def test_shielded_calls_outlast_a_cancellation():
    cls = jobs(flow=lambda me: asyncio.shield(me.free("fan_out", "work", "abc")))
    async with MemoryNode(actors=[cls]) as node:
        run = await start(node, cls, "flow")
        await asyncio.sleep(1)
        await run.cancel()
        await asyncio.sleep(10)
    assert (cls.seen.order, cls.seen.most) == ("abc", 1)


@pytest.mark.parametrize("script", ["fragile", "nested", "child"])
async def test_retried_runs_queue_again_for_their_calls(script):
    async def attempt(key):
        await cls.seen.work(key, 2, fails)

    cls = jobs(
        fragile=lambda me, key: me.context.step("attempt", attempt, key),
        nested=lambda me, key: me.limited("fragile", key),
        child=lambda me, key: me.context.step("child", me.limited, "fragile", key),
    )
    fails = True
    async with MemoryNode(actors=[cls]) as node:
        runs = [await start(node, cls, "fan_out", script, key + key.upper(), key=key) for key in "abc"]
        for run in runs:
            with pytest.raises(InvocationFailed):
                await run.result(60)
        fails = False
        cls.seen.starts.clear()
        await asyncio.gather(*(run.retry() for run in runs))
        await finish(runs, 120)
    assert (sorted(cls.seen.order), cls.seen.most) == (list("ABCabc"), 1)


async def test_a_paused_run_frees_its_slot_and_queues_again():
    cls = jobs()
    cls.scripts["changing"] = cls.scripts["waits"]
    async with MemoryNode(actors=[cls]) as node:
        first = await start(node, cls, "loop", "changing", "a")
        await asyncio.sleep(5)
        second = await start(node, cls, "loop", "waits", "b", key=2)
        cls.scripts["changing"] = lambda me, _: me.context.sleep(1)
        await node.actor(cls, 1).go()
        await asyncio.sleep(1)
        assert await first.status() == "paused"
        cls.scripts["changing"] = cls.scripts["waits"]
        await first.resume()
        await asyncio.sleep(600)
        assert node.system._workflows.engine.recoveries.runs == 0
        await node.actor(cls, 2).go()
        await finish([first, second], 10)
    assert cls.seen.order == "abBA"


@pytest.mark.parametrize("shape", ["loop", "fan_out"])
@pytest.mark.parametrize("queues", [(None, SINGLE, None), (SINGLE, None, SINGLE), (SINGLE, Queue("other"), SINGLE)])
async def test_open_runs_go_on_when_a_deploy_changes_the_queue(queues, shape):
    first, *later = versions = [jobs(queue) for queue in queues]
    async with MemoryNode(actors=[first]) as node:
        run = await start(node, first, shape, "waits", "abc")
        for cls in later:
            await asyncio.sleep(200)
            assert await findings_of(node, [cls]) == []
            await node.restart(actors=[cls])
            await node.actor(cls, 1).go()
        await node.actor(cls, 1).go()
        await run.result(600)
    assert sorted("".join(cls.seen.order for cls in versions)) == list("ABCabc")


async def test_a_run_names_the_paused_queue_of_its_call():
    cls = jobs()
    async with MemoryNode(actors=[cls]) as node:
        await node.system.invoke(AddressableReference.of("orbit.Queue", "q"), WORKFLOW, ["pause"])
        run = await start(node, cls, "loop", "work", "a")
        await asyncio.sleep(60)
        assert "the call of `limited` is queued: the queue 'q' is paused" in (await run.status()).problem


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.parametrize("victim", ["n1", "n2", "n3"])
def test_the_limit_holds_across_a_crash(victim):
    cls = jobs(twice=lambda me, key: asyncio.gather(me.free("work", key), me.context.sleep(3)))
    cluster = MemoryCluster(actors=[cls])

    async def scene():
        runs = [await start(cluster, cls, "fan_out", "twice", keys, key=keys) for keys in ("abc", "def", "ghi")]
        await asyncio.sleep(4)
        cluster.kill(victim)
        await finish(runs)

    cluster.play(scene())
    assert set(cls.seen.order) == set("abcdefghi")
    assert all(later[0] - earlier[0] >= 2 for earlier, later in pairwise(cls.seen.starts) if later[1] != earlier[1])
