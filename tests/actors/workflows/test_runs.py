"""Starting runs, their handles and ids, their end, and new code."""

import asyncio
import sys
from dataclasses import dataclass

import pytest

import orbit_lite
from orbit_lite import ConfigurationError, InvocationFailed, Status, WorkflowCancelled, actor, step_key, workflow
from orbit_lite.actors.runs import spaces as _runs
from orbit_lite.model.rows import GetActors, ScanRows
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


async def rows_of(node, proxy):
    [page] = await node.records.read([GetActors([proxy._reference])])
    spaces = (_runs.RUNS, _runs.OPEN, _runs.STEPS, _runs.INBOX, _runs.SIGNALS)
    pages = await node.records.read([ScanRows(proxy._reference, page.actors[0].epoch, space) for space in spaces])
    return sum(len(page.rows) for page in pages)


async def note_once(me):
    return await me.context.step("note", me.note, "ran")


@virtual_time
async def test_the_log_names_the_run_that_has_raised(node, caplog):
    async def flow(_):
        raise KeyError

    run = await node.start(flow)
    with pytest.raises(InvocationFailed):
        await run.result()
    [line] = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert f" raised KeyError in run {run.id} (reference " in line


@virtual_time
async def test_a_result_without_time_to_wait_is_given_if_the_run_has_ended(cluster):
    async def flow(me):
        return await me.context.wait("go")

    run = await cluster.start(flow)
    with pytest.raises(orbit_lite.TimeoutError, match="goes on"):
        await run.result(timeout=0)
    await cluster.job.tell("go", 5)
    assert await run.result() == await run.result(timeout=0) == 5


@virtual_time
async def test_a_caller_waits_for_a_result_however_long_the_actor_is_busy(node):
    async def busy(_):
        await asyncio.sleep(200)

    async def flow(me):
        await me.context.sleep(5)
        await me.context.step("busy", me.call, node.script(busy))
        return "done"

    assert await node.run(flow) == "done"


@virtual_time
async def test_an_actors_method_looks_at_its_own_run_and_cancels_it_with_its_changes(node):
    async def flow(me):
        await me.context.wait("never")

    async def cancel(me):
        own = me.context.get_run(me.flow, "run")
        with pytest.raises(InvocationFailed, match="has no run 'other'"):
            await me.context.get_run(me.flow, "other").cancel()
        await own.cancel()
        return str(await own.status())

    async def cancel_and_fail(me):
        raise node.Declined(await cancel(me))

    run = await node.start(flow, id="run")
    await asyncio.sleep(60)
    with pytest.raises(node.Declined):
        await node.call(cancel_and_fail)
    await asyncio.sleep(60)
    assert await node.call(cancel) == "waiting"
    with pytest.raises(WorkflowCancelled):
        await run.result()


@virtual_time
async def test_a_pause_names_what_the_new_code_raises(node):
    async def flow(me):
        await note_once(me)
        await me.context.sleep("1h")

    run = await node.start(flow)
    await asyncio.sleep(60)
    node.scripts["flow"] = lambda me: me.typo
    await asyncio.sleep(3600)
    assert "but the code raises AttributeError instead" in (await run.status()).problem


@virtual_time
async def test_an_id_gives_the_same_run_until_it_expires(node):
    async def flow(me):
        await me.context.step("unread", me.tell, "signal")
        return await note_once(me)

    await node.start(flow, id=7)
    await asyncio.sleep(23 * 3600)
    await node.restart()
    assert await (await node.start(flow, id="7")).result() == await node.get_run(node.job.flow, 7).result() == 1
    await asyncio.sleep(2 * 3600)
    assert node.system.count() == 0
    with pytest.raises(InvocationFailed, match="no run '7', or it has expired") as caught:
        await node.get_run(node.job.flow, 7).status()
    assert (caught.value.code, await rows_of(node, node.job)) == (Status.NOT_FOUND, 0)
    assert await (await node.start(flow, id=7)).result() == 2


@virtual_time
async def test_every_way_to_call_a_method_starts_a_run(node):
    async def flow(me):
        await me.context.sleep(20)
        return await note_once(me)

    async def schedule(me):
        me.context.later("flow", "flow")

    node.script(flow)
    assert await node.actor("Job", "1").invoke("flow", "flow") == 1
    assert await node.job.flow(script="flow") == 2
    keyed = node.actor(node.Job, "1", idempotency_key="k")
    assert await keyed.flow("flow") == await keyed.flow("flow") == 3
    await node.call(schedule)
    for call in (
        node.actor("Job", "1").invoke("flow", "flow", timeout=1),
        node.actor(node.Job, "1", timeout=1).flow("flow"),
    ):
        with pytest.raises(orbit_lite.TimeoutError):
            await call
    await asyncio.sleep(3600)
    assert len(await node.job.notes()) == 6


@virtual_time
async def test_a_launch_is_saved_with_its_method_or_transaction(node):
    async def in_method(me):
        await me.context.launch(me.flow, "note_once")
        if not await me.notes():
            raise node.Declined("no")

    async def in_transaction(cents):
        await node.launch(node.job.flow, "note_once")
        await node.actor(node.Account, "a").add(cents)

    node.script(note_once)
    for work in (node.call(in_method), node.transact(in_transaction, -500)):
        with pytest.raises(node.Declined):
            await work
    await asyncio.sleep(60)
    assert await node.job.note("first") == 1
    await node.call(in_method)
    await node.transact(in_transaction, 5)
    await asyncio.sleep(0.1)
    assert await node.job.notes() == ["first", "ran", "ran"]


@virtual_time
async def test_starting_over_keeps_signals_and_no_history(node):
    keys = set()

    async def flow(me, total):
        keys.add(await me.context.step("key", step_key))
        if number := await me.context.wait("add"):
            me.context.start_over("flow", total + number)
        return total

    run = await node.start(flow, 0)
    for number in range(20, -1, -1):
        await node.job.tell("add", number)
    assert (await run.result(), len(keys), await rows_of(node, node.job)) == (210, 21, 3)


@virtual_time
async def test_starting_over_drops_the_ends_of_children_that_lost_a_race(node):
    async def child(me):
        await me.context.wait("never")

    async def flow(me, rounds):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(me.context.step("child", me.context.actor(node.Job, "2").flow, "child"), 10)
        await me.context.sleep(10)
        if rounds:
            me.context.start_over("flow", rounds - 1)

    node.script(child)
    await node.run(flow, 5)
    assert await rows_of(node, node.job) == 5  # the run, and its last round: child, timer, sleep and the child's end


@virtual_time
async def test_a_long_run_is_not_replayed_after_each_wait(node):
    replays = []

    async def flow(me):
        replays.append(1)
        for _ in range(80):
            await me.context.sleep(2)

    await node.run(flow)
    assert len(replays) <= 51


@actor("Report")
class Report:
    @workflow(keep="1h")
    async def make(self) -> None:
        pass


@virtual_time
async def test_an_actor_with_only_workflows_goes_with_its_last_run():
    async with MemoryNode(actors=[Report]) as node:
        await node.actor(Report, "r").make()
        await asyncio.sleep(7200)
        [page] = await node.records.read([GetActors([node.actor(Report, "r")._reference])])
        assert page.actors[0].version == 0


@virtual_time
async def test_the_state_can_be_deleted_only_without_open_runs(node):
    async def flow(me):
        await me.context.wait("go")

    async def delete(me):
        del me.state

    run = await node.start(flow)
    with pytest.raises(InvocationFailed, match="open runs"):
        await node.call(delete)
    await node.job.tell("go")
    await run.result()
    await node.call(delete)
    await asyncio.sleep(2 * 86_400)
    [page] = await node.records.read([GetActors([node.job._reference])])
    assert page.actors[0].version == 0


# ---------------------------------------------------------------- new code


@dataclass
class Receipt:
    number: int


def code(effects, *steps):
    async def effect(name, _):
        effects.append(name)
        return name

    async def typed(name, _) -> Receipt:
        raise AssertionError(name)

    async def flow(me):
        try:
            for step in steps:
                name, _, argument = step.partition("=")
                await me.context.step(name.rstrip("!"), typed if "!" in name else effect, name.rstrip("!"), argument)
            await me.context.wait("go")
        finally:
            await me.context.step("finally", effect, "finally", "")

    return flow


@pytest.mark.parametrize(
    ("steps", "problem"),
    [
        (["a", "renamed"], "saved the step 'b', but the code asks for the step 'renamed'"),
        (["b"], "saved the step 'a'"),
        (["a", "b=other"], "step 'b' has other arguments"),
        (["a!", "b"], "the result of the step 'a'"),
    ],
)
@virtual_time
async def test_a_run_that_does_not_fit_pauses_before_any_effect(node, steps, problem):
    effects = []
    run = await node.start(code(effects, "a", "b"))
    await asyncio.sleep(60)
    node.script(code(effects, *steps))
    await node.job.tell("go")
    await asyncio.sleep(86_400)
    status = await run.status()
    assert (status, effects) == ("paused", ["a", "b"])
    assert problem in status.problem
    node.script(code(effects, "a", "b", "c"))
    await run.resume()
    await run.result()
    assert effects == ["a", "b", "c", "finally"]


@virtual_time
async def test_added_and_reordered_steps_fit_after_a_resume(node):
    effects = []
    run = await node.start(code(effects, "a", "b"))
    await asyncio.sleep(60)
    node.script(code(effects, "new", "b", "newer", "a"))
    await node.job.tell("go")
    await asyncio.sleep(60)
    assert (await run.status(), effects) == ("paused", ["a", "b"])
    await run.resume()
    await run.result()
    assert effects == ["a", "b", "new", "newer", "finally"]


@pytest.mark.parametrize("added", ["new", "other"])
@pytest.mark.parametrize("seconds", [0, 60])
@virtual_time
async def test_a_resume_after_a_further_deploy_accepts_the_step_that_the_pause_names(node, added, seconds):
    effects = []
    run = await node.start(code(effects, "a"))
    await asyncio.sleep(60)
    node.script(code(effects, "new", "a"))
    await node.deploy()
    await node.job.tell("go")
    await asyncio.sleep(60)
    assert "'new' is new" in (await run.status()).problem
    node.script(code(effects, added, "a"))
    await node.deploy()
    await asyncio.sleep(seconds)
    await run.resume()
    await asyncio.sleep(60)
    if added == "other":
        assert "'other' is new" in (await run.status()).problem
        assert effects == ["a"]
        await run.resume()
        await asyncio.sleep(60)
    assert (await run.status(), effects) == ("completed", ["a", added, "finally"])


@virtual_time
async def test_a_paused_run_can_be_cancelled(node):
    effects = []
    run = await node.start(code(effects, "a"))
    await asyncio.sleep(60)
    node.script(code(effects, "b"))
    await node.job.tell("go")
    await asyncio.sleep(60)
    await node.system.invoke(node.job._reference, "$workflow", ["cancel", run.id])
    with pytest.raises(WorkflowCancelled, match="`finally` blocks have not run"):
        await run.result()
    assert effects == ["a"]


# ---------------------------------------------------------------- mistakes


AT_ONCE = pytest.mark.skipif(sys.implementation.name != "cpython", reason="PyPy notices it when the run ends")


async def state_in_step(me):
    await me.context.step("lambda", lambda: me.note("x"))


async def step_in_step(me):
    await me.context.step("outer", me.call, "note_once")


async def forgets_await(me):
    me.context.sleep("1d")
    await me.context.step("too early", me.note, "x")


async def forgets_last_await(me):
    me.context.step("last", me.note, "x")


async def uses_without_await(me):
    if me.context.wait("approved"):
        await me.context.step("too early", me.note, "x")


async def signals(me):
    me.context.signal("x")


@pytest.mark.parametrize(
    ("flow", "problem"),
    [
        (lambda me: me.note("x"), "only in a step that is a method of the actor"),
        (lambda me: me.log[0], "only in a step that is a method of the actor"),
        (signals, "only in a step that is a method of the actor"),
        (state_in_step, "only in a step that is a method of the actor"),
        (lambda me: me.context.actor("Account", "a").invoke("add", 1), "cannot call actors outside a step"),
        (lambda me: me.context.transact(me.note, "x"), "cannot call actors outside a step"),
        (lambda _: asyncio.to_thread(print), "cannot use the network, threads or processes"),
        (lambda me: me.context.deactivate(), "cannot deactivate its actor outside a step"),
        (lambda _: next(asyncio.as_completed([asyncio.Event().wait()])), "give it tasks"),
        (lambda me: me.context.step("odd", object), "annotate what its function returns"),
        (lambda me: me.context.step("later", me.context.later, me.note), "takes the name of a method"),
        (lambda me: me.context.sleep("soon"), "duration.*soon"),
        (step_in_step, "not inside one of its steps"),
        pytest.param(forgets_await, r"write `await self.context.sleep", marks=AT_ONCE),
        (forgets_last_await, r"step 'last' has done nothing"),
        (uses_without_await, r"write `await self.context.wait"),
        (lambda me: me.context.step("called", me.note("x")), "takes a function"),
        (lambda me: me.context.step(me.note, "x"), "the step's name"),
        (lambda _: asyncio.sleep(0, step_key()), "only in a function that a workflow runs"),
        (lambda _: asyncio.sleep(0, object()), "returned no JSON"),
    ],
)
@virtual_time
async def test_a_mistake_in_a_workflow_fails_its_run_with_advice(node, flow, problem):
    node.script(note_once)
    with pytest.raises(InvocationFailed, match=problem):
        await node.run(flow)
    assert (await node.job.notes(), await node.cents("a")) == ([], 100)


@virtual_time
async def test_a_mistake_of_a_caller_starts_nothing(node):
    with pytest.raises(InvocationFailed, match="only in a method with @workflow"):
        await node.call(note_once)
    with pytest.raises(InvocationFailed, match=r"await self.context.launch\(self.flow"):
        await node.call(lambda me: me.flow("note_once"))
    with pytest.raises(TypeError, match="do not call it"):
        await node.launch(node.job.flow("note_once"))
    with pytest.raises(TypeError, match="with @workflow"):
        await node.launch(node.job.note, "x")
    with pytest.raises(InvocationFailed, match="`launch` it instead"):
        await node.transact(node.job.flow, "note_once")
    with pytest.raises(InvocationFailed, match="takes at least 1 argument"):
        await node.launch(node.job.flow)
    with pytest.raises(orbit_lite.ParseError, match="past the limit"):
        await node.launch(node.job.flow, "note_once", id="x" * 513)
    with pytest.raises(ConfigurationError, match="takes an `async def`"):
        workflow(lambda _: None)
    await asyncio.sleep(60)
    assert await node.job.notes() == []
