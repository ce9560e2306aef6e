"""Once means once: whoever else calls, across retries, and under idempotency keys."""

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import pytest

from orbit_lite import IdempotencyKeyReused, InvocationFailed, OrbitNode, actor, step_key
from orbit_lite.actors.runs.reading import saved_run, saved_steps
from orbit_lite.actors.store.journal import Journal
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


def slow_charge(node, then=None):
    """Return a workflow whose step takes two seconds in another actor, and the keys that this has seen."""
    keys = []

    async def charge(me):
        keys.append(step_key())
        await asyncio.sleep(2)
        if then:
            await me.context.actor(node.Job, then).notes()
        return await me.note("charged")

    async def flow(me, other="2"):
        return await me.context.step("charge", me.context.actor(node.Job, other).call, "charge")

    node.script(charge)
    return flow, keys


@pytest.mark.parametrize("then", [None, "1"], ids=["alone", "calls back"])
@pytest.mark.parametrize("rival", ["call", "older transaction"])
@virtual_time
async def test_a_called_method_runs_once_whoever_waits_for_both_actors(cluster, rival, then):
    async def look(me):
        await asyncio.sleep(1)
        await me.context.actor(cluster.Job, "2").notes()

    async def transaction():
        await asyncio.sleep(0.5)
        await cluster.call(look)

    flow, keys = slow_charge(cluster, then)
    await cluster.job.notes()
    other = asyncio.create_task(transaction() if rival == "call" else cluster.transact(transaction))
    await asyncio.sleep(0.1)
    assert (await cluster.run(flow), len(keys)) == (1, 1)
    [error] = await asyncio.gather(other, return_exceptions=True)
    assert "DeadlockError" in str(error) if then and rival == "call" else error is None


@virtual_time
async def test_two_runs_call_each_others_actors(cluster):
    flow, keys = slow_charge(cluster)
    runs = [cluster.actor(cluster.Job, own).flow(cluster.script(flow), other) for own, other in ("12", "21")]
    assert (await asyncio.gather(*runs), len(keys)) == ([1, 1], 2)


@pytest.mark.parametrize("is_cancelled", [False, True])
@virtual_time
async def test_a_call_that_its_run_has_not_saved_outlasts_a_long_outage(node, is_cancelled):
    flow, keys = slow_charge(node)
    run = await node.start(flow)
    await asyncio.sleep(1)
    busy = asyncio.create_task(node.call(lambda _: asyncio.sleep(20)))
    await asyncio.sleep(2)
    assert await node.actor(node.Job, "2", timeout=1).notes() == ["charged"]
    await node._stop()
    await asyncio.gather(busy, asyncio.sleep(3 * 86_400), return_exceptions=True)
    await node.restart()
    if is_cancelled:
        await run.cancel()
    assert (await run.result(), len(keys)) == (1, 1)
    assert [one.call.name for one in await node.records.recorded(node.job._reference)] == [f"workflow {run.id}"]


@virtual_time
async def test_a_run_that_is_terminated_while_its_actor_is_busy_keeps_the_row_of_its_call(node):
    flow, keys = slow_charge(node)
    run = await node.start(flow)
    await asyncio.sleep(1)
    busy = asyncio.create_task(node.call(lambda _: asyncio.sleep(10)))
    await asyncio.sleep(3)
    await run.terminate()
    await asyncio.gather(busy, asyncio.sleep(20))
    saved = await saved_run(node.records, run.actor, run.id)
    assert [row.status async for row in saved_steps(node.records, run.actor, saved)] == ["completed"]
    assert (saved.status, len(keys)) == ("cancelled", 1)


@virtual_time
async def test_calls_that_end_while_their_actor_is_busy_clean_up_after_a_siblings_failure(node):
    async def fail():
        await asyncio.sleep(3)
        raise OSError

    async def branch(me, seconds):
        try:
            await me.context.step("call", me.context.actor(node.Account, str(seconds)).add, 1, seconds)
        finally:
            await me.context.step("clean", cleaned.append, seconds)

    async def flow(me):
        async with asyncio.TaskGroup() as group:
            group.create_task(branch(me, 2))
            group.create_task(branch(me, 5))
            group.create_task(me.context.step("fail", fail))

    cleaned = []
    run = await node.start(flow)
    await asyncio.sleep(1)
    await node.call(lambda _: asyncio.sleep(10))
    await asyncio.sleep(60)
    assert (await run.status(), sorted(cleaned)) == ("failed", [2, 5])


@pytest.mark.parametrize("store", ["memory", *(pytest.param(one, marks=pytest.mark.slow) for one in ("raft", "pg"))])
def test_calls_run_once_while_transactions_keep_changing_the_own_actor(node, store, request, tmp_path):
    keys = []

    async def charge(me):
        keys.append(step_key())
        return await me.note("charged")

    async def flow(me):
        return [await me.context.step("c", me.context.actor(node.Job, "2").call, "charge") for _ in range(20)]

    async def main():
        async with OrbitNode(port=0, state=state, data_dir=tmp_path if store == "raft" else None) as real:
            real.register(node.Job, scripts={"charge": charge, "flow": flow})
            run = asyncio.create_task(real.actor(node.Job, "1").flow("flow"))
            while not run.done():
                await asyncio.gather(*(real.transact(real.actor(node.Job, "1").note, "") for _ in range(3)))
            assert (await run, len(keys)) == ([*range(1, 21)], 20)

    state = request.getfixturevalue("database_url") if store == "pg" else None
    asyncio.run(main())


@pytest.mark.slow
async def test_step_key_reaches_other_nodes(node, tmp_path):
    @actor("Gate")
    class Gate:
        async def key(self) -> str:
            return step_key()

    async def ask(me):
        key = me.context.actor(Gate).key
        return len({step_key(), await key(), await key(), await key(), await me.context.transact(key, id=step_key())})

    async def flow(me):
        steps = (
            (me.call, "ask"),
            (ask, me),
            (me.context.actor(node.Job, "2").call, "ask"),
            (me.context.transact, ask, me),
        )
        return [await me.context.step("ask", *step) for step in steps]

    async with (
        OrbitNode(port=0, data_dir=tmp_path / "1", new_cluster=True, secure=False) as first,
        OrbitNode(port=0, data_dir=tmp_path / "2", join=[first.url], actors=[Gate]),
    ):
        first.register(node.Job, scripts={"ask": ask, "flow": flow})
        await first.wait_for_members(2, 60)
        assert await first.actor(node.Job, "1").flow("flow") == [1] * 4


@virtual_time
async def test_retries_of_a_method_repeat_only_its_reads_and_its_failed_calls(node):
    seen = []

    async def pay(me):
        a, b = me.context.actor(node.Account, "a"), me.context.actor(node.Account, "b")
        seen.append([(await a.add(1)).cents, (await a.add(1)).cents, await b.cents()])
        await b.add(-150)

    async def flow(me):
        await me.context.step("pay", me.call, node.script(pay), retries=3, backoff="1h")

    run = await node.start(flow)
    await asyncio.sleep(5400)
    await node.restart()
    await node.actor(node.Account, "b").add(100)
    await run.result()
    assert seen == [[101, 102, 100], [101, 102, 100], [101, 102, 200]]
    assert (await node.cents("a"), await node.cents("b")) == (102, 50)


@virtual_time
async def test_a_retry_that_calls_with_other_arguments_stops(node):
    amounts = [2, 1]

    async def pay(me):
        await me.context.actor(node.Account, "a").add(amounts.pop())
        raise OSError

    with pytest.raises(InvocationFailed, match="with other arguments"):
        await node.run(lambda me: me.context.step("pay", me.call, node.script(pay), retries=3))
    assert await node.cents("a") == 101


class Batch(NamedTuple):
    items: deque


@virtual_time
async def test_each_attempt_gets_fresh_arguments_and_retry_if_the_real_exception(node):
    seen, raised = [], [OSError(), OSError(object()), OSError(object())]

    async def send(batch, *, more):
        seen.append((batch.items.pop(), more["notes"].notes.pop()))
        raise raised[-len(seen)]

    async def flow(me):
        batch, call = Batch(deque([1, 2])), partial(send, more={"notes": node.Notes(["a", "b"])})
        with suppress(OSError):
            await me.context.step("send", call, batch, retries=9, backoff=0, retry_if=raised[1:].__contains__)
        return [*batch.items]

    assert (await node.run(flow), seen) == ([1, 2], [(2, "b")] * 3)
    with pytest.raises(InvocationFailed, match="`retry_if` is a plain function"):
        await node.run(lambda me: me.context.step("a", int, retry_if=OSError))


@pytest.mark.parametrize("first", range(4))
@virtual_time
async def test_a_key_holds_among_steps_scheduled_calls_and_plain_ones(cluster, first):
    def account(orbit):
        return orbit.actor(cluster.Account, "a", idempotency_key="bonus")

    async def step(me, cents=5):
        return (await me.context.step("add", account(me.context).add, cents)).cents

    async def by_name(me):
        invoke = partial(me.context.actor("Account", "a").invoke, idempotency_key="bonus")
        assert await me.context.step("add", invoke, "add", 5) == {"cents": 105}

    async def later(me):
        me.context.later("add", 5, to=account(me.context))

    ways = [cluster.run(step), cluster.run(by_name), cluster.call(later), account(cluster).add(5)]
    for way in ways[first:] + ways[:first]:
        await way
        await asyncio.sleep(2)
        assert await cluster.cents("a") == 105
    with pytest.raises(InvocationFailed, match="key was used before"):
        await cluster.run(step, 6)


@virtual_time
async def test_a_keyed_step_gets_the_callees_exception(node):
    with pytest.raises(node.Declined, match="too little"):
        await node.run(
            lambda me: me.context.step("a", me.context.actor(node.Account, "a", idempotency_key=1).add, -500)
        )


@virtual_time
async def test_a_key_finds_its_run_while_that_is_open_and_ten_minutes_longer(node):
    async def flow(me):
        await me.context.sleep("1d")
        return await me.context.step("note", me.note, "ran")

    async def from_inside(me):
        own = me.context.actor(node.Job, "1", idempotency_key="k")
        me.context.later("flow", "flow", to=own, after="1h")
        return (await me.context.launch(own.flow, "flow")).id

    keyed = node.actor(node.Job, "1", idempotency_key="k")
    run = await node.launch(keyed.flow, node.script(flow))
    await asyncio.sleep(3600)
    assert await node.call(from_inside) == run.id
    with pytest.raises(IdempotencyKeyReused):
        await keyed.flow("other")
    assert await keyed.flow("flow") == 1
    await asyncio.sleep(590)
    assert await node.actor("Job", "1").invoke("flow", "flow", idempotency_key="k") == 1
    await asyncio.sleep(3600)
    assert await keyed.flow("flow") == 2


@pytest.mark.slow
def test_calls_run_once_beside_such_transactions_if_the_database_reads_slowly(node, request, tmp_path, monkeypatch):
    read = Journal.read

    async def read_slowly(journal, questions, **options):
        pages = await read(journal, questions, **options)
        await asyncio.sleep(0.01)  # so the next transaction is on its way
        return pages

    monkeypatch.setattr(Journal, "read", read_slowly)
    test_calls_run_once_while_transactions_keep_changing_the_own_actor(node, "pg", request, tmp_path)
