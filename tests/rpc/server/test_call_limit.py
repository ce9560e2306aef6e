"""`CallLimit` is a semaphore whose order changes only while its oldest waiter is about to expire."""

import asyncio
import time
from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import CallLimit, Deadline, deadline_scope
from orbit_lite.rpc.server import call_limit
from orbit_lite.testing.clock import run

pytestmark = pytest.mark.pypy


@pytest.mark.parametrize(
    ("timeouts", "free_at", "order"),
    [
        ([10, 10, 10], 8.9, [0, 1, 2]),
        ([10, 20, 20], 9.1, [2, 1, 0]),
        ([10, 20, 20], 10.1, [0, 1, 2]),
        ([None, 10, 20], 9.1, [0, 2, 1]),
        ([20, 10], 9.1, [0, 1]),
    ],
    ids=["in time", "about to expire", "outlived", "no deadline", "only the oldest counts"],
)
async def test_the_newest_call_goes_first_only_while_the_oldest_is_about_to_expire(
    monkeypatch, timeouts, free_at, order
):
    began = time.monotonic()
    now, limit, entered = began, CallLimit(1), []
    monkeypatch.setattr(call_limit, "monotonic", lambda: now)

    async def enter(number, timeout):
        with nullcontext() if timeout is None else deadline_scope(Deadline(began + timeout)):
            async with limit:
                entered.append(number)

    async with asyncio.TaskGroup() as calls, limit:
        for number, timeout in enumerate(timeouts):
            calls.create_task(enter(number, timeout))
        await asyncio.sleep(0)
        now += free_at
    assert entered == order


@given(places=st.integers(1, 3), cancelled=st.lists(st.sets(st.integers(0, 7), max_size=2), max_size=12))
def test_cancellations_neither_add_nor_lose_a_place(places, cancelled):
    limit, inside = CallLimit(places), set()

    async def use(number):
        async with limit:
            inside.add(number)
            try:
                assert len(inside) <= places
                await asyncio.sleep(0)
            finally:
                inside.remove(number)

    async def stay(number):
        async with limit:
            inside.add(number)
            await asyncio.sleep(2)

    async def scenario():
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            tasks = [group.create_task(use(number)) for number in range(8)]
            for numbers in cancelled:
                await asyncio.sleep(0)
                for number in numbers:
                    tasks[number].cancel()
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            for number in range(8):
                group.create_task(stay(number))
            await asyncio.sleep(1)
            assert len(inside) == places

    run(scenario())


@pytest.mark.parametrize("places", [0, -1, 2.5, "10", None])
def test_a_limit_needs_a_whole_number_of_places(places):
    with pytest.raises(ConfigurationError, match="must be a whole number of at least 1"):
        CallLimit(places)
