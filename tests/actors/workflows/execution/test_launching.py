"""In a workflow, `self.context.launch` starts an independent run, once. A run knows its id."""

import asyncio
import random

import pytest

from orbit_lite import InvocationFailed, WorkflowCancelled, actor, workflow
from orbit_lite.testing import virtual_time
from tests.actors.workflows.scripted import ScriptedCluster, findings_for

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]

either_actor = pytest.mark.parametrize("key", ["1", "2"], ids=["own actor", "other actor"])


def script_mail(node, seconds=0):
    """Deploy the script "mail", which notes its run's id in its actor."""

    async def mail(me, *_):
        await me.context.sleep(seconds)
        await me.context.step("note", me.note, me.context.run_id)
        return "sent"

    node.script(mail)


@pytest.mark.parametrize("form", ["launch", "step", "idempotency key"])
@either_actor
@virtual_time
async def test_replays_and_a_retry_launch_once_even_after_the_run_has_expired(node, key, form):
    script_mail(node)
    ids = []
    failures = [OSError()]

    async def fail_once():
        if failures:
            raise failures.pop()

    async def flow(me):
        mailer = me.context.actor(node.Job, key, idempotency_key="k" if form == "idempotency key" else None)
        if form == "step":
            run = await me.context.step("mail", me.context.launch, mailer.flow, script="mail")
        else:
            run = await me.context.launch(mailer.flow, script="mail")
        ids.append(run.id)
        await me.context.sleep("3d")
        await me.context.step("fail", fail_once)

    run = await node.start(flow)
    await asyncio.sleep(60)
    assert await findings_for(node) == []
    await node.deploy()
    with pytest.raises(InvocationFailed):
        await run.result()
    await run.retry()
    await run.result()
    assert len(ids) >= 3
    assert await node.actor(node.Job, key).notes() == list(set(ids))


@pytest.mark.parametrize("end", ["return", "raise", "cancel", "terminate"])
@either_actor
@virtual_time
async def test_a_launched_run_outlives_its_launcher(node, key, end):
    script_mail(node, 100)

    async def flow(me):
        await me.context.launch(me.context.actor(node.Job, key).flow, "mail", id="m")
        await me.context.sleep(10)
        if end == "raise":
            raise ValueError

    run = await node.start(flow)
    await asyncio.sleep(5)
    if end in ("cancel", "terminate"):
        await getattr(run, end)()
    [result] = await asyncio.gather(run.result(), return_exceptions=True)
    assert isinstance(result, {"return": type(None), "raise": InvocationFailed}.get(end, WorkflowCancelled))
    assert await node.get_run(node.actor(node.Job, key).flow, "m").result() == "sent"


@virtual_time
async def test_equal_launches_are_runs_of_their_own_also_after_starting_over(node):
    script_mail(node)

    async def flow(me, rounds):
        await asyncio.gather(*(me.context.launch(me.flow, "mail") for _ in range(2)))
        if rounds > 1:
            me.context.start_over("flow", rounds - 1)

    await node.run(flow, 3)
    await asyncio.sleep(5)
    notes = await node.job.notes()
    assert len(set(notes)) == len(notes) == 6


@virtual_time
async def test_the_handle_works_in_steps_and_advises_one_elsewhere(node):
    script_mail(node, 10)

    async def flow(me):
        run = await me.context.launch(me.context.actor(node.Job, "2").flow, "mail")
        with pytest.raises(TypeError, match="outside a step"):
            await run.result()
        return await me.context.step("wait", run.result)

    assert await node.run(flow) == "sent"


@virtual_time
async def test_a_workflow_cannot_launch_through_a_node_or_client(node):
    with pytest.raises(InvocationFailed, match="only workflows of `self`"):
        await node.run(lambda me: me.context.launch(node.job.flow, "mail"))
    with pytest.raises(InvocationFailed, match="outside a step"):
        await node.run(lambda _: node.launch(node.job.flow, "mail"))


@virtual_time
async def test_a_launch_waits_for_a_node_that_has_the_class(node):
    @actor("Late")
    class Late:
        @workflow
        async def work(self) -> None:
            pass

    async def flow(me):
        return (await me.context.launch(me.context.actor(Late, "1").work)).id

    run = await node.start(flow)
    await asyncio.sleep(60)
    assert "Late" in (await run.status()).problem
    node.register(Late)
    launched = await run.result()
    assert [late.id async for late in node.runs(Late.work)] == [launched]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_each_launch_starts_one_run_while_nodes_are_killed(seed):
    cluster = ScriptedCluster(seed=seed)
    script_mail(cluster)
    keys = "123" * 4

    async def flow(me):
        return [(await me.context.launch(me.context.actor(cluster.Job, key).flow, "mail")).id for key in keys]

    async def play():
        luck = random.Random(seed)
        run = await cluster.start(flow)
        kills = 0
        while await run.status() != "completed" and kills < 8:
            await asyncio.sleep(luck.uniform(0, 0.05))
            cluster.restart(luck.choice(["n1", "n2", "n3"]))
            kills += 1
        ids = await run.result()
        await asyncio.sleep(40)
        notes = [note for key in "123" for note in await cluster.actor(cluster.Job, key).notes()]
        assert kills
        assert sorted(notes) == sorted(ids)

    cluster.play(play())


@virtual_time
async def test_a_run_reads_its_id_in_its_code_and_its_steps(node):
    async def read(me):
        return me.context.run_id

    async def flow(me):
        step = me.context.step
        await me.context.sleep("1h")
        child = await step("child", me.flow, "read")
        assert child.startswith("child-")
        return [
            me.context.run_id,
            await step("async", read, me),
            await step("thread", lambda: me.context.run_id),
            await step("method", me.call, "read"),
            await step("transaction", me.context.transact, read, me),
        ]

    node.script(read)
    runs = [await node.start(flow, id=id) for id in "ab"]
    assert [await run.result() for run in runs] == [["a"] * 5, ["b"] * 5]
    with pytest.raises(InvocationFailed, match="works only in a workflow"):
        await node.call(read)
    with pytest.raises(InvocationFailed, match="works only in a workflow"):
        await node.run(lambda me: me.context.step("call", me.context.actor(node.Job, "2").call, "read"))
