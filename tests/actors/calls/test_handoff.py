"""Values handed from one task to another."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing

import pytest

from orbit_lite.actors.calls.handoff import values_of

Put = Callable[[int], Awaitable[None]]


async def test_all_values_come_before_the_error_that_ended_them() -> None:
    async def produce(put: Put) -> None:
        await put(1)
        await put(2)
        raise ValueError("no more")

    values = values_of(produce)
    assert [await anext(values), await anext(values)] == [1, 2]
    with pytest.raises(ValueError, match="no more"):
        await anext(values)


async def test_nothing_at_all_is_an_end_too() -> None:
    async def produce(put: Put) -> None: ...

    assert [value async for value in values_of(produce)] == []


async def test_closing_cancels_the_task_and_waits_for_it() -> None:
    cleaned: list[str] = []

    async def produce(put: Put) -> None:
        try:
            for number in range(100):
                await put(number)
        finally:
            await asyncio.sleep(0)
            cleaned.append("yes")

    async with aclosing(values_of(produce)) as values:
        assert await anext(values) == 0
    assert cleaned == ["yes"]
