"""A step that a deploy adds before a saved sleep does not move its end, whatever the code does with the result."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import pytest

from orbit_lite.actors.workflows.replay import proof
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop

DAY = 86_400


async def fee() -> int:
    return 7


async def is_due() -> bool:
    return True


async def items() -> list[int]:
    return [1, 2, 3]


async def nothing(*_):
    pass


async def adds(context, sleep):
    1 + await context.step("fee", fee)
    await sleep()


async def branches(context, sleep):
    if await context.step("is due", is_due):
        await sleep()


async def catches(context, sleep):
    with suppress(Exception):
        1 + await context.step("fee", fee)
        await sleep()


async def iterates(context, sleep):
    for item in await context.step("items", items):
        await context.step(f"note {item}", nothing, item)
    await sleep()


async def gathers(context, sleep):
    await context.step("first", nothing)
    sum(await asyncio.gather(context.step("fee", fee), context.step("tax", fee)))
    await sleep()


async def deployed_on_day_one(node, new):
    """Begin a run that sleeps for 30 days, and deploy `new` in place of that sleep."""
    versions = [lambda _, sleep: sleep()]

    async def flow(me):
        await me.context.step("price", fee)
        return await versions[-1](me.context, lambda: me.context.sleep("30d"))

    run = await node.start(flow)
    await asyncio.sleep(DAY)
    versions.append(new)
    await node.deploy()
    return run


@pytest.mark.parametrize("is_woken_early", [False, True])
@pytest.mark.parametrize("new", [adds, branches, catches, iterates, gathers])
@virtual_time
async def test_a_sleep_ends_on_time_after_an_added_step(node, new, is_woken_early):
    began = asyncio.get_running_loop().time()
    run = await deployed_on_day_one(node, new)
    if is_woken_early:
        await node.job.tell("comment")
        await asyncio.sleep(DAY)
        await node.restart()
    await asyncio.sleep(began + 29.9 * DAY - asyncio.get_running_loop().time())
    assert await run.status() == "waiting"
    await asyncio.sleep(0.2 * DAY)
    assert await run.status() == "completed"


@pytest.mark.parametrize("function", [fee, nothing])
@virtual_time
async def test_the_time_goes_on_if_a_deploy_replaces_a_sleep_by_polling(node, function):
    async def polls(context, _):
        began = context.now()
        for _ in range(3):
            result = await context.step("check", function)
            if function is fee:
                result += 1
            await context.wait("paid", timeout="5d")
        return (context.now() - began).days

    run = await deployed_on_day_one(node, polls)
    await asyncio.sleep(44.5 * DAY)
    assert await run.result() == 45


@pytest.mark.parametrize("function", [fee, is_due, items, nothing])
@virtual_time
async def test_the_time_goes_on_with_each_step_that_replaces_a_sleep(node, function):
    seen = []

    async def slow():
        await asyncio.sleep(60)
        return await function()

    async def works(context, _):
        times = [context.now()]
        for _ in range(3):
            await context.step("work", slow)
            times.append(context.now())
        seen.append(times)
        await context.wait("paid", timeout="1d")
        return [round((time - times[0]).total_seconds() / 60) for time in times]

    run = await deployed_on_day_one(node, works)
    await asyncio.sleep(29.5 * DAY)
    await node.restart()
    await asyncio.sleep(DAY)
    assert await run.result() == [0, *(30 * 24 * 60 + minutes for minutes in (1, 2, 3))]
    assert seen[-1] == seen[-2]  # a replay sees the same times


@virtual_time
async def test_a_deadline_counts_from_the_step_that_replaces_a_sleep(node):
    async def reminds(context, _):
        is_open = await context.step("is due", is_due)
        deadline = context.now() + timedelta(days=7)
        count = 0
        while is_open and context.now() < deadline:
            await context.wait("paid", timeout="1d")
            count += 1
        return count

    run = await deployed_on_day_one(node, reminds)
    await asyncio.sleep(36.5 * DAY)
    assert await run.result() == 7


@virtual_time
async def test_a_sleep_that_is_over_does_not_begin_anew_after_an_added_step(node):
    versions = [lambda _, sleep: sleep()]

    async def flow(me):
        await versions[-1](me.context, lambda: me.context.sleep("30d"))
        return await me.context.wait("paid")

    run = await node.start(flow)
    await asyncio.sleep(31 * DAY)
    versions.append(adds)
    await node.deploy()
    await node.job.tell("paid", 5)
    await asyncio.sleep(60)
    assert await run.status() == "completed"


@virtual_time
async def test_a_removed_sleep_costs_a_limited_number_of_replays(node, monkeypatch):
    monkeypatch.setattr(proof, "_MAX_ADDED", 5)
    replays = []

    async def works(context, _):
        replays.append(None)
        return sum([await context.step("fee", fee) for _ in range(50)])

    run = await deployed_on_day_one(node, works)
    await asyncio.sleep(29.5 * DAY)
    assert await run.result() == 350
    assert len(replays) < 10
