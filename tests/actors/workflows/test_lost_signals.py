"""A signal that no run can get fails its method, unless it is a duplicate or leaves a trace."""

import asyncio

import pytest

from orbit_lite import InvocationFailed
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
