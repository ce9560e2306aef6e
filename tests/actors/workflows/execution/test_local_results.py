"""With postponed annotations, a step's return annotation may name a class of an enclosing function."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial, wraps

import pytest

from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


@dataclass
class Quote:
    """The local class of this name hides this one."""

    dollars: int


def decorated(function):
    @wraps(function)
    async def wrapper():
        return await function()

    return wrapper


@pytest.mark.parametrize("wrap", [lambda function: function, partial, decorated])
@virtual_time
async def test_the_result_keeps_its_local_class_in_a_replay(node, wrap):
    @dataclass
    class Quote:
        cents: int

    async def quote() -> list[Quote]:
        return [Quote(5)]

    step = wrap(quote)

    async def order(me):
        quotes = await me.context.step("quote", step)
        await me.context.sleep("1h")
        return quotes == [Quote(5)]

    run = await node.start(order)
    await asyncio.sleep(60)
    await node.restart()
    assert await run.result(timeout="2h") is True


@virtual_time
async def test_a_local_class_that_the_function_does_not_use_pauses_the_run(node):
    @dataclass
    class Price:
        cents: int

    async def quote() -> Price | None:
        return None

    async def order(me):
        await me.context.step("quote", quote)

    run = await node.start(order)
    await asyncio.sleep(1)
    status = await run.status()
    assert status == "paused"
    assert "at the top level" in status.problem
