"""A stop has reached all descendants when it returns, wherever it is made and whoever holds their actors."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite._actors.workflows.control.stopping import Stops
from orbit_lite.model import Change, ChangeSet, LaterCall
from orbit_lite.testing import virtual_time
from tests.actors.workflows.conftest import Job
from tests.actors.workflows.test_children import child_of, family

pytestmark = pytest.mark.real_loop


async def cancel(me):
    await me.context.get_run(me.context.actor(type(me), "1").flow, "run").cancel()


async def hold(_):
    await asyncio.sleep(25)


def step_that_cancels(me, place):
    return {
        "function": lambda: me.context.step(
            "stop", me.context.get_run(me.context.actor(type(me), "1").flow, "run").cancel
        ),
        "method": lambda: me.context.step("stop", me.call, "cancel"),
        "call": lambda: me.context.step("stop", me.context.actor(type(me), "1").call, "cancel"),
        "transaction": lambda: me.context.step("stop", me.context.transact, me.call, "cancel"),
    }[place]()


@pytest.mark.parametrize("place", ["function", "method", "call", "transaction"])
@virtual_time
async def test_a_step_that_cancels_ends_once_no_descendant_begins_a_step(cluster, place):
    async def count():
        return effects.count("work")

    async def flow(me):
        await step_that_cancels(me, place)
        return await me.context.step("count", count)

    effects = []
    cluster.script(cancel)
    run = await cluster.start(family(cluster, effects), 2, id="run")
    await asyncio.sleep(3)
    await cluster.job.tell("go")
    work = await cluster.actor(cluster.Job, "2").flow(cluster.script(flow))
    await asyncio.sleep(3)
    assert (effects.count("work"), effects.count("clean"), await run.status()) == (work, 4, "cancelled")


@pytest.mark.parametrize("place", ["function", "method", "call", "transaction"])
@virtual_time
async def test_a_step_can_cancel_its_own_parent(node, place):
    async def child(me):
        try:
            await step_that_cancels(me, place)
            await me.context.step("late", me.note, "late")
        finally:
            await me.context.step("clean", me.note, "clean")

    node.scripts |= {"cancel": cancel, "child": child}
    run = await node.start(lambda me: child_of(me, "child"), id="run")
    await asyncio.sleep(3)
    assert (await run.status(), await node.actor(node.Job, "2").notes()) == ("cancelled", ["clean"])


@pytest.fixture
def never_spreads(monkeypatch):
    monkeypatch.setattr(Stops, "_reach_all", lambda *_: asyncio.sleep(0, False))


@virtual_time
async def test_a_method_or_transaction_times_out_rather_than_return_early(cluster, never_spreads):
    async def own(me):
        await me.note("saved")
        await me.context.get_run(me.flow, "run").cancel()

    for key in "123":  # on several nodes
        job = cluster.actor(cluster.Job, key, timeout=2)
        await cluster.launch(job.flow, cluster.script(hold), id="run")
        for work in (job.call(cluster.script(own)), cluster.transact(job.call, "own", timeout=2)):
            with pytest.raises(TimeoutError, match="all is saved") as caught:
                await work
            assert not caught.value.retryable
        assert await job.notes() == ["saved"] * 2


@pytest.mark.slow
async def test_so_does_the_transaction_of_a_client(never_spreads, monkeypatch):
    monkeypatch.setattr("orbit_lite.services.transactions.coordination.current_deadline", lambda: None)
    monkeypatch.setattr("orbit_lite.services.transactions.coordination._AFTERWARDS", 0.05)
    node = OrbitNode(port=0)
    node.register(Job, scripts={"hold": hold, "cancel": cancel})
    async with node, OrbitClient(node.url) as client:
        await client.launch(client.actor(Job, "1").flow, "hold", id="run")
        with pytest.raises(TimeoutError, match="all is saved"):
            await client.transact(client.actor(Job, "1").call, "cancel", id="named")


@pytest.mark.parametrize("holder", ["own step", "method"])
@pytest.mark.parametrize("how", ["cancel", "terminate"])
@virtual_time
async def test_a_stop_reaches_children_while_their_parents_actor_is_held(node, how, holder):
    async def child(me, name):
        await me.context.sleep(10)
        await me.context.step("note", me.note, name)

    async def flow(me):
        spared = asyncio.ensure_future(child_of(me, "child", "shielded"))
        others = [child_of(me, "child", key, key=key) for key in "12"]
        steps = [me.context.step("hold", me.call, "hold")] if holder == "own step" else []
        try:
            await asyncio.gather(asyncio.shield(spared), *others, *steps)
        finally:
            await spared

    node.scripts |= {"hold": hold, "child": child}
    run = await node.start(flow)
    await asyncio.sleep(2)
    busy = asyncio.ensure_future(node.call(hold) if holder == "method" else hold(None))
    await asyncio.sleep(1)
    await asyncio.wait_for(getattr(run, how)(), 2)
    await asyncio.gather(busy, asyncio.sleep(40))
    notes = [await node.actor(node.Job, key).notes() for key in "12"]
    assert (await run.status(), notes) == ("cancelled", [[], ["shielded"] * (how == "cancel")])


@pytest.mark.parametrize("seconds", [4, 3600])
@virtual_time
async def test_the_stop_of_a_waiting_run_outlasts_the_activation_that_was_held(node, seconds):
    async def flow(me):
        try:
            await me.context.sleep(seconds)
            await me.context.step("late", me.note, "late")
        finally:
            await me.context.step("clean", me.note, "clean")

    run = await node.start(flow)
    await asyncio.sleep(1)
    busy = asyncio.ensure_future(node.call(hold))
    await asyncio.sleep(1)
    await asyncio.wait_for(run.cancel(), 1)
    await node.records.claim(run.actor)
    await asyncio.gather(busy, asyncio.sleep(60), return_exceptions=True)
    assert (await run.status(), await node.job.notes()) == ("cancelled", ["clean"])


@virtual_time
async def test_a_run_whose_last_step_cannot_be_interrupted_completes_as_a_task_does(node):
    async def finishing():
        with suppress(asyncio.CancelledError):
            await hold(None)

    node.script(hold)
    run, task = await node.start(lambda me: me.context.step("last", me.call, "hold")), asyncio.create_task(finishing())
    await asyncio.sleep(1)
    task.cancel()
    await run.cancel()
    assert await run.result() is await task is None


@virtual_time
async def test_a_change_without_a_version_keeps_the_state_of_the_commit_before_it(node):
    await node.job.notes()
    actor = node.actor(node.Job, "2")._reference
    epoch, stop = (await node.records.claim(actor)).epoch, LaterCall("stop", actor, "notes", "[]", 2**42)
    changes = Change(actor, epoch, 0, 1, b"{}"), Change(actor, epoch, 1, 1, later=[stop])
    await asyncio.gather(*(node.records.commit(ChangeSet([change])) for change in changes))
    assert (await node.records.claim(actor)).state == b"{}"
    assert [one.call for one in await node.records.recorded(actor, "stop")] == [stop]
    assert not await node.records.recorded(actor, "other")
