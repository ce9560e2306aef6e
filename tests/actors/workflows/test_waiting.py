"""Sleeps, signals, races, children and cancellation."""

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

from orbit_lite import InvocationFailed, SerializationError, WorkflowCancelled
from orbit_lite.actors.workflows.activation import inbox
from orbit_lite.actors.workflows.execution import executions
from orbit_lite.testing import virtual_time
from tests.helpers.programs import run_python
from tests.helpers.waiting import now

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]


@pytest.mark.slow
@virtual_time
async def test_a_waiting_run_holds_no_task_no_code_and_no_actor(node):
    effects, variables = [], []

    async def flow(me):
        variables.append(weakref.ref(_variable := node.Balance()))
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(me.context.sleep("3d"))
                await me.context.wait("go")
        except (Exception, asyncio.CancelledError):  # noqa: BLE001
            effects.append("except")
        finally:
            await me.context.step("finally", effects.append, "finally")

    tasks, began = asyncio.all_tasks(), now()
    run = await node.start(flow)
    await asyncio.sleep(1)
    for _ in range(3):  # PyPy frees what has a finalizer in a later round
        gc.collect()
    assert (node.system.count(), asyncio.all_tasks() - tasks, effects) == (0, set(), [])
    assert [variable() for variable in variables] == [None]
    await node.job.tell("go")
    await run.result()
    assert (effects, round((now() - began) / 86_400, 3)) == (["finally"], 3)


@virtual_time
async def test_signals_reach_the_open_runs_in_order_also_before_they_wait(node):
    async def flow(me):
        await me.context.sleep("1h")
        return [await me.context.wait("bid", timeout="1h") for _ in range(3)]

    first = await node.start(flow, id="first")
    await node.job.tell("bid", 1)
    second = await node.start(flow)
    await node.job.tell("bid", 2, "first")
    await node.job.tell("other", 0)
    await node.restart()
    await node.job.tell("bid", 3)
    assert (await first.result(), await second.result()) == ([1, 2, 3], [3, None, None])


@virtual_time
async def test_a_signal_is_saved_with_its_method_or_not_at_all(node):
    async def flow(me):
        with pytest.raises(SerializationError):
            await me.context.wait("paid", type=node.Balance)
        return (await me.context.wait("paid", type=node.Balance)).cents

    async def fail(me):
        me.context.signal("paid", node.Balance(1))
        raise node.Declined("no")

    async def succeed(me):
        me.context.signal("paid", "no balance")
        me.context.signal("paid", node.Balance(2))

    run = await node.start(flow)
    with pytest.raises(node.Declined):
        await node.call(fail)
    await node.call(succeed)
    assert await run.result() == 2


@virtual_time
async def test_one_signal_reaches_more_runs_than_fit_into_a_turn(node, monkeypatch):
    monkeypatch.setattr(inbox, "_MAX_COPIES", 5)
    monkeypatch.setattr(executions, "_MAX_WOKEN", 3)

    async def flow(me):
        return await me.context.wait("go")

    runs = [await node.start(flow) for _ in range(15)]
    await asyncio.sleep(1)
    await node.job.tell("go", 7)
    assert {await run.result() for run in runs} == {7}


@virtual_time
async def test_a_race_has_the_same_winner_in_every_replay(node):
    orders = []

    async def flow(me):
        async def branch(name, seconds):
            await me.context.step(name, asyncio.sleep, seconds)
            order.append((name, await me.context.step("shared name", me.note, name)))

        order = []
        await asyncio.gather(branch("slow", 3), branch("quick", 1), branch("middle", 2))
        tasks = [asyncio.create_task(me.context.step(f"{n}", asyncio.sleep, n, n)) for n in (5, 4)]
        [winner], _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        orders.append([*order, winner.result()])
        await me.context.sleep("1h")

    await node.run(flow)
    assert orders == [[("quick", 1), ("middle", 2), ("slow", 3), 4]] * 2


@virtual_time
async def test_the_timers_of_asyncio_are_durable_and_a_lost_wait_takes_no_signal(node):
    async def flow(me):
        await asyncio.sleep(86_400)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(me.context.wait("go"), 3600)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(10):
                await me.context.step("slow", me.context.actor(node.Account, "a").add, 1, 60)
        return await asyncio.wait_for(me.context.wait("go"), 86_400)

    run = await node.start(flow)
    for _ in range(4):
        await asyncio.sleep(8 * 3600)
        await node.restart()
    await node.job.tell("go", "late")
    assert (await run.result(), await node.cents("a")) == ("late", 100)


@pytest.mark.parametrize("where", ["sleep", "step", "call"])
@virtual_time
async def test_a_cancellation_runs_finally_blocks_once_across_restarts(node, where):
    async def flow(me):
        account = me.context.actor(node.Account, "a")
        await me.context.step("take", account.add, -10)
        try:
            if where == "sleep":
                await me.context.sleep("1d")
            await me.context.step("long", *((asyncio.sleep, 200) if where == "step" else (account.add, 1, 200)))
        finally:
            await me.context.step("give back", account.add, 10)
            await me.context.sleep("1h")
            await me.context.step("note", me.note, "cleaned")

    run = await node.start(flow)
    await asyncio.sleep(100)
    await run.cancel()
    await node.restart()
    await asyncio.sleep(100)
    await run.cancel()  # does not interrupt the `finally` block
    with pytest.raises(WorkflowCancelled):
        await run.result()
    assert (await run.status(), await node.cents("a"), await node.job.notes()) == ("cancelled", 100, ["cleaned"])


@virtual_time
async def test_a_cancellation_waits_for_a_method_that_runs_as_a_step(node):
    async def slow(me):
        await asyncio.sleep(10)
        return await me.note("done")

    async def flow(me):
        seen = None
        with suppress(asyncio.CancelledError):
            seen = await me.context.step("slow", me.call, "slow")
            await me.context.sleep("1d")
        return seen

    node.script(slow)
    run = await node.start(flow)
    await asyncio.sleep(1)
    await run.cancel()
    assert await run.result() == 1


@pytest.mark.slow
@virtual_time
async def test_children_run_once_and_give_their_results_and_errors(node):
    async def child(me, number):
        await me.context.step("note", me.note, f"child {number}")
        await me.context.sleep("2d" if number == 2 else "1h")  # the others expire meanwhile
        if number == 2:
            raise node.Declined("the last")
        return number

    async def flow(me):
        methods = [me.flow, me.context.actor(node.Job, "2").flow, me.flow]
        steps = [me.context.step("child", method, "child", number) for number, method in enumerate(methods)]
        *results, error = await asyncio.gather(*steps, return_exceptions=True)
        assert type(error) is node.Declined
        return results

    node.script(child)
    assert await node.run(flow) == [0, 1]
    assert sorted(await node.job.notes() + await node.actor(node.Job, "2").notes()) == [f"child {n}" for n in range(3)]


@virtual_time
async def test_a_child_that_has_ended_hides_no_signal_from_a_wait_whose_time_is_up(node):
    async def child(me):
        await me.context.sleep(5)

    async def flow(me):
        ended = me.context.step("child", me.context.actor(node.Job, "2").flow, "child")
        return (await asyncio.gather(ended, me.context.wait("go", timeout=20)))[1]

    async def signal_and_keep_the_actor(me):
        me.context.signal("go", "in time")
        await asyncio.sleep(10)  # the child's end comes first in the mailbox
        asyncio.get_running_loop().jump(15)

    node.script(child)
    run = await node.start(flow)
    await asyncio.sleep(1)
    await node.call(signal_and_keep_the_actor)
    assert await run.result() == "in time"


@virtual_time
async def test_cancelling_a_parent_cancels_its_child(node):
    async def child(me):
        try:
            await me.context.wait("never")
        finally:
            await me.context.step("note", me.note, "cancelled")

    async def flow(me):
        await me.context.step("child", me.context.actor(node.Job, "2").flow, "child")

    node.script(child)
    run = await node.start(flow)
    await asyncio.sleep(60)
    await run.cancel()
    await asyncio.sleep(60)
    assert await node.actor(node.Job, "2").notes() == ["cancelled"]


@virtual_time
async def test_a_run_that_waits_for_nothing_fails(node):
    async def flow(_):
        await asyncio.Event().wait()

    with pytest.raises(InvocationFailed, match="no step, sleep or signal"):
        await node.run(flow)


@virtual_time
async def test_a_set_of_tasks_has_the_same_order_in_every_replay(node):
    orders, kept = [], []

    async def flow(me):
        tasks = [asyncio.create_task(me.context.step("text", str, number)) for number in range(20)]
        kept.extend(tasks)  # so that those of the next replay have other addresses
        done, _ = await asyncio.wait(tasks)
        orders.append([task.result() for task in done])
        await me.context.sleep("1h")

    await node.run(flow)
    assert len(orders) == 2
    assert orders[0] == orders[1]


LOOP_THAT_CATCHES_ALL = """
import asyncio
from orbit_lite import actor, workflow
from orbit_lite.testing import MemoryNode, virtual_time

@actor("Stubborn")
class Stubborn:
    @workflow
    async def flow(self):
        while True:
            try:
                return await self.context.wait("answer", timeout="1h") or "none came"
            except:
                pass

@virtual_time
async def main():
    async with MemoryNode(actors=[Stubborn]) as node:
        print(await node.actor(Stubborn).flow())

main()
"""


@pytest.mark.slow
def test_a_loop_that_catches_everything_stops_neither_its_node_nor_the_exit():
    ended = run_python("-c", LOOP_THAT_CATCHES_ALL, timeout=120)
    assert ended.stdout == "none came\n"
    assert "write `except Exception:`" in ended.stderr


@virtual_time
async def test_after_a_deploy_any_signal_wakes_a_waiting_run_once(node):
    async def flow(me):
        replays.append(name)
        return await me.context.wait(name)

    name, replays = "old", []
    run = await node.start(flow)
    await asyncio.sleep(3)
    await node.restart()
    for _ in range(3):
        await node.job.tell("other")
        await asyncio.sleep(3)
    assert len(replays) == 2
    name = "new"
    await node.restart()
    await node.job.tell("new", 5)
    assert await run.result(timeout=3) == 5
