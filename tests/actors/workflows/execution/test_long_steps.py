"""Threads that outlive their steps, queues that share threads, and runs that end their node."""

import asyncio
import threading
from contextlib import suppress

import pytest

from orbit_lite import OrbitNode, Queue, actor, workflow
from orbit_lite.actors import ActorConfig
from orbit_lite.actors.threads import Lane
from orbit_lite.actors.threads.places import Places
from orbit_lite.node.admin.data.runs import Runs
from orbit_lite.testing import MemoryNode
from tests.actors.busy_threads import skip


class Gate:
    """A semaphore that lets threads pass in their order. With Python's, a new thread can overtake one that waits."""

    def __init__(self):
        self.changed = threading.Condition()
        self.arrived = self.released = 0

    def acquire(self):
        with self.changed:
            self.arrived += 1
            number = self.arrived
            self.changed.wait_for(lambda: number <= self.released)

    def release(self, count=1):
        with self.changed:
            self.released += count
            self.changed.notify_all()


class Outside:
    def __init__(self):
        self.events = []
        self.gate = Gate()
        self.crash = asyncio.Event()

    def hang(self):
        self.gate.acquire()
        self.events.append("thread ended")

    async def note(self, event):
        self.events.append(event)

    async def convert(self, name):
        self.events.append(name)
        await asyncio.sleep(3 if name == "bad" else 40)
        if name == "bad":
            self.crash.set()
            await asyncio.Event().wait()


ONE = Queue("one", concurrency=1)
MAIL = Queue("mail", concurrency=40)


@actor("Work")
class Work:
    def __init__(self, outside):
        self.outside = outside

    @workflow(queue=ONE)
    async def hang(self) -> None:
        await self.context.step("hang", self.outside.hang, timeout=5)

    @workflow
    async def call(self) -> None:
        with suppress(TimeoutError):
            await self.hang()

    @workflow(queue=ONE)
    async def note(self) -> None:
        await self.context.step("note", self.outside.note, "next")

    @workflow
    async def rent(self, by_child: bool) -> None:
        try:
            await self.context.step("start", self.outside.hang)
        finally:
            cleanup = [self.context.actor(Work, "child").note] if by_child else [self.outside.note, "next"]
            await self.context.step("stop", *cleanup)

    @workflow(queue=Queue("webhooks", concurrency=40))
    async def webhook(self) -> None:
        await self.context.step("post", self.outside.hang)

    @workflow(queue=MAIL)
    async def mail(self) -> None:
        await self.context.step("send", self.outside.hang)

    @workflow
    async def newsletter(self) -> None:
        await self.context.step("send", self.outside.hang)

    @workflow
    async def receipt(self) -> None:
        await self.context.step("send", self.outside.hang)

    @workflow(queue=MAIL)
    async def reminder(self) -> None:
        await self.context.step("send", self.outside.hang)

    @workflow
    async def convert(self) -> None:
        await self.context.step("convert", self.outside.convert, self.context.key.value)


@pytest.fixture
def outside():
    outside = Outside()
    yield outside
    outside.gate.release(100)


@pytest.fixture
async def node(outside):
    async with MemoryNode() as node:
        node.register(Work, outside=outside)
        yield node
        outside.gate.release(100)


@pytest.mark.parametrize(
    ("how", "status"), [("hang", "failed"), ("call", "completed"), ("cancel", "cancelled"), ("terminate", "cancelled")]
)
async def test_a_run_ends_on_time_and_keeps_its_slot_until_its_thread_ends(node, outside, monkeypatch, how, status):
    work = node.actor(Work, "first")
    first = await node.launch(work.call if how == "call" else work.hang)
    await skip(monkeypatch, 1)
    second = await node.launch(node.actor(Work, "second").note)
    if status == "cancelled":
        await getattr(first, how)()
    await skip(monkeypatch, 5)
    assert await first.status() == status
    await skip(monkeypatch, 45)
    assert await second.status() == "queued"
    outside.gate.release()
    await second.result(5)
    assert outside.events == ["thread ended", "next"]


async def test_after_the_grace_a_thread_is_given_up(node, outside, monkeypatch, caplog):
    await node.launch(node.actor(Work, "first").hang)
    await node.launch(node.actor(Work, "second").note)
    await skip(monkeypatch, 64)
    assert "given up" not in caplog.text
    await skip(monkeypatch, 3)
    assert outside.events == ["next"]
    [warning] = [message for message in caplog.messages if "given up" in message]
    assert "the step 'hang'" in warning
    assert "in_subprocess" in warning


@pytest.mark.parametrize("by_child", [False, True])
@pytest.mark.parametrize("does_end", [False, True])
async def test_cleanup_waits_for_the_thread_or_its_grace(node, outside, monkeypatch, by_child, does_end):
    run = await node.launch(node.actor(Work, "a").rent, by_child)
    await skip(monkeypatch, 1)
    await run.cancel()
    await skip(monkeypatch, 50)
    assert by_child or "waits for the thread of the step 'start'" in (await run.status()).problem
    assert not outside.events
    if does_end:
        outside.gate.release()
        await asyncio.sleep(5)
    else:
        await skip(monkeypatch, 12)
    assert outside.events == ["thread ended"] * does_end + ["next"]
    assert await run.status() == "cancelled"


async def test_each_queue_has_a_thread_and_the_others_are_shared_evenly(node, outside, monkeypatch):
    pool = node.system._shared.threads
    for method in ("webhook", "mail"):
        for number in range(40):
            run = await node.launch(getattr(node.actor(Work, number), method))
        await skip(monkeypatch, 1)
    assert [call.method for call in pool.calls] == ["webhook"] * 16 + ["mail"]
    assert (await run.status()).problem == "the step 'send' waits for a thread"
    for _ in range(20):
        outside.gate.release()
        await asyncio.wait([job.done for job in pool._started], return_when=asyncio.FIRST_COMPLETED)
    assert sorted(call.method for call in pool.calls) == ["mail"] * 8 + ["webhook"] * 8


@pytest.mark.real_loop
async def order_of_starts(outside, monkeypatch, threads, **launches):
    """Launch so many runs of each workflow in turn, and free one thread at a time. Return the runs as they begin."""
    async with MemoryNode() as node:
        node.register(Work, outside=outside)
        pool = node.system._shared.threads
        pool._lanes[Lane.STEP] = Places(threads)
        for method, count in launches.items():
            for number in range(count):
                await node.launch(getattr(node.actor(Work, number), method))
                await skip(monkeypatch, 0.1)
        begun = dict(pool._started)
        assert len(begun) == threads  # a burst gets all threads
        while pool._started:
            outside.gate.release()
            await asyncio.wait([job.done for job in pool._started], return_when=asyncio.FIRST_COMPLETED)
            await skip(monkeypatch, 0.1)
            begun |= pool._started
    return [(job.call.method, job.call.reference.key.value) for job in begun]


@pytest.mark.parametrize("threads", [1, 4])
async def test_without_a_queue_a_free_thread_goes_to_the_function_that_has_the_fewest(outside, monkeypatch, threads):
    starts = await order_of_starts(outside, monkeypatch, threads, newsletter=10, receipt=3)
    assert starts[threads] == ("receipt", 0)
    assert [number for method, number in starts if method == "newsletter"] == [*range(10)]
    assert [number for method, number in starts if method == "receipt"] == [*range(3)]


async def test_two_functions_take_turns_at_a_single_thread(outside, monkeypatch):
    starts = await order_of_starts(outside, monkeypatch, 1, newsletter=3, receipt=3)
    assert [method for method, _ in starts] == ["newsletter", "receipt"] * 3


async def test_a_queue_keeps_its_order_among_functions(outside, monkeypatch):
    starts = await order_of_starts(outside, monkeypatch, 2, mail=5, reminder=2)
    assert [method for method, _ in starts] == ["mail"] * 5 + ["reminder"] * 2


async def test_operators_see_that_a_step_waits_for_a_thread(outside):
    node = OrbitNode(port=0, actor_system=ActorConfig(blocking_threads=1))
    node.register(Work, outside=outside)
    async with node:
        work = node.actor(Work, "a")
        await node.launch(work.mail, id="1")
        await node.launch(work.mail, id="2")
        runs = Runs(node.actors, node.actors._shared.records, None, None, set, allow_remote=False)
        problems = set()
        async with asyncio.timeout(30):
            while problems != {"the step 'send' waits for a thread"}:
                [listed] = (await runs.list("", None, (), 10, "", run_id="2")).runs
                problems = {listed.problem, (await runs.get(work._reference, "2", 0, b"")).run.problem}
                await asyncio.sleep(0.01)
        assert not (await runs.get(work._reference, "1", 0, b"")).run.problem
        outside.gate.release(2)


async def crash_with_bad_run(node, outside):
    """Wait until the bad run ends its node, which loses all runs."""
    await asyncio.wait_for(outside.crash.wait(), 300)
    outside.crash.clear()
    for cell in list(node.system._cells.values()):
        cell.durable.turns.commits.lose("the node has crashed")


@pytest.mark.parametrize("names", [["bad", "a", "b"], ["a", "b", "bad"]])
async def test_only_the_run_that_ends_its_node_pauses(node, outside, names):
    runs = {name: await node.launch(node.actor(Work, name).convert) for name in names}
    with suppress(TimeoutError):
        while True:
            await crash_with_bad_run(node, outside)
    assert [await runs[name].status() for name in ("a", "b", "bad")] == ["completed", "completed", "paused"]
    assert [outside.events.count(name) for name in ("a", "b", "bad")] == [4, 4, 10]


async def test_a_suspect_says_why_it_waits_and_can_be_cancelled(node, outside):
    bad, *others = [await node.launch(node.actor(Work, name).convert) for name in ("bad", "a", "b")]
    for _ in range(3):
        await crash_with_bad_run(node, outside)
    await bad.terminate()
    await asyncio.sleep(20)
    [waiting] = [run for run in others if "one at a time" in (await run.status()).problem]
    await waiting.cancel()
    await asyncio.sleep(1)
    assert await waiting.status() == "cancelled"
