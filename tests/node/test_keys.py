"""On every store, keys and call ids belong to one actor, and a key with its step's key lasts a day."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import pytest

from orbit_lite import (
    ActorContext,
    BlockingClient,
    InvocationFailed,
    Jobs,
    OrbitClient,
    OrbitNode,
    actor,
    read_only,
    step_key,
    workflow,
)
from orbit_lite.actors.store.machine import ACTORS
from orbit_lite.rpc import Channel
from orbit_proto.orbit import lite

HOUR = 3_600_000
#: The running node.
NODES = []
jobs = Jobs("keys")


@dataclass
class Count:
    value: int = 0


@actor("Counter")
class Counter:
    state: Count
    context: ActorContext

    async def add(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value

    async def pass_on(self, other: str) -> int:
        return await self.context.actor(Counter, other).add(1)

    async def close(self) -> None:
        del self.state

    @workflow
    async def add_slowly(self, amount: int) -> None:
        await self.context.step("add", self.add, amount)

    @read_only
    async def value(self) -> int:
        return self.state.value


@actor("Order")
class Order:
    state: Count
    context: ActorContext

    async def ship(self) -> int:
        self.state.value = await self.context.actor(Counter, "office").pass_on("invoices")
        return self.state.value

    async def reward(self) -> None:
        amount = len(str(self.context.reference))
        await self.context.launch(self.context.actor(Counter, "rewards").add_slowly, amount, id="reward")


async def pay(access):
    await access.actor(Counter, "call", idempotency_key=f"pay {step_key()} ann").add(1)
    await access.actor("Counter", "by name").invoke("add", 1, idempotency_key=step_key())
    run = await access.launch(access.actor(Counter, "launch", idempotency_key=step_key()).add_slowly, 1)
    await run.result()
    await access.actor("Counter", "workflow").invoke("add_slowly", 1, idempotency_key=step_key())
    await access.actor(Counter, "other key", idempotency_key="pay ann").add(1)
    raise ValueError("paid")


@jobs.job
async def by_node(_url: str) -> None:
    await pay(NODES[0])


@jobs.job
async def by_client(url: str) -> None:
    async with OrbitClient(url) as client:
        await pay(client)


def pay_blocking(url: str) -> None:
    with BlockingClient(url) as client:
        client.actor(Counter, "call", idempotency_key=f"pay {step_key()} ann").add(1)
        client.actor("Counter", "by name").invoke("add", 1, idempotency_key=step_key())
        client.launch(client.actor(Counter, "launch", idempotency_key=step_key()).add_slowly, 1).result()
        client.actor("Counter", "workflow").invoke("add_slowly", 1, idempotency_key=step_key())
        client.actor(Counter, "other key", idempotency_key="pay ann").add(1)
    raise ValueError("paid")


@jobs.job
def by_blocking_client(url: str) -> None:
    pay_blocking(url)


@jobs.job(subprocess=True)
def in_worker(url: str) -> None:
    pay_blocking(url)


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def start(request, tmp_path, reserve_port, monkeypatch):
    """Return a function that runs the node. Each run has the same data and port."""
    monkeypatch.syspath_prepend(request.path.parent)
    place = {} if request.param == "Raft" else {"state": request.getfixturevalue("database_url")}
    new_node = partial(OrbitNode, port=reserve_port(), data_dir=tmp_path, actors=[Counter, Order, jobs], **place)

    @asynccontextmanager
    async def start(**options):
        async with new_node(**options) as node:
            NODES[:] = [node]
            yield node
        NODES.clear()

    return start


async def let_pass(node, ms):
    """Move the clock by which the store forgets results."""
    if (store := node.actors._shared.database) is not None:
        database = store.database
        await database.reader.attempt(f"UPDATE $schema.store SET clock_ms = clock_ms + {ms} RETURNING 1")
        await database.read_clock()
    else:
        records = node._wiring.raft.records
        entry = lite.RecordsEntry(now_ms=records.state.head.now_ms + ms)
        await node._wiring.raft.consensus.propose(ACTORS, bytes(entry))


async def test_one_key_on_several_actors_skips_none_of_their_calls_and_repeats_none(start):
    async with start() as node, OrbitClient(node.url) as client:
        for access in (client, node):
            orders = [access.actor(Order, name, idempotency_key="request") for name in ("ann", "bob", "cem")]
            assert [await order.ship() for order in orders] == [1, 2, 3]


async def test_so_it_is_with_one_call_id(start):
    async with start() as node, Channel("127.0.0.1", node.port) as channel:
        for attempt in (lite.Attempt.FIRST, lite.Attempt.IF_DURABLE):
            requests = [
                lite.InvokeRequest(type="Order", key=name, method="ship", call_id="request", attempt=attempt)
                for name in ("ann", "bob")
            ]
            assert [(await lite.ActorsStub(channel).invoke(request)).value for request in requests] == ["1", "2"]


async def test_another_actors_launch_under_the_same_key_is_no_repeat(start):
    async with start() as node:
        await node.actor(Order, "ann", idempotency_key="request").reward()
        with pytest.raises(InvocationFailed, match="launched with other arguments"):
            await node.actor(Order, "robert", idempotency_key="request").reward()


async def counts_after(run, node):
    """Wait until a job has paid, and return how often each of its calls has counted."""
    with pytest.raises(InvocationFailed, match="ValueError"):
        await run.result()
    return [await node.actor(Counter, name).value() for name in ("call", "by name", "launch", "workflow", "other key")]


@pytest.mark.slow
@pytest.mark.parametrize(
    "job", [by_node, by_client, by_blocking_client, in_worker], ids=["node", "client", "blocking", "worker"]
)
async def test_a_jobs_key_with_its_step_key_outlasts_a_day_and_a_restart_and_another_key_does_not(start, job):
    async with start() as node:
        assert await counts_after(await job.using(id="may").launch(node.url), node) == [1, 1, 1, 1, 1]
        await let_pass(node, 24 * HOUR)
    async with start() as node:
        run = job.get_run("may")
        await run.retry()
        assert await counts_after(run, node) == [1, 1, 1, 1, 2]
        await let_pass(node, 7 * HOUR)
        await run.retry()
        assert (await counts_after(run, node))[:2] == [2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("job", [by_node, by_client], ids=["node", "client"])
async def test_so_it_is_if_another_node_has_the_actors(tmp_path, job):
    async with (
        OrbitNode(port=0, data_dir=tmp_path / "a", new_cluster=True, actors=[jobs]) as node,
        OrbitNode(port=0, data_dir=tmp_path / "b", join=[node.url], actors=[Counter]),
    ):
        NODES[:] = [node]
        run = await job.launch(node.url)
        assert await counts_after(run, node) == [1, 1, 1, 1, 1]
        await let_pass(node, 24 * HOUR)
        await run.retry()
        assert await counts_after(run, node) == [1, 1, 1, 1, 2]
        NODES.clear()


@pytest.mark.slow
async def test_a_result_that_lasts_a_day_is_erased_with_its_actor_and_its_call_does_not_run_again(tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Counter, jobs]) as node:
        run = await by_client.launch(node.url)
        await counts_after(run, node)
        await node.actor(Counter, "call").close()
        await let_pass(node, HOUR)
        assert await node._wiring.raft._eraser.erase_now() == ""
        await run.retry()
        with pytest.raises(InvocationFailed, match="has taken effect, but its result was erased"):
            await run.result()
        assert await node.actor(Counter, "call").value() == 0
