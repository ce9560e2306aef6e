"""Parents and children: no run hangs without saying why, and a cancellation reaches all descendants."""

import asyncio

import pytest

from orbit_lite import InvocationFailed, WorkflowCancelled, actor, workflow
from orbit_lite.actors.model.limits import LARGEST_RUN_VALUE
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.testing import virtual_time
from tests.actors.workflows.flows import child_of, family

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]


@pytest.mark.parametrize("parent", ["fits", "misfits", "paused"])
@pytest.mark.parametrize("how", ["cancel", "terminate"])
@virtual_time
async def test_no_descendant_begins_a_step_once_the_call_has_returned(cluster, how, parent):
    effects = []
    run = await cluster.start(family(cluster, effects), 2)
    await asyncio.sleep(3)
    if parent != "fits":
        cluster.scripts["tree"] = lambda me, _: me.context.step("renamed", int)
    if parent == "paused":
        await run.resume()
        await asyncio.sleep(1)
        assert await run.status() == "paused"
    for key in "12":
        await cluster.actor(cluster.Job, key).tell("go")
    await asyncio.sleep(0.03)
    await getattr(run, how)()
    work = effects.count("work")
    await asyncio.sleep(3)
    assert effects.count("work") == work > 0
    assert effects.count("clean") == (4 if how == "cancel" else 0)
    statuses = sorted([await one.status() async for one in cluster.runs(cluster.Job.flow)])
    assert statuses == ["cancelled"] * 6 + ["paused" if (how, parent) == ("cancel", "misfits") else "cancelled"]


@pytest.mark.parametrize("place", ["own method", "child's method", "transaction", "transaction in a method"])
@virtual_time
async def test_a_method_or_transaction_that_cancels_returns_once_no_descendant_begins_a_step(cluster, place):
    async def cancel(me):
        own = me.context.get_run(me.context.actor(cluster.Job, "1").flow, run.id)
        await (me.context.transact(own.cancel) if "transaction" in place else own.cancel())

    effects = []
    run = await cluster.start(family(cluster, effects), 2)
    await asyncio.sleep(3)
    await cluster.job.tell("go")
    await asyncio.sleep(0.03)
    if place == "transaction":
        await cluster.transact(run.cancel)
    else:
        await cluster.actor(cluster.Job, "1" if place == "own method" else "2").call(cluster.script(cancel))
    work = effects.count("work")
    await asyncio.sleep(3)
    assert (effects.count("work"), effects.count("clean"), await run.status()) == (work, 4, "cancelled")


@virtual_time
async def test_a_cancellation_that_is_rolled_back_stays_so(node):
    async def cancel(me):
        await me.context.get_run(me.flow, run.id).cancel()
        raise node.Declined("no")

    async def attempt():
        with pytest.raises(node.Declined):
            await node.call(cancel)

    run = await node.start(lambda me: me.context.sleep(60))
    await node.transact(attempt)
    assert await run.result() is None


@pytest.mark.parametrize(
    "letter", ["\u03b1", '"', pytest.param("\U0001f600", marks=pytest.mark.slow)], ids=["greek", "quote", "emoji"]
)
@virtual_time
async def test_the_largest_values_travel_both_ways_in_any_number(node, letter):
    text = letter * ((LARGEST_RUN_VALUE - 100) // max(2, len(letter.encode())))

    async def echo(_, value):
        return value

    async def flow(me):
        count = 10 if letter == "\U0001f600" else 1
        return {*await asyncio.gather(*(child_of(me, "echo", text) for _ in range(count)))} == {text}

    node.script(echo)
    assert await (await node.start(flow)).result(timeout=3)


@actor("Late")
class Late:
    @workflow
    async def work(self) -> int:
        return 1


@actor("Late")
class Earlier:
    @workflow
    async def other(self) -> None:
        pass


@pytest.mark.parametrize("before", [[], pytest.param([Earlier], marks=pytest.mark.slow)], ids=["class", "method"])
@virtual_time
async def test_a_parent_waits_for_its_childs_deploy_and_says_so(node, before):
    await node.restart(actors=before)
    run = await node.start(lambda me: me.context.step("late", me.context.actor(Late).work))
    await asyncio.sleep(10 * 3600)
    assert ("no such method" if before else "cannot start yet: no node hosts Late") in (await run.status()).problem
    await node.restart(actors=[Late])
    assert await run.result(timeout="20m") == 1


async def waits(me):
    await me.context.step("note", me.note, "ran")
    return await me.context.wait("go")


@virtual_time
async def test_a_parent_names_its_paused_child(node):
    run = await node.start(lambda me: child_of(me, node.script(waits) if "waits" not in node.scripts else "waits"))
    await asyncio.sleep(86_400)
    node.scripts["waits"] = lambda me: me.context.sleep(1)
    await node.actor(node.Job, "2").tell("go", 5)
    await asyncio.sleep(1)
    assert "of Job:2.flow is paused: the code no longer fits" in (await run.status()).problem
    node.script(waits)
    async for child in node.runs(node.Job.flow, status="paused"):
        await child.resume()
    assert await run.result(timeout=1) == 5


@virtual_time
async def test_a_deleted_child_starts_anew_only_on_request(node):
    node.script(waits)
    run, other = await node.start(lambda me: child_of(me, "waits")), node.actor(node.Job, "2")
    await asyncio.sleep(3600)
    life = await node.records.claim(other._reference)
    await node.records.commit(ChangeSet([Change(other._reference, life.epoch, life.version, life.version + 1)]))
    for _ in range(2):
        assert "was deleted" in (await run.status()).problem
        await asyncio.sleep(3600)
    assert await other.notes() == []
    await run.resume()
    await asyncio.sleep(1)
    assert not (await run.status()).problem
    await other.tell("go", 5)
    assert await run.result() == 5


@virtual_time
async def test_children_with_one_key_are_one_run(node):
    async def flow(me, *args):
        return await child_of(me, "waits", *args, idempotency_key="k")

    node.script(waits)
    first = await node.start(flow)
    await asyncio.sleep(3600)
    cancelled, *others = [await node.start(flow) for _ in range(6)]  # more than the child can tell
    with pytest.raises(InvocationFailed, match="key was used before"):
        await node.run(flow, "other")
    await cancelled.cancel()
    await node.actor(node.Job, "2").tell("go", 5)
    assert [await run.result(timeout=60) for run in (first, *others)] == [5] * 6
    assert await node.actor(node.Job, "2").notes() == ["ran"]
    with pytest.raises(WorkflowCancelled):
        await cancelled.result()
