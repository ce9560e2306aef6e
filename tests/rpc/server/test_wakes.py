"""Which of a method's late calls have had their turn in a queue."""

import asyncio
from math import inf

import pytest

from orbit_lite.rpc.server.method_limit import MethodLimit
from orbit_lite.rpc.server.wakes import Wakes


async def directly(work):
    await work


async def in_a_task(work):
    await asyncio.create_task(work)


async def beside_other_work(work):
    await asyncio.gather(asyncio.sleep(0), asyncio.Event().wait(), in_a_task(work))


async def settle():
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.mark.parametrize("run", [directly, in_a_task, beside_other_work])
@pytest.mark.parametrize(
    ("woken", "has_run", "has_had_turn"),
    [([], True, False), ([0], True, True), ([0], False, False), ([1], True, False), ([0, 1], True, False)],
)
async def test_a_call_has_had_its_turn_if_it_has_gone_on_while_another_sleeps(woken, has_run, has_had_turn, run):
    turns = [asyncio.Event(), asyncio.Event()]

    async def handle(turn):
        await turn.wait()
        await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run(handle(turn))) for turn in turns]
        await settle()
        wakes = Wakes()
        wakes.look(tasks, 1, 0)
        for number in woken:
            turns[number].set()
        if has_run:
            await settle()
        assert wakes.has_had_turn(tasks[0]) == has_had_turn
        wakes.look(tasks, 1, 1)
        assert wakes.has_had_turn(tasks[0]) == has_had_turn
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("run", [directly, in_a_task, beside_other_work])
async def test_a_call_has_not_had_its_turn_if_it_waits_for_a_condition_again(run):
    changed = asyncio.Condition()

    async def handle():
        async with changed:
            await changed.wait_for(lambda: False)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run(handle())) for _ in range(2)]
        await settle()
        wakes = Wakes()
        wakes.look(tasks, 1, 0)
        async with changed:
            changed.notify()
        await settle()
        assert not wakes.has_had_turn(tasks[0])
        for task in tasks:
            task.cancel()


async def test_a_call_has_not_had_its_turn_if_only_one_of_its_waits_has_ended():
    news = asyncio.Event()

    async def handle(event):
        await asyncio.gather(event.wait(), asyncio.Event().wait())

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(handle(event)) for event in (news, asyncio.Event())]
        await settle()
        wakes = Wakes()
        wakes.look(tasks, 1, 0)
        news.set()
        await settle()
        assert not wakes.has_had_turn(tasks[0])
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize(("are_jobs_taken", "gets_limit"), [(False, True), (True, False)])
def test_a_turn_is_not_wasted_if_a_new_call_has_taken_its_job(are_jobs_taken, gets_limit):
    limit = MethodLimit()

    def end(took, now, is_answered):
        limit.end(limit.begin(), now - took, 2, now, is_answered)

    for _ in range(8):
        end(0.1, 1, True)
    limit.running = 100
    for step in range(60):
        end(1.9, 3 + step / 50, True)
    for step in range(12):
        if are_jobs_taken:
            end(0.1, 4.2 + step / 50, True)
        limit.note_wasted_turn()
        end(2, 4.2 + step / 50, False)
    assert (limit.most < inf) == gets_limit
