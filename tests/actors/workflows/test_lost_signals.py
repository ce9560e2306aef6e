"""A signal that no run can get fails its method, unless it is a duplicate or leaves a trace."""

import asyncio

import pytest

from orbit_lite import InvocationFailed
from orbit_lite.actors.workflows.activation import inbox
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop

DAY = 86_400


async def paid(me):
    return await me.context.wait("paid", timeout=60)


def refused():
    return pytest.raises(InvocationFailed, match="launch it first")


@pytest.mark.parametrize("run", [None, "7"])
@virtual_time
async def test_a_signal_needs_a_run_that_has_not_expired(node, run):
    with refused():
        await node.job.tell("paid", True, run)
    with refused():
        await node.transact(node.job.tell, "paid", True, run)
    launched = await node.start(paid, id="7")
    with refused():
        await node.job.tell("paid", True, "8")
    await node.job.tell("paid", True, run)
    assert await launched.result() is True
    await node.job.tell("paid", True, run)  # a duplicate
    await asyncio.sleep(2 * DAY)
    with refused():
        await node.job.tell("paid", True, run)


@pytest.mark.parametrize("run", [None, "7"])
@pytest.mark.parametrize("is_launched_first", [True, False])
@virtual_time
async def test_a_method_must_launch_before_it_signals(node, run, is_launched_first):
    async def prepay(me):
        if not is_launched_first:
            me.context.signal("paid", run=run)
        await me.context.launch(me.flow, node.script(paid), id="7")
        if is_launched_first:
            me.context.signal("paid", run=run)

    if is_launched_first:
        await node.call(prepay)
        assert await node.get_run(node.job.flow, "7").result() is True
    else:
        with refused():
            await node.call(prepay)


@pytest.mark.parametrize("place", ["state", "collection"])
@virtual_time
async def test_a_method_that_saves_the_fact_needs_no_run(node, place):
    async def note(me):
        me.context.signal("paid")
        (me.state.notes if place == "state" else me.log).append("paid")

    async def read(me):
        return [*me.state.notes, *await me.log[:]]

    await node.call(note)
    assert await node.call(read) == ["paid"]


def too_late():
    return pytest.raises(InvocationFailed, match="is too late")


@pytest.mark.parametrize("run", [None, "7"])
@pytest.mark.parametrize("ending", ["timeout", "cancel", "terminate", "race"])
@virtual_time
async def test_a_signal_raises_if_the_last_wait_for_its_name_has_ended_without_one(node, run, ending):
    async def order(me):
        waits = [asyncio.create_task(paid(me)), asyncio.create_task(me.context.wait("withdrawn"))]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)

    async def note(me):
        me.context.signal("paid", run=run)
        me.state.notes.append("paid")

    launched = await node.start(order, id="7")
    await asyncio.sleep(10)
    if ending == "race":
        await node.job.tell("withdrawn")
    elif ending != "timeout":
        await getattr(launched, ending)()
    await asyncio.sleep(100)
    await node.restart()

    with too_late():
        await node.job.tell("paid", True, run)
    with too_late():
        await node.transact(node.job.tell, "paid", True, run)
    await node.job.tell("comment", True, run)  # nobody has waited for it
    await node.call(note)


@virtual_time
async def test_the_advice_for_a_late_signal_accepts_each_delivery_of_a_webhook(node):
    async def pay(me):
        if "paid" not in me.state.notes:
            me.state.notes.append("paid")
            me.context.signal("paid")

    await node.run(paid)
    with pytest.raises(InvocationFailed, match="save the fact in the actor's state, and signal only if it is new"):
        await node.job.tell("paid")
    await node.call(pay)
    await node.call(pay)
    assert await node.job.notes() == ["paid"]


@pytest.mark.parametrize("value", [None, False, "receipt"])
@virtual_time
async def test_a_signal_that_the_last_wait_has_got_may_come_again(node, value):
    async def remind(me):
        await paid(me)
        await paid(me)

    launched = await node.start(remind)
    await asyncio.sleep(90)
    await node.job.tell("paid", value)
    await launched.result()
    await node.job.tell("paid", value)


@virtual_time
async def test_among_several_runs_the_wait_that_has_ended_last_counts(node):
    async def linger(me):
        await paid(me)
        await me.context.sleep("1h")

    async def other(me):
        await me.context.sleep("1m")

    lingering = await node.start(linger, id="unpaid")
    await asyncio.sleep(100)
    await node.start(paid, id="paid")
    await node.job.tell("paid", True, "paid")
    await lingering.result()
    await node.job.tell("paid")
    with too_late():
        await node.job.tell("paid", True, "unpaid")

    await node.run(paid)
    await node.run(other)
    with too_late():
        await node.job.tell("paid")
    await node.job.tell("paid", True, "paid")


@virtual_time
async def test_an_open_run_keeps_a_signal_that_comes_between_two_waits(node):
    async def poll(me):
        while not await paid(me):
            await me.context.sleep("1m")
        return "paid"

    launched = await node.start(poll)
    await asyncio.sleep(90)
    await node.job.tell("paid")
    assert await launched.result() == "paid"


@virtual_time
async def test_an_actor_with_too_many_runs_checks_only_a_signal_that_names_its_run(node, monkeypatch):
    monkeypatch.setattr(inbox, "_MAX_RUNS", 2)
    for id in "ab":
        await (await node.start(paid, id=id)).result()
    with too_late():
        await node.job.tell("paid")

    await node.run(paid)
    await node.job.tell("paid")
    with too_late():
        await node.job.tell("paid", True, "a")
