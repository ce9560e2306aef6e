"""Queues, as the steps of their runs see them."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import Queue, actor
from orbit_lite.actors.queues import audit
from orbit_lite.actors.queues.listing import list_queues
from orbit_lite.actors.queues.scheduler import Scheduler
from orbit_lite.actors.runs.layout import QUEUE
from orbit_lite.actors.scheduled.deliveries import Deliveries
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.workflows.control.dequeuing import Dequeuing
from orbit_lite.errors import ConfigurationError, InvocationFailed, ParseError, WorkflowCancelled
from orbit_lite.testing import MemoryCluster, MemoryNode, clock
from tests.actors.queues.watched_jobs import Seen, finish, jobs, launch, left_in


async def test_priorities_go_first_and_keys_take_turns():
    cls = jobs(Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        runs = await launch(node, cls, "-aaaabbc")
        runs += await launch(node, cls, "z", priority=-1) + await launch(node, cls, "!", priority=1)
        assert await runs[-1].status() == "queued"
        assert len([run async for run in node.runs(cls.work, status="queued")]) == 9
        await finish(runs)
    assert seen.order == "-!abcabaaz"


async def test_a_key_that_waits_for_its_rate_holds_no_slot():
    cls = jobs(Queue("q", concurrency=1, rate_per_key="1/1m"), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        await finish(await launch(node, cls, "aaab"))
    assert [(round(at - seen.starts[0][0]), key) for at, key in seen.starts] == [
        *zip((0, 1, 60, 120), "abaa", strict=True)
    ]


@pytest.mark.slow
async def test_a_backlog_beyond_memory_keeps_its_order():
    cls = jobs(Queue("q", concurrency=1), seen := Seen())
    keys = [chr(256 + number) for number in range(140)] + ["a"] * 70
    async with MemoryNode(actors=[cls]) as node:
        await finish((await launch(node, cls, keys, 0.01))[-1:])
    assert seen.order == "".join(keys)


@pytest.mark.slow
async def test_the_runs_of_one_turn_keep_their_order():
    cls, keys = jobs(Queue("q", concurrency=1), seen := Seen()), "".join(map(chr, range(256, 366)))
    async with MemoryNode(actors=[cls]) as node:
        await (job := node.actor(cls, 1)).many(keys)
        await node.get_run(job.work, keys[-1]).result(1)
    assert seen.order == keys


LIMIT = st.none() | st.integers(1, 3)
FATES = st.sampled_from(["end", "end", "cancel", "terminate", "retry", "restart"])


@pytest.mark.slow
@given(
    st.tuples(*[LIMIT] * 4),
    st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 2), FATES), min_size=5, max_size=12),
)
def test_limits_hold_and_no_slot_leaks(limits, plan):
    clock.run(check_limits(limits, plan))


async def check_limits(limits, plan):
    total, per_key, *rates = limits
    rate, rate_per_key = (count and f"{count}/5s" for count in rates)
    queue = Queue("q", concurrency=total, concurrency_per_key=per_key, rate=rate, rate_per_key=rate_per_key)
    cls = jobs(queue, seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        runs = [
            await node.launch(node.actor(cls, n).work, key, n + 1, fate == "retry", queue_key=key, priority=n)
            for key, n, fate in plan
        ]
        for run, (_, pause, fate) in zip(runs, plan, strict=True):
            await asyncio.sleep(pause * 0.7)
            if fate == "retry":
                with pytest.raises(InvocationFailed):
                    await run.result(600)
            if fate == "restart" and not any(rates):  # a repeated step would count as a start
                await node.restart()
            elif fate not in ("end", "restart"):
                await getattr(run, fate)()
        for run, (*_, fate) in zip(runs, plan, strict=True):
            with suppress(() if fate in ("end", "restart") else InvocationFailed):
                await run.result(600)
        await asyncio.sleep(20)
        assert await left_in(node.system) == 0
    assert seen.most <= (total or 99)
    assert seen.most_of_key <= (per_key or 99)
    for keys, count in (("ab", rates[0]), ("a", rates[1]), ("b", rates[1])):
        times = [at for at, key in seen.starts if key in keys]
        assert all(late - early >= 5 for early, late in zip(times, times[count or 99 :], strict=False))


@pytest.mark.parametrize(("is_direct", "keys"), [(True, [None, None]), (False, [None, None]), (True, "ba")])
@pytest.mark.parametrize("limit", [1, 2])
async def test_descendants_share_the_slot_of_their_ancestor(limit, is_direct, keys):
    cls = jobs(Queue("q", concurrency=limit, concurrency_per_key=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        pairs = zip("ab", keys, strict=True)
        await finish(
            [await node.launch(node.actor(cls, own).tree, is_direct, its, queue_key=own) for own, its in pairs]
        )
    assert seen.order == "c" * 6
    assert seen.most <= limit


async def test_a_transaction_queues_only_if_it_commits():
    cls = jobs(Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:

        async def order(key):
            await launch(node, cls, key)
            await asyncio.sleep(1)
            assert await left_in(node.system) == 0
            if key == "a":
                raise KeyError

        with pytest.raises(KeyError):
            await node.transact(order, "a")
        await node.transact(order, "b")
        await asyncio.sleep(0.5)
    assert seen.order == "b"


async def test_a_queued_run_keeps_signals_and_its_clock_stands_still():
    cls = jobs(Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        first, second, cancelled, last = [await node.launch(node.actor(cls, n).wait) for n in range(4)]
        await node.actor(cls, 1).go()
        await cancelled.cancel()
        with pytest.raises(WorkflowCancelled):
            await cancelled.result(0)
        assert (await first.result(), await second.result()) == (None, 7)
        await asyncio.sleep(3000)
        assert (await last.status(), seen.order) == ("waiting", "www")


async def test_a_paused_run_frees_its_slot_and_queues_again():
    cls = jobs(queue := Queue("q", concurrency=1), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        run = await node.launch(node.actor(cls, "w").wait)
        await asyncio.sleep(1)
        await node.restart(actors=[jobs(queue, seen, "renamed")])
        await node.actor(cls, "w").go()
        await finish(await launch(node, cls, "a"))
        assert await run.status() == "paused"
        await node.restart(actors=[cls])
        await launch(node, cls, "b", 30)
        await run.resume()
        await asyncio.sleep(20)
        assert await run.status() == "queued"
        assert await run.result(20) == 7


@pytest.mark.parametrize(
    ("before", "age"), [({"concurrency": 1}, 60), ({"concurrency_per_key": 1}, 1), ({"rate_per_key": "1/1d"}, 20)]
)
@pytest.mark.parametrize(
    ("after", "most"), [(Queue("q", concurrency=3), 2), (Queue("new", concurrency=3), 3), (None, 5)]
)
async def test_queued_runs_follow_a_deploy(before, age, after, most):
    cls = jobs(Queue("q", **before), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        await node.launch(node.actor(cls, "w").wait, queue_key="a")
        runs = await launch(node, cls, "aaaaa")
        await asyncio.sleep(age)
        await node.restart(actors=[jobs(after, seen)])
        await finish(runs, 30)
    assert seen.most == most


async def test_removing_the_last_queue_leaves_no_failing_call(monkeypatch):
    cls, failures, put_off = jobs(Queue("q", concurrency=1), seen := Seen()), [], Deliveries._put_off
    monkeypatch.setattr(Deliveries, "_put_off", lambda *call: (failures.append(call[-1]), put_off(*call)))
    async with MemoryNode(actors=[cls]) as node:
        runs = await launch(node, cls, "abc")
        await runs[0].result()
        await node.restart(actors=[jobs(None, seen)])
        await finish(runs)
        await asyncio.sleep(600)
        assert not failures
        await node.restart(actors=[cls])
        await asyncio.sleep(120)
        assert await left_in(node.system) == 0


async def test_new_work_does_not_set_off_the_runs_that_a_restore_holds():
    cls = jobs(Queue("q", rate="1/1m"), seen := Seen())
    async with MemoryNode(actors=[cls]) as node:
        runs = await launch(node, cls, "ab")
        await runs[0].result()
        await node.restart()
        node.system._workflows.engine.batcher.is_held = lambda: True
        runs += await launch(node, cls, "c")
        await asyncio.sleep(100)
        assert seen.order == "a"
        node.system._workflows.engine.batcher.is_held = lambda: False
        await finish(runs)


@pytest.mark.seeds(2, of=20)
def test_each_job_ends_although_nodes_are_killed(seed):
    cls = jobs(Queue("q", concurrency=3, rate="5/1s"), Seen())
    cluster = MemoryCluster(actors=[cls], seed=seed)

    async def play():
        runs = []
        for name in ("n1", "n2", "n3"):
            runs += await launch(cluster, cls, "aabbcc")
            cluster.restart(name)
        await finish(runs, 120)
        await asyncio.sleep(20)
        assert await left_in(cluster._member("n1").system) == 0

    cluster.play(play())


@pytest.mark.parametrize("limits", [{"concurrency": 0}, {"concurrency_per_key": "2"}, {"rate": 5}, {"rate": "0/1s"}])
def test_wrong_limits_are_refused(limits):
    with pytest.raises(ConfigurationError):
        Queue("q", **limits)


async def test_a_place_that_would_be_misread_is_refused():
    cls = jobs(Queue("q"), Seen())
    async with MemoryNode(actors=[cls]) as node:
        job = node.actor(cls, 1)
        with pytest.raises(TypeError, match="by position"):
            await node.launch(job.wait, priority=1)
        with pytest.raises(TypeError, match="needs a queue"):
            await node.launch(job.middle, queue_key="a")
        with pytest.raises(ParseError, match="whole number"):
            await node.launch(job.work, "a", priority=0.5)
        assert await job.wait(priority=1) is None


async def test_a_run_that_need_not_wait_costs_its_queue_only_the_rows_of_its_slot(monkeypatch):
    def commit(journal, changes, commit=Journal.commit):
        for change in changes.changes:
            if QUEUE in change.spaces:
                rows.update("written" if value else "deleted" for value in change.spaces[QUEUE].rows.values())
        return commit(journal, changes)

    rows = Counter()
    monkeypatch.setattr(Journal, "commit", commit)
    cls = jobs(Queue("q", concurrency=1), Seen())
    async with MemoryNode(actors=[cls]) as node:
        for _ in range(2):  # the first run has the queue read its rows
            rows.clear()
            await node.actor(cls, 0).work("a", 0)
            await asyncio.sleep(0.1)
    assert rows == {"written": 3, "deleted": 1}  # the holder, and the summary in both turns


@pytest.mark.slow
async def test_runs_that_enter_a_long_queue_together_share_its_reads(monkeypatch):
    def read(journal, questions, read=Journal.read, **options):
        reads.extend(each for each in questions if getattr(each, "space", None) == QUEUE)
        return read(journal, questions, **options)

    reads = []
    monkeypatch.setattr(Journal, "read", read)
    seen = Seen()
    cls = jobs(Queue("q", concurrency=1), seen)
    async with MemoryNode(actors=[cls]) as node:
        runs = await launch(node, cls, "a" * 100, seconds=5)
        await asyncio.sleep(1)
        reads.clear()
        works = [node.actor(cls, f"late-{number}").work for number in range(50)]
        runs += await asyncio.gather(*(node.launch(work, "b", 0, queue_key="a") for work in works))
        await asyncio.sleep(1)
        assert 0 < len(reads) < 10
        await finish(runs)
    assert seen.order == "a" * 100 + "b" * 50


@pytest.mark.slow
@pytest.mark.parametrize(("delay", "most"), [(0, 1), (11, 3)])
async def test_a_backlog_does_not_poll_even_if_its_queue_is_slow(monkeypatch, delay, most):
    async def slowly(self, count, grant=Scheduler.grant):
        await asyncio.sleep(delay)
        return await grant(self, count)

    monkeypatch.setattr(Scheduler, "grant", slowly)
    look, looks = Dequeuing.check, []
    monkeypatch.setattr(Dequeuing, "check", lambda self, run: looks.append(run.id) or look(self, run))
    cls = jobs(Queue("q", rate="1/1h"), Seen())
    async with MemoryNode(actors=[cls]) as node:
        await launch(node, cls, "a" * 60)
        await asyncio.sleep(80)
        assert len(looks) <= 60 * most
        looks.clear()
        await asyncio.sleep(2 * 3600)
    assert not looks


async def test_a_run_whose_activation_has_failed_does_not_wait_for_another_key():
    @actor("Job")
    class Fragile(jobs(Queue("q", rate_per_key="1/1m"), Seen())):
        async def on_activate(self):
            if self.context.key.value in broken:
                raise OSError(broken.pop())

    broken = []
    async with MemoryNode(actors=[Fragile]) as node:
        *_, last = await launch(node, Fragile, "aaaaabb")
        await asyncio.sleep(20)
        await node.restart()
        broken.append(last.actor.key.value)
        await asyncio.sleep(60)
        assert (broken, await last.status()) == ([], "completed")


async def test_runs_follow_a_deploy_from_behind_those_that_have_and_keep_their_age(monkeypatch):
    old, new = (jobs(Queue(name, rate="1/1d"), Seen()) for name in ("old", "new"))
    async with MemoryNode(actors=[new]) as node:
        await launch(node, new, "aa")
        await asyncio.sleep(20)
        with monkeypatch.context() as patch:  # leave the waiting flags as a rolling deploy does
            patch.setattr(audit, "_MIN_INTERVAL", 100)
            await node.restart(actors=[old])
            await launch(node, old, "bbb")
            await asyncio.sleep(20)
        await node.restart(actors=[new])
        await asyncio.sleep(60)
        records = node.system._shared.records
        assert [one["depth"] for one in await list_queues(records, {})] == [3, 0]
        await node.restart(actors=[old])
        await asyncio.sleep(10)
        _, queue = await list_queues(node.system._shared.records, {})
        assert (queue["depth"], queue["oldest_wait_ms"] >= 110_000) == (3, True)


async def test_the_list_has_the_new_limits_of_an_idle_queue():
    cls = jobs(Queue("q", concurrency=9), Seen())
    async with MemoryNode(actors=[cls]) as node:
        await finish(await launch(node, cls, "a"))
        [queue] = await list_queues(node.system._shared.records, {"q": Queue("q", concurrency=2)})
    assert queue["limits"] == "concurrency=2"


async def test_a_key_whose_actor_is_busy_leaves_the_rate_to_others():
    @actor("Job")
    class Busy(jobs(Queue("q", rate="4/1s"), Seen())):
        async def hold(self) -> None:
            await asyncio.sleep(100)

    async with MemoryNode(actors=[Busy]) as node:
        busy = node.actor(Busy, "busy", timeout=200)
        held = [await node.launch(busy.work, "a", 0, queue_key="a") for _ in range(10)]
        holding = asyncio.ensure_future(busy.hold())
        await finish(await launch(node, Busy, "b" * 10, 0), timeout=10)
        await asyncio.gather(holding, finish(held))
