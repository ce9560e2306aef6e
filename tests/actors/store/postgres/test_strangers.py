"""Nodes that share a schema and do not know each other take no running step from each other."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from uuid import uuid4

import pytest

from orbit_lite import ActorContext, Jobs, OrbitNode, Queue, WorkflowCancelled, actor, read_only, workflow
from orbit_lite.errors import ClusterError, CommitRefused, Executed, TimeoutError
from orbit_lite.model import AddressableReference, TransactionId
from orbit_lite.model.messages import PREPARE
from orbit_lite.rpc import Channel
from orbit_lite.testing.postgres import LocalPostgres
from orbit_lite.transactions.entries import Close, encode
from orbit_lite.transactions.participant import branch_name
from orbit_proto.orbit import lite
from tests.actors.store.postgres.faults import Link, hurry
from tests.helpers.pgbouncer import pooling
from tests.helpers.waiting import until

begun: Counter[str] = Counter()
ended: set[str] = set()
line = Queue("line", concurrency=1)


@pytest.fixture(autouse=True)
def _new_world(monkeypatch: pytest.MonkeyPatch) -> None:
    hurry(monkeypatch)
    # A node connects again after the other one has upgraded the schema, and its read or commit must outlast that.
    monkeypatch.setattr("orbit_lite.actors.store.postgres.store._READ_PATIENCE", 10)
    monkeypatch.setattr("orbit_lite.actors.store.journal._PATIENCE", 10)
    begun.clear()
    ended.clear()


async def work(name: str) -> str:
    begun[name] += 1
    await until(lambda: name in ended)
    return name


@dataclass
class Notes:
    count: int = 0


@dataclass
class Tagged(Notes):
    tag: str = field(default_factory=lambda: uuid4().hex)


@actor("Errand")
class Errand:
    state: Notes
    context: ActorContext

    async def note(self) -> int:
        self.state.count += 1
        return self.state.count

    async def count(self) -> int:
        return self.state.count

    @read_only
    async def peek(self) -> int:
        return self.state.count

    async def work(self, name: str) -> str:
        self.state.count += 1
        return await work(name)

    async def promise(self, name: str) -> None:
        self.context.later("work", name, after=0.1)

    @workflow
    async def outside(self, name: str) -> str:
        return await self.context.step("work", work, name)

    @workflow
    async def method(self, name: str) -> str:
        return await self.context.step("work", self.work, name)

    @workflow(queue=line)
    async def queued(self, name: str) -> str:
        await asyncio.sleep(1.1)  # so long that the run leaves memory
        return await self.context.step("work", work, name)


@actor("Bell")
class Bell:
    context: ActorContext

    async def ring(self, name: str) -> None:
        begun[name] += 1
        await asyncio.sleep(0.3)

    @workflow(every="1s")
    async def chime(self, due: datetime) -> None:
        await self.context.step("ring", self.ring, due.isoformat())


def node_with(state: str, *actors: type, **settings: object) -> OrbitNode:
    return OrbitNode(port=0, state=state, actors=actors or [Errand], **settings)


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    return [text for text in warnings if "--directory" in text]


async def recoveries(node: OrbitNode, count: int) -> None:
    """Wait until a node has written so many entries. Runs whose steps wait write only their recoveries."""
    store = node._wiring.storage.store
    enough = store.writes + count
    await until(lambda: store.writes >= enough)


async def note_beside_run(node: OrbitNode, key: str) -> int:
    """Write to an actor whose run is on a stranger. That run writes too, and the write that loses is refused."""
    for _ in range(5):
        with suppress(CommitRefused):
            return await node.actor(Errand, key).note()
    return await node.actor(Errand, key).note()


@pytest.fixture
async def pair(database_url: str, caplog: pytest.LogCaptureFixture) -> AsyncIterator[tuple[OrbitNode, OrbitNode]]:
    async with node_with(database_url) as old, node_with(database_url) as new:
        await until(lambda: len(warnings_in(caplog)) == 2)
        yield old, new


@pytest.mark.slow
@pytest.mark.gate
async def test_no_call_answers_from_a_state_that_a_stranger_has_changed(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = (node.actor(Errand, "a") for node in pair)
    count = 0
    for read in new.peek, new.count, new.peek:
        count += 2
        assert (await new.note(), await old.note(), await read()) == (count - 1, count, count)
    assert await old.note() == count + 1
    assert await asyncio.gather(*(new.note() for _ in range(20))) == list(range(count + 2, count + 22))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["alone", "raft", "shards"])
async def test_a_stranger_that_only_comes_to_write_is_noticed(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    def settings(name: str) -> dict[str, object]:
        raft = {"data_dir": tmp_path / name, "new_cluster": True}
        return {"alone": {}, "raft": raft, "shards": {"shards": 2, "shard_carrier": "thread"}}[kind]

    monkeypatch.undo()  # nodes look for each other at their usual pace
    async with node_with(database_url, **settings("old")) as old:
        assert [await old.actor(Errand, key).note() for key in range(8)] == [1] * 8
        async with node_with(database_url, **settings("new")) as new:
            for key in range(8):
                assert await new.actor(Errand, key).note() == 2
            assert [await old.actor(Errand, key).peek() for key in range(4)] == [2] * 4
        await until(lambda: old._wiring.storage.store.sole_period)
        assert [await old.actor(Errand, key).peek() for key in range(4, 8)] == [2] * 4


@pytest.mark.slow
async def test_reads_do_not_take_an_actor_from_a_strangers_running_method(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = (node.actor(Errand, "a") for node in pair)
    await new.note()
    working = asyncio.create_task(old.work("a"))
    await until(lambda: begun)
    assert [await new.peek() for _ in range(3)] == [1] * 3
    ended.add("a")
    await working
    assert (await new.peek(), begun) == (2, {"a": 1})


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["alone", "raft", "shards"])
async def test_reads_fail_no_write_of_a_stranger_and_see_each(database_url: str, tmp_path: Path, kind: str) -> None:
    raft = {"data_dir": tmp_path, "new_cluster": True}
    settings = {"alone": {}, "raft": raft, "shards": {"shards": 2, "shard_carrier": "thread"}}[kind]
    async with node_with(database_url) as old, node_with(database_url, **settings) as new:
        await new.actor(Errand, "other").note()  # it has seen the stranger
        for key in "abcd":
            writer, reader = old.actor(Errand, key), new.actor(Errand, key)
            await writer.note()
            for count in range(1, 4):  # the first read activates the actor, and the others find it changed
                working = asyncio.create_task(writer.work(name := f"{key} {count}"))
                await until(lambda: begun[name])
                assert await asyncio.gather(*(reader.peek() for _ in range(3))) == [count] * 3
                ended.add(name)
                await working
            # A write that arrives together with a read takes the actor over.
            assert await asyncio.gather(reader.peek(), reader.note(), reader.peek()) == [4, 5, 5]
            assert await writer.note() == 6


@pytest.mark.slow
async def test_a_read_takes_the_actor_over_if_its_activation_may_write(database_url: str) -> None:
    @actor("Errand")
    class WithDefault(Errand):
        state: Tagged

        @read_only
        async def tag(self) -> str:
            return self.state.tag

    @actor("Guest")
    class Guest(Errand):
        async def on_activate(self) -> None:
            self.state.count += 1

    async with node_with(database_url, Errand, Guest) as old:
        await asyncio.gather(old.actor(Errand, "a").note(), old.actor(Guest, "a").note())
        async with node_with(database_url, WithDefault, Guest) as new:
            assert await new.actor(Guest, "a").peek() == 3
            tag = await new.actor(WithDefault, "a").tag()
            assert await old.actor(Errand, "a").note() == 2
            assert await new.actor(WithDefault, "a").tag() == tag


@pytest.mark.slow
async def test_a_run_and_a_transaction_follow_a_read_beside_a_stranger(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = pair
    ended.add("a")
    for key in "run", "transaction":
        await old.actor(Errand, key).note()
        assert await new.actor(Errand, key).peek() == 1
    assert await (await new.launch(new.actor(Errand, "run").method, "a")).result() == "a"
    assert await new.transact(new.actor(Errand, "transaction").note) == 2
    assert (await old.actor(Errand, "run").peek(), begun) == (2, {"a": 1})


@pytest.mark.slow
async def test_a_subscriber_sees_a_strangers_change(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = pair
    await new.actor(Errand, "a").note()
    async with asyncio.timeout(45), new.watch(new.actor(Errand, "a").peek) as counts:
        assert await anext(counts) == 1
        await old.actor(Errand, "a").note()
        assert await anext(counts) == 2


@pytest.mark.slow
async def test_a_call_beside_a_stranger_ends_by_its_timeout_in_an_outage(database_url: str) -> None:
    async with Link(database_url) as link, node_with(database_url), node_with(link.url) as node:
        await node.actor(Errand, "a").note()
        link.cut()
        with pytest.raises(TimeoutError) as timeout:
            await node.actor(Errand, "a", timeout=0.5).peek()
        assert timeout.value.executed is Executed.NO
        link.mend()
        assert await node.actor(Errand, "a").peek() == 1


async def test_a_lone_node_reads_from_memory(database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with node_with(database_url) as node:
        await node.actor(Errand, "a").note()
        monkeypatch.setattr(node._wiring.storage.store, "_pages", None)
        assert await node.actor(Errand, "a").peek() == 1


@pytest.mark.slow
@pytest.mark.parametrize("outcome", ["commit", "operator"])
async def test_a_change_that_a_stranger_has_prepared_outlasts_that_node(
    database_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, outcome: str
) -> None:
    def bank(name: str) -> OrbitNode:
        return node_with(database_url, node_id=name, data_dir=tmp_path / name, new_cluster=True)

    async def assert_waits(node: OrbitNode) -> None:
        with pytest.raises(TimeoutError):
            await node.actor(Errand, "a", timeout=1).count()

    errand = AddressableReference.of("Errand", "a")
    async with bank("old") as old, bank("new") as new:
        await new.actor(Errand, "b").note()
        await old.actor(Errand, "a").note()
        await old.actors.invoke(errand, PREPARE, ["branch", [["note", None]]])
        await assert_waits(new)
        await old.stop()
        await until(lambda: new._wiring.storage.store.sole_period)
        await assert_waits(new)
        await until(lambda: "Start that node again" in caplog.text)
        if outcome == "commit":
            async with bank("old") as again:
                await again.actor(Errand, "b").note()
                await again._wiring.records.release(errand, "branch", is_commit=True)
        else:
            async with Channel.from_url(new.url) as channel:
                request = lite.SetStateRequest("Errand:s:a", '{"count": 2}')
                with pytest.raises(ClusterError, match="waits for a transaction"):
                    await lite.RepairStub(channel).set_state(request)
                request.replace = True
                await lite.RepairStub(channel).set_state(request)
        assert await new.actor(Errand, "a").count() == 2


async def test_a_change_that_was_prepared_after_its_own_transaction_is_dropped(
    database_url: str, tmp_path: Path
) -> None:
    errand = AddressableReference.of("Errand", "a")
    async with node_with(database_url, data_dir=tmp_path, new_cluster=True) as node:
        await node.actor(Errand, "a").note()
        transaction = TransactionId.new(node.node_id)
        node._wiring.raft.decisions.apply(0, encode(Close(transaction, errand, is_commit=False)))
        await node.actors.invoke(errand, PREPARE, [branch_name(transaction.id, errand), [["note", None]]])
        assert await node.actor(Errand, "a").count() == 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["lone nodes", "clusters", "pooler"])
async def test_each_keeps_its_steps_and_both_warn(
    database_url: str, postgres: LocalPostgres, tmp_path: Path, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    async with AsyncExitStack() as stack:
        url = stack.enter_context(pooling(postgres)).url("several") if way == "pooler" else database_url
        folders = [tmp_path / name if way == "clusters" else None for name in "ab"]
        nodes = [await stack.enter_async_context(node_with(url, data_dir=folder)) for folder in folders]
        runs = {}
        for number, node in enumerate(nodes):
            for kind in ("outside", "method"):
                name = f"{kind} {number}"
                run = await node.launch(getattr(node.actor(Errand, name), kind), name)
                await until(lambda name=name: begun[name])
                other = nodes[1 - number]
                runs[name] = other.get_run(getattr(other.actor(Errand, name), kind), run.id)
                assert await runs[name].status() == "running"
        results = asyncio.gather(*(run.result() for run in runs.values()))
        await asyncio.gather(*(recoveries(node, 4) for node in nodes))
        ended.update(runs)
        assert await results == list(runs)
        assert begun == dict.fromkeys(runs, 1)
        await until(lambda: len(warnings_in(caplog)) == 2)
        assert [any(node.url in text for text in warnings_in(caplog)) for node in nodes] == [True, True]


@pytest.mark.slow
async def test_a_call_passes_a_strangers_outside_step(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = pair
    run = await old.launch(old.actor(Errand, "a").outside, "a")
    await until(lambda: begun)
    assert await note_beside_run(new, "a") == 1
    await recoveries(old, 3)
    ended.add("a")
    assert (await run.result(), begun) == ("a", {"a": 1})


@pytest.mark.slow
async def test_a_call_waits_for_a_strangers_method_step(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = pair
    run = await old.launch(old.actor(Errand, "a").method, "a")
    await until(lambda: begun)
    note = asyncio.ensure_future(new.actor(Errand, "a").note())
    await until(new.actors.count)
    await new.actor(Errand, "b").note()
    ended.add("a")
    assert (await note, await run.result(), begun) == (2, "a", {"a": 1})


@pytest.mark.slow
async def test_a_cancellation_reaches_a_strangers_run(pair: tuple[OrbitNode, OrbitNode]) -> None:
    old, new = pair
    run = await old.launch(old.actor(Errand, "a").outside, "a")
    await until(lambda: begun)
    await new.get_run(new.actor(Errand, "a").outside, run.id).cancel()
    with pytest.raises(WorkflowCancelled):
        await run.result()
    assert begun == {"a": 1}


@pytest.mark.slow
async def test_queues_sleeps_and_later_calls_of_both_go_on(pair: tuple[OrbitNode, OrbitNode]) -> None:
    ended.update(["0", "1", "later 0", "later 1"])
    runs = []
    for number, node in enumerate(pair):
        runs.append(await node.launch(node.actor(Errand, number).queued, str(number)))
        await node.actor(Errand, f"later {number}").promise(f"later {number}")
    assert [await run.result() for run in runs] == ["0", "1"]
    assert begun == dict.fromkeys(["0", "1", "later 0", "later 1"], 1)


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("is_due_meanwhile", [False, True])
async def test_a_call_is_made_by_a_node_that_hosts_its_type(
    database_url: str, replicas: int, is_due_meanwhile: bool
) -> None:
    """The oldest node is another service. While it is alone, it tries the due calls, and so becomes their owner."""
    shop = Jobs("shop")

    @shop.job
    async def remind() -> None:
        begun["remind"] += 1

    @actor("Cart")
    class Cart:
        state: Notes
        context: ActorContext

        async def leave(self, seconds: float) -> None:
            self.context.later("forget", after=seconds)

        async def forget(self) -> None:
            begun["forget"] += 1

    async with node_with(database_url, Errand) as blog, AsyncExitStack() as stack:
        await blog.actor(Errand, "a").note()
        async with node_with(database_url, Cart, shop) as node:
            await node.actor(Cart, "a").leave(1 if is_due_meanwhile else 4)
            await remind.using(after=1 if is_due_meanwhile else 4).launch()
        if is_due_meanwhile:
            await recoveries(blog, 2)
        for _ in range(replicas):
            await stack.enter_async_context(node_with(database_url, Cart, shop))
        await until(lambda: len(begun) == 2)
    assert begun == {"forget": 1, "remind": 1}


@pytest.mark.slow
async def test_a_schedule_fires_once_and_passes_to_the_node_that_stays(database_url: str) -> None:
    async with node_with(database_url, Bell) as old, node_with(database_url, Bell) as new:
        await until(lambda: len(begun) >= 2)
        assert not new.actors.count()
        await old.drain(40)
        await until(lambda: len(begun) >= 4)
        assert set(begun.values()) == {1}


@pytest.mark.slow
async def test_a_node_that_drains_ends_its_step_and_hands_its_other_work_over(database_url: str) -> None:
    async with node_with(database_url) as old, node_with(database_url) as new:
        run = await old.launch(old.actor(Errand, "a").outside, "a")
        await until(lambda: begun)
        ended.add("later")
        await old.actor(Errand, "b").promise("later")
        leaving = asyncio.create_task(old.drain(40))
        await until(lambda: begun["later"])
        assert await note_beside_run(new, "a") == 1
        ended.add("a")
        await leaving
        assert await new.get_run(new.actor(Errand, "a").outside, run.id).result() == "a"
        assert begun["a"] == 1


@pytest.mark.slow
@pytest.mark.crash
async def test_the_work_of_a_silent_node_is_taken_up_once_and_without_a_warning(
    database_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with Link(database_url) as link, node_with(link.url) as old:
        run = await old.launch(old.actor(Errand, "a").outside, "a")
        await until(lambda: begun)
        link.cut()
        async with node_with(database_url) as new:
            await until(lambda: begun["a"] == 2)
            assert not warnings_in(caplog)
            link.mend()
            await until(lambda: not old.actors.in_flight)  # it has given up its step
            ended.add("a")
            assert await new.get_run(new.actor(Errand, "a").outside, run.id).result() == "a"
            assert begun == {"a": 2}


@pytest.mark.slow
@pytest.mark.parametrize("directory", ["raft", "postgresql"])
async def test_members_are_no_strangers(
    database_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, directory: str
) -> None:
    async with AsyncExitStack() as stack:
        nodes = []
        for name in "ab":
            raft = {"data_dir": tmp_path / name, "join": [node.url for node in nodes]}
            settings = raft if directory == "raft" else {"directory": database_url, "failover_timeout": 2}
            nodes.append(await stack.enter_async_context(node_with(database_url, node_id=name, **settings)))
        presences = [node._wiring.storage.store.presence for node in nodes]
        await until(lambda: all(len(presence.members) == 2 for presence in presences))
        assert not warnings_in(caplog)


async def test_an_idle_node_sends_one_statement_for_each_probe(
    database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Link(database_url) as link, node_with(link.url) as node:
        upkeep = node._wiring.storage._upkeep
        look = upkeep.look
        executed = []

        async def count() -> None:
            executed.append(link.executed)
            await look()

        monkeypatch.setattr(upkeep, "look", count)
        await until(lambda: len(executed) > 5 and executed[-1] - executed[-6] == 5 * 2)  # each with its settings
