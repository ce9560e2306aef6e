"""Launches, questions and expiries that activate no actor, and what may go wrong meanwhile."""

import asyncio
import json
import random
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from orbit_lite import OrbitNode, Queue, actor, workflow
from orbit_lite.actors.calls.lifecycle import Lifecycle
from orbit_lite.actors.idempotency import keyed_id, with_launcher
from orbit_lite.actors.model.limits import LARGEST_RUN_VALUE
from orbit_lite.actors.queues import actor as queue_actor
from orbit_lite.actors.queues.batcher import Batcher
from orbit_lite.actors.store.journal import Journal
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    CommitRefused,
    InvocationFailed,
    OverloadedError,
    RunNotFound,
    SerializationError,
)
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest
from orbit_lite.model import json as strict_json
from orbit_lite.model.identifiers import _referred_once
from orbit_lite.model.records import UNCLAIMED, Change, ChangeSet
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

KEEP = 100
ran = []
JOB = AddressableReference.of("Job", "a")


async def note(name: str, seconds: float) -> str:
    ran.append(name)
    await asyncio.sleep(seconds)
    if name == "fails once" and ran.count(name) == 1:
        raise ValueError(name)
    return name


class Work:
    @workflow(queue=Queue("q", concurrency=1), keep=KEEP)
    async def run(self, name: str, seconds: float = 1) -> str:
        return await self.context.step("note", note, name, seconds)


@actor("Job")
class Job(Work):
    pass


@dataclass
class Count:
    value: int = 7


@actor("Counting")
class Counting(Work):
    state: Count

    async def add(self) -> int:
        self.state.value += 1
        self.context.deactivate()
        return self.state.value


@actor("Hooked")
class Hooked(Work):
    async def on_activate(self) -> None:
        pass


@pytest.fixture(autouse=True)
def activations(monkeypatch):
    """Let each wait count as long. Return how often each key was activated."""
    counts, make = Counter(), Lifecycle._make

    def counted(lifecycle, claimed):
        counts[lifecycle._cell.reference.key.value] += 1
        make(lifecycle, claimed)

    ran.clear()
    monkeypatch.setattr(Lifecycle, "_make", counted)
    monkeypatch.setattr(queue_actor, "_SHORT_DEPTH", 0)
    monkeypatch.setattr(queue_actor, "_SHORT_DEPTH_IF_FAST", 0)
    return counts


async def fill(node):
    """Keep the queue busy for 30 seconds."""
    for key in ("first", "second"):
        await node.launch(node.actor(Job, key).run, key, 15)
    await asyncio.sleep(0.1)


@asynccontextmanager
async def busy_node():
    async with MemoryNode(actors=[Job, Counting, Hooked]) as node:
        await fill(node)
        yield node


@pytest.mark.parametrize(("cls", "expected"), [(Job, [0, 1, 1, 1]), (Counting, [0, 1, 1, 1]), (Hooked, [1, 2, 3, 4])])
@virtual_time
async def test_only_the_run_itself_activates_an_actor_without_hooks(cls, expected, activations):
    async with busy_node() as node:
        run = await node.launch(node.actor(cls, "a").run, "a")
        await asyncio.sleep(25)
        counts = [activations["a"]]
        await asyncio.sleep(25)
        counts.append(activations["a"])
        assert (await run.status(), await run.result()) == ("completed", "a")
        counts.append(activations["a"])
        await node.restart()
        await asyncio.sleep(KEEP)
        assert [*counts, activations["a"]] == expected
        records = node.system._shared.records
        assert not await records.recorded(run.actor)
        assert ((await records.peek(run.actor)).epoch == UNCLAIMED) == (cls is not Counting)
        with pytest.raises(RunNotFound):
            await run.status()


@pytest.mark.slow
@virtual_time
async def test_the_caches_of_actors_do_not_grow_with_the_runs_that_wait(activations):
    async with busy_node() as node:
        for key in range(1_500):
            await node.launch(node.actor(Job, key).run, "a")
        assert len(activations) < 10
        assert _referred_once.cache_info().currsize < 1_100


@virtual_time
async def test_an_expiry_keeps_the_state_and_the_other_runs_and_refuses_late_commits():
    async with busy_node() as node:
        counting, records = node.actor(Counting, "a"), node.system._shared.records
        early = await node.launch(counting.run, "early")
        late = await node.launch(counting.run, "late", 50)
        await late.result()
        assert await counting.add() == 8
        life = await records.peek(late.actor)
        await asyncio.sleep(KEEP - 25)
        with pytest.raises(CommitRefused):  # it builds on a lost commit, whose version the expiry has taken
            await records.commit(ChangeSet([Change(late.actor, life.epoch, life.version + 1, life.version + 2, b"{}")]))
        with pytest.raises(RunNotFound):
            await early.status()
        assert (await late.result(), await counting.add()) == ("late", 9)


@pytest.mark.parametrize("attempt", [Attempt.FIRST, Attempt.IF_DURABLE])
@pytest.mark.parametrize("call_id", ["a-caller-xyz-5", "chosen"])
@pytest.mark.parametrize("pause", [0, KEEP + 50], ids=["at once", "after the actor's deletion"])
@virtual_time
async def test_a_launch_that_arrives_twice_runs_once(call_id, attempt, pause, activations):
    def send(attempt):
        request = InvocationRequest(JOB, "run$start", json.dumps([None, '["a"]']), call_id=call_id, attempt=attempt)
        return node.system.handle(request, source=None)

    async with busy_node() as node:
        answer = await send(Attempt.FIRST)
        assert not activations["a"]
        await asyncio.sleep(pause)
        await fill(node)
        assert await send(attempt) == answer
        await asyncio.sleep(KEEP)
    assert ran.count("a") == 1


@virtual_time
async def test_an_id_and_an_idempotency_key_lead_to_their_run(activations):
    async with busy_node() as node:

        async def launch_both():
            by_id = await node.launch(node.actor(Job, "a").run, "a", id="once")
            return by_id.id, (await node.launch(node.actor(Job, "b", idempotency_key="k").run, "b")).id

        ids = await launch_both()
        assert activations["a"] + activations["b"] == 0
        assert await launch_both() == ids
        await asyncio.sleep(50)
    assert ran[2:] == ["a", "b"]


@virtual_time
async def test_launches_on_one_new_actor_keep_their_order():
    async with busy_node() as node:
        await asyncio.gather(*(node.launch(node.actor(Job, "a").run, name) for name in "abcde"))
        await asyncio.sleep(50)
    assert ran[2:] == [*"abcde"]


@virtual_time
async def test_wrong_arguments_are_refused_and_save_nothing():
    async with busy_node() as node:
        with pytest.raises(InvocationFailed, match="name"):
            await node.system.invoke(JOB, "run$start", [None, "[1]"])
        assert not [run async for run in node.runs(node.actor(Job, "a").run)]


@virtual_time
async def test_a_run_whose_ticket_is_lost_keeps_its_priority(monkeypatch, activations):
    async with busy_node() as node:
        with monkeypatch.context() as patch:
            patch.setattr(Batcher, "notify", lambda *_: asyncio.Future())
            await node.launch(node.actor(Job, "a").run, "urgent", priority=1)
        assert not activations["a"]
        await asyncio.sleep(50)
    assert ran == ["first", "urgent", "second"]


@virtual_time
async def test_a_question_is_not_answered_from_a_record_that_has_changed(monkeypatch):
    """A member that lags reads such a record."""
    read = Journal.read

    async def retry_first(journal, questions, *, is_fresh=False):
        if is_fresh:
            monkeypatch.setattr(Journal, "read", read)
            await run.retry()
        return await read(journal, questions, is_fresh=is_fresh)

    async with busy_node() as node:
        run = await node.launch(node.actor(Job, "a").run, "fails once")
        await asyncio.sleep(50)
        assert await run.status() == "failed"
        monkeypatch.setattr(Journal, "read", retry_first)
        assert await run.result() == "fails once"


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_each_launch_has_one_run_under_kills_and_partitions(seed, activations):
    cluster, chance, keys = MemoryCluster(actors=[Job], seed=seed), random.Random(seed), [*map(str, range(40))]

    async def disturb(name):
        await asyncio.sleep(chance.uniform(0, 0.03))
        is_kill = chance.random() < 0.5
        (cluster.kill if is_kill else cluster.isolate)(name)
        await asyncio.sleep(chance.uniform(0, 8))
        cluster.restart(name) if is_kill else cluster.heal()

    async def launch(key):
        await asyncio.sleep(chance.uniform(0, 0.03))
        return await cluster.launch(cluster.actor(Job, key).run, key, 0.1)

    async def scene():
        await fill(cluster)
        runs = await asyncio.gather(*map(launch, keys[:10]))
        for at in (10, 20, 30):
            _, *more = await asyncio.gather(disturb(f"n{at // 10}"), *map(launch, keys[at : at + 10]))
            runs += more
        assert any(not activations[key] for key in keys)
        assert [await run.result(KEEP) for run in runs] == keys
        assert sorted([run.actor.key.value async for run in cluster.runs(Job.run)]) == sorted(
            [*keys, "first", "second"]
        )
        await asyncio.sleep(KEEP - 2)
        await disturb("n1")
        await asyncio.sleep(30)
        assert not [run async for run in cluster.runs(Job.run)]

    cluster.play(scene())


@pytest.mark.slow
async def test_postgresql_needs_one_activation_for_a_run_too(database_url, activations):
    @actor("Brief")
    class Brief:
        @workflow(queue=Queue("q", concurrency=1), keep=5)
        async def run(self, waits: bool) -> int:
            return await self.context.wait("never") if waits else 7

    async def is_long():
        return node.actors._workflows.engine.batcher.long_queues

    async def has_run():
        return activations["a"] and node.actors.view(run.actor) is None

    async def is_deleted():
        return (await node.actors._shared.records.peek(run.actor)).epoch == UNCLAIMED

    async with OrbitNode(port=0, bind="127.0.0.1", state=database_url, actors=[Brief]) as node:
        ahead = [await node.launch(node.actor(Brief, key).run, True) for key in (1, 2)]
        await until(is_long, every=0.05)
        run = await node.launch(node.actor(Brief, "a").run, False)
        assert not activations["a"]
        for other in ahead:
            await other.terminate()
        await until(has_run, every=0.05)
        assert await run.result() == 7
        await until(is_deleted, every=0.05)
        assert (activations["a"], await node.actors._shared.records.recorded(run.actor)) == (1, [])


#: Parsed, this would take more than `call_memory_bytes`.
EMPTY_OBJECTS = f"[[{'{},' * 1_300_000}0]]"


@pytest.fixture
def parsed(monkeypatch):
    """Return a list that gets the length of each JSON text that is parsed."""
    lengths = [0]

    def noting(parse):
        return lambda text, *more, **options: lengths.append(len(text)) or parse(text, *more, **options)

    monkeypatch.setattr(json, "loads", noting(json.loads))
    monkeypatch.setattr(strict_json, "_scan", noting(strict_json._scan))
    return lengths


@pytest.mark.parametrize("type_name", ["Job", "Retired"])
@pytest.mark.parametrize("method", ["run", "run$start", "run$status"])
@pytest.mark.parametrize("call_id", ["", keyed_id("key", "", "[]")], ids=["plain", "keyed"])
@virtual_time
async def test_huge_arguments_are_refused_before_anything_parses_them(type_name, method, call_id, parsed):
    async with busy_node() as node:
        request = InvocationRequest(AddressableReference.of(type_name, "a"), method, EMPTY_OBJECTS, call_id=call_id)
        with pytest.raises((OverloadedError, SerializationError) if type_name == "Job" else AddressableNotFound):
            await node.system.handle(request, source=None)
    assert max(parsed) < len(EMPTY_OBJECTS)


def test_a_caller_with_own_runs_may_send_the_largest_arguments_and_no_huge_ones(parsed):
    with pytest.raises(SerializationError, match="too many for a request about a run"):
        with_launcher(InvocationRequest(JOB, "run$start", EMPTY_OBJECTS), "ann")
    assert max(parsed) == 0
    largest = json.dumps(["é" * (LARGEST_RUN_VALUE // 2 - 2)], ensure_ascii=False)
    named = with_launcher(InvocationRequest(JOB, "run$start", json.dumps(["id", largest])), "ann")
    assert json.loads(named.arguments) == [["id", "ann"], largest]


@pytest.mark.parametrize("has_saved_actor", [False, True])
@virtual_time
async def test_a_launch_saves_no_state_before_the_layout_of_its_class(has_saved_actor):
    @dataclass
    class Total:
        total: int = 0

    @actor("Counting")
    class Renamed(Work):
        state: Total

    async with MemoryNode(actors=[Job, Counting]) as node:
        if has_saved_actor:
            await node.actor(Counting, "a").add()
            await node.restart(actors=[Job, Renamed])
            await fill(node)
            with pytest.raises(ClusterError, match=r"removes `state\.value`"):
                await node.launch(node.actor(Renamed, "b").run, "b")
        else:
            await fill(node)
            await node.launch(node.actor(Counting, "a").run, "a")
            await node.restart(actors=[Job, Renamed])
            with pytest.raises(ClusterError, match=r"removes `state\.value`"):
                await node.launch(node.actor(Renamed, "a").run, "b")
