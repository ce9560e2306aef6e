"""A stop has reached all descendants when it returns, wherever it is made and whoever holds their actors."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import OrbitClient, OrbitNode
from orbit_lite.actors.workflows.control.stopping import Spreading
from orbit_lite.model import LaterCall
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.testing import virtual_time
from tests.actors.workflows.flows import cancel, child_of, family, hold
from tests.actors.workflows.scripted import Job
from tests.helpers.waiting import until_status

pytestmark = pytest.mark.real_loop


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


@pytest.mark.parametrize("place", ["function", "method"])
@pytest.mark.parametrize("how", ["cancel", "terminate"])
@pytest.mark.parametrize("has_crash", [False, True])
@virtual_time
async def test_the_polls_of_a_stop_do_not_count_among_the_calls_that_a_step_repeats(
    node, monkeypatch, place, how, has_crash
):
    async def stop_all(me):
        for id in "aabc":
            await getattr(me.context.get_run(me.context.actor(type(me), "1").flow, id), how)()
        await asyncio.sleep(20)

    async def flow(me):
        if place == "method":
            await me.context.step("stop", me.call, "stop_all", timeout=500)
        else:
            await me.context.step("stop", stop_all, me, timeout=500)

    async def idle(me):
        await me.context.wait("never")

    def reach_late(*args):
        return asyncio.sleep(0, False) if next(is_late, False) else reach_all(*args)

    reach_all = Spreading._reach_all
    is_late = iter([True] * 2)
    monkeypatch.setattr(Spreading, "_reach_all", reach_late)
    node.script(stop_all)
    runs = [await node.start(idle, id=id) for id in "abc"]
    stopping = await node.launch(node.actor(node.Job, "2").flow, node.script(flow))
    if has_crash:
        await until_status(runs[-1], "cancelled", every=1, within=None)
        await node.restart()
    await stopping.result(1_000)
    assert [await run.status() for run in runs] == ["cancelled"] * 3


@pytest.fixture
def never_spreads(monkeypatch):
    monkeypatch.setattr(Spreading, "_reach_all", lambda *_: asyncio.sleep(0, False))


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
    monkeypatch.setattr("orbit_lite.node.services.transactions.coordination.current_deadline", lambda: None)
    monkeypatch.setattr("orbit_lite.node.services.transactions.coordination._AFTERWARDS", 0.05)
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


async def terminate(me):
    await me.context.get_run(me.context.actor(type(me), "1").flow, "run").terminate()


@pytest.mark.parametrize("place", ["method", "call", "transaction"])
@virtual_time
async def test_a_step_can_terminate_its_own_run(node, place):
    async def stop(me):
        await terminate(me)
        await me.note("saved")

    async def flow(me):
        try:
            await step_that_cancels(me, place)
        finally:
            await me.context.step("clean", me.note, "clean")

    node.scripts["cancel"] = stop
    run = await node.start(flow, id="run")
    await asyncio.sleep(60)
    assert (await run.status(), await node.job.notes()) == ("cancelled", ["saved"])


@pytest.mark.parametrize("seconds", [2, 10], ids=["ends meanwhile", "runs on"])
@pytest.mark.parametrize("is_saved", [False, True])
@pytest.mark.parametrize("place", ["method", "transaction"])
@virtual_time
async def test_a_termination_interrupts_a_step_only_if_it_is_saved(node, place, is_saved, seconds):
    async def charge():
        effects.append("begun")
        await asyncio.sleep(seconds)
        effects.append("ended")

    async def stop(me):
        await terminate(me)
        await asyncio.sleep(2)
        if not is_saved:
            raise node.Declined("no")

    effects = []
    run = await node.start(lambda me: me.context.step("charge", charge), id="run")
    await asyncio.sleep(1)
    with suppress(node.Declined):
        await (node.call(stop) if place == "method" else node.transact(node.call, stop))
    await asyncio.sleep(60)
    assert await run.status() == ("cancelled" if is_saved else "completed")
    assert effects == (["begun"] if is_saved and seconds == 10 else ["begun", "ended"])


async def refund(me):
    await me.context.sleep(100)
    await me.context.step("refund", me.note, "refund")


def misfit(me):
    return me.context.step("renamed", int)


@pytest.mark.parametrize("second", ["before", "after"])
@virtual_time
async def test_a_second_cancellation_around_a_bad_deploy_spares_the_child_that_cleans_up(node, second):
    async def flow(me):
        await me.context.step("first", int)
        try:
            await me.context.sleep("1d")
        finally:
            await child_of(me, "refund")

    node.script(refund)
    run = await node.start(flow)
    for code in (flow, flow if second == "before" else misfit):
        await asyncio.sleep(2)
        node.scripts["flow"] = code
        await run.cancel()
    node.scripts["flow"] = misfit
    await asyncio.sleep(30)
    assert await run.status() == "paused"
    node.script(flow)
    await run.resume()
    await asyncio.sleep(100)
    assert (await run.status(), await node.actor(node.Job, "2").notes()) == ("cancelled", ["refund"])


@virtual_time
async def test_a_paused_run_that_fits_again_keeps_its_shield_while_its_actor_is_held(node):
    async def flow(me):
        await me.context.step("first", int)
        await asyncio.shield(child_of(me, "refund"))

    node.script(refund)
    run = await node.start(flow)
    await asyncio.sleep(1)
    node.scripts["flow"] = misfit
    await asyncio.sleep(30)
    assert await run.status() == "paused"
    node.script(flow)
    busy = asyncio.ensure_future(node.call(hold))
    await asyncio.sleep(1)
    await asyncio.gather(run.cancel(), busy, asyncio.sleep(100))
    assert (await run.status(), await node.actor(node.Job, "2").notes()) == ("cancelled", ["refund"])


@virtual_time
async def test_a_shield_protects_a_cleanup_that_has_begun(node):
    async def clean_up(me):
        await me.context.step("slow", me.call, "hold")
        for name in ("release", "refund"):
            await me.context.step(name, me.note, name)

    async def flow(me):
        try:
            await me.context.step("last", int)
        finally:
            await asyncio.shield(clean_up(me))

    node.script(hold)
    run = await node.start(flow)
    await asyncio.sleep(1)
    await asyncio.gather(run.cancel(), asyncio.sleep(30))
    assert (await run.status(), await node.job.notes()) == ("cancelled", ["release", "refund"])
